//! Extracts metric selectors from PromQL expressions. This is not a full parser.

use leasehold_tests::metrics::Page;

/// A metric name and its label matchers.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Selector {
    pub(crate) metric: String,
    /// Label, operator, value.
    pub(crate) matchers: Vec<(String, String, String)>,
}

/// Labels that Prometheus adds to every scraped sample.
const TARGET_LABELS: [&str; 2] = ["instance", "job"];

pub(crate) fn selectors(expression: &str) -> Vec<Selector> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    let mut found = Vec::new();
    let mut rest = expression;
    while let Some(start) = rest.find(|c: char| is_word(c) || c == '"') {
        rest = &rest[start..];
        if let Some(text) = rest.strip_prefix('"') {
            rest = text.split_once('"').map_or("", |(_, after)| after);
            continue;
        }
        let end = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
        let (word, after) = rest.split_at(end);
        rest = after;
        if !(word.starts_with("leasehold_") || word.starts_with("process_") || word == "up") {
            continue;
        }
        let braces = rest.strip_prefix('{').and_then(|inside| inside.split_once('}'));
        let matchers = braces.map(|(inside, _)| matchers(inside)).unwrap_or_default();
        rest = braces.map_or(rest, |(_, after)| after);
        found.push(Selector { metric: word.to_owned(), matchers });
    }
    found
}

fn matchers(inside: &str) -> Vec<(String, String, String)> {
    let one = |text: &str| {
        let at = text.find(['=', '!']).unwrap_or_else(|| panic!("no matcher: {text}"));
        let (label, rest) = text.split_at(at);
        let (operator, value) = rest.split_once('"').unwrap_or_else(|| panic!("no value: {text}"));
        (label.trim().to_owned(), operator.to_owned(), value.trim_end_matches('"').to_owned())
    };
    inside.split(',').filter(|text| !text.trim().is_empty()).map(one).collect()
}

/// One error message for each metric or label in `expression` that `page` lacks.
pub(crate) fn unknown(expression: &str, page: &Page) -> Vec<String> {
    let found = selectors(expression);
    if found.is_empty() {
        return vec![format!("no metric in {expression}")];
    }
    let mut unknown = Vec::new();
    for Selector { metric, matchers } in found.into_iter().filter(|found| found.metric != "up") {
        if page.samples(&metric).next().is_none() {
            unknown.push(format!("no process exports {metric}"));
            continue;
        }
        for (label, operator, value) in matchers {
            if TARGET_LABELS.contains(&&*label) {
                continue;
            }
            let has = |value: Option<&str>| {
                page.samples(&metric).any(|sample| match value {
                    Some(value) => sample.label(&label) == Some(value),
                    None => sample.label(&label).is_some(),
                })
            };
            // A dashboard variable matches any value.
            let wanted = (operator == "=" && !value.starts_with('$')).then_some(&*value);
            if !has(wanted) {
                unknown.push(format!("no sample of {metric} has {label}{operator}\"{value}\""));
            }
        }
    }
    unknown
}

#[test]
fn selectors_are_extracted_with_their_matchers() {
    let found = selectors(
        "sum by (domain) (rate(leasehold_a_total{decision=\"over_limit\", job=~\"x.*\"}[5m])) / process_b > 0.1 and up == 0",
    );
    let names: Vec<_> = found.iter().map(|found| &*found.metric).collect();
    assert_eq!(names, ["leasehold_a_total", "process_b", "up"]);
    let matcher =
        |label: &str, operator: &str, value: &str| (label.to_owned(), operator.to_owned(), value.to_owned());
    assert_eq!(found[0].matchers, [matcher("decision", "=", "over_limit"), matcher("job", "=~", "x.*")]);
    assert!(selectors("time() - \"leasehold_quoted\"").is_empty());
}
