//! Finds the client in a logged `X-Forwarded-For` list.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use leasehold_limit::address::{TrustedProxies, client_address};

/// Private, shared and loopback networks. An address in them is taken for a proxy if another precedes it.
const PRIVATE: [&str; 7] =
    ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "127.0.0.0/8", "fc00::/7", "::1/128"];

/// The proxies that append to such lists.
#[derive(Debug)]
pub(super) struct Proxies {
    networks: Vec<IpNet>,
    trusted: TrustedProxies,
    pub(super) uses_default_networks: bool,
}

impl Proxies {
    /// The given networks, or the private ones if none is given.
    pub(super) fn new(given: &[IpNet]) -> Self {
        let private = || PRIVATE.iter().filter_map(|network| network.parse().ok()).collect();
        let uses_default_networks = given.is_empty();
        let networks: Vec<IpNet> = if uses_default_networks { private() } else { given.to_vec() };
        Self {
            trusted: TrustedProxies::new(networks.clone(), "x-forwarded-for"),
            networks,
            uses_default_networks,
        }
    }

    /// The last entry that is not a proxy, or else the first. The client controls any entry before its own.
    pub(super) fn client<'a>(&self, list: &'a str) -> &'a str {
        let is_proxy = |entry: &str| {
            address(entry).is_some_and(|ip| self.networks.iter().any(|net| net.contains(&ip.to_canonical())))
        };
        entries(list).rfind(|entry| !is_proxy(entry)).or_else(|| entries(list).next()).unwrap_or(list)
    }

    /// The client that a server would derive from the peer and the header, unless that is the peer itself.
    pub(super) fn client_behind(&self, peer: &str, header: &str) -> Option<IpAddr> {
        let peer = address(peer)?.to_canonical();
        let client = client_address(peer, entries(header).map(str::as_bytes), &self.trusted);
        (client != peer).then_some(client)
    }

    /// Whether the entry that counts as the client could also be a public proxy, such as a CDN.
    pub(super) fn is_ambiguous(&self, list: &str) -> bool {
        self.uses_default_networks && entries(list).next().is_some_and(|first| first != self.client(list))
    }
}

/// CloudFront and IIS escape the space after a comma.
fn entries(list: &str) -> impl DoubleEndedIterator<Item = &str> {
    let entries = list.split(',').map(|entry| entry.trim_start_matches("%20").trim_matches([' ', '+']));
    entries.filter(|entry| !matches!(*entry, "" | "-"))
}

/// An address with or without a port.
pub(super) fn address(text: &str) -> Option<IpAddr> {
    text.parse().ok().or_else(|| Some(text.parse::<SocketAddr>().ok()?.ip()))
}
