//! The rare events that concern a sidecar's stream. They are merged, so that a busy stream polls only a source that has fired.

use std::time::Duration;

use futures_util::stream::{once, select_all};
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use leasehold_model::NodeId;
use tokio::time::sleep;
use tokio_stream::wrappers::WatchStream;

use super::Shared;
use super::stream::Responses;

/// How long a stream stays open after shutdown begins, so that its requests are answered.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) enum Event {
    /// Also comes once at the start.
    RulesChanged,
    /// Also comes at the start, if any are known.
    Leaders(Vec<Option<NodeId>>),
    BecameSlow,
    BecameUnready,
    ShuttingDown,
    DrainExpired,
    Disconnected,
}

pub(super) fn subscribe<'a, O>(
    shared: &Shared<O>,
    responses: &'a Responses,
) -> impl Stream<Item = Event> + Unpin + use<'a, O> {
    let mut leaders = shared.leaders.subscribe();
    if !leaders.borrow().is_empty() {
        leaders.mark_changed();
    }
    let shutdown = || shared.draining.clone().cancelled_owned();
    select_all([
        WatchStream::new(shared.rules.changes()).map(|_| Event::RulesChanged).boxed(),
        WatchStream::from_changes(leaders).map(Event::Leaders).boxed(),
        WatchStream::from_changes(shared.became_slow.subscribe()).map(|()| Event::BecameSlow).boxed(),
        WatchStream::from_changes(shared.became_unready.subscribe()).map(|()| Event::BecameUnready).boxed(),
        once(shutdown()).map(|()| Event::ShuttingDown).boxed(),
        once(shutdown().then(|()| sleep(DRAIN_TIMEOUT))).map(|()| Event::DrainExpired).boxed(),
        once(responses.closed()).map(|()| Event::Disconnected).boxed(),
    ])
}
