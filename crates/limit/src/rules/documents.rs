//! Files that hold several domains, one in each YAML document, and domains that span several files.
//!
//! Invariant: each domain's `source` is a text that [`parse`] reads by itself, because that is what is replicated.

use std::sync::Arc;

use super::ratelimit::LARGE_DOMAINS_LEVEL;
use super::{Domain, RuleError, parse};
use crate::KeySecret;

/// Splits a file into its documents. Joined, they are the file again; comments and empty documents go with a neighbour.
#[must_use]
pub fn documents(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let (mut start, mut offset, mut marker, mut begun) = (0, 0, None, false);
    for line in text.split_inclusive('\n') {
        let bare = line.trim_start_matches('\u{feff}');
        // YAML allows a marker at the start of a line nowhere else, not even within a scalar.
        let after = |marker| {
            bare.strip_prefix(marker).filter(|rest| rest.chars().next().is_none_or(char::is_whitespace))
        };
        if begun && after("---").is_some() {
            marker = Some(offset);
        }
        let content = after("---").or_else(|| after("...")).unwrap_or(bare).trim();
        if !content.is_empty() && !content.starts_with(['#', '%']) {
            begun = true;
            if let Some(end) = marker.take() {
                found.push(&text[start..end]);
                start = end;
            }
        }
        offset += line.len();
    }
    found.push(&text[start..]);
    found
}

/// Joins documents into one file, with a marker where one is missing.
pub fn join_documents<'t>(documents: impl IntoIterator<Item = &'t str>) -> String {
    let mut file = String::new();
    for document in documents.into_iter().filter(|document| !document.is_empty()) {
        if !file.is_empty() && !file.ends_with('\n') {
            file.push('\n');
        }
        if !file.is_empty() && !document.starts_with("---") {
            file.push_str("---\n");
        }
        file.push_str(document.trim_start_matches('\u{feff}'));
    }
    file
}

/// The first syntax that is too new for this feature level, as an error. `texts` are valid files, as (name, text).
#[must_use]
pub fn unsupported_at(feature_level: u32, texts: &[(Arc<str>, Arc<str>)]) -> Option<RuleError> {
    let secret = KeySecret::new([0; 16]);
    // No syntax needs a higher level than this one, so from there on nothing has to be parsed.
    let mut texts = texts.iter().filter(|_| feature_level < LARGE_DOMAINS_LEVEL);
    texts.find_map(|(name, text)| parse(name, text, &secret).ok()?.unsupported_at(feature_level).cloned())
}

/// Reads and validates every domain of a file.
///
/// # Errors
/// Every mistake found, with its line in the whole file.
pub fn parse_all(file: &str, text: &str, secret: &KeySecret) -> Result<Vec<Domain>, Vec<RuleError>> {
    let (mut domains, mut errors, mut lines) = (Vec::new(), Vec::new(), 0);
    for document in documents(text) {
        let shift = |error: &mut RuleError| error.line += lines;
        match parse(file, document, secret) {
            Ok(mut domain) => {
                let options = &mut domain.options;
                options
                    .warnings
                    .iter_mut()
                    .chain(&mut options.error_below_level_4)
                    .chain(&mut options.error_below_level_10)
                    .for_each(shift);
                domains.push((file.to_owned(), domain));
            }
            Err(mut found) => {
                found.iter_mut().for_each(shift);
                errors.extend(found);
            }
        }
        lines += document.lines().count();
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(merge_ratelimit(domains, secret)?.into_iter().map(|(_, domain)| domain).collect())
}

/// Merges envoyproxy/ratelimit files that name the same domain. Each domain comes with the name of its file.
///
/// # Errors
/// Two of the files define the same descriptor.
pub fn merge_ratelimit(
    domains: Vec<(String, Domain)>,
    secret: &KeySecret,
) -> Result<Vec<(String, Domain)>, Vec<RuleError>> {
    let mut groups: Vec<(String, Domain, Vec<Arc<str>>)> = Vec::new();
    for (file, domain) in domains {
        let same =
            |first: &Domain| first.is_ratelimit() && domain.is_ratelimit() && first.name == domain.name;
        match groups.iter_mut().find(|(_, first, _)| same(first)) {
            Some((.., more)) => more.push(domain.source),
            None => groups.push((file, domain, Vec::new())),
        }
    }
    let merged = groups.into_iter().map(|(file, first, more)| {
        if more.is_empty() {
            return Ok((file, first));
        }
        let text = join_documents([&first.source].into_iter().chain(&more).map(|source| &**source));
        parse(&format!("{file} (merged)"), &text, secret).map(|domain| (file, domain))
    });
    merged.collect()
}
