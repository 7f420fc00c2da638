//! The user's rules and their traffic: generated, or read by the log readers of `simulate`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use leasehold_chaos::{Attributes, RATE_MAX, REQUESTS_MAX, Workload};
use leasehold_limit::check::{Attribute, Descriptor};

use crate::commands::simulate::logs::{LogFormat, load_domains, load_limiter};
use crate::failure::Failure;
use crate::output;
use crate::remote::parse_duration;

/// The default timeout of `/v1/authorize`. Four round trips between regions are added.
const TIMEOUT: Duration = Duration::from_millis(100);

/// A server caps a caller's timeout at this.
const TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// Requests per second of a log.
const LOG_RATE: u32 = 200;

/// The arguments for a user's rules.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Your rules and traffic")]
#[group(id = "traffic-args", args = ["only", "rate", "timeout", "traffic"], requires = "rules")]
pub(super) struct Args {
    /// Test these rules instead of the scenario's limits. Traffic is generated from their conditions and keys.
    #[arg(long, value_name = "FILE|DIR")]
    rules: Option<PathBuf>,
    /// Generate traffic for this rule only. Repeatable.
    #[arg(long, value_name = "RULE", conflicts_with = "traffic")]
    only: Vec<String>,
    /// Requests per second, at most 2000 [default: 100 per rule up to 500; 200 for a log].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(RATE_MAX)))]
    rate: Option<u32>,
    /// The caller's timeout, before which the failure mode decides [default: 100ms plus 4 times --rtt].
    #[arg(long, value_name = "TIME", value_parser = timeout)]
    timeout: Option<Duration>,
    /// Send the requests of this log instead, in order. It may have any format that `simulate` reads. Repeatable.
    #[arg(long, value_name = "LOG")]
    traffic: Vec<PathBuf>,
    /// Keep the log's timing instead of a fixed rate, this many times faster.
    #[arg(long, value_name = "N", requires = "traffic", conflicts_with = "rate", value_parser = clap::value_parser!(u32).range(1..))]
    speed: Option<u32>,
    #[command(flatten)]
    log: LogFormat,
}

fn timeout(text: &str) -> Result<Duration, String> {
    let length = parse_duration(text)?;
    (!length.is_zero() && length <= TIMEOUT_MAX).then_some(length).ok_or("write 1ms to 10s".to_owned())
}

impl Args {
    pub(super) const fn has_rules(&self) -> bool {
        self.rules.is_some()
    }

    /// Traffic for `length`, if rules are given.
    pub(super) fn workload(
        &self,
        length: Duration,
        round_trip: Duration,
        seed: u64,
    ) -> Result<Option<Arc<Workload>>, Failure> {
        let Some(rules) = &self.rules else { return Ok(None) };
        let timeout = self.timeout.unwrap_or(TIMEOUT + 4 * round_trip).min(TIMEOUT_MAX);
        let (workload, next) = if self.traffic.is_empty() {
            let mut workload = Workload::new(load_domains(rules, self.log.domain.as_deref())?, timeout);
            workload.generate(&self.only, self.rate, length, seed).map_err(Failure::usage)?;
            (workload, "add a rule with a limit, or give requests with --traffic")
        } else {
            (self.read(rules, length, timeout)?, "see what the log matches with `leasehold simulate --rules`")
        };
        workload
            .finish(self.request_interval())
            .map(Some)
            .map_err(|error| Failure::usage(error).with_next_step(next))
    }

    /// The interval between two requests of a log.
    fn request_interval(&self) -> Duration {
        Duration::from_secs(1) / self.rate.unwrap_or(LOG_RATE)
    }

    /// Reads as much of the logs as `length` takes. Requests that match no rule are left out.
    fn read(&self, rules: &Path, length: Duration, timeout: Duration) -> Result<Workload, Failure> {
        let limiter = load_limiter(rules, self.log.domain.as_deref())?;
        let mut logs = self.log.open(&self.traffic, std::slice::from_ref(&limiter))?;
        let (mut workload, mut first) = (Workload::new(vec![limiter.domain.clone()], timeout), None);
        while let Some(entry) = logs.next_entry()? {
            let since_first = Duration::from_nanos(entry.record.at.0 - first.unwrap_or(entry.record.at.0));
            let at_fixed_rate = self.request_interval() * u32::try_from(workload.count()).unwrap_or(u32::MAX);
            let at = self.speed.map_or(at_fixed_rate, |speed| since_first / speed);
            if workload.count() >= REQUESTS_MAX {
                break;
            }
            let attributes = logs.fields().attributes(&entry.record);
            let request = limiter.request(&attributes, entry.record.cost);
            let descriptors: Vec<_> = request.descriptors.iter().map(owned).collect();
            if workload.add(at, request.domain, &descriptors, entry.record.cost) {
                first.get_or_insert(entry.record.at.0);
                if at >= length {
                    break;
                }
            }
        }
        let input = logs.finish().map_err(Failure::usage)?;
        input.warnings().iter().for_each(|warning| output::note(format_args!("warning: {warning}")));
        Ok(workload)
    }
}

fn owned(descriptor: &Descriptor<'_>) -> Attributes {
    let pair = |one: &Attribute<'_>| (one.name.to_owned(), String::from_utf8_lossy(one.value).into_owned());
    descriptor.attributes.iter().map(pair).collect()
}
