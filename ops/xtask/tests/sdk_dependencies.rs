//! The SDK is a light dependency.

#![allow(clippy::disallowed_methods, reason = "reads the sources of the workspace")]

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use strandline_xtask::{proto, root};

fn cargo(arguments: &str) -> String {
    let output =
        Command::new(env!("CARGO")).args(arguments.split_whitespace()).current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the name and version of each crate that an application builds.
fn crates(features: &str) -> BTreeSet<String> {
    let tree = cargo(&format!(
        "tree --offline --color never --prefix none -e normal,build -p strandline-client {features}"
    ));
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

fn has(crates: &BTreeSet<String>, name: &str) -> bool {
    crates.iter().any(|line| line.split(' ').next() == Some(name))
}

#[test]
fn an_application_gets_no_server_and_at_most_120_crates() {
    let crates = crates("");
    assert!(crates.len() <= 120, "{} crates: {crates:#?}", crates.len());
    assert!(!has(&crates, "axum") && !has(&crates, "protox"));
}

#[test]
fn without_the_default_features_no_c_compiler_is_needed() {
    assert!(has(&crates(""), "cc"));
    assert!(!has(&crates("--no-default-features"), "cc"));
}

#[test]
fn no_exact_version_binds_an_application() {
    let crates = crates("--all-features");
    let metadata: serde_json::Value =
        serde_json::from_str(&cargo("metadata --offline --no-deps --format-version 1")).unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    for package in packages.iter().filter(|package| has(&crates, package["name"].as_str().unwrap())) {
        for dependency in package["dependencies"].as_array().unwrap() {
            let is_exact = dependency["req"].as_str().unwrap().starts_with('=');
            assert!(dependency["kind"] == "dev" || !is_exact, "{}: {dependency}", package["name"]);
        }
    }
}

#[test]
fn the_generated_code_is_that_of_the_proto_files() {
    let fresh = tempfile::tempdir().unwrap();
    proto::generate(fresh.path()).unwrap();
    for file in proto::GENERATED {
        let committed = fs::read(root().join(file)).unwrap();
        assert!(
            committed == fs::read(fresh.path().join(file)).unwrap(),
            "{file} is stale: run `cargo xtask proto`"
        );
    }
}
