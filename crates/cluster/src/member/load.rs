//! Once a second, advances the shard clocks and gossips this node's load and leaderships.
//!
//! Invariant: this task never waits for another node.

use std::sync::Arc;

use leasehold_gossip::Load;
use leasehold_model::{BootTime, Nanos};
use leasehold_router::Count;
use rustix::time::{ClockId, clock_gettime};

use super::{Inner, each_second};

/// Runs until the node stops.
pub(super) async fn publish_each_second(inner: Arc<Inner>) {
    let mut tick = each_second();
    let mut before = Usage::read(&inner);
    loop {
        tick.tick().await;
        let Some(services) = inner.services.get() else { return };
        services.router.tick();
        let now = Usage::read(&inner);
        let led = crate::peers::gossip::own_leader_hints(&services.runner, inner.data.node());
        let leading = u64::try_from(led.len()).unwrap_or(u64::MAX);
        inner.gossip.publish(now.load_since(before, leading), led);
        before = now;
        if inner.readiness.gossip_warning_due(inner.gossip.healthy(), inner.clock.boot()) {
            tracing::warn!("gossip is down: leaders are found more slowly, nothing else changes");
        }
    }
}

/// A sample of the process's CPU time, command count and key count.
#[derive(Clone, Copy, Debug)]
struct Usage {
    at: BootTime,
    cpu: Nanos,
    commands: u64,
    keys: u64,
}

impl Usage {
    fn read(inner: &Inner) -> Self {
        let time = clock_gettime(ClockId::ProcessCPUTime);
        let nanos = |number: i64| u64::try_from(number).unwrap_or(0);
        let counts = inner.services.get().map(|services| services.router.counts()).unwrap_or_default();
        Self {
            at: inner.clock.boot(),
            cpu: Nanos(nanos(time.tv_sec).saturating_mul(1_000_000_000).saturating_add(nanos(time.tv_nsec))),
            // Committed commands, plus those answered without a log entry.
            commands: counts.of(Count::Commands).saturating_add(counts.of(Count::Unlogged)),
            keys: inner.services.get().map(|services| services.counter_stats().keys).unwrap_or_default(),
        }
    }

    fn load_since(self, before: Self, leading: u64) -> Load {
        let millis = (self.at.since(before.at).0 / 1_000_000).max(1);
        let cpu_micros = self.cpu.0.saturating_sub(before.cpu.0) / 1_000;
        let commands = self.commands.saturating_sub(before.commands);
        Load {
            cpu_millicores: cpu_micros / millis,
            keys: self.keys,
            decisions_per_second: commands.saturating_mul(1_000) / millis,
            leading,
        }
    }
}
