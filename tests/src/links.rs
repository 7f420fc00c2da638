//! Proxies between nodes that can be cut. Their tests are here because they need programs that a machine may lack.

pub use leasehold_chaos::kit::links::Links;

#[cfg(test)]
mod tests;
