//! The `strandline` program: runs nodes and development clusters, and has the commands for operators and
//! scripts.
//!
//! Each command is a module under `commands/`. It reads its arguments, does its work through the SDK, and
//! prints the result with [`output`]. [`exit`] decides the exit code of each failure.

#![allow(
    clippy::disallowed_methods,
    reason = "the command line is the outside world: it opens files and reads clocks"
)]

mod allocator_options;
mod cli;
mod client_settings;
mod command_tips;
mod commands;
mod descriptors;
mod exit;
mod gateway_host;
mod https;
mod ignored_options;
mod limits;
mod logging;
mod metrics;
mod node_flags;
mod otlp;
mod output;
#[cfg_attr(not(feature = "ingest"), path = "pipeline/absent.rs")]
mod pipeline;
mod position;
mod producer_args;
mod record_format;
mod signals;
mod table;
mod version;

use clap::{CommandFactory, FromArgMatches};
use std::ffi::OsString;
use std::process::ExitCode;
use strandline_node::env::spawn;

/// Runs the command that the arguments of the process name.
pub fn run() -> ExitCode {
    allocator_options::use_small_pages();
    let words: Vec<OsString> = std::env::args_os().collect();
    let cli = match parse(&words).map_err(node_flags::with_safe_advice) {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() && std::env::args_os().any(|argument| argument == "--json") => {
            return exit::Failure::from(error).report(true);
        }
        Err(error) if error.use_stderr() && logging::node_logs_json() => {
            return exit::Failure::from(error).log();
        }
        Err(error) => error.exit(),
    };
    let json = cli.global.json;
    let code = match commands::run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) if !json && logging::node_logs_json() => failure.log(),
        Err(failure) => failure.report(json),
    };
    logging::writer::flush();
    code
}

/// Reads the command line. Help and errors come from the parser that knows all commands.
fn parse(words: &[OsString]) -> Result<cli::Cli, clap::Error> {
    match cli::only_named(words).map(|command| parse_with(command, words)) {
        Some(Ok(cli)) => Ok(cli),
        _ => parse_with(cli::Cli::command(), words).map_err(|error| command_tips::with_tip(error, words)),
    }
}

/// Reads the command line with one parser, and warns of options without effect.
fn parse_with(command: clap::Command, words: &[OsString]) -> Result<cli::Cli, clap::Error> {
    let mut command = command.mut_args(without_empty_timeout);
    let matches = command.try_get_matches_from_mut(words)?;
    let cli = cli::Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    for warning in ignored_options::warnings(&command, &matches) {
        output::Output { json: cli.global.json }.remark(&warning);
    }
    Ok(cli)
}

/// Lets an empty `STRANDLINE_TIMEOUT` count as unset. Compose makes one of `${NAME:-}`.
fn without_empty_timeout(option: clap::Arg) -> clap::Arg {
    let value = option.get_env().and_then(std::env::var_os);
    let is_empty = value.is_some_and(|value| value.is_empty());
    if option.get_id() == "timeout" && is_empty { option.env(None) } else { option }
}
