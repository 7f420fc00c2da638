//! Merges batches into one message or log entry of bounded size.
//!
//! Invariant: commands keep their order and their meaning, so replies can be handed back by position.

use std::collections::BTreeMap;

use leasehold_shard::{Batch, Command, Settled, limit_index};

/// Commands that may wait for one shard, at a router and at its leader. Further ones are refused as overloaded: this is
/// about 100 ms of commits, and a caller that waits longer has no use for the reply.
pub(crate) const COMMANDS_WAITING_MAX: usize = 8 << 10;
/// Commands of one message or entry, unless one batch alone has more.
pub(crate) const BATCH_COMMANDS_MAX: usize = 1 << 10;
/// The largest [`weight`] of a message or entry. At about 60 bytes per item, this is half of an
/// entry's size limit.
const WEIGHT_MAX: usize = 32 << 10;

/// How full a message or entry is.
#[derive(Debug, Default)]
pub(crate) struct BatchSize {
    commands: usize,
    weight: usize,
}

impl BatchSize {
    /// Counts a batch in, unless that would exceed a bound. The first always fits.
    pub(crate) fn add(&mut self, batch: &Batch) -> bool {
        let (commands, weight) = (self.commands + batch.commands.len(), self.weight + weight(batch));
        // The router adds one item, its own session's acknowledgement.
        let fits = self.weight == 0 || (commands <= BATCH_COMMANDS_MAX && weight < WEIGHT_MAX);
        if fits {
            *self = Self { commands, weight };
        }
        fits
    }
}

/// Whether a batch fits into a message at all.
#[must_use]
pub fn fits(batch: &Batch) -> bool {
    batch.commands.len() <= COMMANDS_WAITING_MAX && weight(batch) <= WEIGHT_MAX
}

/// Estimates a batch's size, in items of similar length: commands, their counters, and limits.
fn weight(batch: &Batch) -> usize {
    let item_count = |command: &Command| match command {
        Command::Acquire(acquire) => acquire.demands.len(),
        Command::Refund(refund) => refund.items.len(),
        Command::Reset(reset) => reset.keys.len(),
        Command::Lease(lease) => lease.ask.usage.len() + 1,
    };
    let limits = batch.limits.len() * 2;
    batch.commands.iter().map(|command| item_count(command) + 1).sum::<usize>() + limits + batch.settled.len()
}

/// Builds one batch with each distinct limit once, and each session's highest acknowledgement.
#[derive(Debug, Default)]
pub(crate) struct Merger {
    batch: Batch,
    settled: BTreeMap<u128, u64>,
}

impl Merger {
    /// With room for that many commands.
    pub(crate) fn with_capacity(commands: usize) -> Self {
        Self {
            batch: Batch { commands: Vec::with_capacity(commands), ..Batch::default() },
            ..Self::default()
        }
    }

    /// Appends the commands of `batch` whose position `is_wanted`.
    pub(crate) fn add(&mut self, batch: &Batch, is_wanted: impl Fn(usize) -> bool) {
        self.settle(batch.settled.iter().copied());
        for (_, command) in batch.commands.iter().enumerate().filter(|&(position, _)| is_wanted(position)) {
            let mut command = command.clone();
            match &mut command {
                Command::Acquire(acquire) => {
                    acquire
                        .demands
                        .iter_mut()
                        .for_each(|demand| demand.limit = self.index(batch, demand.limit));
                }
                Command::Lease(lease) => lease.limit = self.index(batch, lease.limit),
                Command::Refund(_) | Command::Reset(_) => {}
            }
            self.batch.commands.push(command);
        }
    }

    pub(crate) fn settle(&mut self, settled: impl IntoIterator<Item = Settled>) {
        for Settled { session, below } in settled {
            let furthest = self.settled.entry(session).or_default();
            *furthest = below.max(*furthest);
        }
    }

    pub(crate) fn finish(self) -> Batch {
        let settled = self.settled.into_iter().map(|(session, below)| Settled { session, below });
        Batch { settled: settled.collect(), ..self.batch }
    }

    /// Where a limit of `batch` is in the merged batch. An invalid index stays invalid.
    fn index(&mut self, batch: &Batch, limit: u32) -> u32 {
        let Some(spec) = usize::try_from(limit).ok().and_then(|index| batch.limits.get(index)) else {
            return u32::MAX;
        };
        limit_index(&mut self.batch.limits, spec)
    }
}

#[cfg(test)]
mod tests;
