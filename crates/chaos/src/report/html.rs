//! The elements and the style of the HTML report. All text is escaped here.

use leasehold_plot::escape;

/// No script and no outside resource.
pub(super) const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>Leasehold chaos report</title>
<style>
:root{color-scheme:light dark;--page:#fff;--text:#1d232b;--dim:#5c6773;--rule:#d5dbe1;--good:#1f7a6b;--bad:#c02c38}
@media (prefers-color-scheme:dark){:root{--page:#14181d;--text:#e8ecf0;--dim:#9aa5b1;--rule:#38424d;--good:#4fbfa8;--bad:#ff7a85}}
body{max-width:960px;margin:32px auto;padding:0 16px;background:var(--page);color:var(--text);font:15px/1.5 system-ui,sans-serif}
h1{font-size:24px}h2{margin:40px 0 4px;font-size:20px}h3{margin:28px 0 8px;font-size:16px}
p,dl{color:var(--dim)}dl{display:grid;grid-template-columns:max-content 1fr;gap:2px 16px;font-size:13px}dt{font-weight:600}dd{margin:0}
div{overflow-x:auto}table{border-collapse:collapse;width:100%;font-size:14px;font-variant-numeric:tabular-nums}
th,td{padding:5px 10px;border-bottom:1px solid var(--rule);text-align:left}th{color:var(--dim);font-weight:600}
.number{text-align:right}svg{display:block;max-width:100%;height:auto}
.passed{color:var(--good)}.failed,.skipped,.inconclusive{color:var(--bad)}
</style>
"#;

pub(super) fn element(tag: &str, text: &str) -> String {
    format!("<{tag}>{}</{tag}>\n", escape(text))
}

/// The columns from `numbers_from` on are aligned to the right.
pub(super) fn table(
    titles: &[&str],
    numbers_from: usize,
    rows: impl IntoIterator<Item = Vec<String>>,
) -> String {
    let row = |tag: &str, cells: &[String]| {
        let cell = |(column, text): (usize, &String)| {
            let class = if column < numbers_from { "" } else { " class=\"number\"" };
            format!("<{tag}{class}>{}</{tag}>", escape(text))
        };
        format!("<tr>{}</tr>\n", cells.iter().enumerate().map(cell).collect::<String>())
    };
    let titles: Vec<String> = titles.iter().map(|title| (*title).to_owned()).collect();
    let rows: String = rows.into_iter().map(|cells| row("td", &cells)).collect();
    format!("<div><table>\n{}{rows}</table></div>\n", row("th", &titles))
}
