//! An empty crate that lets `cargo test -p CRATE` reuse the build of the whole workspace. `Cargo.toml` explains how.
