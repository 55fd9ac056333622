//! Tips for a command that was typed without its family, such as `strandline doctor`.

use crate::cli::{self, Cli};
use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue};
use std::ffi::OsString;

/// Adds the full names of the commands that the unknown command of an error may stand for.
pub fn with_tip(mut error: clap::Error, words: &[OsString]) -> clap::Error {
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
    if !commands.is_empty() {
        let tip = format!("did you mean {}?", commands.join(" or "));
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}
