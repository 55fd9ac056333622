//! `strandline config`: documents the configuration keys, metrics and commands, and checks a node's configuration.

mod check;
mod import;

use super::reference;
use crate::exit::Failure;
use crate::metrics;
use crate::node_flags::{NodeConfigArgs, aliases_of};
use crate::output::Output;
use crate::table::table;
use serde_json::json;
use strandline_node::config::{
    KEYS, Key, TOPIC_KEYS, TopicKey, markdown, sample_toml, suggest, topic_markdown,
};

/// List configuration keys, metrics and commands, check a configuration, import that of Kafka
#[derive(Debug, clap::Subcommand)]
pub enum ConfigCommand {
    /// List configuration keys with type, default and meaning
    #[command(after_help = "\
Examples:
    strandline config list
    strandline config list retention
    strandline config list broker.session.timeout.ms
    strandline config list --json | jq '.[].name'")]
    List {
        /// Only keys whose name contains this; the complete name of a key shows its details
        name: Option<String>,
        /// Print the reference page of all keys as Markdown
        #[arg(long, conflicts_with = "name")]
        markdown: bool,
    },
    /// List the keys that each topic can have
    #[command(after_help = "\
Examples:
    strandline config topics
    strandline config topics retention
    strandline topic describe orders")]
    Topics {
        /// Only keys whose name contains this
        name: Option<String>,
        /// Print the reference page of all topic keys as Markdown
        #[arg(long, conflicts_with = "name")]
        markdown: bool,
    },
    /// List the metrics that nodes and gateways serve at /metrics
    #[command(after_help = "\
Examples:
    strandline config metrics
    strandline config metrics raft
    curl -s localhost:8080/metrics")]
    Metrics {
        /// Only metrics whose name contains this
        name: Option<String>,
        /// Print the reference page of all metrics as Markdown
        #[arg(long, conflicts_with = "name")]
        markdown: bool,
    },
    /// List all commands
    #[command(after_help = "\
Examples:
    strandline config commands
    strandline config commands topic")]
    Commands {
        /// Only commands whose name contains this
        name: Option<String>,
        /// Print the reference page of all commands as Markdown
        #[arg(long, conflicts_with = "name")]
        markdown: bool,
    },
    /// Print the tables of Kafka requests for the manual, as Markdown
    #[command(hide = true, after_help = "Example:\n    strandline config kafka-tables")]
    KafkaTables,
    /// Print a sample file with every key; defaults are commented out
    #[command(after_help = "Example:\n    strandline config sample > node.toml")]
    Sample,
    /// Show the configuration that a node would use and where each value comes from
    ///
    /// Tries the steps of a start that change nothing, and contacts the ingest database and the identity provider. Obstacles
    /// that may be gone by the start, such as a port in use or an unreachable server, are warnings. So are variables
    /// and permissions that the caller lacks, because the node's service may have them.
    #[command(after_help = "Example:\n    strandline config check --config node.toml --log-level debug")]
    Check(Box<NodeConfigArgs>),
    Import(import::ImportArgs),
}

pub fn run(command: ConfigCommand, out: Output) -> Result<(), Failure> {
    match command {
        ConfigCommand::List { markdown: true, .. } => out.line(&markdown()),
        ConfigCommand::List { name, .. } => list(name.as_deref().unwrap_or(""), out),
        ConfigCommand::Topics { markdown: true, .. } => out.line(&topic_markdown()),
        ConfigCommand::Topics { name, .. } => topics(name.as_deref().unwrap_or(""), out),
        ConfigCommand::Metrics { markdown: true, .. } => out.line(&metrics::page()),
        ConfigCommand::Metrics { name, .. } => metrics::list(name.as_deref().unwrap_or(""), out),
        ConfigCommand::Commands { markdown: true, .. } => out.line(&reference::page()),
        ConfigCommand::Commands { name, .. } => reference::list(name.as_deref().unwrap_or(""), out),
        ConfigCommand::KafkaTables => out.line(&strandline_node::kafka_tables()),
        ConfigCommand::Sample => out.show(&json!({ "toml": sample_toml() }), sample_toml),
        ConfigCommand::Check(args) => check::run(&args, out),
        ConfigCommand::Import(args) => import::run(&args, out),
    }
}

fn list(name: &str, out: Output) -> Result<(), Failure> {
    let is_alias = |key: &Key| aliases_of(key).any(|alias| alias.name == name);
    let keys: Vec<&Key> = KEYS.iter().filter(|key| key.name.contains(name) || is_alias(key)).collect();
    if keys.is_empty() {
        return Err(no_such_key(name, suggest(name, KEYS.iter().map(|key| key.name))));
    }
    let documents: Vec<_> = keys
        .iter()
        .map(|key| {
            json!({
                "name": key.name, "type": key.kind(), "allowed": key.allowed(), "default": key.default(),
                "required": key.required, "example": key.example, "environment": key.env(),
                "flag": format!("--{}", key.flag()), "documentation": key.documentation,
                "aliases": aliases_of(key).map(|alias| alias.name).collect::<Vec<_>>(),
            })
        })
        .collect();
    out.show(&documents, || match keys.iter().find(|key| key.name == name || is_alias(key)) {
        Some(key) => details(key),
        None => {
            let rows = keys.iter().map(|key| {
                let default =
                    key.default().unwrap_or_else(|| if key.required { "(required)" } else { "-" }.to_owned());
                [key.name.to_owned(), key.kind().to_owned(), default, short(key.documentation)]
            });
            table(["key", "type", "default", "meaning"], rows)
        }
    })
}

fn topics(name: &str, out: Output) -> Result<(), Failure> {
    let keys: Vec<&TopicKey> = TOPIC_KEYS.iter().filter(|key| key.name.contains(name)).collect();
    if keys.is_empty() {
        return Err(no_such_key(name, suggest(name, TOPIC_KEYS.iter().map(|key| key.name))));
    }
    let document = |key: &&TopicKey| {
        json!({
            "name": key.name, "type": key.kind.to_string(), "default": key.default,
            "documentation": key.documentation,
        })
    };
    let documents: Vec<_> = keys.iter().map(document).collect();
    out.show(&documents, || {
        let rows = keys.iter().map(|key| {
            [key.name.to_owned(), key.kind.to_string(), key.default.to_owned(), short(key.documentation)]
        });
        table(["key", "type", "default", "meaning"], rows)
    })
}

fn no_such_key(name: &str, near: Option<&str>) -> Failure {
    let failure = Failure::new(crate::exit::Exit::NotFound, format_args!("no key has `{name}` in its name"));
    match near {
        Some(near) => failure.hint(format_args!("did you mean `{near}`?")),
        None => failure,
    }
}

fn short(documentation: &str) -> String {
    let first = documentation.split_inclusive(". ").next().unwrap_or_default().trim();
    match first.char_indices().nth(80) {
        Some((cut, _)) => format!("{}…", &first[..cut]),
        None => first.to_owned(),
    }
}

fn details(key: &Key) -> String {
    crate::table::facts([
        ("key", key.name.to_owned()),
        ("meaning", key.documentation.to_owned()),
        ("type", key.kind().to_owned()),
        ("allowed", key.allowed()),
        (
            "default",
            key.default().unwrap_or_else(|| if key.required { "required" } else { "none" }.to_owned()),
        ),
        ("example", key.example.to_owned()),
        ("environment", key.env()),
        ("flag", format!("--{}", key.flag())),
        ("aliases", crate::table::list(aliases_of(key).map(|alias| alias.name))),
    ])
}
