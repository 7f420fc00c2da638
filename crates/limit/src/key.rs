//! Counter keys: a keyed 128-bit hash of the domain, the rule and the length-prefixed attribute values.
//!
//! Invariant: the hash input is unambiguous. Each value has a word with its tag and length and is padded to whole words,
//! and a final word counts the values. Keys are derived in a chain: cluster secret, domain secret, rule key, counter key.
//! So a domain's secret gives access to that domain's counters only.

use std::fmt;
use std::hash::Hasher;

use leasehold_model::{Key, TenantId};
use siphasher::sip128::{Hasher128, SipHasher13, SipHasher24};

/// The first word of every hash input, which separates the uses of a secret.
#[derive(Clone, Copy)]
enum Purpose {
    Tenant = 1,
    Session = 2,
    Rule = 3,
    Region = 4,
    Domain = 5,
    Origin = 6,
}

/// Low bits of the word in front of each part; the rest of the word is a length or a count.
const TAG_ABSENT: u64 = 1;
const TAG_BYTES: u64 = 2;
const TAG_END: u64 = 3;

/// The root secret of all counter keys. Only a cluster's nodes have it, and `Debug` hides it.
#[derive(Clone)]
pub struct KeySecret([u8; 16]);

impl fmt::Debug for KeySecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeySecret(..)")
    }
}

impl KeySecret {
    /// From 16 random bytes.
    #[must_use]
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Derives a domain's secret, which reveals nothing about this one or another domain's.
    #[must_use]
    pub fn domain(&self, domain: &str) -> DomainSecret {
        let mut hasher = self.hasher(Purpose::Domain);
        write_bytes(&mut hasher, domain.as_bytes());
        DomainSecret(hasher.finish128().as_bytes())
    }

    /// The tenant id of a domain.
    #[must_use]
    pub fn tenant(&self, domain: &str) -> TenantId {
        self.domain(domain).tenant()
    }

    /// A fingerprint that identifies this secret without revealing it.
    #[must_use]
    pub fn origin(&self) -> [u8; 16] {
        self.hasher(Purpose::Origin).finish128().as_bytes()
    }

    /// Uses the recommended rounds of `SipHash`, because the output goes to parties that must not recover the secret.
    fn hasher(&self, purpose: Purpose) -> SipHasher24 {
        let mut hasher = SipHasher24::new_with_key(&self.0);
        hasher.write_u64(purpose as u64);
        hasher
    }
}

/// The secret behind one domain's counter keys, shared with the sidecars and clients that may use it. `Debug` hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct DomainSecret([u8; 16]);

impl fmt::Debug for DomainSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DomainSecret(..)")
    }
}

impl DomainSecret {
    /// From the bytes of one, as [`KeySecret::domain`] gives it.
    #[must_use]
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// The raw secret, for sending to a process that must derive the same keys.
    #[must_use]
    pub const fn to_bytes(&self) -> [u8; 16] {
        self.0
    }

    /// The domain's tenant id.
    #[must_use]
    pub fn tenant(&self) -> TenantId {
        TenantId(self.hasher(Purpose::Tenant).finish128().h1)
    }

    /// A 128-bit id for text that a caller chose (a request id), keyed so that it can't be made to collide.
    #[must_use]
    pub fn session(&self, text: &[u8]) -> u128 {
        let mut hasher = self.hasher(Purpose::Session);
        write_bytes(&mut hasher, text);
        hasher.finish128().into()
    }

    fn hasher(&self, purpose: Purpose) -> SipHasher13 {
        let mut hasher = SipHasher13::new_with_key(&self.0);
        hasher.write_u64(purpose as u64);
        hasher
    }
}

/// The mask that is XORed into a key to get a region's own counter.
///
/// It need not be secret: keys are keyed hashes, so masking makes a collision no more likely.
#[must_use]
pub fn region_bits(name: &str) -> u128 {
    let mut hasher = SipHasher13::new();
    hasher.write_u64(Purpose::Region as u64);
    write_bytes(&mut hasher, name.as_bytes());
    hasher.finish128().into()
}

/// Derives the counter keys of one rule, whose name is hashed only once. It is secret, so `Debug` hides it.
#[derive(Clone, Copy)]
pub struct RuleKeys {
    key0: u64,
    key1: u64,
    /// Distinguishes this rule's keys from those of the rule that it [shares shards
    /// with](Self::sharded_with).
    salt: u64,
}

impl fmt::Debug for RuleKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RuleKeys(..)")
    }
}

impl RuleKeys {
    /// The keys of `rule` in the domain of that secret.
    #[must_use]
    pub fn new(secret: &DomainSecret, rule: &str) -> Self {
        let mut hasher = secret.hasher(Purpose::Rule);
        write_bytes(&mut hasher, rule.as_bytes());
        let hash = hasher.finish128();
        Self { key0: hash.h1, key1: hash.h2, salt: 0 }
    }

    /// Keys that differ from `other`'s for the same values only in the high half, which does not select the shard.
    pub(crate) const fn sharded_with(self, other: Self) -> Self {
        Self { salt: self.key0, ..other }
    }

    /// The keys of a concurrency rule. A rate rule of the same name has others, so its usage never counts as held slots.
    pub(crate) const fn for_slots(self) -> Self {
        Self { salt: !self.salt, ..self }
    }

    /// Begins one key.
    #[inline]
    #[must_use]
    pub fn start(&self) -> KeyBuilder {
        KeyBuilder { hasher: SipHasher13::new_with_keys(self.key0, self.key1), count: 0, salt: self.salt }
    }

    /// The key for `values`, in the order of the rule's `per`. `None` is an absent attribute and differs from an empty one.
    #[must_use]
    pub fn key<'a>(&self, values: impl Iterator<Item = Option<&'a [u8]>>) -> Key {
        let mut key = self.start();
        for value in values {
            key.push(value);
        }
        key.finish()
    }
}

/// Builds a key one value at a time.
#[derive(Clone)]
pub struct KeyBuilder {
    hasher: SipHasher13,
    count: u64,
    salt: u64,
}

impl KeyBuilder {
    /// Adds the next value; `None` is an absent attribute.
    #[inline]
    pub fn push(&mut self, value: Option<&[u8]>) {
        self.count += 1;
        match value {
            Some(bytes) => write_bytes(&mut self.hasher, bytes),
            None => self.hasher.write_u64(TAG_ABSENT),
        }
    }

    /// The key of everything pushed.
    #[inline]
    #[must_use]
    pub fn finish(mut self) -> Key {
        self.hasher.write_u64((self.count << 2) | TAG_END);
        let key = Key::from_u128(self.hasher.finish128().into());
        Key { high: key.high ^ self.salt, ..key }
    }
}

/// Whole words only: the hasher then never has to shift bytes across words, which halves its time.
#[inline]
fn write_bytes(hasher: &mut impl Hasher, bytes: &[u8]) {
    let length = u64::try_from(bytes.len()).expect("a slice in memory is shorter than 2^62 bytes");
    hasher.write_u64((length << 2) | TAG_BYTES);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        hasher.write_u64(u64::from_le_bytes(*word));
    }
    if !rest.is_empty() {
        hasher.write_u64(rest.iter().rev().fold(0, |word, byte| (word << 8) | u64::from(*byte)));
    }
}

/// The key of one counter. A `None` value is an absent attribute and differs from an empty one.
///
/// [`RuleKeys`] gives the same keys and hashes domain and rule only once.
#[must_use]
pub fn rule_key<'a>(
    secret: &KeySecret,
    domain: &str,
    rule: &str,
    values: impl Iterator<Item = Option<&'a [u8]>>,
) -> Key {
    RuleKeys::new(&secret.domain(domain), rule).key(values)
}
