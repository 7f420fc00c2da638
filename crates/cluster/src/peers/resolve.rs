//! The addresses behind a seed. One name may stand for many nodes, as that of a headless Service does.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use leasehold_wire::peer::BOOTSTRAP_NODES_MAX;
use tokio::net::lookup_host;
use tokio::time::timeout;

/// A lookup that times out yields no address.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

#[cfg(test)]
pub(crate) static FAKE_DNS_RECORDS: parking_lot::Mutex<Vec<(String, SocketAddr)>> =
    parking_lot::Mutex::new(Vec::new());

/// Resolves `seed` without caching.
pub(crate) async fn addresses(seed: &str) -> BTreeSet<SocketAddr> {
    #[cfg(test)]
    if seed.contains(".test:") {
        return FAKE_DNS_RECORDS
            .lock()
            .iter()
            .filter(|(name, _)| name == seed)
            .map(|(_, address)| *address)
            .collect();
    }
    let found = timeout(LOOKUP_TIMEOUT, lookup_host(seed)).await.ok().and_then(Result::ok);
    found.into_iter().flatten().take(2 * BOOTSTRAP_NODES_MAX).collect()
}

/// What to dial to reach every node behind `seed`. A name with one address is kept, so that it is looked up on each connect.
pub(crate) async fn addresses_to_dial(seed: &str) -> Vec<String> {
    let found = addresses(seed).await;
    if found.len() == 1 { vec![seed.to_owned()] } else { found.iter().map(ToString::to_string).collect() }
}

/// Whether `address` is the loopback address that this node is `bound` to. No other node can answer there.
pub(crate) fn is_own_loopback(address: &str, bound: SocketAddr) -> bool {
    bound.ip().is_loopback() && address.parse() == Ok(bound)
}
