//! Finds the commit from which the program is built, so that two builds of one version can be told apart. It comes
//! from the first of these that exists: the variable `GIT_COMMIT` (for container builds without the
//! repository), the file that `cargo package` adds to a crate, and Git. Without any of them the version has no commit.
//! It also passes on the level of optimization, links the unoptimized program so that it starts sooner, and chooses how
//! many of this crate's tests run at once.

#![allow(clippy::disallowed_methods, reason = "runs at build time")]

use std::process::Command;
// Only for its features: see the table of dependencies in the workspace's manifest.
use syn as _;

/// File in published crates with the commit that they were made from.
const PACKAGED: &str = ".cargo_vcs_info.json";
const DIGITS: usize = 10;
/// Most tests of this crate wait for the timers of real processes. With one test for each core, the cores mostly idle.
const TESTS_PER_CORE: usize = 4;
/// Each test starts up to a few nodes, so this bounds the memory and the open files on a machine with many cores.
const TESTS_AT_ONCE_MAX: usize = 64;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=GIT_COMMIT");
    let given = std::env::var("GIT_COMMIT").ok().and_then(|text| digits(&text));
    let commit = given.or_else(packaged).or_else(checked_out);
    println!("cargo::rustc-env=BUILT_FROM_COMMIT={}", commit.unwrap_or_default());
    println!("cargo::rustc-env=BUILT_AT_OPT_LEVEL={}", std::env::var("OPT_LEVEL").unwrap_or_default());
    if has_fixed_address() {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
    set_test_threads();
}

/// Sets the test harness's number of threads, unless the user has. Cargo passes a build script's variables to the tests
/// of that package only. `.cargo/config.toml` could name only a fixed number, for all machines and all crates.
fn set_test_threads() {
    println!("cargo::rerun-if-env-changed=RUST_TEST_THREADS");
    if std::env::var_os("RUST_TEST_THREADS").is_some() {
        return;
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = (cores * TESTS_PER_CORE).min(TESTS_AT_ONCE_MAX);
    println!("cargo::rustc-env=RUST_TEST_THREADS={threads}");
}

/// Whether to link at a fixed address. Otherwise the loader adjusts 600 000 pointers at each start of the unoptimized
/// program, which tests start thousands of times. Optimized programs keep their random address.
fn has_fixed_address() -> bool {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    variable("OPT_LEVEL") == "0"
        && variable("TARGET") == "x86_64-unknown-linux-gnu"
        && variable("HOST") == variable("TARGET")
        && !variable("CARGO_CFG_TARGET_FEATURE").contains("crt-static")
}

/// The first digits of a commit, or `None` if the text is not one.
fn digits(text: &str) -> Option<String> {
    let text = text.trim();
    let is_commit = text.len() >= 7 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_commit.then(|| text[..text.len().min(DIGITS)].to_owned())
}

fn packaged() -> Option<String> {
    let text = std::fs::read_to_string(PACKAGED).ok()?;
    let (_, after) = text.split_once("\"sha1\"")?;
    digits(after.split('"').nth(1)?)
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn checked_out() -> Option<String> {
    // Sources that were unpacked inside of another repository do not belong to its commit.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    // Grows with each commit and checkout.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    if std::path::Path::new(&log).exists() {
        println!("cargo::rerun-if-changed={log}");
    }
    digits(&git(&["rev-parse", "HEAD"])?)
}
