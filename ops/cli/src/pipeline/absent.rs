//! Stands in for the ingest pipeline and its commands in a program without the feature `ingest`, and refuses
//! each use of them.

use crate::cli::Global;
use crate::exit::Failure;
use crate::output::Output;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use strandline_client::{Client, Header, Record, TopicDescription};
use strandline_gateway::extension::GatewayExtension;
use strandline_input::{Decimals, Rows};
use strandline_metrics::Metric;
use strandline_node::config::NodeConfig;

pub const EVENTS: &str = "ingest.events";
pub const METRICS: &[&Metric] = &[];

fn absent(used_by: &str) -> Failure {
    Failure::usage(format_args!("{used_by} needs the ingest pipeline, and this program was built without it"))
        .hint("build strandline-cli with its default features, or with --features ingest")
}

pub struct IngestConfig {
    /// The demonstration uses this setting too.
    pub development: bool,
}

pub fn ingest_config(config: &NodeConfig, _: &Path) -> Result<IngestConfig, Failure> {
    match (config.ingest_config.as_str(), config.ingest_store.as_str()) {
        // `sqlite` is the default value.
        ("none", "none" | "sqlite") => Ok(IngestConfig { development: config.ingest_development }),
        ("none", _) => Err(absent("ingest.store")),
        _ => Err(absent("ingest.config")),
    }
}

pub fn archive_depends_on_caller(_: &IngestConfig) -> bool {
    false
}

pub async fn check_store(_: &IngestConfig) -> Result<Option<String>, Failure> {
    Ok(None)
}

pub fn extensions(
    _: IngestConfig,
    _: &Client,
    _: impl Fn(&str) -> bool,
) -> Result<Vec<Arc<dyn GatewayExtension>>, Failure> {
    Ok(Vec::new())
}

/// Not available: this program was built without the ingest pipeline
#[derive(Debug, clap::Subcommand)]
pub enum IngestCommand {
    #[command(external_subcommand)]
    Any(#[allow(dead_code, reason = "clap needs a place for the arguments")] Vec<String>),
}

pub type DlqCommand = IngestCommand;

pub async fn run(_: IngestCommand, _: &Global, _: Output) -> Result<(), Failure> {
    Err(absent("this command"))
}

pub async fn pipeline_rules(_: &Client, _: &TopicDescription, _: Output) -> Result<PipelineRules, Failure> {
    Err(absent("reading events for ingest.events"))
}

pub struct PipelineRules {
    pub active: Arc<Rules>,
}

/// Has no values, so nothing below can be called.
pub struct Rules(std::convert::Infallible);

#[allow(dead_code, reason = "only the pipeline reads it")]
pub struct ColumnChoice {
    pub names: [Option<String>; 4],
    pub no_totals: bool,
}

pub type DateOrder = std::convert::Infallible;
pub type UnreadColumn = String;

pub struct Table<R>(Rows<R>);

impl<R> Table<R> {
    pub fn open(
        _: R,
        rules: &Rules,
        _: &ColumnChoice,
        _: Decimals,
        _: Option<usize>,
    ) -> Result<Self, String> {
        match rules.0 {}
    }

    pub fn with_date_order(self, _: Option<DateOrder>) -> Self {
        self
    }

    pub fn date_order(&self) -> Option<DateOrder> {
        None
    }

    pub fn next_event(&mut self) -> Result<Option<String>, String> {
        Ok(None)
    }

    pub fn rows(&self) -> &Rows<R> {
        &self.0
    }

    pub fn used(&self) -> Vec<(&'static str, Option<String>)> {
        Vec::new()
    }

    pub fn unread(&self) -> Vec<UnreadColumn> {
        Vec::new()
    }

    pub fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
}

pub struct Upload<'r> {
    pub id: String,
    pub is_table: Arc<AtomicBool>,
    rules: &'r Rules,
}

impl<'r> Upload<'r> {
    pub fn new(_: &Client, rules: &'r PipelineRules, _: &[Header]) -> Result<Self, String> {
        Ok(Upload { id: String::new(), is_table: Arc::default(), rules: &rules.active })
    }

    pub fn admit(&mut self, _: u64, _: Record, _: &[u8]) -> Option<Record> {
        match self.rules.0 {}
    }

    pub fn rejected(&self) -> Option<&(u64, String)> {
        None
    }

    pub fn hints(&self) -> Vec<String> {
        Vec::new()
    }
}

pub fn splits_exports(rules: &Rules) -> bool {
    match rules.0 {}
}
