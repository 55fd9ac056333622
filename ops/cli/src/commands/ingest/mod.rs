//! `strandline ingest`: the ingest pipeline, with one module for each subcommand.

mod archive;
mod resubmit;
mod rules;
mod webhooks;

use crate::cli::Global;
use crate::exit::Failure;
use crate::output::Output;

/// Manage the ingest pipeline
#[derive(Debug, clap::Subcommand)]
pub enum IngestCommand {
    #[command(subcommand)]
    Rules(rules::RulesCommand),
    Resubmit(resubmit::ResubmitArgs),
    #[command(subcommand)]
    Archive(archive::ArchiveCommand),
    #[command(subcommand)]
    Webhooks(webhooks::WebhooksCommand),
}

pub async fn run(command: IngestCommand, global: &Global, out: Output) -> Result<(), Failure> {
    match command {
        IngestCommand::Resubmit(args) => resubmit::run(args, global, out).await,
        IngestCommand::Archive(command) => archive::run(command, global, out).await,
        IngestCommand::Webhooks(command) => webhooks::run(command, global, out).await,
        IngestCommand::Rules(command) => rules::run(command, global, out).await,
    }
}
