//! Collects the chunks of a request body. A body that comes in one chunk is not copied.

use std::ops::Deref;

use bytes::{Bytes, BytesMut};

#[derive(Debug)]
pub(crate) enum Chunks {
    One(Bytes),
    Several(BytesMut),
}

impl Chunks {
    pub(crate) const fn new() -> Self {
        Self::One(Bytes::new())
    }

    pub(crate) fn push(&mut self, chunk: Bytes) {
        match self {
            Self::One(first) if first.is_empty() => *first = chunk,
            Self::One(first) => {
                let mut all = BytesMut::from(&first[..]);
                all.extend_from_slice(&chunk);
                *self = Self::Several(all);
            }
            Self::Several(all) => all.extend_from_slice(&chunk),
        }
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        match self {
            Self::One(bytes) => bytes,
            Self::Several(all) => all.freeze(),
        }
    }
}

impl Deref for Chunks {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::One(bytes) => bytes,
            Self::Several(all) => all,
        }
    }
}
