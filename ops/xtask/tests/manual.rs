//! The manual names only what exists: pages, headings, files, and the functions of the walks through the code.

#![allow(clippy::disallowed_methods, reason = "reads the documents of the workspace")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use strandline_xtask::root;

/// Top-level directories: a path in backticks that begins with one of them names a file of this repository.
const TOP: &[&str] = &["storage/", "raft/", "node/", "client/", "sim/", "ops/", ".ci/"];

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Every Markdown file under version control, relative to the root.
fn pages() -> Vec<PathBuf> {
    let listing = Command::new("git").args(["ls-files", "*.md"]).current_dir(root()).output();
    let listing = String::from_utf8(listing.expect("git runs").stdout).expect("paths are text");
    let pages: Vec<PathBuf> =
        listing.lines().map(PathBuf::from).filter(|page| root().join(page).exists()).collect();
    assert!(pages.len() > 20, "{pages:?}");
    // Links of the first belong to rustdoc, those of the second are relative to ops/docs/reference/metrics.md.
    let is_part = |page: &Path| page.ends_with("client/src/lib.md") || page.ends_with("metrics/page.md");
    pages.into_iter().filter(|page| !is_part(page)).collect()
}

/// The lines of a page that are not in a fenced block.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.flat_map(char::to_lowercase).map(|c| if c == ' ' { '-' } else { c }).collect()
}

fn anchors(text: &str) -> BTreeSet<String> {
    prose(text)
        .filter(|line| line.starts_with('#'))
        .map(|line| anchor(line.trim_start_matches('#')))
        .collect()
}

/// Targets of the links in a line, `[text](target)`.
fn links(line: &str) -> impl Iterator<Item = &str> {
    line.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(target, _)| target)
}

/// The texts in backticks in a line.
fn quoted(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

#[test]
fn relative_links_lead_to_existing_files_and_headings() {
    if crate::lacks_git() {
        return;
    }
    let mut dead = Vec::new();
    for page in pages() {
        let text = read(&root().join(&page));
        for target in prose(&text).flat_map(links).filter(|target| !target.contains("://")) {
            let (file, heading) = target.split_once('#').unwrap_or((target, ""));
            let path = match file {
                "" => root().join(&page),
                file => root().join(&page).with_file_name(file),
            };
            // The site's build writes that page. A test of the command line checks the links to its headings.
            let needs_heading = !heading.is_empty() && !path.ends_with("commands.md");
            let is_there = path.exists() && (!needs_heading || anchors(&read(&path)).contains(heading));
            if !is_there {
                dead.push(format!("{}: {target}", page.display()));
            }
        }
    }
    assert!(dead.is_empty(), "dead links:\n{}", dead.join("\n"));
}

#[test]
fn files_that_the_manual_names_exist() {
    if crate::lacks_git() {
        return;
    }
    let mut missing = Vec::new();
    for page in pages().into_iter().filter(|page| page.starts_with("ops") || page.starts_with("README.md")) {
        let text = read(&root().join(&page));
        let words = prose(&text).flat_map(quoted).filter_map(|code| code.split_whitespace().next());
        for word in
            words.filter(|word| TOP.iter().any(|top| word.starts_with(top)) && !word.contains(['*', '…']))
        {
            if !root().join(word).exists() {
                missing.push(format!("{}: {word}", page.display()));
            }
        }
    }
    assert!(missing.is_empty(), "named in the manual, but not there:\n{}", missing.join("\n"));
}

/// A message says "the manual's page operate/security", which a reader finds both in the site and in the sources.
#[test]
fn pages_that_messages_name_exist() {
    if crate::lacks_git() {
        return;
    }
    let arguments = ["grep", "-hoE", "manual's page [a-z]+/[a-z-]+"];
    let found = Command::new("git").args(arguments).current_dir(root()).output().expect("git runs");
    let found = String::from_utf8(found.stdout).expect("the pattern matches only text");
    let named: BTreeSet<&str> = found.lines().filter_map(|line| line.rsplit(' ').next()).collect();
    assert!(named.contains("operate/troubleshooting"), "{named:?}");
    for page in named {
        assert!(root().join(format!("ops/docs/{page}.md")).exists(), "a message names the page {page}");
    }
}

/// The steps of `architecture.md` have the form "1. `FILE` `FUNCTION`: …".
#[test]
fn the_walks_through_the_code_name_existing_functions() {
    let page = read(&root().join("ops/docs/internals/architecture.md"));
    let mut steps = 0;
    let mut missing = Vec::new();
    for line in
        prose(&page).filter(|line| line.split_once(". `").is_some_and(|(n, _)| n.parse::<u8>().is_ok()))
    {
        let mut code = quoted(line);
        let file = code.next().expect("a file");
        let function = code.next().expect("a function");
        steps += 1;
        let source = read(&root().join(file));
        let is_there = [" ", "(", "<"].iter().any(|end| source.contains(&format!("fn {function}{end}")));
        if !is_there {
            missing.push(format!("{file} has no function {function}"));
        }
    }
    assert!(steps > 30, "{steps} steps");
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

#[test]
fn the_contents_list_every_page() {
    if crate::lacks_git() {
        return;
    }
    let contents = read(&root().join("ops/docs/SUMMARY.md"));
    let listed: BTreeSet<&str> = contents.lines().flat_map(links).chain(["SUMMARY.md"]).collect();
    let pages = pages();
    let of_manual = pages.iter().filter_map(|page| page.strip_prefix("ops/docs").ok()?.to_str());
    let missing: Vec<&str> = of_manual.filter(|page| !listed.contains(page)).collect();
    assert!(missing.is_empty(), "ops/docs/SUMMARY.md lacks {missing:?}");
}

#[test]
fn the_architecture_lists_every_crate() {
    let manifest = read(&root().join("Cargo.toml"));
    let page = read(&root().join("ops/docs/internals/architecture.md"));
    let members = manifest.split_once("members = [").and_then(|(_, rest)| rest.split_once(']'));
    let members = members.expect("a workspace has members").0.split('"').skip(1).step_by(2);
    let missing: Vec<&str> = members.filter(|member| !page.contains(&format!("| `{member}` |"))).collect();
    assert!(missing.is_empty(), "the table of crates in architecture.md lacks {missing:?}");
}

#[test]
fn an_anchor_is_made_as_github_makes_it() {
    assert_eq!(anchor(" 429: wait as long as `Retry-After` says"), "429-wait-as-long-as-retry-after-says");
}
