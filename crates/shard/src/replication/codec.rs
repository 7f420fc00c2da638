//! Replication state and messages as a list of integers, with limits and replies in tables beside it.
//!
//! One encoding serves the log, snapshots, frames and the state hash. A struct is its fields in the order that `codec!` lists
//! them; an enum or option is a tag and then its fields; a collection is its length and then its elements. These are stored
//! formats: a change needs a feature level.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use leasehold_limit::{BucketState, CounterState, LogState, QueueState, State, WindowState};
use leasehold_model::{Key, Nanos, RequestId, Stamp};

use super::{Exchange, Frame, Replication};
use crate::{CachedReply, LimitSpec};

/// A [`Replication`], [`Exchange`] or [`Frame`] as plain values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Encoded {
    /// The fields, in order.
    pub words: Vec<u64>,
    /// Referred to by position.
    pub limits: Vec<LimitSpec>,
    /// In the order in which they occur.
    pub replies: Vec<CachedReply>,
}

#[derive(Default)]
pub(crate) struct Writer {
    encoded: Encoded,
    positions: BTreeMap<Arc<LimitSpec>, usize>,
}

pub(crate) struct Reader {
    words: std::vec::IntoIter<u64>,
    limits: Vec<Arc<LimitSpec>>,
    replies: std::vec::IntoIter<CachedReply>,
}

pub(crate) trait Codec: Sized {
    fn write(&self, to: &mut Writer);
    fn read(from: &mut Reader) -> Option<Self>;
}

/// Implements [`Codec`] for a struct, or for an enum with named fields.
macro_rules! codec {
    (enum $name:ident { $($tag:literal => $variant:ident { $($field:ident),* },)* }) => {
        const _: () = {
            use crate::replication::codec::{Codec, Reader, Writer};
            impl Codec for $name {
                fn write(&self, to: &mut Writer) {
                    match self {
                        $(Self::$variant { $($field),* } => {
                            u64::write(&$tag, to);
                            $($field.write(to);)*
                        })*
                    }
                }

                fn read(from: &mut Reader) -> Option<Self> {
                    match u64::read(from)? {
                        $($tag => Some(Self::$variant { $($field: Codec::read(from)?),* }),)*
                        _ => None,
                    }
                }
            }
        };
    };
    ($name:ident { $($field:tt),* }) => {
        const _: () = {
            use crate::replication::codec::{Codec, Reader, Writer};
            impl Codec for $name {
                fn write(&self, to: &mut Writer) {
                    $(Codec::write(&self.$field, to);)*
                }

                fn read(from: &mut Reader) -> Option<Self> {
                    Some(Self { $($field: Codec::read(from)?),* })
                }
            }
        };
    };
}
pub(crate) use codec;

/// Implements [`Codec`] for a type by converting it to another.
macro_rules! codec_as {
    ($name:ty, $other:ty, $to:expr, $from:expr) => {
        impl Codec for $name {
            fn write(&self, to: &mut Writer) {
                let convert: fn(&Self) -> $other = $to;
                convert(self).write(to);
            }

            fn read(from: &mut Reader) -> Option<Self> {
                <$other>::read(from).and_then($from)
            }
        }
    };
}

macro_rules! codec_collection {
    ($name:ident $(, $bound:ident)?) => {
        impl<T: Codec $(+ $bound)?> Codec for $name<T> {
            fn write(&self, to: &mut Writer) {
                self.len().write(to);
                self.iter().for_each(|element| element.write(to));
            }

            fn read(from: &mut Reader) -> Option<Self> {
                (0..u64::read(from)?).map(|_| T::read(from)).collect()
            }
        }
    };
}

codec!(Key { high, low });
codec!(RequestId { session, seq });
codec!(BucketState { used, at });
// A shaper's state: the queued time ahead of a new request.
codec!(QueueState { ahead, at });
codec!(WindowState { start, count });
codec!(CounterState { window, previous, current });
codec_as!(u8, u64, |&n| n.into(), |n| n.try_into().ok());
codec_as!(usize, u64, |&n| n as u64, |n| n.try_into().ok());
codec_as!(bool, u64, |&flag| flag.into(), |n| (n < 2).then_some(n == 1));
codec_as!(u128, Key, |&n| Key::from_u128(n), |halves| Some(halves.to_u128()));
codec_as!(Stamp, u64, |stamp| stamp.0, |n| Some(Stamp(n)));
codec_as!(Nanos, u64, |span| span.0, |n| Some(Nanos(n)));
codec_as!(LogState, BTreeMap<Stamp, u64>, |log| log.entries().iter().copied().collect(), |entries| Some(entries.into_iter().collect()));
codec_collection!(Vec);
codec_collection!(VecDeque);
codec_collection!(BTreeSet, Ord);

impl Codec for u64 {
    fn write(&self, to: &mut Writer) {
        to.encoded.words.push(*self);
    }

    fn read(from: &mut Reader) -> Option<Self> {
        from.words.next()
    }
}

impl<T: Codec> Codec for Option<T> {
    fn write(&self, to: &mut Writer) {
        self.is_some().write(to);
        self.iter().for_each(|value| value.write(to));
    }

    fn read(from: &mut Reader) -> Option<Self> {
        if bool::read(from)? { T::read(from).map(Some) } else { Some(None) }
    }
}

impl<K: Codec + Ord, V: Codec> Codec for BTreeMap<K, V> {
    fn write(&self, to: &mut Writer) {
        self.len().write(to);
        for (key, value) in self {
            key.write(to);
            value.write(to);
        }
    }

    fn read(from: &mut Reader) -> Option<Self> {
        (0..u64::read(from)?).map(|_| Some((K::read(from)?, V::read(from)?))).collect()
    }
}

impl Codec for Arc<LimitSpec> {
    fn write(&self, to: &mut Writer) {
        let position = *to.positions.entry(Arc::clone(self)).or_insert_with(|| {
            to.encoded.limits.push(LimitSpec::clone(self));
            to.encoded.limits.len() - 1
        });
        position.write(to);
    }

    fn read(from: &mut Reader) -> Option<Self> {
        let position = usize::read(from)?;
        from.limits.get(position).cloned()
    }
}

impl Codec for Arc<CachedReply> {
    fn write(&self, to: &mut Writer) {
        to.encoded.replies.push(CachedReply::clone(self));
    }

    fn read(from: &mut Reader) -> Option<Self> {
        from.replies.next().map(Arc::new)
    }
}

impl Codec for State {
    fn write(&self, to: &mut Writer) {
        fn tagged(tag: u64, value: &impl Codec, to: &mut Writer) {
            tag.write(to);
            value.write(to);
        }
        match self {
            Self::Bucket(state) => tagged(0, state, to),
            Self::Queue(state) => tagged(1, state, to),
            Self::Window(state) => tagged(2, state, to),
            Self::Log(state) => tagged(3, state, to),
            Self::Counter(state) => tagged(4, state, to),
        }
    }

    fn read(from: &mut Reader) -> Option<Self> {
        match u64::read(from)? {
            0 => Codec::read(from).map(Self::Bucket),
            1 => Codec::read(from).map(Self::Queue),
            2 => Codec::read(from).map(Self::Window),
            3 => Codec::read(from).map(Self::Log),
            4 => Codec::read(from).map(Self::Counter),
            _ => None,
        }
    }
}

fn encode(value: &impl Codec) -> Encoded {
    let mut writer = Writer::default();
    value.write(&mut writer);
    writer.encoded
}

fn decode<T: Codec>(Encoded { words, limits, replies }: Encoded) -> Option<T> {
    let limits = limits.into_iter().map(Arc::new).collect();
    let mut reader = Reader { words: words.into_iter(), limits, replies: replies.into_iter() };
    T::read(&mut reader).filter(|_| reader.words.next().is_none())
}

impl Replication {
    /// `None` until the shard knows its regions, its `topology`. That takes feature level 10, below which a
    /// shard must be stored and hashed as older programs do.
    #[must_use]
    pub fn encode(&self) -> Option<Encoded> {
        self.topology.map(|_| encode(self))
    }

    /// `None` if it is malformed.
    #[must_use]
    pub fn decode(encoded: Encoded) -> Option<Self> {
        decode(encoded).filter(Self::is_valid)
    }
}

impl Exchange {
    /// `None` if it is empty.
    #[must_use]
    pub fn encode(&self) -> Option<Encoded> {
        (!self.is_empty()).then(|| encode(self))
    }

    /// `None` if it is malformed.
    #[must_use]
    pub fn decode(encoded: Encoded) -> Option<Self> {
        decode(encoded)
    }
}

impl Frame {
    /// As plain values.
    #[must_use]
    pub fn encode(&self) -> Encoded {
        encode(self)
    }

    /// `None` if it is malformed.
    #[must_use]
    pub fn decode(encoded: Encoded) -> Option<Self> {
        decode(encoded)
    }
}
