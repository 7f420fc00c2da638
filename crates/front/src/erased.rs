//! A [`Decider`] and an [`Admin`] behind trait objects.
//!
//! Routes are generic, so each type of process would compile them again: three copies, and a tenth of the whole build.
//! Over these types they are compiled once, at the cost of one allocation per call.

#![warn(
    clippy::missing_trait_methods,
    reason = "a method that is not forwarded would answer with its default"
)]

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use leasehold_decide::{CheckOptions, Reservation, Reserved, RuleUsage, Settlement, SettlementAttempt};
use leasehold_limit::check::{Answer, Request};
use leasehold_limit::rules::RuleError;
use leasehold_model::{RequestId, RulesVersion, ShardId};
use leasehold_wire::lease::Verdicts;
use leasehold_wire::proto::leasehold::v1::{ListedOverride, RemoveOverrideRequest, SetOverrideRequest};
use tokio::sync::watch;

use crate::cluster::{AuditEntry, ClusterStatus, NodeState, Retired};
use crate::events::EventsStatus;
use crate::leases::LeasesStatus;
use crate::overview::{Overview, RegionsStatus};
use crate::request_status::RequestStatus;
use crate::top_keys::{TopKeysQuery, TopKeysStatus};
use crate::traffic::TrafficStatus;
use crate::{
    Admin, AdminError, CheckError, Decider, Readiness, ResetTarget, RulesStatus, SnapshotStream, Status,
};

pub(crate) struct AnyDecider(Arc<dyn DynDecider>);

/// Any process with an admin API.
pub(crate) struct AnyAdmin(Arc<dyn DynAdmin>);

impl AnyDecider {
    pub(crate) fn new(decider: Arc<impl Decider>) -> Arc<Self> {
        Arc::new(Self(decider))
    }
}

impl AnyAdmin {
    pub(crate) fn new(admin: Arc<impl Decider + Admin>) -> Arc<Self> {
        Arc::new(Self(admin))
    }
}

/// Declares `$dyn` as the dyn-compatible form of `$trait`, and implements `$trait` for wrappers of it.
macro_rules! erase {
    ($trait:ident $(+ $also:ident)? as $dyn:ident: $super:ident for $($wrapper:ident),+; $plain:tt $async:tt) => {
        erase!(@trait $trait $(+ $also)? as $dyn: $super; $plain $async);
        $(erase!(@wrapper $trait for $wrapper; $plain $async);)+
    };
    (
        @trait $trait:ident $(+ $also:ident)? as $dyn:ident: $super:ident;
        { $(fn $plain:ident($($a:ident: $A:ty),*) -> $R:ty;)* }
        { $(async fn $async:ident $(<$l:lifetime>)? ($($b:ident: $B:ty),*) -> $S:ty;)* }
    ) => {
        trait $dyn: $super + Sync {
            $(fn $plain(&self, $($a: $A),*) -> $R;)*
            $(fn $async $(<$l>)? (&$($l)? self, $($b: $B),*) -> erase!(@boxed $($l)?; $S);)*
        }

        impl<T: $trait $(+ $also)?> $dyn for T {
            $(fn $plain(&self, $($a: $A),*) -> $R {
                $trait::$plain(self, $($a),*)
            })*
            $(fn $async $(<$l>)? (&$($l)? self, $($b: $B),*) -> erase!(@boxed $($l)?; $S) {
                Box::pin($trait::$async(self, $($b),*))
            })*
        }
    };
    (
        @wrapper $trait:ident for $wrapper:ident;
        { $(fn $plain:ident($($a:ident: $A:ty),*) -> $R:ty;)* }
        { $(async fn $async:ident $(<$l:lifetime>)? ($($b:ident: $B:ty),*) -> $S:ty;)* }
    ) => {
        impl $trait for $wrapper {
            $(fn $plain(&self, $($a: $A),*) -> $R {
                self.0.$plain($($a),*)
            })*
            $(fn $async $(<$l>)? (&$($l)? self, $($b: $B),*) -> impl Future<Output = $S> + Send $(+ $l)? {
                self.0.$async($($b),*)
            })*
        }
    };
    (@boxed $l:lifetime; $S:ty) => { BoxFuture<$l, $S> };
    (@boxed; $S:ty) => { BoxFuture<'_, $S> };
}

erase! {
    Decider as DynDecider: Send for AnyDecider, AnyAdmin;
    {
        fn knows_domain(domain: &str) -> bool;
        fn spawn_settlement(attempt: SettlementAttempt) -> ();
        fn request_id(domain: &str, text: &str) -> RequestId;
        fn readiness() -> Readiness;
        fn is_disconnected() -> bool;
    }
    {
        async fn check<'a>(request: &'a Request<'a>, budget: Option<Duration>) -> Result<Answer, CheckError>;
        async fn check_with<'a>(request: &'a Request<'a>, options: CheckOptions<'a>) -> Result<Answer, CheckError>;
        async fn reserve<'a>(request: &'a Request<'a>, options: CheckOptions<'a>)
            -> Result<Reserved, CheckError>;
        async fn settle<'a>(reservation: &'a Reservation, settlement: Settlement<'a>, budget: Option<Duration>)
            -> Result<bool, CheckError>;
        async fn renew<'a>(reservation: &'a Reservation, budget: Option<Duration>)
            -> Result<bool, CheckError>;
        async fn usage<'a>(request: &'a Request<'a>, options: CheckOptions<'a>)
            -> Result<Vec<RuleUsage>, CheckError>;
        async fn reset<'a>(target: ResetTarget<'a>) -> Result<u32, CheckError>;
    }
}

erase! {
    Admin + Decider as DynAdmin: DynDecider for AnyAdmin;
    {
        fn rules_get(domain: &str) -> Option<(String, RulesVersion)>;
        fn rules_validate(text: &str) -> Result<String, Vec<RuleError>>;
        fn rules_status() -> RulesStatus;
        fn events(after: u64, count_max: u32) -> EventsStatus;
        // Subscribes to the newest event's sequence number.
        fn event_news() -> watch::Receiver<u64>;
        fn metrics() -> String;
        fn audit() -> Result<Vec<AuditEntry>, AdminError>;
        fn save_snapshot() -> Result<SnapshotStream, AdminError>;
    }
    {
        async fn rules_put<'a>(text: &'a str, expected: Option<RulesVersion>, actor: &'a str)
            -> Result<RulesVersion, AdminError>;
        async fn rules_remove<'a>(domain: &'a str, expected: Option<RulesVersion>, actor: &'a str)
            -> Result<RulesVersion, AdminError>;
        async fn set_override<'a>(request: SetOverrideRequest, actor: &'a str)
            -> Result<RulesVersion, AdminError>;
        async fn remove_override<'a>(request: RemoveOverrideRequest, actor: &'a str)
            -> Result<RulesVersion, AdminError>;
        async fn overrides<'a>(domain: &'a str)
            -> Result<Vec<ListedOverride>, AdminError>;
        async fn status() -> Status;
        async fn leases<'a>(domain: Option<&'a str>, count_max: u32) -> Result<LeasesStatus, AdminError>;
        async fn top_keys<'a>(query: TopKeysQuery<'a>) -> Result<TopKeysStatus, AdminError>;
        async fn overview() -> Overview;
        async fn decisions() -> BTreeMap<String, Verdicts>;
        async fn far_checks() -> BTreeMap<String, u64>;
        // Recent verdict counts of the busiest rules.
        async fn traffic(count_max: u32, this_node: bool) -> TrafficStatus;
        async fn regions() -> Result<RegionsStatus, AdminError>;
        async fn cluster(hashes: bool) -> Result<ClusterStatus, AdminError>;
        // Looks up a request id in the reply caches.
        async fn recall(id: RequestId) -> Result<RequestStatus, AdminError>;
        async fn move_leader<'a>(shard: ShardId, to: &'a str) -> Result<(), AdminError>;
        async fn set_standing<'a>(member: &'a str, standing: NodeState, actor: &'a str) -> Result<(), AdminError>;
        // Declares a node dead even if that costs shards their quorum.
        async fn force_dead<'a>(member: &'a str, actor: &'a str) -> Result<(), AdminError>;
        // Removes a node without replicas from the member list.
        async fn forget<'a>(member: &'a str, actor: &'a str) -> Result<(), AdminError>;
        // Gives up a permanently lost region and its counters.
        async fn retire_region<'a>(region: &'a str, actor: Option<&'a str>) -> Result<Retired, AdminError>;
        async fn raise_feature_level<'a>(level: Option<u32>, actor: &'a str) -> Result<u32, AdminError>;
    }
}
