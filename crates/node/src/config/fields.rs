//! Validating deserializers for the fields that only a node has.

mod cluster;

use std::path::PathBuf;

pub(super) use cluster::*;
pub(super) use leasehold_service::config::fields::*;
use serde::{Deserialize, Deserializer};

/// Request ids stay in memory for the whole retry window.
const RETRY_WINDOW_SECONDS_MAX: u64 = 86_400;

pub(super) fn retry_window_seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    seconds(deserializer, 1, RETRY_WINDOW_SECONDS_MAX)
}

pub(super) fn optional_directory<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<PathBuf>, D::Error> {
    #[derive(Deserialize)]
    #[serde(transparent)]
    struct Directory(#[serde(deserialize_with = "directory")] PathBuf);
    Ok(Option::<Directory>::deserialize(deserializer)?.map(|directory| directory.0))
}
