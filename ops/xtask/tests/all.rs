//! The integration tests of the crate in one program, since each program links everything again.

mod dependency_directions;
mod manual;
mod modules;
mod mutants;
mod scripts;
mod sdk_dependencies;
mod shared_build;

use std::io::Write;
use std::process::Command;

/// Whether Git is missing, or the sources are not a clone. Says that the calling test is skipped then.
#[allow(clippy::disallowed_methods, reason = "reads a setting of the test run")]
fn lacks_git() -> bool {
    let mut git = Command::new("git");
    git.args(["ls-files", "--error-unmatch", "Cargo.toml"]).current_dir(strandline_xtask::root());
    if git.output().is_ok_and(|output| output.status.success()) {
        return false;
    }
    assert!(std::env::var_os("TEST_TOOLS_REQUIRED").is_none(), "this test needs git and a clone");
    let line =
        format!("skipped: {}: needs git and a clone\n", std::thread::current().name().unwrap_or("a test"));
    // The test harness would hide the output of `eprintln!`.
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is open");
    true
}
