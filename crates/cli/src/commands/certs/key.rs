//! `leasehold certs key`: prints a new API key once, and stores its hash in the key file.

use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, anyhow};
use leasehold_identity::{ApiKeys, Domains, NewKey};
use leasehold_service::files::read_text;
use leasehold_service::security::{key_entry, key_records};
use serde_json::json;

use super::files::{Mode, lock_for_edit, replace};
use super::parse_name;
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format};

/// A larger key file is refused.
const FILE_BYTES_MAX: usize = 4 << 20;

/// Arguments of `leasehold certs key`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A name for the key.
    #[arg(value_parser = parse_name)]
    name: String,
    /// A domain that the holder may use, or `*` for all. Repeatable.
    #[arg(long = "domain", value_name = "DOMAIN", required = true)]
    domains: Vec<String>,
    /// The key file that `access.api_keys` names. It is created if necessary.
    #[arg(long, value_name = "FILE")]
    file: PathBuf,
}

/// Runs the command.
pub(super) fn run(args: &Args, format: Format) -> Result<Outcome, Failure> {
    let domains = Domains::of(args.domains.iter().map(String::as_str))
        .map_err(|error| Failure::usage(anyhow!("--domain: {error}")))?;
    let file = args.file.display().to_string();
    let _lock = lock_for_edit(&args.file).with_context(|| format!("cannot lock the folder of {file}"))?;
    let before = match read_text(&args.file, FILE_BYTES_MAX) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        Err(error) => return Err(Failure::error(anyhow!(error).context(format!("cannot read {file}")))),
    };
    let new = NewKey::generate(&args.name, &domains).context("cannot generate a key")?;
    let after = with_key_added(&file, &before, &key_entry(&new.record))?;
    replace(&args.file, &after, Mode::Secret).with_context(|| format!("cannot write {file}"))?;
    match format {
        Format::Json => output::json(&json!({ "name": args.name, "key": new.key, "file": args.file })),
        Format::Table | Format::Svg => {
            output::line(&new.key);
            output::note(format!(
                "that is the key of {}, which may use {domains}: it is shown only once, and {file} holds its hash\n\
                 next: access: {{ api_keys: {file} }} in the node's configuration; nodes reload the file when it changes\n\
                 curl -H 'x-leasehold-key: KEY' https://NODE:7600/v1/check ...",
                args.name
            ));
        }
    }
    Ok(Outcome::Done)
}

pub(super) fn with_key_added(file: &str, before: &str, entry: &str) -> Result<String, Failure> {
    let records =
        |text: &str| key_records(file, text).map_err(|message| Failure::usage(anyhow!("{file}: {message}")));
    let known = records(before)?.len();
    let mut lines: Vec<String> = before.trim_end().lines().map(str::to_owned).collect();
    let has_field = |line: &str| line.split('#').next().is_some_and(|setting| setting.contains("keys"));
    match lines.iter().position(|line| has_field(line)) {
        Some(index) => lines[index] = lines[index].replace("keys: []", "keys:"),
        None => lines.push("keys:".to_owned()),
    }
    let after = lines.join("\n") + "\n" + entry;
    let all = records(&after)?;
    let usable = ApiKeys::new(&all).map_err(|error| Failure::usage(anyhow!("{file}: {error}")))?;
    if usable.len() != known + 1 {
        return Err(Failure::usage(anyhow!("{file}: the list of keys must be its last field")));
    }
    Ok(after)
}
