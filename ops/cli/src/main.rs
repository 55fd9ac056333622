//! The entry point. The commands are in the library, which Cargo can compile while its dependencies are still being
//! optimized.

mod allocator;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

fn main() -> ExitCode {
    strandline::run()
}
