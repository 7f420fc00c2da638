//! Why a request, or one attempt at it, has no reply.

/// Why one attempt brought no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptError {
    /// The node does not lead, or there was no node to try. Nothing was done.
    NotLeader,
    /// The leader, or the connection to it, is overloaded. Nothing was done.
    Overloaded,
    /// The request may be carried out, now or later.
    Unknown,
}

/// Why a request has no reply. Only after [`Self::Deadline`] may it have been carried out, in whole or in part. After any
/// other, what a request over several shards was charged is rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// No leader answered by the deadline. Whether it was carried out isn't known.
    #[error("no leader answered in time")]
    Deadline,
    /// No leader could be reached by the deadline. Nothing was done.
    #[error("no leader could be reached in time")]
    Unreached,
    /// Too many requests are queued. Nothing was done.
    #[error("too many requests are waiting")]
    Overloaded,
    /// The node belongs to no cluster yet. Nothing was done.
    #[error("the cluster is still forming")]
    Forming,
    /// The node is stopping. Nothing was done.
    #[error("the node is stopping")]
    Stopping,
}

impl RequestError {
    /// The error's name in traces.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Deadline => "deadline",
            Self::Unreached => "unreached",
            Self::Overloaded => "overloaded",
            Self::Forming => "forming",
            Self::Stopping => "stopping",
        }
    }

    /// Whether nothing was done, for certain.
    pub(crate) const fn had_no_effect(self) -> bool {
        match self {
            Self::Deadline => false,
            Self::Unreached | Self::Overloaded | Self::Forming | Self::Stopping => true,
        }
    }

    /// The error of a whole request when one part failed with `self`. If other parts were applied,
    /// the outcome is unknown.
    pub(crate) const fn outcome_unknown_if(self, others_done: bool) -> Self {
        if others_done { Self::Deadline } else { self }
    }
}
