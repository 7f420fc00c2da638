//! A minimal parser of OpenMetrics text: names, labels and values.
//!
//! Used only for display and warnings, so malformed lines are skipped.

/// One line of a page.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Sample {
    /// With the suffix that its kind adds: `_total`, `_seconds`.
    pub(crate) name: String,
    /// The raw text between the braces, if any.
    pub(crate) labels: String,
    pub(crate) value: f64,
}

/// All samples of a page.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct MetricsPage(Vec<Sample>);

impl MetricsPage {
    pub(crate) fn read(text: &str) -> Self {
        Self(text.lines().filter(|line| !line.starts_with('#')).filter_map(sample).collect())
    }

    /// The one sample of that name; the sum, where there are several by label.
    pub(crate) fn value(&self, name: &str) -> Option<f64> {
        let mut values = self.of(name).map(|sample| sample.value).peekable();
        values.peek()?;
        Some(values.sum())
    }

    /// The samples of that name.
    pub(crate) fn of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Sample> {
        self.0.iter().filter(move |sample| sample.name == name)
    }
}

fn sample(line: &str) -> Option<Sample> {
    // A label's value may hold blanks, so the braces come first.
    let (series, rest) = match line.rsplit_once('}') {
        Some((series, rest)) => (series, rest),
        None => line.split_once(' ')?,
    };
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    let value = rest.split_whitespace().next()?.parse().ok()?;
    Some(Sample { name: name.to_owned(), labels: labels.to_owned(), value })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "\
# HELP leasehold_keys Counters held.
# TYPE leasehold_keys gauge
leasehold_keys 12
leasehold_decisions_total{domain=\"api\",rule=\"a b\"} 3
leasehold_decisions_total{domain=\"web\",rule=\"c\"} 4 1700000000
broken
# EOF
";

    #[test]
    fn a_page_is_read_by_name_and_label_and_summed() {
        let page = MetricsPage::read(PAGE);
        assert_eq!(page.value("leasehold_keys"), Some(12.0));
        assert_eq!(page.value("leasehold_decisions_total"), Some(7.0));
        assert_eq!(page.value("broken"), None);
        assert_eq!(page.of("leasehold_decisions_total").count(), 2);
    }
}
