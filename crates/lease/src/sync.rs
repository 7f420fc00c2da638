//! The atomics behind [`Cells`](crate::Cells). The interleaving tests substitute a model checker's.

pub(crate) use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
