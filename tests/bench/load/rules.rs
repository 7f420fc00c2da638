//! The rules that rows run under. Leasehold has each set in a domain of its own.

/// A limit per `user`. Peers get the numbers with each request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule {
    pub(crate) domain: &'static str,
    pub(crate) count: u32,
    pub(crate) period_s: u32,
    pub(crate) kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// One rule with these further fields.
    Single(&'static str),
    /// In the format of envoyproxy/ratelimit.
    RatelimitFile,
    /// Every other call is a report, and the rest are peeks.
    PostPaid,
    /// With these further fields, beside [`DAILY`] and [`OVERALL`].
    Plan(&'static str),
    /// The file of `--rules`.
    Given,
}

const HOUR: u32 = 3600;
const DAY: u32 = 24 * HOUR;

/// A plan's count and period for each user, and for all together.
pub(crate) const DAILY: (u32, u32) = (10_000, DAY);
pub(crate) const OVERALL: (u32, u32) = (1_000_000, 1);

pub(crate) const TAIL: Rule = Rule::new("tail", 100, 60, Kind::Single(""));
pub(crate) const HOT: Rule = Rule::new("hot", 1_000_000, 1, TAIL.kind);
pub(crate) const HOT_FILE: Rule = Rule { domain: "hot-file", kind: Kind::RatelimitFile, ..HOT };
pub(crate) const EXACT: Rule = Rule { domain: "exact", kind: Kind::Single("lease: never"), ..TAIL };
/// No token returns during a run, so every request after the warm-up is denied.
pub(crate) const FLOOD: Rule = Rule::new("flood", 10, HOUR, TAIL.kind);
pub(crate) const FLOOD_EXACT: Rule = Rule { domain: "flood-exact", kind: EXACT.kind, ..FLOOD };
/// A token takes hours to return, so no counter is evicted before memory is measured.
pub(crate) const RESIDENT: Rule = Rule::new("resident", 1000, 365 * DAY, TAIL.kind);
pub(crate) const FILE: Rule = Rule { domain: "ratelimit", kind: Kind::RatelimitFile, ..TAIL };
pub(crate) const PLAN: Rule = Rule::new("plan", 20, 1, Kind::Plan(""));

/// Compared with [`TAIL`].
pub(crate) const COMPARED: [Rule; 9] = [
    FILE,
    Rule { domain: "lockout", kind: Kind::Single("block_for: 15m"), ..TAIL },
    Rule::new("hourly", 1000, HOUR, TAIL.kind),
    Rule::new("monthly", 100_000, 30 * DAY, Kind::Single("algorithm: fixed_window")),
    Rule::new("sliding", 1000, HOUR, Kind::Single("algorithm: sliding_counter")),
    Rule::new("post-paid", 1_000_000, DAY, Kind::PostPaid),
    PLAN,
    Rule { domain: "plan-together", kind: Kind::Plan("shard_with: daily"), ..PLAN },
    Rule::new("given", 0, 0, Kind::Given),
];

impl Rule {
    const fn new(domain: &'static str, count: u32, period_s: u32, kind: Kind) -> Self {
        Self { domain, count, period_s, kind }
    }

    /// Its rule file. `given` is the text of `--rules`.
    pub(crate) fn file(self, given: &str) -> String {
        let rate = |(count, period_s)| match period_s {
            1 => format!("{count}/s"),
            _ if period_s == 30 * DAY => format!("{count}/month"),
            _ => format!("{count}/{period_s}s"),
        };
        let own = |fields| {
            format!(
                "{{ name: per-key, per: [user], limit: {}, {fields} }}",
                rate((self.count, self.period_s))
            )
        };
        let rest = match self.kind {
            Kind::Single(fields) => format!("limits: [{}]", own(fields)),
            Kind::PostPaid => format!("limits: [{}]", own("post_paid: true")),
            Kind::Plan(fields) => format!(
                "limits: [{}, {{ name: daily, per: [user], limit: {} }}, {{ name: overall, limit: {} }}]",
                own(fields),
                rate(DAILY),
                rate(OVERALL)
            ),
            Kind::RatelimitFile => format!(
                "descriptors: [{{ key: user, rate_limit: {{ unit: {}, requests_per_unit: {} }} }}]",
                if self.period_s == 1 { "second" } else { "minute" },
                self.count
            ),
            Kind::Given => given.split_inclusive('\n').filter(|line| !line.starts_with("domain:")).collect(),
        };
        format!("domain: {}\n{rest}\n", self.domain)
    }
}
