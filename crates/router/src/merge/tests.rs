//! Merged batches mean what their parts meant.

use leasehold_limit::{Algorithm, Limit, TokenRequest};
use leasehold_model::{Key, Nanos, RequestId, RulesVersion, Stamp, TenantId};
use leasehold_shard::{Acquire, Demand, LimitSpec, Refund, Reset};
use proptest::prelude::*;

use super::*;

fn spec(n: u64) -> LimitSpec {
    let limit = Limit::new(Algorithm::SlidingLog, n + 1, Nanos::from_secs(1)).unwrap();
    LimitSpec { tenant: TenantId(n % 2), version: RulesVersion(1), since: Stamp::ZERO, limit }
}

fn demand() -> impl Strategy<Value = Demand> {
    (0..9_u64, 0..5_u32, any::<bool>()).prop_map(|(key, limit, shadow)| Demand {
        key: Key { high: key, low: 0 },
        limit,
        ask: TokenRequest::exactly(1),
        shadow,
    })
}

fn command() -> impl Strategy<Value = Command> {
    let id = RequestId { session: 1, seq: 1 };
    prop_oneof![
        4 => prop::collection::vec(demand(), 0..4).prop_map(|demands| {
            Command::Acquire(Acquire { demands, ..Acquire::default() })
        }),
        1 => Just(Command::Refund(Refund { id, items: Vec::new() })),
        1 => Just(Command::Reset(Reset { keys: Vec::new() })),
    ]
}

/// Batches, and which of their commands have a reply already.
fn parts() -> impl Strategy<Value = Vec<(Batch, Vec<bool>)>> {
    let limits = prop::collection::vec((0..6_u64).prop_map(spec), 0..4);
    let settled = prop::collection::vec((0..3_u128, 0..99_u64), 0..3)
        .prop_map(|settled| settled.into_iter().map(|(session, below)| Settled { session, below }).collect());
    let commands = prop::collection::vec((command(), any::<bool>()), 0..5);
    let part = (limits, settled, commands).prop_map(|(limits, settled, commands)| {
        let (commands, answered) = commands.into_iter().unzip();
        (Batch { limits, commands, settled, bounds: None }, answered)
    });
    prop::collection::vec(part, 0..6)
}

/// Merges the commands that have no reply yet.
fn merged(parts: &[(Batch, Vec<bool>)]) -> Batch {
    let mut merger = Merger::default();
    for (batch, answered) in parts {
        merger.add(batch, |position| !answered[position]);
    }
    merger.finish()
}

/// Each as its batch's index and its position in that batch.
fn unanswered_commands(parts: &[(Batch, Vec<bool>)]) -> Vec<(usize, usize)> {
    let positions = |(n, (_, answered)): (usize, &(Batch, Vec<bool>))| {
        let unanswered = answered.iter().enumerate().filter(|(_, answered)| !**answered);
        unanswered.map(|(position, _)| (n, position)).collect::<Vec<_>>()
    };
    parts.iter().enumerate().flat_map(positions).collect()
}

fn with_resolved_limits(batch: &Batch, command: &Command) -> (Command, Vec<Option<LimitSpec>>) {
    let mut command = command.clone();
    let mut limits = Vec::new();
    if let Command::Acquire(acquire) = &mut command {
        for demand in &mut acquire.demands {
            limits.push(batch.limits.get(usize::try_from(demand.limit).unwrap()).cloned());
            demand.limit = 0;
        }
    }
    (command, limits)
}

proptest! {
    #[test]
    fn commands_keep_their_order_and_their_meaning(parts in parts()) {
        let batch = merged(&parts);
        let expected: Vec<_> = unanswered_commands(&parts)
            .into_iter()
            .map(|(n, position)| with_resolved_limits(&parts[n].0, &parts[n].0.commands[position]))
            .collect();
        let found: Vec<_> = batch.commands.iter().map(|command| with_resolved_limits(&batch, command)).collect();
        prop_assert_eq!(found, expected);
    }

    #[test]
    fn a_merged_batch_lists_each_limit_once(parts in parts()) {
        let batch = merged(&parts);
        let mut limits = batch.limits.clone();
        limits.sort();
        limits.dedup();
        prop_assert_eq!(limits.len(), batch.limits.len());
    }

    #[test]
    fn each_session_keeps_its_highest_acknowledgement(parts in parts()) {
        let batch = merged(&parts);
        for session in 0..3 {
            let reported = |batch: &Batch| {
                batch.settled.iter().filter(|s| s.session == session).map(|s| s.below).collect::<Vec<_>>()
            };
            let furthest = parts.iter().flat_map(|(part, _)| reported(part)).max();
            prop_assert_eq!(reported(&batch), furthest.into_iter().collect::<Vec<_>>());
        }
    }
}
