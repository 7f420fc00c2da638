//! `leasehold rules lint`: prints every error with its location, source line and fix, as a compiler does.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use leasehold_limit::KeySecret;
use leasehold_limit::rules::{Domain, FILE_BYTES_MAX, RuleBook, RuleError};
use leasehold_model::RulesVersion;
use leasehold_node::files::read_text;
use serde_json::{Value, json};

use super::notes::notes;
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, plural};

#[cfg(test)]
mod tests;

/// Columns of a source line that are shown, so that a file without line ends doesn't flood the terminal.
const SOURCE_COLUMNS_MAX: usize = 160;

/// Offline commands use no counters, so any key secret will do.
pub(in crate::commands) const DUMMY_KEY_SECRET: KeySecret = KeySecret::new([0; 16]);

/// Arguments of `leasehold rules lint`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Rule files, or folders with *.yaml and *.yml files, which are read together as a server would.
    #[arg(required = true, value_name = "FILE|DIR")]
    paths: Vec<PathBuf>,
    /// Exit 1 on warnings too.
    #[arg(long)]
    strict: bool,
    /// Read folders with their subfolders, as `leasehold ratelimit` and `--follow-rules` do.
    #[arg(long)]
    recursive: bool,
}

pub(in crate::commands) type FileAndDomain = (String, Domain);

/// Runs the command.
pub(super) fn run(args: &Args, format: Format) -> Result<Outcome, Failure> {
    let files = if args.recursive {
        rule_files_recursive(&args.paths)?
    } else {
        if let Some(file) = first_skipped_without_recursive(&args.paths) {
            output::note(format!("note: {} is not checked; add --recursive to include it", file.display()));
        }
        rule_files(&args.paths)?
    };
    let (domains, mistakes) = read(&files)?;
    match format {
        Format::Json => output::json(&to_json(&domains, &mistakes)),
        Format::Table | Format::Svg => output::raw(&report(files.len(), &domains, &mistakes)),
    }
    let warned = args.strict && domains.iter().any(|(_, domain)| !domain.warnings().is_empty());
    Ok(if mistakes.is_empty() && !warned { Outcome::Done } else { Outcome::MistakesFound })
}

/// Reads and checks `files` as one set.
pub(in crate::commands) fn read(files: &[PathBuf]) -> Result<(Vec<FileAndDomain>, Vec<RuleError>)> {
    let texts = files.iter().map(|path| read_file(path)).collect::<Result<Vec<_>>>()?;
    let named = files.iter().zip(&texts).map(|(path, text)| (path.display().to_string(), &**text));
    let (domains, mut mistakes) = leasehold_node::parse_rule_files(named, &DUMMY_KEY_SECRET);
    if let Err(found) = RuleBook::new(RulesVersion(1), domains.clone()) {
        mistakes.extend(found);
    }
    Ok((domains, mistakes))
}

/// The rule files that `paths` name; of folders, those that a server would read.
pub(in crate::commands) fn rule_files(paths: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        let found = leasehold_node::rule_files(path);
        files.extend(found.with_context(|| format!("cannot read the folder {}", path.display()))?);
    }
    Ok(files)
}

/// The rule files that `paths` name, subfolders included.
fn rule_files_recursive(paths: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        let found = leasehold_node::read_rule_tree(path)
            .map_err(|error| anyhow::anyhow!("{} {}", error.file, error.message))?;
        files.extend(found.into_iter().map(|(name, _)| PathBuf::from(name)));
    }
    Ok(files)
}

fn first_skipped_without_recursive(paths: &[PathBuf]) -> Option<PathBuf> {
    let checked = rule_files(paths).unwrap_or_default();
    rule_files_recursive(paths).ok()?.into_iter().find(|file| !checked.contains(file))
}

/// Reads a rule file.
pub(super) fn read_file(path: &Path) -> Result<String> {
    read_text(path, FILE_BYTES_MAX).with_context(|| format!("cannot read {}", path.display()))
}

fn report(files: usize, domains: &[FileAndDomain], mistakes: &[RuleError]) -> String {
    if mistakes.is_empty() {
        let line = |(file, domain): &FileAndDomain| {
            let notes: String = notes(domain).map(|note| format!("note: {file}: {note}\n")).collect();
            format!("{}ok: {file}: domain {}, {}\n{notes}", warnings(domain), domain.name, rules(domain))
        };
        return domains.iter().map(line).collect();
    }
    let mut text = render_all(mistakes, local_text);
    text.push_str(&format!("{} in {}\n", plural(mistakes.len(), "mistake"), plural(files, "file")));
    text
}

/// A domain's warnings, each with its line.
pub(super) fn warnings(domain: &Domain) -> String {
    let source = domain.warnings().first().map(|first| local_text(&first.file)).unwrap_or_default();
    domain.warnings().iter().map(|warning| render_as("warning", warning, &source) + "\n").collect()
}

fn rules(domain: &Domain) -> String {
    plural(domain.rules.len(), "rule")
}

fn to_json(domains: &[FileAndDomain], mistakes: &[RuleError]) -> Value {
    let domain = |(file, domain): &FileAndDomain| {
        let notes: Vec<_> = notes(domain).collect();
        json!({ "file": file, "domain": &*domain.name, "rules": domain.rules.len(), "notes": notes })
    };
    json!({
        "ok": mistakes.is_empty(),
        "domains": domains.iter().map(domain).collect::<Vec<_>>(),
        "warnings": domains.iter().flat_map(|(_, domain)| domain.warnings()).map(mistake_json).collect::<Vec<_>>(),
        "mistakes": mistakes.iter().map(mistake_json).collect::<Vec<_>>(),
    })
}

pub(super) fn mistake_json(mistake: &RuleError) -> Value {
    json!({
        "file": mistake.file,
        "line": mistake.line,
        "column": mistake.column,
        "field": mistake.field,
        "message": mistake.message,
        "fix": mistake.fix,
    })
}

/// Prints errors in local files to stderr, with their source lines if the files are readable.
pub(in crate::commands) fn show_mistakes(mistakes: &[RuleError]) {
    print_rendered(&render_all(mistakes, local_text));
}

/// Prints the result of [`render_all`] to stderr.
pub(super) fn print_rendered(described: &str) {
    output::note(described.trim_end());
    output::note("");
}

/// The text of a local file, or an empty string if it is unreadable.
fn local_text(file: &str) -> String {
    read_file(Path::new(file)).unwrap_or_default()
}

/// Renders errors, with source lines from `text_of`. A server's paths do not refer to local files, so for its errors
/// `text_of` returns an empty string.
pub(super) fn render_all(mistakes: &[RuleError], text_of: impl Fn(&str) -> String) -> String {
    let mut text = String::new();
    let mut source: Option<(&str, String)> = None;
    for mistake in mistakes {
        if source.as_ref().is_none_or(|(file, _)| *file != mistake.file) {
            source = Some((&mistake.file, text_of(&mistake.file)));
        }
        let lines = source.as_ref().map_or("", |(_, lines)| lines);
        text.push_str(&render(mistake, lines));
        text.push('\n');
    }
    text
}

/// Renders one error: message, location, source line with a caret, and fix.
pub(super) fn render(mistake: &RuleError, source: &str) -> String {
    render_as("error", mistake, source)
}

fn render_as(severity: &str, mistake: &RuleError, source: &str) -> String {
    let RuleError { file, line, column, field, message, fix } = mistake;
    let number = line.to_string();
    let margin = " ".repeat(number.len());
    let field = if field.is_empty() { String::new() } else { format!("{field}: ") };
    let mut text = format!("{severity}: {field}{message}\n{margin}--> {file}:{line}:{column}\n");
    if let Some(shown) = line.checked_sub(1).and_then(|index| source.lines().nth(index)) {
        let (shown, indent) = excerpt_and_caret_indent(shown, *column);
        text.push_str(&format!("{margin} |\n{number} | {shown}\n{margin} | {indent}^\n"));
    }
    if !fix.is_empty() {
        text.push_str(&format!("{margin} = fix: {fix}\n"));
    }
    output::visible(&text)
}

/// The part of a line that is shown, and the blanks that put a caret below `column` (from 1, in characters).
fn excerpt_and_caret_indent(line: &str, column: usize) -> (String, String) {
    let before = column.saturating_sub(1);
    let skipped = if before < SOURCE_COLUMNS_MAX { 0 } else { before - SOURCE_COLUMNS_MAX / 2 };
    let shown: String = line.chars().skip(skipped).take(SOURCE_COLUMNS_MAX).collect();
    let blank = |c: char| if c == '\t' { '\t' } else { ' ' };
    let mut indent: String = line.chars().skip(skipped).take(before - skipped).map(blank).collect();
    indent.push_str(&" ".repeat((before - skipped).saturating_sub(indent.chars().count())));
    (shown, indent)
}
