//! API keys, for HTTP and gRPC clients without a certificate.
//!
//! A key is `lhk_ID_SECRET`. The ID selects a record, and the SHA-256 of the whole key is compared in constant time.
//! The secret has 256 random bits, so it needs no salt or slow hash.
//!
//! Invariant: only hashes are stored, and `Debug` prints neither keys nor hashes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use subtle::ConstantTimeEq as _;

use crate::{Domains, NameError, is_name};

const PREFIX: &str = "lhk_";
const ID_BYTES: usize = 6;
const ID_DIGITS: usize = ID_BYTES * 2;
const SECRET_BYTES: usize = 32;

/// Longer input is rejected without hashing.
const KEY_BYTES_MAX: usize = 128;

/// Keys per file. Keys identify calling services; end users belong in request attributes.
const KEYS_MAX: usize = 10_000;

/// An entry of the API key file.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyRecord {
    /// The public id: 12 hexadecimal digits.
    pub id: String,
    /// The owner's display name.
    pub name: String,
    /// SHA-256 of the key: 64 hexadecimal digits.
    pub sha256: String,
    /// The domains that it may use; `*` for all.
    pub domains: Vec<String>,
}

/// A validated key record.
#[derive(PartialEq, Eq)]
pub struct ApiKey {
    /// The owner's display name.
    pub name: String,
    /// The domains that it may use.
    pub domains: Domains,
    hash: [u8; SHA256_OUTPUT_LEN],
}

/// All keys that are known.
#[derive(Default)]
pub struct ApiKeys {
    by_id: BTreeMap<String, Arc<ApiKey>>,
}

/// A newly generated key. Its secret cannot be recovered later.
pub struct NewKey {
    /// The secret to give to the client.
    pub key: String,
    /// The entry for the key file.
    pub record: KeyRecord,
}

/// A record that can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeysError {
    /// More than 10,000.
    #[error("{0} keys; at most {KEYS_MAX} are allowed")]
    TooMany(usize),
    /// An invalid id.
    #[error("keys[{0}].id: it must be {ID_DIGITS} hexadecimal digits; make a key with leasehold certs key")]
    Id(usize),
    /// A duplicate id.
    #[error("keys[{0}].id: an earlier key has it; make another key with leasehold certs key")]
    Twice(usize),
    /// An invalid name.
    #[error("keys[{0}].name: use a letter or digit, then letters, digits, _ . or -")]
    Name(usize),
    /// An invalid hash.
    #[error("keys[{0}].sha256: it must be 64 hexadecimal digits; make a key with leasehold certs key")]
    Hash(usize),
    /// An invalid domain, or too many domains.
    #[error("keys[{0}].domains: {1}")]
    Domains(usize, NameError),
}

impl ApiKeys {
    /// Checks all records.
    ///
    /// # Errors
    /// [`KeysError`]: the first that can't be used.
    pub fn new(records: &[KeyRecord]) -> Result<Self, KeysError> {
        if records.len() > KEYS_MAX {
            return Err(KeysError::TooMany(records.len()));
        }
        let mut by_id = BTreeMap::new();
        for (index, record) in records.iter().enumerate() {
            let key = ApiKey::read(record, index)?;
            if by_id.insert(record.id.to_ascii_lowercase(), Arc::new(key)).is_some() {
                return Err(KeysError::Twice(index));
            }
        }
        Ok(Self { by_id })
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the record of `key` if the key is valid.
    #[must_use]
    pub fn find(&self, key: &[u8]) -> Option<&Arc<ApiKey>> {
        if key.len() > KEY_BYTES_MAX {
            return None;
        }
        let id = key.strip_prefix(PREFIX.as_bytes())?.get(..ID_DIGITS)?;
        let known = self.by_id.get(std::str::from_utf8(id).ok()?)?;
        let hash = digest(&SHA256, key);
        bool::from(hash.as_ref().ct_eq(&known.hash)).then_some(known)
    }
}

impl ApiKey {
    fn read(record: &KeyRecord, index: usize) -> Result<Self, KeysError> {
        if record.id.len() != ID_DIGITS || !record.id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(KeysError::Id(index));
        }
        if !is_name(&record.name) {
            return Err(KeysError::Name(index));
        }
        let hash = from_hex(&record.sha256).ok_or(KeysError::Hash(index))?;
        let domains = Domains::of(record.domains.iter().map(String::as_str));
        let domains = domains.map_err(|error| KeysError::Domains(index, error))?;
        Ok(Self { name: record.name.clone(), domains, hash })
    }
}

impl NewKey {
    /// Generates a random key.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn generate(name: &str, domains: &Domains) -> std::io::Result<Self> {
        let mut random = [0; ID_BYTES + SECRET_BYTES];
        SystemRandom::new()
            .fill(&mut random)
            .map_err(|_| std::io::Error::other("the system's random number generator failed"))?;
        let (id, secret) = random.split_at(ID_BYTES);
        let id = to_hex(id);
        let key = format!("{PREFIX}{id}_{}", URL_SAFE_NO_PAD.encode(secret));
        let sha256 = to_hex(digest(&SHA256, key.as_bytes()).as_ref());
        let domain_names = domains.words().map(str::to_owned).collect();
        Ok(Self { key, record: KeyRecord { id, name: name.to_owned(), sha256, domains: domain_names } })
    }

    /// The former name of [`Self::generate`].
    ///
    /// # Errors
    /// As for [`Self::generate`].
    pub fn draw(name: &str, domains: &Domains) -> std::io::Result<Self> {
        Self::generate(name, domains)
    }
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(digits: &str) -> Option<[u8; SHA256_OUTPUT_LEN]> {
    if digits.len() != SHA256_OUTPUT_LEN * 2 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let mut bytes = [0; SHA256_OUTPUT_LEN];
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&digits[index * 2..index * 2 + 2], 16).ok()?;
    }
    Some(bytes)
}

impl fmt::Debug for KeyRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, name, sha256: _, domains } = self;
        f.debug_struct("KeyRecord")
            .field("id", id)
            .field("name", name)
            .field("domains", domains)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, domains, hash: _ } = self;
        f.debug_struct("ApiKey").field("name", name).field("domains", domains).finish_non_exhaustive()
    }
}

impl fmt::Debug for ApiKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiKeys").field("len", &self.len()).finish_non_exhaustive()
    }
}

impl fmt::Debug for NewKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewKey").field("record", &self.record).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generated(name: &str) -> NewKey {
        NewKey::generate(name, &Domains::of(["api"]).unwrap()).unwrap()
    }

    fn refused(change: impl FnOnce(&mut KeyRecord)) -> KeysError {
        let mut record = generated("shop").record;
        change(&mut record);
        ApiKeys::new(&[record]).expect_err("a record that can't be used")
    }

    #[test]
    fn only_the_exact_key_matches() {
        let (one, two) = (generated("one"), generated("two"));
        let keys = ApiKeys::new(&[one.record.clone(), two.record.clone()]).unwrap();
        let name = |key: &str| keys.find(key.as_bytes()).map(|key| key.name.clone());
        assert_eq!((name(&one.key), name(&two.key)), (Some("one".into()), Some("two".into())));
        assert_eq!(name(&format!("{}x", one.key)), None);
        assert_eq!(name(&one.key[..one.key.len() - 1]), None);
        // The id of one with the secret of the other.
        let at = PREFIX.len() + ID_DIGITS;
        assert_eq!(name(&format!("{}{}", &one.key[..at], &two.key[at..])), None);
        for nobody in ["", "lhk_", "lhk_000000000000_", &"x".repeat(KEY_BYTES_MAX + 1)] {
            assert_eq!(name(nobody), None);
        }
    }

    #[test]
    fn neither_a_key_nor_its_hash_is_shown() {
        let new = generated("shop");
        let keys = ApiKeys::new(std::slice::from_ref(&new.record)).unwrap();
        let shown = format!("{new:?} {keys:?} {:?} {:?}", new.record, keys.find(new.key.as_bytes()));
        assert!(shown.contains("shop"));
        assert!(!shown.contains(&new.key) && !shown.contains(&new.record.sha256), "{shown}");
    }

    #[test]
    fn an_invalid_record_is_reported_with_its_index() {
        assert_eq!(refused(|record| record.id = "12".into()), KeysError::Id(0));
        assert_eq!(refused(|record| record.name = String::new()), KeysError::Name(0));
        assert_eq!(refused(|record| record.sha256 = "zz".into()), KeysError::Hash(0));
        let domain = NameError::Domain("a b".into());
        assert_eq!(refused(|record| record.domains = vec!["a b".into()]), KeysError::Domains(0, domain));
        let record = generated("shop").record;
        assert_eq!(ApiKeys::new(&[record.clone(), record]).err(), Some(KeysError::Twice(1)));
    }
}
