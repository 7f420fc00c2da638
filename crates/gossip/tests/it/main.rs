//! Real gossip nodes on loopback.

#[cfg(test)]
mod cluster;
#[cfg(test)]
mod hostile;
#[cfg(test)]
mod support;
