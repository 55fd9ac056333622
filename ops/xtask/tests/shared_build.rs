//! `cargo run`, `cargo test --workspace` and `cargo test -p CRATE` share one build. A dependency whose features differ
//! between them would be compiled twice, with everything above it.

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

/// Returns the name of the package in a line of [`packages`].
fn name(package: &str) -> &str {
    package.split(' ').next().unwrap_or_default()
}

fn is_ours(package: &str) -> bool {
    package.starts_with("strandline-")
}

fn packages_of_all_tests() -> BTreeSet<String> {
    packages(&["--workspace", "--edges", "normal,build,dev"])
}

#[test]
fn tests_add_no_feature_to_a_dependency_of_the_programs() {
    let programs = packages(&["--edges", "normal,build"]);
    let tests = packages_of_all_tests();
    let twice: Vec<_> = programs.difference(&tests).collect();
    assert!(
        twice.is_empty(),
        "tests enable further features of these; remove the features from ops/features/Cargo.toml if only that file \
         asks for them, or else enable them for all: {twice:#?}"
    );
}

#[test]
fn the_tests_of_one_crate_compile_no_foreign_crate_again() {
    let all = packages_of_all_tests();
    let members: BTreeSet<&str> = all.iter().filter(|it| is_ours(it)).map(|it| name(it)).collect();
    assert!(members.len() > 20, "{members:?}");
    for member in members {
        let alone = packages(&["--package", member, "--edges", "normal,build,dev"]);
        let again: BTreeSet<&str> =
            alone.difference(&all).filter(|it| !is_ours(it)).map(|it| name(it)).collect();
        let wanted: Vec<_> = all.iter().filter(|it| again.contains(name(it))).collect();
        assert!(
            again.is_empty(),
            "`cargo test -p {member}` compiles {again:?} again; give it the dev-dependency strandline-features, and \
             ask for these features in ops/features/Cargo.toml: {wanted:#?}"
        );
    }
}

#[test]
fn the_crate_of_features_keeps_no_unused_dependency_alive() {
    let all = packages_of_all_tests();
    let crate_of_features = "strandline-features";
    let used = packages(&[
        "--workspace",
        "--edges",
        "normal,build,dev",
        "--exclude",
        crate_of_features,
        "--prune",
        crate_of_features,
    ]);
    let unused: Vec<_> = all.difference(&used).filter(|it| !is_ours(it)).collect();
    assert!(unused.is_empty(), "only ops/features/Cargo.toml leads to these; remove them there: {unused:#?}");
}
