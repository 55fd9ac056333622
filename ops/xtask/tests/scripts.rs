//! `cargo xtask` lists every script, and CI calls every check.

#![allow(clippy::disallowed_methods, reason = "reads the scripts of the workspace")]

use std::collections::BTreeSet;
use strandline_xtask::root;
use strandline_xtask::scripts::{CHECKS, TOOLS};

/// Scripts that only other scripts use.
const PARTS: &[&str] = &[
    ".ci/common",
    ".ci/reuse",
    "ops/docs/find-mdbook",
    "ops/package/common",
    "ops/package/image-root",
    "ops/package/stage",
];

#[test]
fn every_script_is_listed() {
    let listed: BTreeSet<String> = CHECKS.iter().chain(TOOLS).map(|(path, _)| (*path).to_owned()).collect();
    let folders: BTreeSet<&str> = listed.iter().filter_map(|path| Some(path.rsplit_once('/')?.0)).collect();
    let mut found = BTreeSet::new();
    for folder in folders {
        for entry in std::fs::read_dir(root().join(folder)).expect("a directory") {
            let path = format!("{folder}/{}", entry.expect("an entry").file_name().to_string_lossy());
            let is_script = std::fs::read(root().join(&path)).is_ok_and(|text| text.starts_with(b"#!"));
            if is_script && !PARTS.contains(&path.as_str()) {
                found.insert(path);
            }
        }
    }
    let wrong: Vec<_> = found.symmetric_difference(&listed).collect();
    assert!(wrong.is_empty(), "ops/xtask/src/scripts.rs and the tree differ in {wrong:?}");
}

#[test]
fn ci_calls_every_check() {
    let paths = [".ci/run", ".ci/steps/verdict", ".ci/steps/search", ".ci/steps/publishing"];
    let ci = paths.map(|path| std::fs::read_to_string(root().join(path)).expect(path));
    let words: BTreeSet<&str> = ci
        .iter()
        .flat_map(|script| script.lines())
        .flat_map(|line| line.split_whitespace().take_while(|word| !word.starts_with('#')))
        .collect();
    let missing: Vec<_> = CHECKS.iter().filter(|(path, _)| !words.contains(path)).collect();
    assert!(missing.is_empty(), "neither .ci/run nor .ci/full calls {missing:?}");
}
