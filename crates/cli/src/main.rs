//! The one binary. Its code is in the library, which Cargo can start to compile before its dependencies are finished.

use leasehold_allocator as _;

fn main() -> std::process::ExitCode {
    leasehold::run()
}
