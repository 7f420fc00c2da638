//! The one binary. Its code is in the library, which Cargo can start to compile before its dependencies are finished.

/// A check is many small allocations, made on one thread and freed on another.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    leasehold::run()
}
