//! The global allocator of the `leasehold` binary.
//!
//! Every allocation passes through code in the crate that declares the allocator, and the binary's own crate is not optimised.

/// A check is many small allocations, made on one thread and freed on another.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
