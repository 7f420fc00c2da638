//! A reservation's id, which lists its counters so that any process can settle it, whatever has become of the rules.
//!
//! The text is base64url of a format number, the fields in order, and a MAC under the domain's secret. Numbers are LEB128,
//! and a string is its length and its bytes. Only shards know whether a reservation is still open.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use leasehold_limit::check::Request;
use leasehold_limit::{
    Algorithm, CalendarUnit, CommitMode, Consistency, DomainSecret, Limit, Operation, RegionCopy, Window,
    Zone,
};
use leasehold_model::{Key, Nanos, RequestId};

use crate::{CheckError, bounds};

/// The MAC uses the same keyed hash as request ids. No UTF-8 text starts with this byte, so their inputs never collide.
const FORMAT: u8 = 0xf8;

const UNITS: [CalendarUnit; 6] = [
    CalendarUnit::Minute,
    CalendarUnit::Hour,
    CalendarUnit::Day,
    CalendarUnit::Week,
    CalendarUnit::Month,
    CalendarUnit::Year,
];
const CONSISTENCIES: [Consistency; 3] =
    [Consistency::Eventual, Consistency::Strict, Consistency::SingleOwner];
/// Under `WriteThrough`, every request on the counter commits before it is answered. Otherwise some may not.
const COMMIT_MODES: [CommitMode; 2] = [CommitMode::Unspecified, CommitMode::WriteThrough];
const KINDS: [Kind; 3] = [Kind::Tokens, Kind::Slot, Kind::ShadowSlot];

/// The id of a reservation. Pass it to another process as text.
#[derive(Clone, PartialEq, Eq)]
pub struct Reservation {
    domain: String,
    pub(crate) parts: Vec<ReservedCounter>,
    mac: u128,
}

/// What was reserved of one counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReservedCounter {
    pub(crate) rule: Arc<str>,
    pub(crate) kind: Kind,
    /// Its owner had not answered in time, so the charge may still be on its way.
    pub(crate) is_late: bool,
    pub(crate) key: Key,
    /// Of tokens whose limit the rules set: its key before a region is chosen, by which a settlement looks up its current limit.
    pub(crate) rule_key: Option<Key>,
    /// Derives the hold's key from the counter's: see [`leasehold_shard::hold_key`].
    pub(crate) hold: u64,
    pub(crate) reserved: u64,
    /// The counter's usage just after the reservation, including a bucket's debt.
    pub(crate) usage_after: u64,
    /// The [id](crate::Region::id) of the region that a regional counter belongs to. `None` for a global one.
    pub(crate) region: Option<u32>,
    pub(crate) limit: Limit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Tokens,
    /// One request in flight under a concurrency rule.
    Slot,
    /// A slot under a shadow rule, whose loss must not stop the caller's work.
    ShadowSlot,
}

impl ReservedCounter {
    pub(crate) const fn is_slot(&self) -> bool {
        matches!(self.kind, Kind::Slot | Kind::ShadowSlot)
    }

    /// Settles it for `cost`, or else for its estimate.
    pub(crate) fn settlement(&self, cost: Option<u64>) -> Operation {
        let cost = match self.kind {
            Kind::Tokens => cost.unwrap_or(self.reserved),
            Kind::Slot | Kind::ShadowSlot => 0,
        };
        Operation::Settle { hold: self.hold, cost }
    }
}

impl Reservation {
    /// There is no secret for a domain without rules, or before a node has been reached.
    pub(crate) fn new(domain: &str, parts: Vec<ReservedCounter>, secret: Option<&DomainSecret>) -> Self {
        let unsigned = Self { domain: domain.to_owned(), parts, mac: 0 };
        // `session` is the domain's keyed hash.
        Self { mac: secret.map_or(0, |secret| secret.session(&unsigned.payload())), ..unsigned }
    }

    /// The domain that it was made in.
    #[must_use]
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// How long its concurrency slots last after it was made or renewed. `None` if it has none. A shadow rule counts only
    /// if no enforced one has a slot, because callers stop their work after this time without a renewal.
    #[must_use]
    pub fn slot_ttl(&self) -> Option<Nanos> {
        let shortest =
            |kind| self.parts.iter().filter(|part| part.kind == kind).map(|part| part.limit.period()).min();
        shortest(Kind::Slot).or_else(|| shortest(Kind::ShadowSlot))
    }

    /// Whether it has a slot under a rule that is not a shadow rule.
    #[must_use]
    pub fn has_enforced_slot(&self) -> bool {
        self.parts.iter().any(|part| part.kind == Kind::Slot)
    }

    /// Whether it was made without a secret, so that no owner knows of it.
    pub(crate) const fn is_unsigned(&self) -> bool {
        self.mac == 0
    }

    /// Whether an owner has to take part in settling it.
    pub(crate) fn has_owners(&self) -> bool {
        !self.is_unsigned() && !self.parts.is_empty()
    }

    pub(crate) fn is_signed_by(&self, secret: &DomainSecret) -> bool {
        secret.session(&self.payload()) == self.mac
    }

    fn payload(&self) -> Vec<u8> {
        let mut to = Writer(vec![FORMAT]);
        to.text(&self.domain);
        for part in &self.parts {
            let ReservedCounter {
                rule,
                kind,
                is_late,
                key,
                rule_key,
                hold,
                reserved,
                usage_after,
                region,
                limit,
            } = part;
            to.text(rule);
            to.numbers([
                index(&KINDS, kind),
                (*is_late).into(),
                key.high,
                key.low,
                *hold,
                *reserved,
                *usage_after,
                region.map_or(0, |id| u64::from(id) + 1),
            ]);
            match rule_key {
                None => to.numbers([0]),
                Some(key) => to.numbers([1, key.high, key.low]),
            }
            to.limit(limit);
        }
        to.0
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (payload, mac) = bytes.strip_prefix(&[FORMAT])?.split_last_chunk()?;
        let mut from = Reader(payload);
        let (domain, mut parts) = (from.text()?.to_owned(), Vec::new());
        while !from.0.is_empty() {
            parts.push(ReservedCounter {
                rule: from.text()?.into(),
                kind: from.one_of(&KINDS)?,
                is_late: from.one_of(&[false, true])?,
                key: Key { high: from.number()?, low: from.number()? },
                hold: from.number()?,
                reserved: from.number()?,
                usage_after: from.number()?,
                region: from.number::<u64>()?.checked_sub(1).map(u32::try_from).transpose().ok()?,
                rule_key: if from.one_of(&[false, true])? {
                    Some(Key { high: from.number()?, low: from.number()? })
                } else {
                    None
                },
                limit: from.limit()?,
            });
        }
        Some(Self { domain, parts, mac: u128::from_le_bytes(*mac) })
    }
}

impl fmt::Debug for Reservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reservation").field("domain", &self.domain).finish_non_exhaustive()
    }
}

impl fmt::Display for Reservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The prefix keeps it from looking like a command-line flag.
        write!(f, "r{}", URL_SAFE_NO_PAD.encode([&self.payload()[..], &self.mac.to_le_bytes()].concat()))
    }
}

impl FromStr for Reservation {
    type Err = CheckError;

    fn from_str(text: &str) -> Result<Self, CheckError> {
        text.strip_prefix('r').and_then(|text| Self::decode(&URL_SAFE_NO_PAD.decode(text).ok()?)).ok_or_else(
            || {
                bounds::invalid(
                    "reservation",
                    "it is not a reservation id; send the one that reserve returned",
                )
            },
        )
    }
}

/// The nonce of a reservation with an id, which is the same for every retry.
///
/// It depends on the costs, so that an old reservation under a reused id cannot settle a smaller one. It depends on the
/// `limits`, because the first reply's figures would be wrong under others.
pub(crate) fn nonce_of(
    id: RequestId,
    request: &Request<'_>,
    limits: impl Iterator<Item = Arc<Limit>>,
) -> u64 {
    let mut to = Writer(Vec::new());
    to.numbers([id.seq]);
    request.descriptors.iter().for_each(|sent| to.numbers([sent.cost]));
    limits.for_each(|limit| to.limit(&limit.stored()));
    let keyed_hash = DomainSecret::new(id.session.to_le_bytes()).session(&to.0);
    Key::from_u128(keyed_hash).low
}

fn index<T: PartialEq>(all: &[T], one: &T) -> u64 {
    all.iter().position(|known| known == one).expect("the table lists every value") as u64
}

struct Writer(Vec<u8>);

impl Writer {
    fn numbers<const N: usize>(&mut self, numbers: [u64; N]) {
        for mut number in numbers {
            while number >= 0x80 {
                self.0.push(number.to_le_bytes()[0] | 0x80);
                number >>= 7;
            }
            self.0.push(number.to_le_bytes()[0]);
        }
    }

    fn text(&mut self, text: &str) {
        self.numbers([text.len() as u64]);
        self.0.extend(text.as_bytes());
    }

    fn limit(&mut self, limit: &Limit) {
        match limit.algorithm() {
            Algorithm::TokenBucket { burst } => self.numbers([0, *burst]),
            Algorithm::LeakyBucket { burst } => self.numbers([1, *burst]),
            Algorithm::Shaper { queue } => self.numbers([2, *queue]),
            Algorithm::SlidingLog => self.numbers([3]),
            Algorithm::SlidingCounter => self.numbers([4]),
            Algorithm::FixedWindow(Window::Epoch) => self.numbers([5]),
            Algorithm::FixedWindow(Window::Calendar { unit, zone }) => {
                self.numbers([6, index(&UNITS, unit)]);
                self.text(zone.name());
            }
        }
        self.numbers([
            limit.n(),
            limit.period().0,
            index(&COMMIT_MODES, &limit.commit_mode()),
            limit.billing_day().unwrap_or(0).into(),
        ]);
        match limit.region_copy() {
            None => self.numbers([0]),
            Some(copy) => self.numbers([
                copy.regions().into(),
                copy.region().into(),
                index(&CONSISTENCIES, &copy.consistency()),
            ]),
        }
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn number<T: TryFrom<u64>>(&mut self) -> Option<T> {
        let bytes = self.0.split_off(..=self.0.iter().position(|byte| byte & 0x80 == 0)?)?;
        bytes
            .iter()
            .try_rfold(0_u64, |number, byte| Some(number.checked_mul(0x80)? | u64::from(byte & 0x7f)))?
            .try_into()
            .ok()
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> Option<T> {
        all.get(self.number::<usize>()?).copied()
    }

    fn text(&mut self) -> Option<&'a str> {
        let length: usize = self.number()?;
        str::from_utf8(self.0.split_off(..length)?).ok()
    }

    fn limit(&mut self) -> Option<Limit> {
        let algorithm = match self.number::<u8>()? {
            0 => Algorithm::TokenBucket { burst: self.number()? },
            1 => Algorithm::LeakyBucket { burst: self.number()? },
            2 => Algorithm::Shaper { queue: self.number()? },
            3 => Algorithm::SlidingLog,
            4 => Algorithm::SlidingCounter,
            5 => Algorithm::FixedWindow(Window::Epoch),
            6 => Algorithm::FixedWindow(Window::Calendar {
                unit: self.one_of(&UNITS)?,
                zone: Zone::new(self.text()?).ok()?,
            }),
            _ => return None,
        };
        let limit = Limit::new(algorithm, self.number()?, Nanos(self.number()?))
            .ok()?
            .with_commit_mode(self.one_of(&COMMIT_MODES)?);
        let limit = match self.number::<u8>()? {
            0 => limit,
            day => limit.with_billing_day(day)?,
        };
        Some(match self.number::<u8>()? {
            0 => limit,
            regions => limit.with_region_copy(RegionCopy::new(
                self.number()?,
                regions,
                self.one_of(&CONSISTENCIES)?,
            )?),
        })
    }
}
