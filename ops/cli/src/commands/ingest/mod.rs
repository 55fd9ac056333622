//! `strandline ingest`: the ingest pipeline, with one module for each subcommand.

mod rules;

use crate::cli::Global;
use crate::exit::Failure;
use crate::output::Output;

/// Manage the ingest pipeline
#[derive(Debug, clap::Subcommand)]
pub enum IngestCommand {
    #[command(subcommand)]
    Rules(rules::RulesCommand),
}

pub async fn run(command: IngestCommand, global: &Global, out: Output) -> Result<(), Failure> {
    match command {
        IngestCommand::Rules(command) => rules::run(command, global, out).await,
    }
}
