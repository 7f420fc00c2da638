//! The task that delivers the router's messages, to peers or to this node's own leaders, and runs its timer.

use std::pin::pin;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use leasehold_consensus::transport::{CallError, PeerEvent, Refusal};
use leasehold_model::NodeId;
use leasehold_router::{
    AttemptError, Count, Group, Host as _, Message, MessageId, Request, Response, Router,
};
use leasehold_wire::entry::encode_traced;
use leasehold_wire::peer::{CommandRequest, LeaderResponse, Payload, PreviewRequest};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::host::{NodeHost, group_id};
use crate::peers::calls;

pub(super) async fn run(router: Router<NodeHost>, stop: CancellationToken) {
    stop.run_until_cancelled(leasehold_task::repolling(pin!(deliver_all(&router)))).await;
    router.stop();
}

/// Tells the router of each new connection to a peer.
pub(super) async fn report_connections(router: Router<NodeHost>) {
    let mut events = router.host().transport.events();
    loop {
        match events.recv().await {
            Ok(PeerEvent::Up(node)) => router.reconnected(node),
            Ok(PeerEvent::Down(_)) | Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
}

async fn deliver_all(router: &Router<NodeHost>) {
    let host = router.host();
    let mut in_flight = FuturesUnordered::new();
    let (mut timer, mut is_set) = (pin!(sleep_until(Instant::now())), false);
    loop {
        let (messages, due) = router.poll();
        in_flight.extend(messages.into_iter().map(|message| deliver(host, message)));
        // A timer that is too early costs one poll. Moving it for every request would cost more.
        if let Some(due) =
            due.map(|due| host.timer.instant(due)).filter(|&due| !is_set || due < timer.deadline())
        {
            timer.as_mut().reset(due);
            is_set = true;
        }
        tokio::select! {
            biased;
            () = &mut timer, if is_set => is_set = false,
            Some((id, response)) = in_flight.next() => {
                router.respond(id, response);
                while let Some(Some((id, response))) = in_flight.next().now_or_never() {
                    router.respond(id, response);
                }
            }
            () = host.wake.notified() => {}
        }
    }
}

async fn deliver(host: &NodeHost, message: Message) -> (MessageId, Response) {
    let id = message.id;
    (
        id,
        if message.to == host.node() { deliver_here(host, message).await } else { send(host, message).await },
    )
}

async fn deliver_here(host: &NodeHost, Message { group, request, timeout, traces, .. }: Message) -> Response {
    let (leaders, deadline) = (&host.leaders, Instant::now() + timeout);
    let response = match (group, request) {
        (Group::Shard(shard), Request::Commands(batch)) => {
            let span = |trace| {
                leasehold_observe::follow!(Some(trace), "commit", leasehold.shard = i64::from(shard.0))
            };
            let _spans: Vec<_> = traces.into_iter().map(span).collect();
            leaders.submit(shard, batch, timeout).await.map(Response::Replies)
        }
        (Group::Shard(shard), Request::Preview(preview)) => leaders
            .preview(shard, &preview.0, &preview.1, timeout)
            .await
            .map(|reply| Response::Replies(vec![reply])),
        (Group::Control, Request::Control(command)) => {
            Box::pin(leaders.command(&command, deadline)).await.map(Response::Control)
        }
        _ => Ok(Response::Malformed { sent: false }),
    };
    response.unwrap_or_else(|failed| Response::Failed(failed, None))
}

async fn send(host: &NodeHost, Message { to, group, request, timeout, traces, .. }: Message) -> Response {
    let is_cross_region = group != Group::Control && is_cross_region(host, to);
    let (kind, payload, read): (_, _, fn(Bytes) -> Response) = match &request {
        Request::Commands(batch) => {
            (calls::SHARD_COMMANDS, encode_traced(batch, &traces), |bytes| read(bytes, Response::Replies))
        }
        Request::Preview(preview) => {
            let (limits, acquire) = (**preview).clone();
            let read = |bytes| read(bytes, |reply| Response::Replies(vec![reply]));
            (calls::PREVIEW, PreviewRequest { limits, acquire }.encode(), read)
        }
        Request::Control(command) => {
            (calls::COMMAND, CommandRequest((**command).clone()).encode(), |bytes| {
                read(bytes, Response::Control)
            })
        }
    };
    let response = host.transport.call(to, kind, group_id(group), payload, timeout).await;
    if is_cross_region && !response.as_ref().is_err_and(|error| error.unsent()) {
        // `Far` counts cross-region messages.
        host.leaders.meters.count(Count::Far);
    }
    let response = response.map_or_else(failed, read);
    if let (true, Request::Commands(batch), Response::Replies(_)) = (is_cross_region, &request, &response) {
        host.leaders.meters.count_cross_region_checks(batch);
    }
    response
}

fn read<T: Payload>(bytes: Bytes, response: impl FnOnce(T) -> Response) -> Response {
    match LeaderResponse::<T>::decode(bytes) {
        Ok(LeaderResponse::Reply(reply)) => response(reply),
        Ok(LeaderResponse::Overloaded) => Response::Failed(AttemptError::Overloaded, None),
        Ok(LeaderResponse::NotLeader { hint }) => Response::Failed(AttemptError::NotLeader, hint),
        Ok(LeaderResponse::Unknown { hint }) => Response::Failed(AttemptError::Unknown, hint),
        Err(_) => Response::Malformed { sent: true },
    }
}

fn failed(error: CallError) -> Response {
    let sent = !error.unsent();
    match error {
        CallError::Overloaded | CallError::Refused(Refusal::Busy) => {
            Response::Failed(AttemptError::Overloaded, None)
        }
        CallError::TooLarge => {
            tracing::error!("a message to a group's leader is too long");
            Response::Failed(AttemptError::Overloaded, None)
        }
        CallError::UnknownPeer | CallError::Unreachable | CallError::Lost => Response::Unreachable { sent },
        // The peer has no replica of the group, or no handler for the call.
        CallError::Refused(Refusal::NotServed) => Response::Failed(AttemptError::NotLeader, None),
        CallError::Deadline => Response::TimedOut,
        CallError::Refused(Refusal::Failed | Refusal::NotAllowed | Refusal::Malformed) => {
            Response::Malformed { sent }
        }
    }
}

/// Whether a node is in another region than this one.
fn is_cross_region(host: &NodeHost, node: NodeId) -> bool {
    let control = host.leaders.control.borrow();
    let region = |node| control.nodes().get(&node).map(|record| &record.region);
    region(node) != region(host.node())
}
