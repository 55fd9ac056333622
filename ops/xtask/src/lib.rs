//! The parts of `cargo xtask` that have tests.

pub mod mutants;
pub mod proto;
pub mod scripts;

use std::path::Path;

/// The root of the workspace.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("ops/xtask is in the workspace")
}
