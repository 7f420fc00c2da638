//! `--regions` and `--rtt`: the regions of a cluster in this process, and how far they are from each other.
//!
//! Invariant: every pair of regions has one round trip, whichever of the two is named first.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::anyhow;

use crate::commands::round_trips::RoundTrips;
use crate::failure::Failure;

/// More are refused: their nodes would only compete for the CPU.
const REGIONS_MAX: usize = 5;
/// The longest round trip at which the control group's leader, with voters in all regions, keeps its Raft lease.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(400);
/// Bytes of a region's name, which is also the beginning of its nodes' names.
const NAME_BYTES_MAX: usize = 32;

/// Validated region names and round trips.
#[derive(Debug)]
pub(super) struct Regions {
    names: Vec<String>,
    round_trips: RoundTrips,
}

impl Regions {
    /// Reads both flags. `None`: there are no regions.
    ///
    /// # Errors
    /// Names the flag and what to write instead.
    pub(super) fn read(names: &[String], rtt: &[String]) -> Result<Option<Self>, Failure> {
        if names.is_empty() {
            return match rtt.first() {
                None => Ok(None),
                Some(_) => Err(usage_error("--rtt: there are no regions", "add --regions eu,us,ap")),
            };
        }
        check_names(names)?;
        Ok(Some(Self { names: names.to_vec(), round_trips: RoundTrips::read(rtt, names, ROUND_TRIP_MAX)? }))
    }

    /// Their names, as they were given.
    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    /// The one-way delay from a region to each other one: half the round trip.
    pub(super) fn one_way_delays(&self, from: &str) -> BTreeMap<String, Duration> {
        let Some(own) = self.names.iter().position(|name| name == from) else { return BTreeMap::new() };
        let delay =
            |(other, name): (usize, &String)| (name.clone(), self.round_trips.between(own, other) / 2);
        self.names.iter().enumerate().map(delay).filter(|(_, delay)| !delay.is_zero()).collect()
    }

    /// Every pair with its round trip, as a line.
    pub(super) fn describe(&self) -> String {
        let count = self.names.len();
        let pairs = (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b)));
        let described: Vec<_> = pairs
            .map(|(a, b)| {
                let time = self.round_trips.between(a, b);
                format!("{}-{} {} ms", self.names[a], self.names[b], time.as_millis())
            })
            .collect();
        described.join(", ")
    }
}

fn check_names(names: &[String]) -> Result<(), Failure> {
    let example = "for example --regions eu,us,ap";
    if names.len() < 2 || names.len() > REGIONS_MAX {
        let message = format!("--regions: {} named", crate::output::plural(names.len(), "region"));
        return Err(usage_error(message, format!("name 2 to {REGIONS_MAX}, {example}")));
    }
    let good = |name: &str| {
        let starts = name.bytes().next().is_some_and(|byte| byte.is_ascii_alphanumeric());
        starts
            && name.len() <= NAME_BYTES_MAX
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    if let Some(bad) = names.iter().find(|name| !good(name)) {
        let fix = format!("use letters, digits, - and _, at most {NAME_BYTES_MAX}, {example}");
        return Err(usage_error(format!("--regions: {bad:?} is not a name of a region"), fix));
    }
    let mut seen = BTreeSet::new();
    match names.iter().find(|name| !seen.insert(*name)) {
        Some(twice) => {
            Err(usage_error(format!("--regions: {twice} is named twice"), "name each region once"))
        }
        None => Ok(()),
    }
}

fn usage_error(message: impl Into<String>, fix: impl Into<String>) -> Failure {
    Failure::usage(anyhow!(message.into())).with_next_step(fix)
}

#[cfg(test)]
mod tests;
