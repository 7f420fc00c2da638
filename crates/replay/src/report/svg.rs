//! Plots a replay's report as SVG: for each rule set, requests over time and the most limited keys.

use leasehold_plot::{begin, escape, finish, put};

use super::{Report, RuleSetResult, printable, short_time};
use leasehold_terminal::count;

const WIDTH: u64 = 960;
const LEFT: u64 = 24;
const PLOT_WIDTH: u64 = WIDTH - 2 * LEFT;
const PLOT_HEIGHT: u64 = 160;
const LINE: u64 = 18;

/// Elements, laid out from the top down.
struct Page {
    body: String,
    y: u64,
}

impl Report {
    /// Plots the timelines.
    pub fn to_svg(&self) -> String {
        let mut page = Page { body: String::new(), y: 48 };
        for result in &self.results {
            page.line("name", &result.headline());
            page.plot(result);
            for key in &result.keys {
                let (first, last) = (short_time(&key.first), short_time(&key.last));
                page.line(
                    "",
                    &format!(
                        "{:.60}: {} limited by {}, {first} to {last}",
                        key.key,
                        count(key.limited),
                        key.rule
                    ),
                );
            }
            page.y += LINE;
        }
        finish(begin(&self.headline(), (WIDTH as f64, page.y as f64), "") + &page.body)
    }
}

impl Page {
    fn line(&mut self, class: &str, text: &str) {
        self.y += LINE;
        self.text(class, LEFT, text);
    }

    fn text(&mut self, class: &str, x: u64, text: &str) {
        let (y, text) = (self.y, escape(&printable(text)));
        put(&mut self.body, format_args!(r#"<text class="{class}" x="{x}" y="{y}">{text}</text>"#));
    }

    /// A bar that stands on the current line.
    fn bar(&mut self, class: &str, x: u64, (width, height): (u64, u64)) {
        let y = self.y - height;
        put(
            &mut self.body,
            format_args!(r#"<rect class="{class}" x="{x}" y="{y}" width="{width}" height="{height}"/>"#),
        );
    }

    /// The CSS classes: `yes` is allowed, `no` limited, `lane` the background, `soft` grey text, `end` right-aligned.
    fn plot(&mut self, result: &RuleSetResult) {
        let (Some(first), Some(last)) = (result.timeline.first(), result.timeline.last()) else { return };
        let peak =
            result.timeline.iter().map(|interval| interval.allowed + interval.limited).fold(1, u64::max);
        self.line("soft", &format!("requests per {}, peak {}", result.interval(), count(peak)));
        self.text("yes end", WIDTH - LEFT - 70, "■ allowed");
        self.text("no end", WIDTH - LEFT, "■ limited");
        self.y += PLOT_HEIGHT + LINE / 2;
        self.bar("lane", LEFT, (PLOT_WIDTH, PLOT_HEIGHT));
        let bars = result.timeline.len() as u64;
        let size = |requests: u64| (PLOT_WIDTH / bars - 1, (requests * PLOT_HEIGHT).div_ceil(peak));
        for (index, interval) in (0..).zip(&result.timeline) {
            let x = LEFT + index * PLOT_WIDTH / bars;
            self.bar("yes", x, size(interval.allowed + interval.limited));
            self.bar("no", x, size(interval.limited));
        }
        self.line("soft", &short_time(&first.from));
        self.text("soft end", WIDTH - LEFT, &short_time(&last.from));
        self.y += LINE / 2;
    }
}
