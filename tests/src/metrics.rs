//! A strict parser of the OpenMetrics text format.

use std::collections::{BTreeMap, BTreeSet};

/// A parsed metrics page.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// By name, without the suffixes that samples have.
    pub families: BTreeMap<String, Family>,
}

/// One metric.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Family {
    /// `counter`, `gauge`, `histogram` or `info`.
    pub kind: String,
    /// The `HELP` text.
    pub help: String,
    /// Its unit, if one is declared.
    pub unit: Option<String>,
    /// The samples, in page order.
    pub samples: Vec<Sample>,
}

/// One sample line.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// The name, including a suffix such as `_total`.
    pub name: String,
    /// Label names and values, in page order.
    pub labels: Vec<(String, String)>,
    /// The number.
    pub value: f64,
}

impl Sample {
    /// A label's value.
    #[must_use]
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.iter().find(|(label, _)| label == name).map(|(_, value)| &**value)
    }
}

impl Family {
    /// The label names of all samples, except `le`.
    #[must_use]
    pub fn labels(&self) -> BTreeSet<&str> {
        let labels = self.samples.iter().flat_map(|sample| &sample.labels);
        labels.map(|(name, _)| &**name).filter(|name| *name != "le").collect()
    }
}

impl Page {
    /// Reads a page.
    ///
    /// # Panics
    /// If a line is malformed, belongs to no metric, or follows `# EOF`.
    #[must_use]
    pub fn read(text: &str) -> Self {
        let mut page = Self::default();
        let mut current = String::new();
        let mut ended = false;
        for line in text.lines() {
            assert!(!ended, "after the end: {line}");
            if line == "# EOF" {
                ended = true;
            } else if let Some(comment) = line.strip_prefix("# ") {
                let mut parts = comment.splitn(3, ' ');
                let (what, name, rest) = (parts.next(), parts.next().unwrap_or_default(), parts.next());
                current = name.to_owned();
                let family = page.families.entry(current.clone()).or_default();
                let rest = rest.unwrap_or_default().to_owned();
                match what {
                    Some("HELP") => family.help = rest,
                    Some("TYPE") => family.kind = rest,
                    Some("UNIT") => family.unit = Some(rest),
                    _ => panic!("malformed line: {line}"),
                }
            } else {
                let sample = sample(line).unwrap_or_else(|| panic!("malformed line: {line}"));
                let family = page.families.get_mut(&current).expect("a metric is declared before its lines");
                assert!(sample.name.starts_with(&current), "{line} does not belong to {current}");
                family.samples.push(sample);
            }
        }
        assert!(ended, "the page has no # EOF");
        page
    }

    /// Adds another page's families and samples.
    pub fn merge(&mut self, other: Self) {
        for (name, family) in other.families {
            self.families.entry(name).or_default().merge(family);
        }
    }

    /// The samples with this name, including its suffix.
    pub fn samples<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Sample> {
        self.families.values().flat_map(|family| &family.samples).filter(move |sample| sample.name == name)
    }
}

impl Family {
    fn merge(&mut self, mut other: Self) {
        let samples = std::mem::take(&mut other.samples);
        let kept = std::mem::take(&mut self.samples);
        *self = if self.kind.is_empty() { other } else { std::mem::take(self) };
        self.samples = kept.into_iter().chain(samples).collect();
    }
}

fn sample(line: &str) -> Option<Sample> {
    let (head, value) = line.rsplit_once(' ')?;
    let value = value.replace("+Inf", "inf").parse().ok()?;
    let (name, labels) = match head.split_once('{') {
        None => (head, Vec::new()),
        Some((name, labels)) => (name, read_labels(labels.strip_suffix('}')?)?),
    };
    let is_name =
        |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_name(name).then(|| Sample { name: name.to_owned(), labels, value })
}

fn read_labels(mut text: &str) -> Option<Vec<(String, String)>> {
    let mut labels = Vec::new();
    while !text.is_empty() {
        let (name, rest) = text.split_once("=\"")?;
        let mut value = String::new();
        let mut chars = rest.char_indices();
        let end = loop {
            match chars.next()? {
                (at, '"') => break at,
                (_, '\\') => value.push(chars.next()?.1),
                (_, other) => value.push(other),
            }
        };
        labels.push((name.to_owned(), value));
        text = &rest[end + 1..];
        text = text.strip_prefix(',').unwrap_or(text);
    }
    Some(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_parsed_into_families_labels_and_values() {
        let page = Page::read(
            "# HELP a_seconds How long.\n# TYPE a_seconds histogram\n# UNIT a_seconds seconds\n\
             a_seconds_bucket{le=\"+Inf\",x=\"say \\\"so\\\"\"} 3\n# HELP b B.\n# TYPE b counter\nb_total 1e3\n# EOF\n",
        );
        let a = &page.families["a_seconds"];
        assert_eq!((&*a.kind, &*a.help, a.unit.as_deref()), ("histogram", "How long.", Some("seconds")));
        assert_eq!(a.samples[0].label("x"), Some("say \"so\""));
        assert_eq!(a.labels(), BTreeSet::from(["x"]));
        assert_eq!(page.samples("b_total").map(|sample| sample.value).sum::<f64>(), 1_000.0);
    }
}
