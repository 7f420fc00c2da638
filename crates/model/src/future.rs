//! Puts futures on the heap without copying them.

use std::pin::Pin;

/// As `Box::pin(make())`, but allocates first, so that the compiler builds the future in its place.
///
/// A new future holds only its arguments, and the rest of its kilobytes is unset. `Box::pin` copies all of it from the stack.
#[inline(always)]
pub fn box_in_place<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    let place = Box::new_uninit();
    Box::into_pin(Box::write(place, make()))
}
