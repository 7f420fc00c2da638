//! Talking to other nodes: the kinds of calls, TLS, gossip, and asking many at once.

pub(crate) mod calls;
pub(crate) mod own;
pub(crate) mod resolve;
pub(crate) mod secure;
pub(crate) mod survey;
pub(crate) mod whereabouts;
