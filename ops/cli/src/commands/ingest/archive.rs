//! `strandline ingest archive`: lists, checks, exports and restores archived events.

use crate::cli::Global;
use crate::commands::connect;
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, human_bytes, time_of_ms};
use crate::table::table;
use serde_json::{Value, json};
use std::io::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};
use strandline_ingest::IngestConfig;
use strandline_ingest::archive::{Archive, ArchiveError, Chunk, Period};
use strandline_ingest::normalise::bound;
use strandline_ingest::tenant::Tenant;

/// Number of files that one step of an export looks up.
const PAGE: usize = 100;

/// List, check, export and restore archived events
#[derive(Debug, clap::Subcommand)]
pub enum ArchiveCommand {
    /// List the chunks of the archive, the last archived first
    #[command(after_help = "\
Examples:
    strandline ingest archive list
    strandline ingest archive list --tenant acme --json

A chunk has consecutive records of one partition, in one file for each tenant.

The command reads the topic ingest.archive, which reveals the names of all tenants.")]
    List {
        /// Only chunks with events of this tenant
        #[arg(long, value_name = "NAME")]
        tenant: Option<Tenant>,
        /// Maximum number of chunks
        #[arg(long, value_name = "COUNT", default_value_t = 100)]
        limit: usize,
    },
    /// Read every archived file and compare it with its checksum
    #[command(after_help = "\
Example:
    strandline ingest archive verify --ingest-config ingest.toml

The exit code is 1 if a file is missing or damaged.")]
    Verify {
        /// The file of a gateway, whose table `ingest.archive` names the archive
        #[arg(long, value_name = "FILE")]
        ingest_config: PathBuf,
    },
    /// Print archived events with their originals, as JSON Lines
    #[command(after_help = "\
Example:
    strandline ingest archive export --ingest-config ingest.toml --from 2024-01-01 --to 2024-01-31 > january.jsonl")]
    Export {
        /// The file of a gateway, whose table `ingest.archive` names the archive
        #[arg(long, value_name = "FILE")]
        ingest_config: PathBuf,
        #[command(flatten)]
        events: Selection,
    },
    /// Bring archived events back into the lists of all gateways, without counting them again
    #[command(after_help = "\
Example:
    strandline ingest archive restore --tenant acme --from 2024-01-01 --to 2024-01-31 --keep 30d

The command returns when the request is durable. GET /api/archive shows whether a gateway has carried it out.")]
    Restore {
        #[command(flatten)]
        events: Selection,
        /// Time for which the events stay, such as 12h; at most 365d
        #[arg(long, value_name = "PERIOD", default_value_t = Archive::DEFAULT_KEEP)]
        keep: Period,
    },
}

#[derive(Debug, clap::Args)]
pub struct Selection {
    /// Owner of the events
    #[arg(long, value_name = "NAME", default_value = "default")]
    tenant: Tenant,
    /// Start of the period: a date or a time, inclusive
    #[arg(long, value_name = "TIME", value_parser = |text: &str| bound(text).map(|(first, _)| first))]
    from: Option<i64>,
    /// End of the period: a date or a time, inclusive
    #[arg(long, value_name = "TIME", value_parser = |text: &str| bound(text).map(|(_, next)| next))]
    to: Option<i64>,
}

impl Selection {
    fn range(&self) -> Result<Range<i64>, Failure> {
        let range = self.from.unwrap_or(i64::MIN)..self.to.unwrap_or(i64::MAX);
        if range.is_empty() { Err(Failure::usage("--to is before --from")) } else { Ok(range) }
    }
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Failure {
        match error {
            ArchiveError::Cluster(error) => error.into(),
            ArchiveError::NotFound(why) => Failure::new(Exit::NotFound, why),
            ArchiveError::Refused(why) => Failure::new(Exit::Refused, why),
            other => Failure::new(Exit::Failure, other),
        }
    }
}

pub async fn run(command: ArchiveCommand, global: &Global, out: Output) -> Result<(), Failure> {
    match command {
        ArchiveCommand::List { tenant, limit } => list(&open(global, None).await?, tenant, limit, out).await,
        ArchiveCommand::Verify { ingest_config } => {
            verify(&open(global, Some(&ingest_config)).await?, out).await
        }
        ArchiveCommand::Export { ingest_config, events } => {
            let range = events.range()?;
            export(&open(global, Some(&ingest_config)).await?, &events.tenant, range).await
        }
        ArchiveCommand::Restore { events, keep } => {
            events.range()?;
            let restore =
                open(global, None).await?.restore(events.tenant, (events.from, events.to), keep).await?;
            out.show(&restore, || {
                format!(
                    "the gateways restore the events and keep them until {}",
                    time_of_ms(restore.until_ms)
                )
            })
        }
    }
}

/// The cluster's archive; with the file of a gateway, also its files.
async fn open(global: &Global, file: Option<&Path>) -> Result<Archive, Failure> {
    let mut config = None;
    if let Some(file) = file {
        let refuse = |why: &str| Failure::usage(format_args!("{}: {why}", file.display()));
        let text = std::fs::read_to_string(file).map_err(|error| Failure::file("read", file, &error))?;
        let archive = IngestConfig::from_toml(&text).map_err(|why| refuse(&why))?.archive;
        config = Some(archive.ok_or_else(|| refuse("the file has no table [ingest.archive]"))?);
    }
    Archive::new(config.as_ref(), connect(global).await?).map_err(Failure::usage)
}

async fn list(archive: &Archive, tenant: Option<Tenant>, limit: usize, out: Output) -> Result<(), Failure> {
    let all = archive.chunks().await?;
    let mut fitting =
        all.iter().rev().filter(|chunk| tenant.as_ref().is_none_or(|one| chunk.tenants.contains(one)));
    let chunks: Vec<&Chunk> = fitting.by_ref().take(limit).map(|chunk| &**chunk).collect();
    let more = fitting.next().is_some();
    if more {
        out.remark("there are older chunks; raise --limit to see them");
    }
    out.show(&json!({ "chunks": chunks, "more": more }), || {
        let rows = chunks.iter().map(|chunk| {
            [
                time_of_ms(chunk.archived_ms),
                format!("{}-{}", chunk.span.topic, chunk.span.partition),
                format!("{}-{}", chunk.span.from, chunk.span.next - 1),
                chunk.records.to_string(),
                chunk.tenants.len().to_string(),
                human_bytes(chunk.bytes as f64),
                time_of_ms(chunk.times.first_ms),
                time_of_ms(chunk.times.last_ms),
            ]
        });
        table(["archived", "partition", "offsets", "records", "files", "size", "first", "last"], rows)
    })
}

async fn verify(archive: &Archive, out: Output) -> Result<(), Failure> {
    archive.check().await?;
    let chunks = archive.chunks().await?;
    let mut damaged: Vec<Value> = Vec::new();
    let mut records: u64 = 0;
    for chunk in &chunks {
        match archive.verify(chunk).await {
            Ok(()) => records = records.saturating_add(chunk.records),
            Err(ArchiveError::Damaged(why)) => damaged.push(why.into()),
            Err(error) => return Err(error.into()),
        }
    }
    let intact = chunks.len() - damaged.len();
    out.show(&json!({ "intact": intact, "records": records, "damaged": damaged }), || {
        let lines: String = damaged.iter().filter_map(Value::as_str).map(|why| format!("{why}\n")).collect();
        format!("{lines}intact chunks: {} of {}, records: {}", intact, chunks.len(), grouped(records))
    })?;
    match damaged.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(Exit::Failure, "the archive is damaged")
            .hint("put the files back from a copy of the archive, and delete no store until then")),
    }
}

async fn export(archive: &Archive, tenant: &Tenant, range: Range<i64>) -> Result<(), Failure> {
    let mut after = None;
    loop {
        let page = archive.list(tenant, &range, after.as_deref(), PAGE).await?;
        for file in &page.files {
            let lines = archive.events(tenant, &file.id, range.clone()).await?;
            let mut out = std::io::stdout().lock();
            out.write_all(&lines).and_then(|()| out.flush()).map_err(|error| Failure::output(&error))?;
        }
        after = page.next;
        if after.is_none() {
            return Ok(());
        }
    }
}
