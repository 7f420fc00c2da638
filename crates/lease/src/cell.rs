//! A cell: one key's current lease as atomics in a single cache line, so that spending needs no lock.
//!
//! Invariant: each token is spent at most once, for the right key, before its lease expires and before the wallet
//! withdraws it. Only the wallet, under its lock, fills, empties or reassigns a cell. Each withdrawal or change of key
//! increments the generation, so a spender that read stale fields fails its compare-and-swap. Tokens cannot be put back
//! after a withdrawal, because they may have been reported as spent.

use leasehold_model::planted::{self, Bug};
use leasehold_model::{BootTime, Key, Nanos};

use crate::sync::{AtomicU32, AtomicU64, Ordering};

/// The low bits of the word count tokens. The high 24 hold the generation, so an ABA error needs a spender to stall for
/// exactly 2^24 withdrawals.
const TOKEN_BITS: u32 = 40;
/// A cell's capacity. The rest of a larger lease stays in the wallet until there is room.
pub(crate) const TOKENS_MAX: u64 = (1 << TOKEN_BITS) - 1;
/// The key of a vacant cell. Such a cell has no tokens, so a collision with a real key is harmless.
const VACANT: Key = Key::MIN;

#[derive(Debug)]
#[repr(align(64))]
pub(crate) struct Cell {
    /// The key is written only while the word holds no tokens.
    key_high: AtomicU64,
    key_low: AtomicU64,
    /// Generation and tokens: one word, so that they change together.
    word: AtomicU64,
    /// When the lease ends, in nanoseconds of boot time. Written only while the word holds no token.
    deadline: AtomicU64,
    /// The end of the cached denial. This and the following fields are advisory: they cannot cause over-admission.
    denied_until: AtomicU64,
    /// The last known tokens at the owner and in the key's other leases.
    beside: AtomicU64,
    /// When the counter will equal a fresh one.
    reset_at: AtomicU64,
    /// The low-water mark, below which the spender notifies the wallet. Saturates.
    low: AtomicU32,
    /// Tokens denied since the wallet last read this, which count as demand. Saturates.
    refused: AtomicU32,
}

/// A reference to a key's cell. It behaves as empty once the cell is vacated or reassigned.
#[derive(Clone, Copy, Debug)]
pub struct KeyCell<'a> {
    cell: &'a Cell,
    key: Key,
    table_index: u32,
}

/// Identifies one filling of a cell. [`KeyCell::put_back`] succeeds only while it is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation {
    table_index: u32,
    count: u32,
}

/// The result of [`KeyCell::spend`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spend {
    /// The tokens were spent.
    Taken {
        /// Tokens left in the cell.
        left: u64,
        /// The cell is below its low-water mark. Call [`Wallet::handle_low_water`](crate::Wallet::handle_low_water) when the lock
        /// is free.
        low: bool,
        /// Needed to put the tokens back.
        generation: Generation,
        /// The counter's last known state.
        known: CounterEstimate,
    },
    /// The cell has too few tokens.
    Short,
    /// The lease has expired, or there is none.
    Over,
}

/// A counter's state as its owner last reported it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CounterEstimate {
    /// Tokens at the owner and in the key's other leases. Add those in the cell to estimate what remains.
    pub beside: u64,
    /// Time until the counter equals a fresh one.
    pub reset_after: Nanos,
}

/// The former name of [`CounterEstimate`].
#[deprecated(note = "use `CounterEstimate`")]
pub type Known = CounterEstimate;

/// A cached denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Denial {
    /// Time until it expires.
    pub retry_after: Nanos,
    /// Time until the counter equals a fresh one, as far as is known.
    pub reset_after: Nanos,
}

impl Cell {
    pub(crate) fn new() -> Self {
        Self::from_fields(([0; 7], [0; 2]))
    }

    fn from_fields((words, halves): ([u64; 7], [u32; 2])) -> Self {
        let [key_high, key_low, word, deadline, denied_until, beside, reset_at] = words.map(AtomicU64::new);
        let [low, refused] = halves.map(AtomicU32::new);
        Self { key_high, key_low, word, deadline, denied_until, beside, reset_at, low, refused }
    }

    /// For the wallet only: the loads are not synchronized.
    pub(crate) fn key(&self) -> Key {
        Key { high: self.key_high.load(Ordering::Relaxed), low: self.key_low.load(Ordering::Relaxed) }
    }

    /// Whether the cell belongs to `key`. The acquire loads keep later reads from seeing older values.
    #[inline]
    pub(crate) fn belongs_to(&self, key: Key) -> bool {
        self.key_low.load(Ordering::Acquire) == key.low && self.key_high.load(Ordering::Acquire) == key.high
    }

    /// Assigns a vacant cell to a key.
    pub(crate) fn assign(&self, key: Key) {
        debug_assert_eq!(self.key(), VACANT, "a cell is vacated before it is reassigned");
        for number in [&self.deadline, &self.denied_until, &self.beside, &self.reset_at] {
            number.store(0, Ordering::Release);
        }
        for number in [&self.low, &self.refused] {
            number.store(0, Ordering::Relaxed);
        }
        // Invalidates reads that began under the previous key.
        self.next_generation();
        self.set_key(key);
    }

    /// Makes the cell vacant, and returns its remaining tokens.
    pub(crate) fn vacate(&self) -> u64 {
        let tokens = self.next_generation();
        self.set_key(VACANT);
        tokens
    }

    fn set_key(&self, key: Key) {
        self.key_high.store(key.high, Ordering::Release);
        self.key_low.store(key.low, Ordering::Release);
    }

    /// Empties the cell and returns the token count. Requires the wallet's lock.
    fn next_generation(&self) -> u64 {
        let generation = self.word.load(Ordering::Relaxed) >> TOKEN_BITS;
        let next = generation.wrapping_add(1) << TOKEN_BITS;
        self.word.swap(next, Ordering::AcqRel) & TOKENS_MAX
    }

    #[inline]
    fn estimate(&self, now: BootTime) -> CounterEstimate {
        let reset_at = BootTime(self.reset_at.load(Ordering::Acquire));
        CounterEstimate { beside: self.beside.load(Ordering::Acquire), reset_after: reset_at.since(now) }
    }
}

impl<'a> KeyCell<'a> {
    pub(crate) const fn new(cell: &'a Cell, key: Key, table_index: u32) -> Self {
        Self { cell, key, table_index }
    }

    /// Takes `cost` tokens if the lease has them and has not expired. A cost of 0 is answered as 1 would be, but takes
    /// nothing.
    #[inline]
    #[must_use]
    pub fn spend(self, cost: u64, now: BootTime) -> Spend {
        let cell = self.cell;
        // Each acquire-load orders what follows it: a key or a deadline older than the word can't be read after the word,
        // and a younger one means that the word has changed, on which the exchange fails.
        let mut word = cell.word.load(Ordering::Acquire);
        loop {
            let over = now.0 >= cell.deadline.load(Ordering::Acquire) && !planted::is(Bug::NoExpiryCheck);
            if over || !cell.belongs_to(self.key) {
                return Spend::Over;
            }
            let tokens = word & TOKENS_MAX;
            if tokens < cost.max(1) {
                return Spend::Short;
            }
            let (known, low) = (cell.estimate(now), cell.low.load(Ordering::Relaxed));
            let exchanged = match cost {
                0 => Self::unchanged(cell.word.load(Ordering::Acquire), word),
                _ => cell.word.compare_exchange_weak(word, word - cost, Ordering::AcqRel, Ordering::Acquire),
            };
            match exchanged {
                Ok(_) => {
                    let left = tokens - cost;
                    let low = left < u64::from(low);
                    return Spend::Taken { left, low, generation: self.generation(word), known };
                }
                Err(changed) => word = changed,
            }
        }
    }

    const fn unchanged(now: u64, then: u64) -> Result<u64, u64> {
        if now == then { Ok(now) } else { Err(now) }
    }

    #[inline]
    fn generation(self, word: u64) -> Generation {
        let count = u32::try_from(word >> TOKEN_BITS).expect("24 bits of the word");
        Generation { table_index: self.table_index, count }
    }

    /// Puts back unused tokens from [`KeyCell::spend`]. Returns `false` if the generation has changed; then call
    /// [`Wallet::handle_put_back`](crate::Wallet::handle_put_back).
    #[must_use]
    pub fn put_back(self, cost: u64, from: Generation) -> bool {
        let mut word = self.cell.word.load(Ordering::Acquire);
        while self.generation(word) == from {
            match self.cell.word.compare_exchange_weak(word, word + cost, Ordering::AcqRel, Ordering::Acquire)
            {
                Ok(_) => return true,
                Err(changed) => word = changed,
            }
        }
        false
    }

    /// Returns the cached denial, if any, and counts `cost` as denied demand. Call this after [`KeyCell::spend`] fails.
    #[must_use]
    pub fn refuse(self, cost: u64, now: BootTime) -> Option<Denial> {
        let (denied_until, known) =
            self.read(|cell| (BootTime(cell.denied_until.load(Ordering::Acquire)), cell.estimate(now)))?;
        let retry_after = denied_until.since(now);
        if retry_after == Nanos::ZERO {
            return None;
        }
        let cost = u32::try_from(cost).unwrap_or(u32::MAX);
        let add = |refused: u32| Some(refused.saturating_add(cost));
        // A race with reassignment only inflates the new key's demand estimate.
        let _was = self.cell.refused.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
        Some(Denial { retry_after, reset_after: known.reset_after.max(retry_after) })
    }

    /// The counter's last known state, or the default if the cell has been reassigned.
    #[must_use]
    pub fn estimate(self, now: BootTime) -> CounterEstimate {
        self.read(|cell| cell.estimate(now)).unwrap_or_default()
    }

    /// Reads like a seqlock: retries until the generation is the same before and after.
    fn read<T>(self, read: impl Fn(&Cell) -> T) -> Option<T> {
        let cell = self.cell;
        let mut word = cell.word.load(Ordering::Acquire);
        while cell.belongs_to(self.key) {
            let value = read(cell);
            let after = cell.word.load(Ordering::Acquire);
            if after >> TOKEN_BITS == word >> TOKEN_BITS {
                return Some(value);
            }
            word = after;
        }
        None
    }

    /// Empties the cell and returns the token count. No spender can take those tokens afterwards.
    pub(crate) fn withdraw(self) -> u64 {
        self.cell.next_generation()
    }

    /// Loads tokens of a lease that expires at `deadline`. Must follow a withdrawal.
    pub(crate) fn fill(self, tokens: u64, deadline: BootTime, low: u64) -> Generation {
        let word = self.cell.word.load(Ordering::Relaxed);
        debug_assert_eq!(word & TOKENS_MAX, 0, "a cell is withdrawn from before it is filled");
        debug_assert!(tokens <= TOKENS_MAX, "a cell is filled with as many as fit");
        self.set_low_water(low);
        self.cell.deadline.store(deadline.0, Ordering::Release);
        self.cell.word.store(word | tokens, Ordering::Release);
        self.generation(word)
    }

    pub(crate) fn tokens(self) -> u64 {
        self.cell.word.load(Ordering::Acquire) & TOKENS_MAX
    }

    /// Sets the low-water mark; 0 disables it.
    pub(crate) fn set_low_water(self, low: u64) {
        self.cell.low.store(u32::try_from(low).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    pub(crate) fn cache_denial(self, until: BootTime) {
        self.cell.denied_until.store(until.0, Ordering::Release);
    }

    /// Stores the counter's last known state.
    pub(crate) fn set_estimate(self, beside: u64, reset_at: BootTime) {
        self.cell.beside.store(beside, Ordering::Release);
        self.cell.reset_at.store(reset_at.0, Ordering::Release);
    }

    /// Tokens denied since the last call.
    pub(crate) fn take_denied_tokens(self) -> u64 {
        u64::from(self.cell.refused.swap(0, Ordering::Relaxed))
    }
}

#[cfg(test)]
impl Cell {
    fn fields(&self) -> ([u64; 7], [u32; 2]) {
        let Self { key_high, key_low, word, deadline, denied_until, beside, reset_at, low, refused } = self;
        let words = [key_high, key_low, word, deadline, denied_until, beside, reset_at];
        let words = words.map(|atomic| atomic.load(Ordering::Relaxed));
        (words, [low, refused].map(|atomic| atomic.load(Ordering::Relaxed)))
    }

    pub(crate) fn copy(&self) -> Self {
        Self::from_fields(self.fields())
    }
}

#[cfg(test)]
impl std::hash::Hash for KeyCell<'_> {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        self.cell.fields().hash(hasher);
    }
}
