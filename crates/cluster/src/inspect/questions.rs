//! What one node asks all others for its operators, in words that this crate doesn't know: whoever runs the node answers.
//!
//! Invariant: it is a look from outside. Nothing waits for it, and who doesn't answer in time is told as silent.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::transport::{Access, Incoming, Kind, Refusal, Transport};
use leasehold_model::NodeId;

use crate::context::Context;
use crate::peers::calls;
use crate::peers::survey::{Heard, Survey, others};

/// Who doesn't answer within this is told as silent.
const WITHIN: Duration = Duration::from_secs(1);

/// What is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// Who edges are.
    EdgeNames,
    /// Which keys a node is asked for most often.
    TopKeys,
    /// What a node counts.
    Figures,
}

/// What one other node says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Told {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: Arc<str>,
    /// `None`: it said nothing in time, or nothing that this build understands.
    pub answer: Option<Bytes>,
}

impl Question {
    const fn kind(self) -> Kind {
        match self {
            Self::EdgeNames => calls::EDGE_NAMES,
            Self::TopKeys => calls::TOP_KEYS,
            Self::Figures => calls::FIGURES,
        }
    }
}

/// Has a question of other nodes answered. `None`: it isn't understood.
pub(crate) fn answer(
    transport: &Transport,
    question: Question,
    answer: impl Fn(Bytes) -> Option<Bytes> + Send + Sync + 'static,
) {
    let answer = move |call: Incoming| {
        let answered = answer(call.payload).ok_or(Refusal::Malformed);
        std::future::ready(answered)
    };
    transport.register(question.kind(), Access::Members, answer);
}

/// Asks all others that aren't given up.
pub(crate) async fn ask_all(context: &Context, question: Question, payload: Bytes) -> Vec<Told> {
    let names = others(&context.control(), context.node);
    let survey = Survey { kind: question.kind(), payload, within: WITHIN };
    let heard = survey.ask(&context.transport, names.keys().copied()).await;
    let told = |Heard { node, answer, .. }| Some(Told { node, name: Arc::clone(names.get(&node)?), answer });
    let mut told: Vec<_> = heard.into_iter().filter_map(told).collect();
    told.sort_by(|a, b| a.name.cmp(&b.name));
    told
}
