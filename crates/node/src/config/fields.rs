//! Validating deserializers for the fields that only a node has.

mod cluster;

use std::path::PathBuf;

pub(super) use cluster::*;
use leasehold_decide::RetryWindow;
pub(super) use leasehold_service::config::fields::*;
use serde::{Deserialize, Deserializer};

pub(super) fn retry_window_seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    seconds(deserializer, 1, RetryWindow::SECONDS_MAX)
}

pub(super) fn optional_directory<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<PathBuf>, D::Error> {
    #[derive(Deserialize)]
    #[serde(transparent)]
    struct Directory(#[serde(deserialize_with = "directory")] PathBuf);
    Ok(Option::<Directory>::deserialize(deserializer)?.map(|directory| directory.0))
}
