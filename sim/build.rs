//! Checks the compiler flag that determinism needs.

/// Cargo takes no compiler flags from a dependency, so a project outside this repository must set this one
/// itself. A build script does not wait for the crate's dependencies, so the message comes before most of
/// them are built.
const FLAG_IS_MISSING: &[&str] = &[
    "strandline-sim needs the compiler flag `--cfg tokio_unstable`: without it, tokio's own random choices do not follow from the seed.",
    "Add these two lines to `.cargo/config.toml` in your project:",
    "    [build]",
    "    rustflags = [\"--cfg\", \"tokio_unstable\"]",
    "(If the environment variable RUSTFLAGS is set, cargo ignores that file: add the flag there.)",
];

fn main() {
    if std::env::var_os("CARGO_CFG_TOKIO_UNSTABLE").is_none() {
        FLAG_IS_MISSING.iter().for_each(|line| println!("cargo::error={line}"));
    }
    println!("cargo:rerun-if-changed=build.rs");
}
