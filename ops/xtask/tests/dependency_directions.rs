//! Checks the architecture: which crate may depend on which, what pure crates may use, and which files may
//! touch the outside world.
//!
//! If a check fails, either the code is in the wrong place or the design changes. In the second case, explain
//! why in `ops/docs/internals/decisions.md` before you add a row below.

#![allow(clippy::disallowed_methods, reason = "reads the sources of the workspace")]

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use strandline_xtask::root;

/// The top-level folders, lowest first. Outside its tests, a crate depends only on its own folder and on earlier ones.
const FOLDERS: &[&str] = &["storage", "raft", "client", "node", "ops", "sim"];

/// Crate → crates of this workspace that it may depend on (`strandline-` left out), in tests too. The tests
/// of `bucket`, `node` and `raft` may also use `testbed`, and those of `node` the SDK. All tests may use `effort`
/// and `features`.
const MAY_DEPEND_ON: &[(&str, &[&str])] = &[
    ("metrics", &[]),
    ("record", &[]),
    ("bucket", &["record"]),
    ("storage", &["metrics", "record"]),
    ("metadata", &["record"]),
    ("raft", &["metadata", "record", "storage"]),
    ("core", &["metadata", "record"]),
    ("wire", &["record"]),
    ("schema", &[]),
    ("client", &["record", "schema", "wire"]),
    ("kafka", &["wire"]),
    ("limits", &[]),
    ("http", &[]),
    ("input", &[]),
    ("operations", &["client", "input", "schema"]),
    ("gateway", &["client", "input", "limits", "metrics", "operations", "schema"]),
    (
        "node",
        &[
            "bucket", "core", "http", "kafka", "limits", "metadata", "metrics", "raft", "record", "schema",
            "storage", "wire",
        ],
    ),
    ("ingest", &["bucket", "client", "gateway", "http", "input", "metrics", "schema"]),
    ("demo", &["client", "gateway"]),
    ("backup", &["bucket", "client", "metadata", "record", "schema"]),
    (
        "cli",
        &[
            "backup",
            "bucket",
            "client",
            "demo",
            "gateway",
            "http",
            "ingest",
            "input",
            "kafka",
            "metadata",
            "metrics",
            "node",
            "operations",
            "record",
            "schema",
        ],
    ),
    ("bench", &["client", "ingest", "metadata", "raft", "record"]),
    ("walks", &["core", "metadata", "record"]),
    (
        "sim",
        &[
            "backup", "bucket", "client", "gateway", "kafka", "metadata", "node", "raft", "record",
            "storage", "testbed", "walks",
        ],
    ),
    ("sim-runner", &["sim", "walks"]),
    ("testbed", &["bucket", "storage"]),
    ("effort", &[]),
    ("features", &[]),
    ("model", &[]),
    ("xtask", &[]),
];

/// Pure crates → the only external crates that they may use. None of these has a clock, a socket, a file, a
/// thread or a source of randomness that such a crate could reach by accident.
const PURE_MAY_USE: &[(&str, &[&str])] = &[
    ("record", &["bytes", "crc-fast", "flate2", "lz4_flex", "serde", "snap", "thiserror", "uuid", "zstd"]),
    ("metadata", &["bytes", "postcard", "rpds", "serde", "strsim", "thiserror", "uuid"]),
    // SCRAM needs hashes and a comparison in constant time; random bytes are passed in.
    ("core", &["aws-lc-rs", "bytes", "postcard", "regex", "serde", "thiserror", "uuid"]),
    ("wire", &["aws-lc-rs", "bytes", "prost", "tonic", "tonic-prost"]),
    ("metrics", &["prometheus-client"]),
];

/// External crates that only the named crates may use.
const ONLY: &[(&str, &str)] = &[
    ("openraft", "raft"),
    ("openraft-rt", "raft"),
    ("sled", "raft"),
    ("object_store", "bucket"),
    ("axum", "gateway ingest demo cli sim client features"),
    ("calamine", "input"),
    ("rusqlite", "ingest"),
    // The tests of `cli` look into the database.
    ("tokio-postgres", "ingest cli"),
    ("clap", "cli bench sim-runner"),
    ("stateright", "model"),
    ("turmoil", "sim"),
    ("turmoil-net", "sim"),
];

/// Source directories of the product, in which only the files of [`SEAMS`] touch the outside world.
const PRODUCT: &[&str] = &[
    "storage/record/src",
    "storage/bucket/src",
    "storage/src",
    "raft/metadata/src",
    "raft/src",
    "node/core/src",
    "client/http/src",
    "client/limits/src",
    "node/src",
    "client/input/src",
    "client/operations/src",
    "client/gateway/src",
    "client/ingest/src",
    "client/src",
    "client/kafka/src",
    "storage/metrics/src",
    "ops/demo/src",
    "ops/backup/src",
];

/// Code that touches the outside world → files that may contain it.
const SEAMS: &[(&str, &[&str])] = &[
    // sled and SQLite open their own files; the design allows it behind `StateStore` and the ingest store.
    (
        "std::fs",
        &[
            "storage/src/disk/pinned.rs",
            "storage/src/disk/real.rs",
            "storage/src/disk/syncfs.rs",
            "raft/src/state_store/sled_store.rs",
            "client/ingest/src/store/sqlite/mod.rs",
            // Certificates, tokens and settings of the client.
            "client/src/files.rs",
        ],
    ),
    ("tokio::fs", &[]),
    ("std::net::Tcp", &[]),
    ("std::net::Udp", &[]),
    (
        "tokio::net",
        &[
            "node/src/env/low_water.rs",
            "node/src/env/mod.rs",
            "node/src/env/resets.rs",
            "node/src/env/slow_reader.rs",
            "client/src/connection.rs",
            "client/ingest/src/webhooks/sender/mod.rs",
        ],
    ),
    ("SystemTime::now", &["node/src/env/mod.rs", "client/src/client/mod.rs"]),
    // It measures syncs. No result depends on that.
    ("std::time::Instant::now", &["storage/src/disk/real.rs"]),
    (
        "std::thread",
        &[
            "storage/src/worker.rs",
            // Only asks whether the thread is panicking.
            "node/src/partition/invariants.rs",
            // Pauses before a failed read is repeated.
            "storage/src/disk/real.rs",
            "raft/src/state_store/sled_store.rs",
            "client/ingest/src/store/worker.rs",
            "client/ingest/src/archive/worker.rs",
            "client/src/producer/sender/last_delivery.rs",
        ],
    ),
    ("thread::spawn", &["storage/src/worker.rs"]),
    (
        "thread::Builder",
        &[
            "storage/src/worker.rs",
            "client/ingest/src/store/worker.rs",
            "client/ingest/src/archive/worker.rs",
            "client/src/producer/sender/last_delivery.rs",
        ],
    ),
    ("spawn_blocking", &[]),
    // Only on a runtime with workers, which the simulation does not have.
    ("block_in_place", &["client/limits/src/offload.rs"]),
    ("rand::random", &["node/src/env/mod.rs"]),
    ("rand::rng()", &["node/src/env/mod.rs"]),
    ("Uuid::new_v4", &[]),
    // The second reads a variable of proxies, as hyper does. Its client never runs in the simulation.
    ("std::env::var", &["client/src/settings.rs", "client/http/src/lib.rs"]),
    ("futures::select!", &[]),
    ("cfg(sim)", &[]),
    ("feature = \"sim\"", &[]),
    ("todo!(", &[]),
    ("unimplemented!(", &[]),
    ("dbg!(", &[]),
];

/// Code that pure crates must not contain.
const IMPURE: &[&str] =
    &["tokio", "async fn", ".await", "Instant", "SystemTime", "HashMap", "HashSet", "rand::"];

struct Package {
    name: String,
    /// Name and whether it is for tests only.
    dependencies: Vec<(String, bool)>,
}

/// The output of `cargo metadata` for the crates of the workspace.
fn workspace_metadata() -> Value {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version", "1"])
        .current_dir(root())
        .output()
        .expect("cargo metadata runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("cargo writes JSON")
}

fn packages() -> Vec<Package> {
    let metadata = workspace_metadata();
    let text = |value: &Value| value.as_str().expect("a string").to_owned();
    let packages = metadata["packages"].as_array().expect("a list of packages");
    let of = |package: &Value| {
        let dependencies = package["dependencies"].as_array().expect("a list of dependencies");
        Package {
            name: text(&package["name"]),
            dependencies: dependencies
                .iter()
                .filter(|d| d["kind"] != "build")
                .map(|d| (text(&d["name"]), d["kind"] == "dev"))
                .collect(),
        }
    };
    packages.iter().map(of).collect()
}

/// Name of a workspace crate without `strandline-`; `None` for an external crate.
fn ours(name: &str) -> Option<&str> {
    name.strip_prefix("strandline-")
}

fn violations(packages: &[Package]) -> Vec<String> {
    let allowed: BTreeMap<&str, &[&str]> = MAY_DEPEND_ON.iter().copied().collect();
    let pure: BTreeMap<&str, &[&str]> = PURE_MAY_USE.iter().copied().collect();
    let mut found = Vec::new();
    for package in packages {
        let name = ours(&package.name).unwrap_or(&package.name);
        let Some(may) = allowed.get(name) else {
            found.push(format!("{name} has no row in MAY_DEPEND_ON"));
            continue;
        };
        for (dependency, only_tests) in &package.dependencies {
            match ours(dependency) {
                Some("testbed") if *only_tests && ["bucket", "node", "raft"].contains(&name) => {}
                Some("effort" | "features") if *only_tests => {}
                Some("client") if *only_tests && name == "node" => {}
                Some(inner) if !may.contains(&inner) => {
                    found.push(format!("{name} must not depend on {inner}"))
                }
                Some(_) => {}
                None => {
                    if let Some((_, owner)) = ONLY.iter().find(|(only, _)| only == dependency)
                        && !owner.split(' ').any(|o| o == name)
                    {
                        found.push(format!("{name} must not name {dependency}: only {owner} may"));
                    }
                    if let Some(may_use) = pure.get(name)
                        && !only_tests
                        && !may_use.contains(&dependency.as_str())
                    {
                        found.push(format!("{name} is pure and must not use {dependency}"));
                    }
                }
            }
        }
    }
    found
}

#[test]
fn every_crate_depends_only_on_those_that_the_design_allows() {
    let packages = packages();
    assert!(packages.len() >= 11, "cargo metadata lists {} packages", packages.len());
    let found = violations(&packages);
    assert!(found.is_empty(), "\n{}\n", found.join("\n"));
}

/// The position in [`FOLDERS`] of the top-level folder that contains `path`.
fn folder_rank(workspace: &str, path: &str) -> usize {
    let relative = Path::new(path).strip_prefix(workspace).expect("a path in the workspace");
    let rank = FOLDERS.iter().position(|folder| relative.starts_with(folder));
    rank.unwrap_or_else(|| panic!("{path} is in none of the folders {FOLDERS:?}"))
}

#[test]
fn no_two_top_level_folders_depend_on_each_other() {
    let metadata = workspace_metadata();
    let workspace = metadata["workspace_root"].as_str().expect("a path");
    for package in metadata["packages"].as_array().expect("a list of packages") {
        let own_rank = folder_rank(workspace, package["manifest_path"].as_str().expect("a path"));
        for dependency in package["dependencies"].as_array().expect("a list of dependencies") {
            // Only the crates of the workspace have a path.
            let Some(path) = dependency["path"].as_str() else { continue };
            if dependency["kind"] == "dev" {
                continue;
            }
            let name = &package["name"];
            assert!(folder_rank(workspace, path) <= own_rank, "{name} must not depend on {path}");
        }
    }
}

#[test]
fn a_wrong_direction_would_be_found() {
    let package = |name: &str, dependencies: &[(&str, bool)]| Package {
        name: format!("strandline-{name}"),
        dependencies: dependencies.iter().map(|(d, t)| (d.to_string(), *t)).collect(),
    };
    let wrong = [
        package("client", &[("strandline-node", true), ("tokio", false)]),
        package("core", &[("tokio", false), ("rand", true)]),
        package("node", &[("stateright", true), ("strandline-core", false)]),
        package("raft", &[("strandline-testbed", false), ("strandline-testbed", true)]),
        package("novel", &[]),
    ];
    assert_eq!(
        violations(&wrong),
        [
            "client must not depend on node",
            "core is pure and must not use tokio",
            "node must not name stateright: only model may",
            "raft must not depend on testbed",
            "novel has no row in MAY_DEPEND_ON",
        ]
    );
}

/// Every `.rs` file below `directory` with its path from the root, sorted. Nested crates and tests are left out.
fn sources(directory: &str) -> Vec<(String, String)> {
    fn walk(directory: &Path, files: &mut BTreeSet<PathBuf>) {
        let Ok(entries) = std::fs::read_dir(directory) else { return };
        for entry in entries {
            let path = entry.expect("a directory entry").path();
            if path.is_dir() && path.file_name().is_some_and(|name| name != "tests") {
                walk(&path, files);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                files.insert(path);
            }
        }
    }
    let mut files = BTreeSet::new();
    walk(&root().join(directory), &mut files);
    let name = |path: &Path| path.strip_prefix(root()).expect("below the root").display().to_string();
    files
        .into_iter()
        .filter(|path| !path.ends_with("tests.rs"))
        .map(|path| (name(&path), std::fs::read_to_string(&path).expect("a source file")))
        .collect()
}

/// Lines with their numbers, without comments and without the test module at the end of a file.
fn product_lines(source: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines: Vec<&str> = source.lines().collect();
    let is_test_module = |i: &usize| {
        lines[*i].starts_with("#[cfg(test)]")
            && lines.get(*i + 1).is_some_and(|next| next.contains("mod ") && next.ends_with('{'))
    };
    let end = (0..lines.len()).find(is_test_module).unwrap_or(lines.len());
    (0..end)
        .map(move |i| (i + 1, lines[i].split("//").next().unwrap_or_default()))
        .filter(|(_, line)| !line.trim().is_empty())
}

#[test]
fn only_the_listed_files_use_files_sockets_clocks_threads_or_randomness() {
    let mut found = Vec::new();
    let mut seen = 0;
    for (file, source) in PRODUCT.iter().flat_map(|directory| sources(directory)) {
        seen += 1;
        for (number, line) in product_lines(&source) {
            for (word, seams) in SEAMS {
                if line.contains(word) && !seams.contains(&file.as_str()) {
                    found.push(format!("{file}:{number}: {word}: {}", line.trim()));
                }
            }
        }
    }
    assert!(seen > 30, "only {seen} source files were found");
    assert!(found.is_empty(), "\n{}\n", found.join("\n"));
}

/// Whether a line contains the text. `.await` is a keyword, so a field such as `.awaited` does not count.
fn mentions(line: &str, text: &str) -> bool {
    let continues =
        |at: usize| line[at + text.len()..].starts_with(|c: char| c.is_alphanumeric() || c == '_');
    line.match_indices(text).any(|(at, _)| text != ".await" || !continues(at))
}

#[test]
fn pure_crates_have_no_runtime_clock_randomness_or_unordered_maps() {
    let mut found = Vec::new();
    for (file, source) in
        ["storage/record/src", "raft/metadata/src", "node/core/src"].into_iter().flat_map(sources)
    {
        for (number, line) in product_lines(&source) {
            found.extend(
                IMPURE
                    .iter()
                    .filter(|word| mentions(line, word))
                    .map(|word| format!("{file}:{number}: {word}: {}", line.trim())),
            );
        }
    }
    assert!(found.is_empty(), "\n{}\n", found.join("\n"));
}

#[test]
fn comments_and_test_modules_are_not_product_code() {
    let source = "use a; // std::fs\n// std::fs\n#[cfg(test)]\nuse std::fs;\nfn f() {}\n#[cfg(test)]\nmod tests {\nstd::fs\n}\n";
    let lines: Vec<_> = product_lines(source).map(|(number, line)| (number, line.trim())).collect();
    assert_eq!(lines, [(1, "use a;"), (3, "#[cfg(test)]"), (4, "use std::fs;"), (5, "fn f() {}")]);
}
