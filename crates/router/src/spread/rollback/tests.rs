//! The messages of a router whose clock stands still.

use std::sync::Arc;

use futures_util::FutureExt as _;
use leasehold_control::Control;
use leasehold_limit::late::WhenLate;
use leasehold_limit::{Algorithm, CommitMode, Limit, TokenRequest};
use leasehold_model::{Key, Nanos, NodeId, RulesVersion, TenantId};
use leasehold_shard::{Demand, LimitSpec};
use parking_lot::Mutex;

use super::*;
use crate::{Group, Leaders, Task, Timer};

const NOW: Time = Time(1_000_000_000);

/// A node that leads every shard, and runs each task until it first waits.
#[derive(Default)]
struct StillHost(Mutex<Vec<Task>>);

impl Timer for StillHost {
    fn now(&self) -> Time {
        NOW
    }

    async fn sleep_until(&self, _: Time) {
        std::future::pending::<()>().await;
    }
}

impl Host for StillHost {
    type Span = ();

    fn node(&self) -> NodeId {
        NodeId(1)
    }

    fn control(&self) -> Arc<Control> {
        Arc::default()
    }

    fn retry_window(&self) -> Nanos {
        Nanos::from_secs(60)
    }

    fn leaders(&self, _: Group) -> Leaders {
        Leaders::Here
    }

    fn answer_locally(&self, _: ShardId, _: &[LimitSpec], _: &Command) -> Option<Reply> {
        None
    }

    fn random(&self) -> u128 {
        7
    }

    fn spawn(&self, mut task: Task) {
        if task.as_mut().now_or_never().is_none() {
            self.0.lock().push(task);
        }
    }

    fn wake(&self) {}

    fn span(&self, _: ShardId) {}
}

#[test]
fn a_check_that_fails_closed_shares_no_message_with_the_retry_of_a_late_one() {
    let timeout = Duration::from_millis(10);
    for mode in [CommitMode::WriteBehind, CommitMode::WriteThrough] {
        let router = Router::new(StillHost::default(), Arc::default());
        let limit = Limit::new(Algorithm::TokenBucket { burst: 100 }, 100, Nanos::from_secs(60)).unwrap();
        let limit = limit.with_commit_mode(mode).with_when_late(WhenLate::RollBack);
        let spec = LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit };
        let demand = Demand { key: Key::MIN, limit: 0, ask: TokenRequest::exactly(1), shadow: false };
        let check = Command::Acquire(Acquire { demands: vec![demand], ..Acquire::default() });
        let call = || router.shard_call(ShardId(0), Batch::of(vec![spec.clone()], check.clone()));

        router.roll_back_late(call(), Shards::new(1).unwrap(), NOW);
        let next = call();
        router.host().spawn(Box::pin(async move { drop(next.reply(NOW + timeout).await) }));

        let timeouts: Vec<_> = router.poll().0.iter().map(|message| message.timeout).collect();
        assert!(
            matches!(timeouts[..], [check, retry] if check == timeout && retry > timeout),
            "{mode:?}: {timeouts:?}"
        );
    }
}
