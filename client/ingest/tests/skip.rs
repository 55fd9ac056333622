//! Notes about tests that cannot run on this machine.

use std::io::Write;

/// Reports that the current test, or the rest of it, is skipped because a program is missing.
///
/// # Panics
/// If the variable `TEST_TOOLS_REQUIRED` is set, as in CI.
pub fn missing(program: &str) {
    assert!(std::env::var_os("TEST_TOOLS_REQUIRED").is_none(), "this test needs {program}");
    note(&format!("it needs {program}"));
}

/// Writes to the process's standard error, because `eprintln!` shows only for tests that fail.
pub fn note(reason: &str) {
    let line = format!("skipped: {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    let _ = std::io::stderr().write_all(line.as_bytes());
}
