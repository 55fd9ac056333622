//! The entry point. The commands are in the library, which Cargo can compile while its dependencies are still being
//! optimized.

use std::process::ExitCode;

/// mimalloc returns memory to the system sooner than the system's allocator, which matters most for idle
/// nodes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    strandline::run()
}
