//! The section `traces`: where spans are sent, and of which requests.

use serde::de::{Deserialize, Deserializer, Error};
use serde::ser::{Serialize, Serializer};

/// A [`Share`] of 100 %.
const RATIO_SCALE: u32 = leasehold_observe::trace::RATIO_SCALE;

/// The range of `queue_max`. A queued span takes about 300 bytes.
const QUEUE: (u32, u32) = (64, 1 << 20);

/// Traces of requests.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct TracesConfig {
    /// Where spans are sent, over OTLP and gRPC. `None`: nothing is traced.
    #[serde(deserialize_with = "endpoint")]
    pub endpoint: Option<String>,
    /// The sampling ratio for requests that carry no sampling decision.
    pub sample: Share,
    /// The capacity of the export queue. Further spans are dropped.
    #[serde(deserialize_with = "queue_max")]
    pub queue_max: u32,
}

impl Default for TracesConfig {
    fn default() -> Self {
        Self { endpoint: None, sample: Share(RATIO_SCALE / 100), queue_max: 4_096 }
    }
}

/// A ratio from 0 to 1, in millionths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share(pub u32);

impl<'de> Deserialize<'de> for Share {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let share = f64::deserialize(deserializer)?;
        if !(0.0..=1.0).contains(&share) {
            return Err(D::Error::custom(format!("{share} is out of range; use 0 to 1, such as 0.01")));
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "it is between 0 and a million"
        )]
        let parts = (share * f64::from(RATIO_SCALE)).round() as u32;
        Ok(Self(parts))
    }
}

impl Serialize for Share {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_f64(f64::from(self.0) / f64::from(RATIO_SCALE))
    }
}

fn endpoint<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
    let uri = text.parse::<http::Uri>().ok();
    let is_good = uri.is_some_and(|uri| uri.scheme_str() == Some("http") && uri.host().is_some());
    if !is_good {
        return Err(D::Error::custom(format!(
            "{text:?} is not the URL of an OTLP/gRPC collector; write for example http://127.0.0.1:4317"
        )));
    }
    Ok(Some(text))
}

fn queue_max<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    super::fields::within(deserializer, QUEUE.0, QUEUE.1)
}
