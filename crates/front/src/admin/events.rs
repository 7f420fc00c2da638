//! Admin API types for the log of recent events.

use leasehold_model::{Nanos, WallTime};

/// The default number of events in a response.
pub const EVENTS_DEFAULT: u32 = 100;
/// The maximum number of events in a response. Callers page through the rest.
pub const EVENTS_MAX: u32 = 1_000;

/// An event, as one process observed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The sequence number. It starts at the process's start time in Unix milliseconds, so it also increases across
    /// restarts, and a subscriber that resumes neither misses nor repeats an event.
    pub seq: u64,
    /// When, by this machine's wall clock.
    pub at: WallTime,
    /// The kind of event.
    pub kind: EventKind,
    /// The name of the affected node, if any.
    pub node: Option<String>,
    /// The affected shard, if any.
    pub shard: Option<u32>,
    /// The duration of the condition that this event ends, such as a shard having no leader.
    pub took: Option<Nanos>,
    /// A description. It contains no counter key or attribute value.
    pub text: String,
}

/// A page of events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventsStatus {
    /// Oldest first.
    pub events: Vec<Event>,
    /// The sequence number of the oldest retained event, or 0.
    pub oldest: u64,
    /// The sequence number of the newest event, or 0.
    pub newest: u64,
}

/// Whether an event needs attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// A normal state change.
    Info,
    /// An operator should investigate.
    Warn,
}

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The process started.
    Started,
    /// The process became ready for traffic.
    Ready,
    /// The process is no longer ready.
    NotReady,
    /// The process is finishing its requests before it stops.
    Draining,
    /// A shard or the control group has a new leader.
    LeaderChanged,
    /// A node registered for the first time.
    NodeJoined,
    /// A node was removed from the member list.
    NodeLeft,
    /// A node's state changed: it was drained, reactivated or declared dead.
    NodeStanding,
    /// A node is connected.
    NodeReached,
    /// The connection with a node is gone.
    NodeLost,
    /// New rules were applied.
    RulesApplied,
    /// Rules were refused; the old ones stay.
    RulesRefused,
    /// A replica of a shard begins to move.
    ShardMoving,
    /// A replica move finished or was abandoned.
    ShardMoved,
    /// The disk is full.
    DiskFull,
    /// Disk space is low.
    DiskLow,
    /// Disk space has recovered.
    DiskRoom,
    /// The wall clock jumped, or is skewed against other nodes.
    Clock,
    /// Some checks are answered by their failure mode, because their owner is unavailable.
    FallbackBegan,
    /// No check has used its failure mode for a while.
    FallbackEnded,
    /// Certificates were read again, and the new ones are in use.
    CertificatesReloaded,
    /// New certificates are bad; the old ones stay in use.
    CertificatesRefused,
}

impl EventKind {
    /// All of them.
    pub const ALL: [Self; 22] = [
        Self::Started,
        Self::Ready,
        Self::NotReady,
        Self::Draining,
        Self::LeaderChanged,
        Self::NodeJoined,
        Self::NodeLeft,
        Self::NodeStanding,
        Self::NodeReached,
        Self::NodeLost,
        Self::RulesApplied,
        Self::RulesRefused,
        Self::ShardMoving,
        Self::ShardMoved,
        Self::DiskFull,
        Self::DiskLow,
        Self::DiskRoom,
        Self::Clock,
        Self::FallbackBegan,
        Self::FallbackEnded,
        Self::CertificatesReloaded,
        Self::CertificatesRefused,
    ];

    /// The name in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Ready => "ready",
            Self::NotReady => "not_ready",
            Self::Draining => "draining",
            Self::LeaderChanged => "leader_changed",
            Self::NodeJoined => "node_joined",
            Self::NodeLeft => "node_left",
            Self::NodeStanding => "node_standing",
            Self::NodeReached => "node_reached",
            Self::NodeLost => "node_lost",
            Self::RulesApplied => "rules_applied",
            Self::RulesRefused => "rules_refused",
            Self::ShardMoving => "shard_moving",
            Self::ShardMoved => "shard_moved",
            Self::DiskFull => "disk_full",
            Self::DiskLow => "disk_low",
            Self::DiskRoom => "disk_room",
            Self::Clock => "clock",
            Self::FallbackBegan => "fallback_began",
            Self::FallbackEnded => "fallback_ended",
            Self::CertificatesReloaded => "certificates_reloaded",
            Self::CertificatesRefused => "certificates_refused",
        }
    }

    /// Whether this kind of event needs attention.
    #[must_use]
    pub const fn severity(self) -> Severity {
        match self {
            Self::NotReady
            | Self::NodeLost
            | Self::RulesRefused
            | Self::DiskFull
            | Self::DiskLow
            | Self::Clock
            | Self::FallbackBegan
            | Self::CertificatesRefused => Severity::Warn,
            Self::Started
            | Self::Ready
            | Self::Draining
            | Self::LeaderChanged
            | Self::NodeJoined
            | Self::NodeLeft
            | Self::NodeStanding
            | Self::NodeReached
            | Self::RulesApplied
            | Self::ShardMoving
            | Self::ShardMoved
            | Self::DiskRoom
            | Self::FallbackEnded
            | Self::CertificatesReloaded => Severity::Info,
        }
    }
}

impl Severity {
    /// The name in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warn => "warn",
        }
    }
}

impl Event {
    /// When, in milliseconds since 1970.
    #[must_use]
    pub const fn at_unix_ms(&self) -> u64 {
        self.at.0 / 1_000_000
    }
}
