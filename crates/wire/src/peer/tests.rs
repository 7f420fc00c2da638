//! Round trips and invalid input for the messages between nodes.

use std::fmt::Debug;

use bytes::Bytes;
use leasehold_control::NodeRecord;
use leasehold_lease::EdgeId;
use leasehold_model::{Nanos, RequestId, RulesVersion, ShardId, TenantId};
use leasehold_shard::{LeaseStats, ListedLease, Reply};
use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::proto::leasehold::storage::v1 as storage;
use crate::testing::{arbitrary, arbitrary_control};

fn text() -> impl Strategy<Value = String> {
    arbitrary_control::text().prop_map(|text| text.to_string())
}

fn node() -> impl Strategy<Value = NodeId> {
    arbitrary_control::node()
}

fn cluster_id() -> impl Strategy<Value = ClusterId> {
    any::<u128>().prop_map(ClusterId)
}

fn bootstrap_state_request() -> impl Strategy<Value = BootstrapStateRequest> {
    (text(), btree_set(text(), 0..4), any::<(u32, u32, u128)>(), arbitrary_control::node_record()).prop_map(
        |(cluster, seeds, (shards, replicas, nonce), record)| BootstrapStateRequest {
            cluster,
            seeds,
            shards,
            replicas,
            record,
            nonce,
        },
    )
}

fn bootstrap_record() -> impl Strategy<Value = BootstrapRecord> {
    (arbitrary_control::cluster_constants(), text(), vec(arbitrary_control::node_record(), 0..4))
        .prop_map(|(cluster, name, founders)| BootstrapRecord { cluster, name, founders })
}

fn leader_response<T: Clone + Debug>(
    reply: impl Strategy<Value = T>,
) -> impl Strategy<Value = LeaderResponse<T>> {
    prop_oneof![
        reply.prop_map(LeaderResponse::Reply),
        option::of(node()).prop_map(|hint| LeaderResponse::NotLeader { hint }),
        Just(LeaderResponse::Overloaded),
        option::of(node()).prop_map(|hint| LeaderResponse::Unknown { hint }),
    ]
}

fn replica() -> impl Strategy<Value = ReplicaStatus> {
    let role = select(vec![Role::Learner, Role::Follower, Role::Candidate, Role::Leader]);
    let hash = any::<(Option<u64>, u64)>().prop_map(|(applied, hash)| StateHash { applied, hash });
    (
        (any::<(u32, u64, bool)>(), role, option::of(node()), any::<[Option<u64>; 6]>()),
        vec(btree_set(node(), 0..4), 0..3),
        btree_set(node(), 0..4),
        btree_map(node(), any::<Option<u64>>(), 0..4),
        option::of(hash),
    )
        .prop_map(
            |(((group, term, serving), role, leader, indexes_and_keys), voters, learners, matched, hash)| {
                let [last_log, committed, applied, snapshot, purged, keys] = indexes_and_keys;
                ReplicaStatus {
                    group,
                    role,
                    term,
                    leader,
                    serving,
                    last_log,
                    committed,
                    applied,
                    snapshot,
                    purged,
                    voters,
                    learners,
                    matched,
                    hash,
                    keys,
                }
            },
        )
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        node().prop_map(Change::AddLearner),
        node().prop_map(Change::RemoveLearner),
        btree_set(node(), 0..5).prop_map(Change::Voters),
        node().prop_map(Change::Transfer),
    ]
}

/// Asserts that a value survives encoding and decoding.
macro_rules! survives {
    ($($name:ident: $type:ty = $strategy:expr;)*) => {
        proptest! {
            $(#[test]
            fn $name(value in $strategy) {
                let bytes: Bytes = value.clone().encode();
                prop_assert_eq!(<$type>::decode(bytes), Ok(value));
            })*

            #[test]
            fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..200)) {
                $(let _ = <$type>::decode(&*bytes);)*
            }

            /// Nearly right bytes get further than arbitrary ones.
            #[test]
            fn damaged_messages_never_panic(
                whole in prop_oneof![$($strategy.prop_map(<$type>::encode).boxed()),*],
                at in any::<usize>(),
                byte in any::<u8>(),
            ) {
                let mut bytes = whole.to_vec();
                if let Some(at) = at.checked_rem(bytes.len()) {
                    bytes[at] = byte;
                }
                $(let _ = <$type>::decode(&*bytes);)*
            }
        }
    };
}

survives! {
    a_bootstrap_state_request_survives: BootstrapStateRequest = bootstrap_state_request();
    a_bootstrap_state_reply_survives: BootstrapStateReply = prop_oneof![
        cluster_id().prop_map(BootstrapStateReply::Formed),
        bootstrap_record().prop_map(BootstrapStateReply::Founding),
        bootstrap_state_request().prop_map(BootstrapStateReply::Forming),
    ];
    a_bootstrap_record_round_trips: BootstrapRecord = bootstrap_record();
    a_bootstrap_record_reply_survives: BootstrapRecordReply = prop_oneof![
        Just(BootstrapRecordReply::Stored),
        // Refusals: the node belongs to another cluster, or the record does not list it.
        cluster_id().prop_map(BootstrapRecordReply::Other),
        Just(BootstrapRecordReply::NotMe),
    ];
    a_join_request_survives: JoinRequest = (text(), arbitrary_control::node_record())
        .prop_map(|(name, record)| JoinRequest { name, record });
    a_join_reply_survives: JoinReply = prop_oneof![
        (cluster_id(), vec((node(), text()), 0..4))
            .prop_map(|(cluster, peers)| JoinReply::Welcome { cluster, peers }),
        text().prop_map(JoinReply::Refused),
        // Retry later, for this reason.
        text().prop_map(JoinReply::Later),
    ];
    a_command_request_survives: CommandRequest = arbitrary_control::command().prop_map(CommandRequest);
    a_forwarded_batch_survives: ForwardedBatch = (arbitrary::batch(), vec(arbitrary::trace(), 0..3))
        .prop_map(|(batch, traces)| ForwardedBatch { batch, traces });
    a_preview_request_survives: PreviewRequest = (vec(arbitrary::spec(), 0..3), arbitrary::acquire())
        .prop_map(|(limits, acquire)| PreviewRequest { limits, acquire });
    an_answered_command_survives: LeaderResponse<leasehold_control::Reply> = leader_response(arbitrary_control::reply());
    an_answered_ask_survives: LeaderResponse<Vec<Reply>> = leader_response(vec(arbitrary::reply(), 0..4));
    an_answered_preview_survives: LeaderResponse<Reply> = leader_response(arbitrary::reply());
    a_status_request_survives: StatusRequest = any::<(Vec<u32>, bool)>()
        .prop_map(|(groups, hash)| StatusRequest { groups, hash });
    a_status_reply_survives: StatusReply = vec(replica(), 0..4)
        .prop_map(|replicas| StatusReply { replicas, warnings: vec!["little room".to_owned()] });
    a_leases_request_survives: LeasesRequest = any::<(u32, Option<u64>)>()
        .prop_map(|(leases_max, tenant)| LeasesRequest { most: leases_max, tenant: tenant.map(TenantId) });
    a_leases_reply_survives: LeasesReply = (vec(lease_stats(), 0..4), vec(listed_lease(), 0..4), any::<bool>())
        .prop_map(|(shards, leases, more)| LeasesReply { shards, leases, more });
    an_edge_names_request_survives: EdgeNamesRequest = vec(any::<u128>().prop_map(EdgeId), 0..4)
        .prop_map(EdgeNamesRequest);
    an_edge_names_reply_survives: EdgeNamesReply = vec((any::<u128>().prop_map(EdgeId), text()), 0..4)
        .prop_map(EdgeNamesReply);
    a_lookup_request_survives: LookupRequest = any::<(u128, u64)>()
        .prop_map(|(session, seq)| LookupRequest(RequestId { session, seq }));
    a_lookup_reply_survives: LookupReply = (vec(any::<u32>().prop_map(ShardId), 0..4), vec(cached_part(), 0..4))
        .prop_map(|(shards, parts)| LookupReply { shards, parts });
    a_stats_request_round_trips: StatsRequest = any::<u32>().prop_map(|rules_max| StatsRequest { rules_max });
    a_stats_reply_round_trips: StatsReply = stats_reply();
    a_change_request_survives: ChangeRequest = (any::<u32>(), change())
        .prop_map(|(group, change)| ChangeRequest { group, change });
    a_change_reply_survives: ChangeReply = prop_oneof![
        Just(ChangeReply::Done),
        option::of(node()).prop_map(|hint| ChangeReply::NotLeader { hint }),
        text().prop_map(ChangeReply::Refused),
        Just(ChangeReply::Unknown),
    ];
}

/// What a shard's reply cache holds for a request id.
fn cached_part() -> impl Strategy<Value = (ShardId, CachedPart)> {
    any::<(u32, bool, u32, u64)>().prop_map(|(shard, admitted, counters, ago)| {
        (ShardId(shard), CachedPart { admitted, counters, ago: Nanos(ago) })
    })
}

/// `flow` is a node's statistics as a lease holder, and `steps` a rule's time series.
fn stats_reply() -> impl Strategy<Value = StatsReply> {
    let flow = any::<[u64; 8]>().prop_map(|numbers| {
        let [decisions, held_keys, granted, returned, lent, stranded, asks, far_messages] = numbers;
        LeaseFlow { decisions, held_keys, granted, returned, lent, stranded, asks, far_messages }
    });
    let step = any::<(u32, u32)>().prop_map(|(allowed, denied)| Step { allowed, denied });
    let steps = vec(step, 0..4);
    let rule = (text(), text(), any::<(bool, u64, u64, u64)>(), steps).prop_map(
        |(domain, rule, (shadow, allowed, denied, degraded), steps)| RuleTraffic {
            domain,
            rule,
            shadow,
            allowed,
            denied,
            degraded,
            steps,
        },
    );
    (any::<(u64, bool)>(), flow, vec(rule, 0..4)).prop_map(|((version, more_rules), flow, rules)| {
        let verdicts =
            crate::lease::Verdicts { allowed: version, over_limit: version / 2, unavailable: version / 3 };
        StatsReply {
            rules_version: RulesVersion(version),
            flow,
            rules,
            more_rules,
            verdicts,
            far_checks: version,
        }
    })
}

/// `entries` counts leases plus holders' demand records, and `violations` accounting errors. `excess_max` is
/// the most by which a counter's tokens exceeded its capacity.
fn lease_stats() -> impl Strategy<Value = (ShardId, LeaseStats)> {
    any::<(u32, [u64; 11])>().prop_map(|(shard, numbers)| {
        let [leases, entries, out, grants, granted, spent, returned, lapsed, gates, violations, excess_max] =
            numbers;
        let numbers = LeaseStats {
            leases,
            entries,
            out,
            grants,
            granted,
            spent,
            returned,
            lapsed,
            gates,
            violations,
            excess_max,
        };
        (ShardId(shard), numbers)
    })
}

fn listed_lease() -> impl Strategy<Value = (ShardId, ListedLease)> {
    any::<(u32, u128, u64, u128, [u64; 4])>().prop_map(|(shard, key, tenant, edge, units)| {
        let [granted, spent, returned, expires_in_ns] = units;
        let (key, tenant, edge) = (Key::from_u128(key), TenantId(tenant), EdgeId(edge));
        let expires_in = Nanos(expires_in_ns);
        (ShardId(shard), ListedLease { key, tenant, edge, granted, spent, returned, expires_in })
    })
}

#[track_caller]
fn check_refused<T: Debug>(decoded: Result<T, PeerError>, expected: &str) {
    let error = decoded.expect_err("it should be refused").to_string();
    assert!(error.contains(expected), "{error:?} lacks {expected:?}");
}

fn bytes(message: &impl prost::Message) -> Bytes {
    message.encode_to_vec().into()
}

fn node_record(change: impl FnOnce(&mut storage::NodeRecord)) -> Option<storage::NodeRecord> {
    let mut record = storage::NodeRecord { id: 1, standing: 1, ..storage::NodeRecord::default() };
    change(&mut record);
    Some(record)
}

fn decode_state_request(
    change: impl FnOnce(&mut proto::FormRequest),
) -> Result<BootstrapStateRequest, PeerError> {
    let mut request = proto::FormRequest { record: node_record(|_| {}), ..proto::FormRequest::default() };
    change(&mut request);
    BootstrapStateRequest::decode(bytes(&request))
}

#[test]
fn empty_messages_are_no_answers() {
    check_refused(BootstrapStateReply::decode(Bytes::new()), "answer: it is absent");
    check_refused(BootstrapRecordReply::decode(Bytes::new()), "answer: it is absent");
    check_refused(JoinReply::decode(Bytes::new()), "answer: it is absent");
    check_refused(ChangeReply::decode(Bytes::new()), "answer: it is absent");
    check_refused(LeaderResponse::<Reply>::decode(Bytes::new()), "answer: it is absent");
    check_refused(CommandRequest::decode(Bytes::new()), "command: it is absent");
    check_refused(ChangeRequest::decode(Bytes::new()), "change: it is absent");
    check_refused(PreviewRequest::decode(Bytes::new()), "acquire: it is absent");
    check_refused(LookupRequest::decode(Bytes::new()), "id: it is absent");
    check_refused(BootstrapRecord::decode(Bytes::new()), "cluster: it is absent");
    check_refused(JoinRequest::decode(Bytes::new()), "record: it is absent");
}

#[test]
fn an_answer_without_the_reply_it_promises_is_refused() {
    let answer = proto::Answer { answer: Some(proto::answer::Answer::Reply(Bytes::new())) };
    check_refused(LeaderResponse::<Reply>::decode(bytes(&answer)), "reply: it is absent");
    check_refused(LeaderResponse::<leasehold_control::Reply>::decode(bytes(&answer)), "reply: it is absent");
    assert_eq!(LeaderResponse::<Vec<Reply>>::decode(bytes(&answer)), Ok(LeaderResponse::Reply(Vec::new())));
}

#[test]
fn wrong_enums_are_refused() {
    for number in [0, 9, -1] {
        check_refused(
            decode_state_request(|request| request.record = node_record(|record| record.standing = number)),
            &format!("record.standing: {number} is unknown"),
        );
        let replicas = vec![proto::ReplicaStatus { role: number, ..proto::ReplicaStatus::default() }];
        let status =
            StatusReply::decode(bytes(&proto::StatusReply { replicas, ..proto::StatusReply::default() }));
        check_refused(status, &format!("replicas[0].role: {number} is unknown"));
    }
}

#[test]
fn lists_and_texts_from_non_members_are_bounded() {
    let seeds = |count: usize| (0..count).map(|seed| seed.to_string()).collect::<Vec<_>>();
    assert!(decode_state_request(|request| request.seeds = seeds(BOOTSTRAP_NODES_MAX)).is_ok());
    check_refused(
        decode_state_request(|request| request.seeds = seeds(BOOTSTRAP_NODES_MAX + 1)),
        "seeds: 65 are too many, 64 are the most",
    );
    let long = "x".repeat(BOOTSTRAP_TEXT_BYTES_MAX + 1);
    assert!(decode_state_request(|request| request.cluster = long[1..].to_owned()).is_ok());
    check_refused(
        decode_state_request(|request| request.cluster.clone_from(&long)),
        "cluster: it has 301 bytes",
    );
    check_refused(
        decode_state_request(|request| request.seeds = vec![long.clone()]),
        "seeds[0].address: it has 301 bytes",
    );
    check_refused(
        decode_state_request(|request| request.record = node_record(|record| record.zone.clone_from(&long))),
        "record.zone: it has 301 bytes, 300 are the most",
    );
    let founders = vec![storage::NodeRecord::default(); BOOTSTRAP_NODES_MAX + 1];
    let bootstrap_record = proto::Founding { founders, ..proto::Founding::default() };
    check_refused(BootstrapRecord::decode(bytes(&bootstrap_record)), "founders: 65 are too many");
}

#[test]
fn a_bootstrap_plan_is_stored_as_it_was_proposed() {
    let founder = NodeRecord {
        id: NodeId(1),
        name: "n1".into(),
        peer_address: "127.0.0.1:7001".into(),
        gossip_address: "127.0.0.1:7101".into(),
        client_address: "127.0.0.1:8001".into(),
        zone: "".into(),
        region: "".into(),
        weight: 100,
        standing: leasehold_placement::NodeState::Active,
        levels: leasehold_control::FeatureLevels::SUPPORTED,
    };
    let cluster = leasehold_control::Cluster { id: ClusterId(7), secret: [1; 16], shards: 64, replicas: 3 };
    let bootstrap_record = BootstrapRecord { cluster, name: "c".into(), founders: vec![founder] };
    let kept = bootstrap_record.clone().encode();
    let offered =
        BootstrapStateReply::decode(BootstrapStateReply::Founding(bootstrap_record).encode()).unwrap();
    let BootstrapStateReply::Founding(offered) = offered else { panic!("{offered:?}") };
    assert_eq!(offered.encode(), kept);
}
