//! Checks the modules of `node/src`: each has a row below and uses only earlier ones. Also checks that all
//! crates lay out their modules in one style.
//!
//! If a module needs something from a later one, move the code or the type, or pass a handle such as `Metadata`.

#![allow(clippy::disallowed_methods, reason = "reads the sources of the workspace")]

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::collections::BTreeSet;
use std::process::Command;
use strandline_xtask::root;

/// The modules and their jobs, lowest first.
const MODULES: &[(&str, &str)] = &[
    ("config", "Defines, loads and validates the configuration keys"),
    ("error", "Defines the errors of requests and of the node, without wire codes"),
    ("env", "Provides files, threads, sockets, clocks, the metadata and the list of problems"),
    ("net", "Accepts and opens connections, with TLS and limits"),
    ("access", "Authenticates clients, checks ACLs and quotas, writes the audit log"),
    ("registry", "Parses, compares and registers schemas"),
    ("remote", "Reads objects from the bucket, through one cache"),
    ("context", "Holds the state that all later modules share"),
    ("partition", "Runs this node's replicas: produce, fetch and replication"),
    ("group", "Coordinates consumer groups and their offsets"),
    ("share", "Hands out the records of share groups, and saves their progress"),
    ("membership", "Joins the cluster, keeps the session, notices a removal"),
    ("controller", "Runs the controller and the operations that change the cluster"),
    ("link", "Copies from and to other clusters, and changes the direction of topics"),
    ("health", "Watches the disk; reports state and metrics"),
    ("service", "Serves the requests that both client protocols have"),
    ("front", "Translates gRPC, Kafka and peer requests"),
    ("run", "Connects the modules, starts and stops their tasks"),
];

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The files that match a pattern of git, including new ones, relative to the root.
fn files(pattern: &str) -> Vec<String> {
    let arguments = ["ls-files", "--cached", "--others", "--exclude-standard", pattern];
    let listing = Command::new("git").args(arguments).current_dir(root()).output().expect("git runs");
    let listing = String::from_utf8(listing.stdout).expect("paths are text");
    let files: Vec<_> = listing.lines().filter(|file| root().join(file).exists()).map(String::from).collect();
    assert!(files.len() > 100, "{pattern} matches only {files:?}");
    files
}

/// Collects the items of the crate's root that code names, in a module `depth` levels below the root. Doc comments
/// are string literals here, so their links do not count.
fn root_names(code: TokenStream, depth: usize, names: &mut BTreeSet<String>) {
    let tokens: Vec<TokenTree> = code.into_iter().collect();
    for (at, token) in tokens.iter().enumerate() {
        match token {
            TokenTree::Group(group) => {
                let is_module = at >= 2 && matches!(&tokens[at - 2], TokenTree::Ident(word) if word == "mod");
                root_names(group.stream(), depth + usize::from(is_module), names);
            }
            TokenTree::Ident(word) if word == "crate" || word == "super" => {
                follow_path(&tokens[at..], depth, names);
            }
            _ => {}
        }
    }
}

/// Follows the path at the start of `tokens` from a module at `depth`. Collects the name that it takes from the root.
fn follow_path(tokens: &[TokenTree], depth: usize, names: &mut BTreeSet<String>) {
    let is = |token: &TokenTree, sign| matches!(token, TokenTree::Punct(punct) if punct.as_char() == sign);
    match tokens {
        [TokenTree::Ident(word), colon, _, rest @ ..]
            if is(colon, ':') && (word == "crate" || word == "super") =>
        {
            follow_path(rest, if word == "crate" { 0 } else { depth.saturating_sub(1) }, names);
        }
        [TokenTree::Group(list), ..] if list.delimiter() == Delimiter::Brace => {
            let list: Vec<TokenTree> = list.stream().into_iter().collect();
            list.split(|token| is(token, ',')).for_each(|path| follow_path(path, depth, names));
        }
        [name, ..] if depth == 0 => {
            names.insert(name.to_string());
        }
        _ => {}
    }
}

/// The module of a file, from its path below `node/src`.
fn module_of(file: &str) -> &str {
    file.split(['/', '.']).next().unwrap_or_default()
}

fn violations(file: &str, source: &str) -> Vec<String> {
    let rank = |name: &str| MODULES.iter().position(|(module, _)| *module == name);
    let Some(own) = rank(module_of(file)) else { return vec![format!("{file} has no row in MODULES")] };
    let mut names = BTreeSet::new();
    let depth = file.trim_end_matches("/mod.rs").split('/').count();
    root_names(source.parse().expect("Rust source"), depth, &mut names);
    let check = |name: &String| match rank(name) {
        Some(used) => (used > own).then(|| format!("{file} uses the later module {name}")),
        None => Some(format!("{file} uses {name} of lib.rs; name it by its module")),
    };
    names.iter().filter_map(check).collect()
}

#[test]
fn every_module_has_a_row_and_uses_only_earlier_modules() {
    if crate::lacks_git() {
        return;
    }
    let files = files("node/src/*.rs");
    let files: Vec<&str> =
        files.iter().map(|file| &file["node/src/".len()..]).filter(|file| *file != "lib.rs").collect();
    let check = |file: &&str| violations(file, &read(&format!("node/src/{file}")));
    let found: Vec<String> = files.iter().flat_map(check).collect();
    assert!(found.is_empty(), "\n{}\n", found.join("\n"));
    for (module, _) in MODULES {
        assert!(files.iter().any(|file| module_of(file) == *module), "the module {module} does not exist");
    }
}

#[test]
fn the_use_of_a_later_module_is_found_in_every_notation() {
    for source in [
        "use crate::run::run;",
        "use crate::{env::{self, Env}, run::run};",
        "fn f() { g(crate::run::run()) }",
        "use super::super::run;",
        "use super::{super::run, tls};",
        "mod tests { use super::super::super::run; }",
    ] {
        assert_eq!(
            violations("net/peers.rs", source),
            ["net/peers.rs uses the later module run"],
            "{source}"
        );
    }
    assert_eq!(violations("net/mod.rs", "use super::run;"), ["net/mod.rs uses the later module run"]);
    assert_eq!(
        violations("error.rs", "use crate::inspect;"),
        ["error.rs uses inspect of lib.rs; name it by its module"]
    );
    assert_eq!(violations("attic/mod.rs", ""), ["attic/mod.rs has no row in MODULES"]);
    let allowed = "/// [`crate::run`]\npub(crate) use crate::env::run; mod tests { use super::super::run; }";
    assert_eq!(violations("net/peers.rs", allowed), [""; 0]);
}

#[test]
fn the_manual_lists_the_same_modules() {
    let rows: String = MODULES.iter().map(|(module, job)| format!("| `{module}` | {job} |\n")).collect();
    let table = format!("| Module | Job |\n|---|---|\n{rows}\n");
    assert!(
        read("ops/docs/internals/architecture.md").contains(&table),
        "architecture.md needs this table:\n{table}"
    );
}

#[test]
fn modules_with_several_files_have_mod_rs_and_tests_rs() {
    if crate::lacks_git() {
        return;
    }
    for file in files("*.rs") {
        let name = file.trim_end_matches(".rs");
        assert!(!root().join(name).is_dir(), "move {file} to {name}/mod.rs");
        assert!(!name.ends_with("_tests"), "move {file} to tests.rs in its module's directory");
    }
}
