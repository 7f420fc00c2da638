//! The network between a run's processes.
//!
//! In namespaces, every packet passes through a [`Switch`], which can drop, delay or duplicate it. On loopback, TCP
//! connections pass through the proxies of [`Links`], which can only cut or delay them.

mod bandwidth;
mod device;
pub(crate) mod switch;

use std::num::NonZeroU64;
use std::time::Duration;

use crate::kit::Links;

use switch::Switch;

/// A process on the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Host {
    /// The harness. It is never cut off, so every failure that it sees is the cluster's.
    Harness,
    /// A node, by index.
    Node(usize),
    /// A sidecar, by index.
    Edge(usize),
}

/// The faults on the link from one process to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkFaults {
    /// Nothing arrives.
    pub(crate) cut: bool,
    pub(crate) loss_percent: u8,
    pub(crate) duplicate_percent: u8,
    /// These packets get three times the delay, so that later ones overtake them.
    pub(crate) reorder_percent: u8,
    pub(crate) delay: Duration,
    /// The maximum random extra delay.
    pub(crate) jitter: Duration,
    /// The bandwidth, if it is limited.
    pub(crate) kbit_per_s: Option<NonZeroU64>,
}

#[derive(Debug)]
pub(crate) enum Net {
    /// The proxies between sidecars and nodes, which number the nodes first. The cluster has its own between peers.
    Loopback {
        /// One in front of each node's client listener.
        proxies: Links,
        /// The proxies' addresses, by node.
        proxy_addresses: Vec<std::net::SocketAddr>,
        /// How many nodes there are.
        nodes: usize,
    },
    /// The switch that carries all packets between the namespaces.
    Namespaces(Switch),
}

impl Net {
    /// Cuts one direction between two processes. `peers` are the proxies between nodes, if there are any.
    pub(crate) fn cut(&self, peers: Option<&Links>, from: Host, to: Host) {
        if let Some(switch) = self.packet_switch() {
            switch.change(from, to, |link| link.cut = true);
        } else if let Some((links, from, to)) = self.proxies(peers, from, to) {
            links.cut_one_way(from, to);
        }
    }

    /// Delays one direction between two processes.
    pub(crate) fn delay(&self, peers: Option<&Links>, from: Host, to: Host, delay: Duration) {
        if let Some(switch) = self.packet_switch() {
            switch.change(from, to, |link| link.delay = delay);
        } else if let Some((links, from, to)) = self.proxies(peers, from, to) {
            links.delay(from, to, delay);
        }
    }

    /// On loopback, the proxies between two processes and the indexes of both there.
    fn proxies<'a>(
        &'a self,
        peers: Option<&'a Links>,
        from: Host,
        to: Host,
    ) -> Option<(&'a Links, usize, usize)> {
        let Self::Loopback { proxies, nodes, .. } = self else { return None };
        let number = |host| match host {
            Host::Harness => None,
            Host::Node(node) => Some(node),
            Host::Edge(edge) => Some(nodes + edge),
        };
        let between_nodes = matches!((from, to), (Host::Node(_), Host::Node(_)));
        Some((peers.filter(|_| between_nodes).unwrap_or(proxies), number(from)?, number(to)?))
    }

    /// Ends every cut.
    pub(crate) fn end_partitions(&self, peers: Option<&Links>) {
        match self {
            Self::Namespaces(switch) => switch.change_all(|link| link.cut = false),
            Self::Loopback { proxies, .. } => {
                for links in [Some(proxies), peers].into_iter().flatten() {
                    // Close the connections that were cut, so that the data they held back is lost.
                    links.drop_cut();
                    links.heal();
                }
            }
        }
    }

    /// The switch, where there is one.
    pub(crate) fn packet_switch(&self) -> Option<&Switch> {
        match self {
            Self::Namespaces(switch) => Some(switch),
            Self::Loopback { .. } => None,
        }
    }
}
