//! `cargo run` and `cargo test --workspace` share one build. A dependency to which the tests add a feature
//! would be compiled twice, with everything above it.

use std::collections::BTreeSet;
use std::process::Command;
use strandline_xtask::root;

fn host() -> String {
    let version = Command::new(env!("CARGO")).arg("-vV").output().expect("cargo runs").stdout;
    let version = String::from_utf8_lossy(&version);
    version.lines().find_map(|line| line.strip_prefix("host: ")).expect("cargo names its host").to_owned()
}

/// Returns each package of a build with its features.
fn packages(selection: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--color", "never", "--prefix", "none", "--format", "{p} {f}"])
        // Without a target, the tree shows a build dependency and an ordinary one with equal features as one package.
        .args(["--target", &host()])
        .args(selection)
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8_lossy(&output.stdout);
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn tests_add_no_feature_to_a_dependency_of_the_programs() {
    let programs = packages(&["--edges", "normal,build"]);
    let tests = packages(&["--workspace", "--edges", "normal,build,dev"]);
    let twice: Vec<_> = programs.difference(&tests).collect();
    assert!(twice.is_empty(), "tests enable further features of these; enable them for all: {twice:#?}");
}
