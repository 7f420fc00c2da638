//! `leasehold simulate --rules`: replays access logs against one or two rule sets.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use jiff::tz::TimeZone;
use leasehold_limit::rules::Domain;
use leasehold_service::config::AddressConfig;
use leasehold_service::descriptors;

use crate::commands::rules::lint;
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format};
use leasehold_replay::Detail;
use leasehold_replay::fields::Fields;
use leasehold_replay::input::Logs;
use leasehold_replay::limiter::Limiter;
use leasehold_replay::time::TimeFormat;

/// The arguments for replaying logs.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Replaying logs")]
#[group(args = ["rules", "against", "top", "each"], requires = "rules", conflicts_with_all = ["compare", "limit"])]
pub(super) struct LogArgs {
    /// Replay logs against these rules: nginx, Apache, Envoy, HAProxy, ALB, CloudFront, Docker, CSV or JSON Lines, plain or gzipped.
    #[arg(long, value_name = "FILE|DIR")]
    pub(super) rules: Option<PathBuf>,
    /// Replay against these rules too, and count the requests that they decide differently.
    #[arg(long, value_name = "FILE|DIR")]
    against: Option<PathBuf>,
    #[command(flatten)]
    format: LogFormat,
    /// How many of the most limited keys to list.
    #[arg(long, value_name = "N", default_value_t = 10)]
    top: usize,
    /// Print one JSON line for each limited request instead of the report.
    #[arg(long)]
    each: bool,
}

/// How logs are read.
#[derive(Debug, clap::Args)]
#[group(requires = "rules")]
pub(in crate::commands) struct LogFormat {
    /// The domain to use, if the rules have several.
    #[arg(long, value_name = "NAME")]
    pub(in crate::commands) domain: Option<String>,
    /// Take an attribute, `time` or `cost` from this field of the log. Repeatable.
    #[arg(long, value_name = "NAME=FIELD", value_parser = pair)]
    map: Vec<(String, String)>,
    /// Give an attribute this value where the log has none. Repeatable.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    set: Vec<(String, String)>,
    /// The strptime layout of timestamps that are not detected, such as '%m/%d/%Y %H:%M:%S'. For numbers,
    /// `spreadsheet` or `unix`.
    #[arg(long, value_name = "LAYOUT")]
    time_format: Option<String>,
    /// The IANA time zone of timestamps without an offset.
    #[arg(long, value_name = "ZONE", default_value = "UTC", value_parser = TimeZone::get)]
    time_zone: TimeZone,
    /// The proxies to skip at the end of an address list such as X-Forwarded-For [default: private networks].
    #[arg(long, value_name = "CIDR,...", value_delimiter = ',')]
    trusted_proxies: Vec<String>,
    /// The prefix length by which IPv6 clients count, as in `addresses.v6_prefix`.
    #[arg(long, value_name = "BITS", default_value_t = AddressConfig::default().v6_prefix)]
    #[arg(value_parser = clap::value_parser!(u8).range(..=128))]
    v6_prefix: u8,
    /// How many lines a request may be out of order and still be replayed at its own time.
    #[arg(long, value_name = "LINES", default_value_t = 100_000)]
    sort_buffer: usize,
}

impl LogFormat {
    /// Opens logs for the attributes that these rules use.
    pub(in crate::commands) fn open(&self, paths: &[PathBuf], limiters: &[Limiter]) -> Result<Logs, Failure> {
        let attributes = limiters.iter().flat_map(Limiter::attributes).collect();
        let time = TimeFormat { layout: self.time_format.clone(), zone: self.time_zone.clone() };
        let fields = Fields::new(&attributes, &self.map, &self.set, time)
            .and_then(|fields| {
                fields.with_v6_prefix(self.v6_prefix).with_trusted_proxies(&self.trusted_proxies)
            })
            .map_err(|why| Failure::usage(anyhow!(why)))?;
        // All logs are open at once, and a load balancer writes about a thousand files a day.
        descriptors::raise(0);
        Ok(Logs::open(paths, fields, self.sort_buffer)?)
    }
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').filter(|(name, value)| !name.is_empty() && !value.is_empty());
    pair.map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or("write two parts joined by =, such as ip=client")
}

pub(super) fn run(args: &LogArgs, paths: &[PathBuf], format: Format) -> Result<Outcome, Failure> {
    if paths.is_empty() {
        return Err(Failure::usage(anyhow!("no log to replay"))
            .with_next_step("name a log file, or - for standard input"));
    }
    let limiters =
        args.rules.iter().chain(&args.against).map(|path| load_limiter(path, args.format.domain.as_deref()));
    let limiters = limiters.collect::<Result<Vec<_>, _>>()?;
    let logs = args.format.open(paths, &limiters)?;
    let print = |line: &str| {
        output::line(line);
        if output::stdout_is_broken() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    let detail = Detail { top: args.top, each: args.each.then_some(&print) };
    let report = leasehold_replay::run(logs, &limiters, &detail)?;
    if !args.each {
        output::raw(&output::visible(&match format {
            Format::Json => output::json_text(&report),
            Format::Table => report.to_text(),
            Format::Svg => report.to_svg(),
        }));
    }
    report.warnings().iter().for_each(|warning| output::note(format_args!("warning: {warning}")));
    Ok(Outcome::Done)
}

/// The domains in a file or folder: all of them, or the `wanted` one.
pub(in crate::commands) fn load_domains(path: &Path, wanted: Option<&str>) -> Result<Vec<Domain>, Failure> {
    let (domains, mistakes) = lint::read(&lint::rule_files(&[path.to_owned()])?)?;
    if !mistakes.is_empty() {
        lint::show_mistakes(&mistakes);
        return Err(Failure::usage(anyhow!("{} in the rules", output::plural(mistakes.len(), "mistake"))));
    }
    let (chosen, others): (Vec<_>, Vec<_>) = domains
        .into_iter()
        .map(|(_, domain)| domain)
        .partition(|domain| wanted.is_none_or(|name| *domain.name == *name));
    if chosen.is_empty() { Err(choose_one(path, &others)) } else { Ok(chosen) }
}

/// Loads one domain's rules, to decide the requests of a log offline.
pub(in crate::commands) fn load_limiter(path: &Path, wanted: Option<&str>) -> Result<Limiter, Failure> {
    let [domain] =
        <[_; 1]>::try_from(load_domains(path, wanted)?).map_err(|several| choose_one(path, &several))?;
    for rule in domain.rules.iter().filter(|rule| rule.is_concurrency()) {
        output::note(format_args!(
            "warning: the limit of {} is not simulated, because it counts requests in flight",
            rule.name
        ));
    }
    Ok(Limiter::new(path.display().to_string(), domain))
}

fn choose_one(path: &Path, domains: &[Domain]) -> Failure {
    let names = domains.iter().map(|domain| &*domain.name).collect::<Vec<_>>().join(", ");
    Failure::usage(anyhow!("the domains in {} are: {names}", path.display()))
        .with_next_step("choose one with --domain NAME")
}
