//! Slow links, slow disks and stalling nodes, on top of a run's other faults.
//!
//! Invariant: which node is slow, and how, depends only on the seed and the time. The simulator cannot stop one host's
//! timers, so a stall stops its network and disk.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use leasehold_consensus::transport::{HandshakeFuture, SecureStream, StreamSecurity};
use leasehold_model::NodeId;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use turmoil::net::TcpStream;

use crate::machine::now;
use crate::node::{NODES, World, lock_world};
use crate::world::{FAULT_PHASE_NS, MS};

/// A stalling node is stopped for the first `STOPPED` of every `PERIOD`.
const STOPPED: u64 = 80 * MS;
const PERIOD: u64 = 100 * MS;
const PACKET_BYTES: usize = 1_500;

/// How a node is slow.
#[derive(Clone, Copy, Debug)]
enum Slowdown {
    /// In each direction of each connection.
    Link {
        kbit_per_s: u64,
    },
    Disk {
        sync_ms: u64,
    },
    Stalls,
}

/// Nodes and their slowdowns, each for an equal part of the fault phase.
#[derive(Clone, Debug, Default)]
pub struct Schedule(Vec<(u64, Slowdown)>);

impl Schedule {
    /// Two seeds in five get every kind of slowdown once. The others get none.
    pub fn new(seed: u64) -> Self {
        if seed % 5 < 3 {
            return Self::default();
        }
        let mut rng = SmallRng::seed_from_u64(!seed);
        let mut kinds = [
            Slowdown::Link { kbit_per_s: rng.random_range(200..5_000) },
            Slowdown::Disk { sync_ms: rng.random_range(20..200) },
            Slowdown::Stalls,
        ];
        let first = rng.random_range(0..kinds.len());
        kinds.rotate_left(first);
        Self(kinds.map(|kind| (NODES[rng.random_range(0..NODES.len())], kind)).into())
    }

    /// How much longer a sync takes that begins `at`.
    pub fn sync_delay(&self, node: u64, at: u64) -> Duration {
        match self.slowdown(node, at) {
            Some(Slowdown::Disk { sync_ms }) => Duration::from_millis(sync_ms),
            _ => self.stall_left(node, at),
        }
    }

    fn stall_left(&self, node: u64, at: u64) -> Duration {
        match self.slowdown(node, at) {
            Some(Slowdown::Stalls) => Duration::from_nanos(STOPPED.saturating_sub(at % PERIOD)),
            _ => Duration::ZERO,
        }
    }

    fn slowdown(&self, node: u64, at: u64) -> Option<Slowdown> {
        let &(slow, kind) = self.0.get((at * self.0.len() as u64 / FAULT_PHASE_NS) as usize)?;
        (slow == node).then_some(kind)
    }
}

/// Applies the schedule to one node's connections.
#[derive(Clone, Debug)]
pub struct Network {
    node: u64,
    schedule: Schedule,
    world: World,
}

impl Network {
    /// The network as `node` sees it.
    pub fn new(node: u64, world: &World) -> Self {
        Self { node, schedule: lock_world(world).slow.clone(), world: Arc::clone(world) }
    }

    fn pace<T>(&self, half: T) -> Box<Paced<T>> {
        Box::new(Paced { half, network: self.clone(), busy_until: Instant::now(), pause: None })
    }
}

impl StreamSecurity for Network {
    fn connect(&self, stream: TcpStream, _to: Option<NodeId>) -> HandshakeFuture<'_> {
        self.accept(stream)
    }

    fn accept(&self, stream: TcpStream) -> HandshakeFuture<'_> {
        let (reader, writer) = stream.into_split();
        let stream = SecureStream { reader: self.pace(reader), writer: self.pace(writer), proven: None };
        Box::pin(std::future::ready(Ok(stream)))
    }
}

/// One direction of a connection.
struct Paced<T> {
    half: T,
    network: Network,
    busy_until: Instant,
    pause: Option<Pin<Box<Sleep>>>,
}

impl<T: Unpin> Paced<T> {
    /// Waits until the node runs and the link is free. Then `transfer` may move up to the given number of bytes.
    fn poll_transfer(
        &mut self,
        context: &mut Context<'_>,
        transfer: impl FnOnce(Pin<&mut T>, &mut Context<'_>, usize) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let Network { node, schedule, world } = &self.network;
        let (stall, backlog) = (schedule.stall_left(*node, now().0), self.busy_until - Instant::now());
        if !stall.max(backlog).is_zero() {
            let reached = &mut lock_world(world).observed.reached;
            reached.stalled_transfers += u64::from(!stall.is_zero());
            reached.queued_transfers += u64::from(!backlog.is_zero());
            ready!(self.pause.insert(Box::pin(sleep(stall.max(backlog)))).as_mut().poll(context));
        }
        let half = Pin::new(&mut self.half);
        let Some(Slowdown::Link { kbit_per_s }) = schedule.slowdown(*node, now().0) else {
            return transfer(half, context, usize::MAX);
        };
        let bytes = ready!(transfer(half, context, PACKET_BYTES))?;
        self.busy_until = Instant::now() + Duration::from_nanos(bytes as u64 * 8 * MS / kbit_per_s);
        Poll::Ready(Ok(bytes))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Paced<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = self.poll_transfer(context, |half, context, bytes_max| {
            let mut part = ReadBuf::new(buffer.initialize_unfilled_to(buffer.remaining().min(bytes_max)));
            half.poll_read(context, &mut part).map_ok(|()| part.filled().len())
        });
        read.map_ok(|bytes| buffer.advance(bytes))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Paced<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_transfer(context, |half, context, bytes_max| {
            half.poll_write(context, &bytes[..bytes.len().min(bytes_max)])
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.half).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.half).poll_shutdown(context)
    }
}
