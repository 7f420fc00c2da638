//! Sends a load over its connections from one thread, and records what comes back.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::unix::pipe;
use tokio::time::Instant;

use crate::framing::{Framing, Response};
use crate::protocol::{Tally, Template};
use crate::rows::{Load, Pace};
use crate::rules::Kind;

/// An open loop wakes a connection at most this often; faster requests leave together.
const TICK_MIN: Duration = Duration::from_millis(1);
/// The run fails if responses are still missing this long after its end.
const DRAIN_MAX: Duration = Duration::from_secs(30);
const READ_BYTES: usize = 64 << 10;

/// The connections of one load.
pub(crate) struct Generator(Vec<Connection>);

/// The results of one run.
#[derive(Debug, Default)]
pub(crate) struct Run {
    pub(crate) tally: Tally,
    pub(crate) took: Duration,
    /// One per request, sorted.
    latencies: Vec<Duration>,
}

struct Connection {
    load: Load,
    index: u32,
    stream: TcpStream,
    framing: Framing,
    templates: Vec<Template>,
    rng: SmallRng,
    input: Vec<u8>,
    output: Vec<u8>,
    next_request: u32,
    /// When each request in flight was due, by its number. `None` for a report.
    in_flight: BTreeMap<u32, Option<Instant>>,
}

impl Generator {
    /// Spreads the connections over the addresses.
    pub(crate) async fn connect(load: Load, addresses: &[SocketAddr]) -> Result<Self> {
        let mut connections = Vec::new();
        for (index, address) in (0..load.connections).zip(addresses.iter().cycle()) {
            let stream =
                TcpStream::connect(address).await.with_context(|| format!("connect to {address}"))?;
            stream.set_nodelay(true)?;
            let mut output = Vec::new();
            connections.push(Connection {
                load,
                index,
                stream,
                framing: load.protocol.framing(load.timeout_ms, &mut output),
                templates: Template::all(&load),
                rng: SmallRng::seed_from_u64(index.into()),
                input: Vec::with_capacity(READ_BYTES),
                output,
                next_request: 0,
                in_flight: BTreeMap::new(),
            });
        }
        Ok(Self(connections))
    }

    /// Sends for `time`, or until a fill is complete, and waits for the responses.
    pub(crate) async fn run(&mut self, time: Duration) -> Result<Run> {
        let start = Instant::now();
        let runs = try_join_all(self.0.iter_mut().map(|connection| connection.run(start, start + time)));
        let runs = tokio::time::timeout(time + DRAIN_MAX, runs).await.context("wait for responses")??;
        let mut all = Run { took: start.elapsed(), ..Run::default() };
        runs.into_iter().for_each(|run| all.merge(run));
        ensure!(all.tally.decided() > 0, "no check was decided: {:?}", all.tally);
        Ok(all)
    }
}

impl Run {
    pub(crate) fn merge(&mut self, other: Self) {
        self.tally.merge(other.tally);
        self.took += other.took;
        self.latencies.extend(other.latencies);
        self.latencies.sort();
    }

    pub(crate) fn share_slower_than(&self, bound: Duration) -> f64 {
        self.latencies.iter().filter(|&&latency| latency > bound).count() as f64 / self.latencies.len() as f64
    }

    pub(crate) fn latency_ms(&self, percentile: usize) -> f64 {
        self.latencies[(self.latencies.len() - 1) * percentile / 100].as_secs_f64() * 1e3
    }

    pub(crate) fn decisions_per_s(&self) -> f64 {
        self.tally.decided() as f64 / self.took.as_secs_f64()
    }
}

impl Connection {
    async fn run(&mut self, start: Instant, end: Instant) -> Result<Run> {
        let Load { pace, connections, keys, batch, window, .. } = self.load;
        let schedule = match pace {
            Pace::Open(rate) => {
                let gap = Duration::from_secs(1) / rate;
                Some((start + gap * (self.index + 1), gap * connections))
            }
            Pace::Closed | Pace::Fill => None,
        };
        let mut ticker =
            schedule.map(|(first, period)| Ticker::new(first, period.max(TICK_MIN))).transpose()?;
        let (mut run, mut sent, mut now) = (Run::default(), 0, Instant::now());
        let mut fill_keys = (self.index..keys).step_by(connections as usize);
        let requests_max = if pace == Pace::Fill { fill_keys.len().div_ceil(batch) } else { usize::MAX };
        loop {
            let is_over = loop {
                let due = schedule.map_or(now, |(first, period)| first + period * sent);
                let is_over = due >= end || sent as usize >= requests_max;
                if is_over || due > now || self.in_flight.len() >= window || !self.framing.has_room() {
                    break is_over;
                }
                let turn = self.next_request as usize % self.templates.len();
                let due = (!self.templates[turn].is_report).then_some(due);
                let request = self.templates[turn].fill(|| match pace {
                    _ if self.load.rule.kind == Kind::Given => zipf(keys, self.rng.random()),
                    Pace::Fill => fill_keys.next().unwrap_or_else(|| self.rng.random_range(0..keys)),
                    Pace::Closed | Pace::Open(_) => self.rng.random_range(0..keys),
                });
                self.framing.write(self.next_request, request, &mut self.output);
                self.in_flight.insert(self.next_request, due);
                self.next_request += 1;
                sent += 1;
            };
            self.stream.write_all(&self.output).await?;
            self.output.clear();
            if is_over && self.in_flight.is_empty() {
                return Ok(run);
            }
            self.input.reserve(READ_BYTES / 2);
            tokio::select! {
                biased;
                read = self.stream.read_buf(&mut self.input) => ensure!(read? > 0, "the server closed a connection"),
                ticked = Ticker::next(ticker.as_mut()) => ticked?,
            }
            now = Instant::now();
            self.receive(now, &mut run)?;
        }
    }

    fn receive(&mut self, now: Instant, run: &mut Run) -> Result<()> {
        let mut respond = |Response { request, body }: Response<'_>| {
            let due = match request {
                Some(number) => self.in_flight.remove(&number),
                None => self.in_flight.pop_first().map(|(_, due)| due),
            };
            // A stream may be reset after its response.
            let Some(due) = due else { return Ok(()) };
            run.latencies.extend(due.map(|due| now - due));
            let failed_before = run.tally.failed;
            self.load.protocol.count(body, self.load.batch, &mut run.tally)?;
            run.tally.failed_reports += if due.is_none() { run.tally.failed - failed_before } else { 0 };
            Ok(())
        };
        let mut consumed = 0;
        while let Some(length) = self.framing.read(&self.input[consumed..], &mut self.output, &mut respond)? {
            consumed += length;
        }
        self.input.drain(..consumed);
        Ok(())
    }
}

/// A key whose probability is about inverse to its rank, from a `uniform` number below 1.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "between 1 and `keys`")]
fn zipf(keys: u32, uniform: f64) -> u32 {
    f64::from(keys).powf(uniform) as u32
}

/// A periodic kernel timer. Tokio's timers are up to a millisecond late, which would count as the server's latency.
struct Ticker(pipe::Receiver);

impl Ticker {
    fn new(first: Instant, period: Duration) -> Result<Self> {
        let timer =
            timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        // Zero would disarm it.
        let wait = first.saturating_duration_since(Instant::now()).max(Duration::from_nanos(1));
        let times = Itimerspec { it_interval: period.try_into()?, it_value: wait.try_into()? };
        timerfd_settime(&timer, TimerfdTimerFlags::empty(), &times)?;
        // It reads like a pipe: eight bytes whenever it has expired.
        Ok(Self(pipe::Receiver::from_owned_fd_unchecked(timer)?))
    }

    /// Waits for the next tick, or forever without a timer.
    async fn next(ticker: Option<&mut Self>) -> Result<()> {
        let Some(Self(timer)) = ticker else { return std::future::pending().await };
        ensure!(timer.read(&mut [0; 16]).await? > 0, "the timer was closed");
        Ok(())
    }
}
