//! Answers the routers of other nodes, by passing their calls to [`Leaders`], which acts for the groups that this
//! node leads.

use std::future::{Future, ready};
use std::sync::Arc;

use bytes::Bytes;
use leasehold_consensus::transport::{Access, Incoming, Kind, Refusal, Transport};
use leasehold_consensus::types::GroupId;
use leasehold_router::{AttemptError, fits as fits_in_message};
use leasehold_wire::lease::decode_notices;
use leasehold_wire::peer::{CommandRequest, ForwardedBatch, Payload, PreviewRequest};
use tokio::time::Instant;

use super::Leaders;
use crate::peers::calls;

type Served = Result<Bytes, Refusal>;

pub(super) fn register(transport: &Transport, leaders: &Arc<Leaders>) {
    register_handler(transport, leaders, calls::SHARD_COMMANDS, commands);
    register_handler(transport, leaders, calls::PREVIEW, preview);
    register_handler(transport, leaders, calls::COMMAND, control);
    register_handler(transport, leaders, calls::REPLICATE, |leaders, call| ready(frame(&leaders, &call)));
    register_handler(transport, leaders, calls::NOTICES, |leaders, call| ready(notices(&leaders, call)));
}

fn register_handler<F, A>(transport: &Transport, leaders: &Arc<Leaders>, kind: Kind, serve: F)
where
    F: Fn(Arc<Leaders>, Incoming) -> A + Copy + Send + Sync + 'static,
    A: Future<Output = Served> + Send + 'static,
{
    let leaders = Arc::downgrade(leaders);
    transport.register(kind, Access::Members, move |call: Incoming| {
        let leaders = leaders.upgrade();
        async move { serve(leaders.ok_or(Refusal::NotServed)?, call).await }
    });
}

async fn commands(leaders: Arc<Leaders>, call: Incoming) -> Served {
    let ForwardedBatch { batch, traces } =
        ForwardedBatch::decode(call.payload).map_err(|_| Refusal::Malformed)?;
    let shard = call.group.shard().filter(|_| fits_in_message(&batch)).ok_or(Refusal::Malformed)?;
    // Continues each sender's trace on this node.
    let span = |trace| {
        leasehold_observe::follow!(
            Some(trace),
            "commit",
            otel.kind = "server",
            leasehold.shard = i64::from(shard.0)
        )
    };
    let _spans: Vec<_> = traces.into_iter().map(span).collect();
    let timeout = call.deadline.saturating_duration_since(Instant::now());
    Ok(respond(&leaders, call.group, leaders.submit(shard, Arc::new(batch), timeout).await))
}

async fn preview(leaders: Arc<Leaders>, call: Incoming) -> Served {
    let request = PreviewRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?;
    let shard = call.group.shard().ok_or(Refusal::Malformed)?;
    let timeout = call.deadline.saturating_duration_since(Instant::now());
    Ok(respond(
        &leaders,
        call.group,
        leaders.preview(shard, &request.limits, &request.acquire, timeout).await,
    ))
}

async fn control(leaders: Arc<Leaders>, call: Incoming) -> Served {
    let CommandRequest(command) = CommandRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?;
    Ok(respond(&leaders, GroupId::CONTROL, leaders.command(&command, call.deadline).await))
}

fn frame(leaders: &Arc<Leaders>, call: &Incoming) -> Served {
    let frame = leasehold_wire::replication::decode_frame(&call.payload).map_err(|_| Refusal::Malformed)?;
    leaders.receive(call.group.shard().ok_or(Refusal::Malformed)?, frame).ok_or(Refusal::NotServed)?;
    Ok(Bytes::new())
}

fn notices(leaders: &Leaders, call: Incoming) -> Served {
    leaders.notifier.deliver(&decode_notices(call.payload).map_err(|_| Refusal::Malformed)?);
    Ok(Bytes::new())
}

fn respond<T: Payload>(leaders: &Leaders, group: GroupId, outcome: Result<T, AttemptError>) -> Bytes {
    calls::leader_response(outcome, leaders.local_groups.remote_leader(group)).encode()
}
