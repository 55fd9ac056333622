//! The ingest pipeline as gateways and `strandline produce` use it. Without the feature `ingest`, `absent.rs`
//! takes the place of this module.

mod check;
mod earlier_events;
mod upload;

pub use check::{archive_depends_on_caller, check_store};
pub use strandline_ingest::normalise::{ColumnChoice, Columns as Table, DateOrder, Rules, UnreadColumn};
pub use strandline_ingest::record::EVENTS;
pub use strandline_ingest::{IngestConfig, METRICS};
pub use upload::Upload;

use crate::exit::Failure;
use crate::output::Output;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Client, TopicDescription};
use strandline_gateway::extension::GatewayExtension;
use strandline_ingest::cluster_rules::{RulesError, RulesTopic};
use strandline_ingest::normalise::RulesVersion;
use strandline_ingest::{IngestExtension, LocalTopics, StoreLocation};
use strandline_node::config::NodeConfig;

/// Timeout for reading the rules of the ingest pipeline.
const RULES_WITHIN: Duration = Duration::from_secs(5);

/// Takes the settings of the ingest pipeline: the file that `ingest.config` names, overridden by the other
/// keys. `directory` holds the SQLite store if no other store is configured.
pub fn ingest_config(config: &NodeConfig, directory: &Path) -> Result<IngestConfig, Failure> {
    let mut ingest = match config.ingest_config.as_str() {
        "none" => IngestConfig::default(),
        path => {
            let refuse = |why: String| Failure::usage(format_args!("ingest.config {path}: {why}"));
            let text = std::fs::read_to_string(path).map_err(|error| refuse(error.to_string()))?;
            IngestConfig::from_toml(&text).map_err(refuse)?
        }
    };
    ingest.development |= config.ingest_development;
    match config.ingest_store.as_str() {
        "none" => ingest.store = None,
        // The default value does not override a store that the file names.
        "sqlite" if ingest.store.is_some() => {}
        "sqlite" => ingest.store = Some(StoreLocation::Sqlite(directory.join("ingest.sqlite"))),
        text => {
            let refuse = |why: String| {
                let shown = strandline_node::config::without_secrets("ingest.store", text);
                Failure::usage(format_args!("ingest.store {shown}: {why}"))
            };
            ingest.store = Some(text.parse().map_err(refuse)?);
        }
    }
    ingest.compile().map_err(Failure::usage)?;
    Ok(ingest)
}

/// Returns the extensions that mount the pipeline in a gateway. See [`LocalTopics::new`] for `lacks_topic`.
pub fn extensions(
    config: IngestConfig,
    client: &Client,
    lacks_topic: impl Fn(&str) -> bool + Send + Sync + 'static,
) -> Result<Vec<Arc<dyn GatewayExtension>>, Failure> {
    let extension = IngestExtension::new(config, client.clone(), LocalTopics::new(lacks_topic));
    Ok(vec![Arc::new(extension.map_err(Failure::usage)?)])
}

/// The rules with which the stores will read the events of a file.
pub struct PipelineRules {
    /// In the version of the topic.
    pub active: Arc<Rules>,
    latest: Rules,
    /// False if the defaults stand in for rules that could not be read.
    are_known: bool,
    /// The time up to which rows may have been stored before the rules told rows apart.
    earlier_events_end_ms: Option<i64>,
}

/// The rules by which the columns and amounts of a table are read. If the cluster's rules cannot be read, they are the
/// defaults: the permission to write events is enough to produce them.
pub async fn pipeline_rules(
    client: &Client,
    events: &TopicDescription,
    out: Output,
) -> Result<PipelineRules, Failure> {
    let mut topic = RulesTopic::new(client.clone());
    let read = tokio::time::timeout(RULES_WITHIN, topic.catch_up()).await;
    let late = |_| Err(RulesError::Unavailable(format!("no response within {RULES_WITHIN:?}")));
    let revision = match read.unwrap_or_else(late) {
        Ok(()) => Some(topic.history().newest()),
        Err(RulesError::Cluster(error)) if error.is_access_denied() => None,
        Err(error) => {
            out.remark(&format!(
                "tables are read with the default rules, because those of the cluster are unknown: {error}"
            ));
            None
        }
    };
    let version = RulesVersion::of_events(client, events).await.map_err(Failure::usage)?;
    let document = topic.history().document(revision.unwrap_or(0));
    if document.schemas.iter().any(|rule| rule.topic.is_none()) {
        out.remark("warning: the schemas of the rules are not checked; only POST /api/events checks them");
    }
    let compiled = document.compile().map_err(Failure::usage)?;
    let active = Arc::new(compiled[version as usize].clone());
    let [.., latest] = compiled;
    let earlier_events_end_ms =
        if active.tells_rows_apart() { earlier_events::end_ms(client, events).await } else { None };
    Ok(PipelineRules { active, latest, are_known: revision.is_some(), earlier_events_end_ms })
}

/// Whether an export of OpenTelemetry counts as the events in it.
pub fn splits_exports(rules: &Rules) -> bool {
    rules.version() != RulesVersion::V1
}
