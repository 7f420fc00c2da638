//! A group whose leader is the product's [`Leader`], answering checks without ids from memory.
//!
//! Invariant: each counter gets a few small checks and is drained a second later, so usage that a takeover misses shows
//! as overshoot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::runner::Runner;
use leasehold_consensus::types::GroupId;
use leasehold_control::FeatureLevels;
use leasehold_limit::{CommitMode, TokenRequest};
use leasehold_model::{Key, Nanos};
use leasehold_router::{AttemptError, Leader, Next, Replica, Submitted};
use leasehold_shard::{Acquire, Batch, Bounds, Command, Demand, Reply};
use leasehold_wire::entry::encode_log_entry;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::bucket::{Admitted, Bucket};
use crate::machine::{ShardMachine, now};
use crate::node::{COMMIT_TIMEOUT, GroupClocks, World, lock_world, spec, stamp};
use crate::observed::Observed;
use crate::world::{FAULT_PHASE_NS, MS};

/// The Raft group for these checks.
pub const GROUP: GroupId = GroupId(3);

/// Five tokens may be uncommitted, and take longer to refill than a failover does.
const BUCKET: Bucket = Bucket { burst: 50, rate: 2 };
const CHECK_COST: u64 = 5;
/// A new counter is used every so many milliseconds.
const KEY_EVERY_MS: u64 = 80;
/// A counter is drained once so many newer ones have been used.
const DRAIN_AFTER_KEYS: u64 = 12;

/// The checks without ids, and what all nodes admitted of them.
#[derive(Debug, Default)]
pub struct Traffic {
    admitted: BTreeMap<u64, Vec<Admitted>>,
    next_drain: u64,
}

impl Traffic {
    /// The checks that are due in this millisecond, each with its counter and cost.
    fn due(&mut self, at: u64) -> Vec<(u64, TokenRequest)> {
        let (key, phase) = (at / MS / KEY_EVERY_MS, at / MS % KEY_EVERY_MS);
        let mut checks = Vec::new();
        // Every other counter gets more than may be uncommitted.
        if at < FAULT_PHASE_NS && (phase == 0 || (key % 2 == 1 && phase < 4)) {
            checks.push((key, TokenRequest::exactly(CHECK_COST)));
        }
        if self.next_drain + DRAIN_AFTER_KEYS <= key && self.next_drain * KEY_EVERY_MS * MS < FAULT_PHASE_NS {
            checks.push((self.next_drain, TokenRequest { min: 1, max: BUCKET.burst }));
            self.next_drain += 1;
        }
        checks
    }

    fn record(&mut self, (key, invoked): (u64, u64), replies: &Result<Vec<Reply>, AttemptError>) {
        if let Ok([Reply::Acquired(acquired)]) = replies.as_deref() {
            let units = (0..acquired.decisions[0].granted).map(|_| Admitted { returned: now().0, invoked });
            self.admitted.entry(key).or_default().extend(units);
        }
    }

    /// Checks the overshoot bound of every counter.
    pub fn final_check(self, at: u64, observed: &mut Observed) {
        for (key, admitted) in self.admitted {
            if let Some(what) = BUCKET.overshoot(admitted) {
                observed.violation("bounded_overshoot", at, format!("write-behind counter {key}: {what}"));
            }
        }
    }
}

/// Sends the checks to this node whenever it believes that it leads, and commits its entries.
pub async fn run(runner: Runner, clocks: Arc<GroupClocks>, world: World) {
    // Differs between the nodes, and after every restart.
    let seed = lock_world(&world).next_seed();
    let mut leader = Leader::new(Bounds::default(), seed, Arc::default());
    let mut in_flight: Option<JoinHandle<Option<Vec<Reply>>>> = None;
    let level = FeatureLevels::SUPPORTED.max;
    loop {
        if let Some(proposal) = in_flight.take_if(|proposal| proposal.is_finished()) {
            match proposal.await.expect("a proposal does not panic") {
                Some(replies) => {
                    _ = runner.with_machine(GROUP, |machine: &ShardMachine| {
                        leader.applied(machine.shard(), level, replies, Nanos::ZERO);
                    });
                }
                None => leader.failed(AttemptError::Unknown),
            }
        }
        let term = runner.leadership(GROUP).map(|leadership| leadership.borrow().term);
        let next = term.zip(stamp(&runner, GROUP, &clocks)).and_then(|(term, at)| {
            runner.with_machine(GROUP, |machine: &ShardMachine| {
                let replica = Replica { shard: machine.shard(), term, at, level, spans_regions: false };
                let mut world = lock_world(&world);
                for (key, ask) in world.write_behind.due(now().0) {
                    let ticket = (key, now().0);
                    if let Submitted::Done(replies) =
                        leader.submit(replica, check(key, ask), COMMIT_TIMEOUT, || ticket)
                    {
                        world.observed.reached.answered_from_memory += u64::from(ask.max == CHECK_COST);
                        world.write_behind.record(ticket, &replies);
                    }
                }
                leader.poll(replica)
            })
        });
        match next {
            Some(Next::Propose(entry)) => {
                let runner = runner.clone();
                in_flight = Some(tokio::spawn(async move {
                    let answer = runner
                        .propose(GROUP, encode_log_entry(&entry), Instant::now() + COMMIT_TIMEOUT)
                        .await
                        .ok()?;
                    Some(*answer.downcast().expect("a shard returns Vec<Reply>"))
                }));
            }
            Some(Next::At(_) | Next::Idle) => {}
            None => leader.step_down(),
        }
        for (ticket, replies) in leader.take_finished() {
            lock_world(&world).write_behind.record(ticket, &replies);
        }
        sleep(Duration::from_millis(1)).await;
    }
}

fn check(key: u64, ask: TokenRequest) -> Arc<Batch> {
    let demands = vec![Demand { key: Key { high: key << 48, low: 0 }, limit: 0, ask, shadow: false }];
    let limits = vec![spec(BUCKET.limit().with_commit_mode(CommitMode::WriteBehind))];
    let commands = vec![Command::Acquire(Acquire { demands, ..Acquire::default() })];
    Arc::new(Batch { limits, commands, ..Batch::default() })
}
