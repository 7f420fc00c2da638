//! `--rtt` of `dev` and `chaos`: one round trip for all pairs of regions, others for particular pairs, or both.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::anyhow;

use crate::failure::Failure;
use crate::remote::parse_duration;

/// A value such as `40ms,eu-us=80ms`.
#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    /// For the pairs that are not named.
    pub(super) default: Option<Duration>,
    /// By the indices of both regions, the lower first.
    pub(super) pairs: BTreeMap<(usize, usize), Duration>,
}

impl RoundTrips {
    /// Reads the items of the flag. None may be longer than `max`.
    pub(super) fn read(items: &[String], regions: &[String], max: Duration) -> Result<Self, Failure> {
        let mut read = Self::default();
        for item in items.iter().map(|item| item.trim()) {
            let (pair, time) = match item.split_once('=') {
                Some((pair, time)) => (Some(pair.trim()), time.trim()),
                None if indices(item, regions).is_ok() => {
                    return Err(usage_error(
                        &format!("{item:?} has no time"),
                        format!("write --rtt {item}=80ms"),
                    ));
                }
                None => (None, item),
            };
            let time = parse_duration(time).map_err(|fix| usage_error(&format!("{item:?}"), fix))?;
            if time > max {
                let fix = format!("write {} ms or less", max.as_millis());
                return Err(usage_error(&format!("{item:?} is too far for one cluster"), fix));
            }
            if let Some(pair) = pair {
                if read.pairs.insert(indices(pair, regions)?, time).is_some() {
                    return Err(usage_error(
                        &format!("{pair} is named twice"),
                        "name each pair once, in either order",
                    ));
                }
            } else if read.default.replace(time).is_some() {
                return Err(usage_error(
                    "two times have no pair",
                    "write one for all, and others as A-B=TIME",
                ));
            }
        }
        Ok(read)
    }

    /// Between the regions with these indices; zero if the flag does not say.
    pub(super) fn between(&self, a: usize, b: usize) -> Duration {
        self.pairs.get(&(a.min(b), a.max(b))).copied().or(self.default).filter(|_| a != b).unwrap_or_default()
    }
}

/// The indices of the two regions of `a-b`. Names may have dashes too.
fn indices(pair: &str, regions: &[String]) -> Result<(usize, usize), Failure> {
    let [first, second, ..] = regions else {
        return Err(usage_error("there are no regions", "add --regions eu,us,ap"));
    };
    let index = |name: &str| regions.iter().position(|known| known == name);
    match pair.match_indices('-').find_map(|(at, _)| index(&pair[..at]).zip(index(&pair[at + 1..]))) {
        Some((a, b)) if a == b => Err(usage_error(
            &format!("{pair} is one region"),
            "leave it out: nodes of one region are next to each other",
        )),
        Some((a, b)) => Ok((a.min(b), a.max(b))),
        None => {
            let fix = format!("name two of {}, for example {first}-{second}=80ms", regions.join(", "));
            Err(usage_error(&format!("{pair:?} is not a pair of --regions"), fix))
        }
    }
}

fn usage_error(message: &str, fix: impl Into<String>) -> Failure {
    Failure::usage(anyhow!("--rtt: {message}")).with_next_step(fix)
}
