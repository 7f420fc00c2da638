//! The switch that enables one deliberate bug of a *family*, which is one `Bug` enum. Without the feature
//! `planted` none is enabled, and the compiler removes every check for one.

/// Declares `plant` and `is` for the `Bug` in scope, a `#[repr(u8)]` enum that starts at 1.
macro_rules! switch {
    () => {
        #[cfg(feature = "planted")]
        static PLANTED: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);

        /// Enables `bug` instead of the previous one. `None` disables it.
        #[cfg(feature = "planted")]
        pub fn plant(bug: impl Into<Option<Bug>>) {
            PLANTED.store(bug.into().map_or(0, |bug| bug as u8), std::sync::atomic::Ordering::Relaxed);
        }

        /// Whether `bug` is enabled.
        #[cfg(feature = "planted")]
        #[must_use]
        pub fn is(bug: Bug) -> bool {
            PLANTED.load(std::sync::atomic::Ordering::Relaxed) == bug as u8
        }

        /// Always false without the feature `planted`.
        #[cfg(not(feature = "planted"))]
        #[must_use]
        pub const fn is(_: Bug) -> bool {
            false
        }
    };
}

pub(super) use switch;
