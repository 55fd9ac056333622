//! Tips for a command that was typed without its family, such as `strandline doctor`, or whose work
//! another command does.

use crate::cli::{self, Cli};
use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue};
use std::ffi::OsString;

/// The words of a command, a word that it does not know, and the way to do what was meant.
const ELSEWHERE: &[(&[&str], &str, &str)] = &[
    (&["topic", "alter"], "--partitions", "use `strandline topic add-partitions NAME --partitions N`"),
    (&["cluster"], "add-node", ADD_NODE),
    (&["cluster"], "add", ADD_NODE),
    (&["cluster"], "join", ADD_NODE),
    (&["role"], "create", "use `strandline role add NAME`"),
    (&["role"], "delete", "use `strandline role remove NAME`"),
    (&["role"], "--group", "name a group of the identity provider with --provider-group"),
];
const ADD_NODE: &str = "to add a node, start it with `strandline serve --join HOST:PORT`";

/// Adds the full names of the commands that the unknown command of an error may stand for.
pub fn with_tip(error: clap::Error, words: &[OsString]) -> clap::Error {
    if let Some(tip) = other_way(&error, words) {
        return with_only(error, tip.to_owned());
    }
    let Some(typed) = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string) else {
        return error;
    };
    // Within a family, the commands of other families are no help.
    if cli::only_named(words).is_some() {
        return error;
    }
    let root = Cli::command();
    let families = root.get_subcommands().filter(|family| family.find_subcommand(&typed).is_some());
    let commands: Vec<String> =
        families.map(|family| format!("`strandline {} {typed}`", family.get_name())).collect();
    if commands.is_empty() {
        return error;
    }
    with_only(error, format!("did you mean {}?", commands.join(" or ")))
}

fn other_way(error: &clap::Error, words: &[OsString]) -> Option<&'static str> {
    let unknown =
        error.get(ContextKind::InvalidSubcommand).or(error.get(ContextKind::InvalidArg))?.to_string();
    let typed: Vec<&str> = words.iter().filter_map(|word| word.to_str()).collect();
    for &(command, word, tip) in ELSEWHERE {
        if word == unknown && command.iter().all(|name| typed.contains(name)) {
            return Some(tip);
        }
    }
    None
}

/// Replaces clap's own suggestions.
fn with_only(mut error: clap::Error, tip: String) -> clap::Error {
    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::SuggestedArg);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}
