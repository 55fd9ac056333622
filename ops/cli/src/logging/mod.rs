//! Log lines on standard error, as text or JSON. Commands write them directly. Nodes and gateways leave that to a
//! thread of its own ([`writer`]), so that they keep serving while nobody reads their log.

mod queue;
mod standard_error;
pub mod writer;

use crate::exit::Failure;
use crate::otlp::{SPANS, Traces};
use std::io::IsTerminal;
use std::sync::OnceLock;
use strandline_node::config::LogFormat;
use tracing::{Dispatch, Level};
use tracing_subscriber::filter::{FilterExt, Targets, filter_fn};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

type FilterHandle = reload::Handle<EnvFilter, Registry>;

/// The filter of a node's log, and the level with which the node was started.
static NODE_LOG: OnceLock<(FilterHandle, String)> = OnceLock::new();

/// Starts the log of a node or gateway, and the export of its spans if `traces` is given.
pub fn for_node(level: &str, format: LogFormat, traces: Option<&Traces>) -> Result<(), Failure> {
    let filter = filter("log.level", level)?;
    let (subscriber, handle) = subscriber(filter, format, BoxMakeWriter::new(writer::start(format)?), traces);
    subscriber.init();
    NODE_LOG.get_or_init(|| (handle, level.to_owned()));
    Ok(())
}

/// Changes the level of a node's log; `None` returns to the one with which it was started.
pub fn change_level(level: Option<&str>) {
    let Some((handle, own)) = NODE_LOG.get() else { return };
    let changed = filter("log.level", level.unwrap_or(own)).map_err(|failure| failure.message);
    if let Err(error) = changed.and_then(|filter| handle.reload(filter).map_err(|error| error.to_string())) {
        tracing::warn!(%error, "the log keeps its level");
    }
}

/// Starts the log of the other commands: errors of the SDK, and more with each `-v`.
pub fn for_command(verbosity: u8) {
    let level = match verbosity {
        0 => "error",
        1 => "warn",
        2 => "strandline=info,strandline_client=debug,info",
        _ => "debug",
    };
    let filter = filter("-v", level).expect("the levels are constant");
    subscriber(filter, LogFormat::Text, BoxMakeWriter::new(std::io::stderr), None).0.init();
}

/// Builds the log filter. At `info` and `warn`, libraries are limited to what operators can use. Naming a
/// module, or the level `debug`, shows everything.
pub fn filter(name: &str, level: &str) -> Result<EnvFilter, Failure> {
    let quiet = match level.trim() {
        plain @ ("info" | "warn") => {
            // These log each call that meets a stopped Raft, including in a clean stop. The node reports
            // failures.
            let calls = "openraft::raft::raft_inner=off,openraft::raft::stream_append=off";
            format!("{plain},openraft=error,{calls},h2=warn,hyper=warn,tower=warn,sled=warn")
        }
        other => other.to_owned(),
    };
    // Spans for trace export do not belong in the log.
    EnvFilter::try_new(format!("{quiet},{SPANS}=off")).map_err(|error| {
        Failure::usage(format_args!("invalid {name} `{level}`: {error}")).hint(
            "use error, warn, info, debug or trace, or levels for single modules: info,strandline_raft=debug",
        )
    })
}

fn subscriber(
    filter: EnvFilter,
    format: LogFormat,
    writer: BoxMakeWriter,
    traces: Option<&Traces>,
) -> (Dispatch, FilterHandle) {
    let (filter, handle) = reload::Layer::new(filter);
    let lines = tracing_subscriber::fmt::layer().with_writer(writer);
    let lines = match format {
        LogFormat::Text => lines.with_ansi(wants_colour()).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    // Only `audit.log` decides about audit lines, or the permission to change the level would allow to act unseen.
    let audit = Targets::new().with_target("audit", Level::INFO);
    let log =
        tracing_subscriber::registry().with(lines.with_filter(FilterExt::<Registry>::or(filter, audit)));
    // Not an `Option` as a layer: `None` has no filter, so each request's span would be built for nobody.
    let Some(traces) = traces else { return (Dispatch::new(log), handle) };
    let traces = traces.layer().with_filter(filter_fn(|metadata| metadata.target() == SPANS));
    (Dispatch::new(log.with(traces)), handle)
}

/// Whether standard error is a terminal that shows colours, and its user has not turned them off (no-color.org).
fn wants_colour() -> bool {
    std::io::stderr().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|terminal| terminal != "dumb")
}

/// Whether the node that this process was to run logs in JSON. Looks at command line, environment and file itself,
/// because they may be the reason why the node has not started.
pub fn node_logs_json() -> bool {
    let arguments: Vec<String> =
        std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect();
    let file = |name: &str| std::fs::read_to_string(name).unwrap_or_default();
    logs_json(&arguments, |variable| std::env::var(variable).ok(), file)
}

fn logs_json(
    arguments: &[String],
    variable: impl Fn(&str) -> Option<String>,
    file: impl Fn(&str) -> String,
) -> bool {
    let flag = |name: &str| {
        let mut given = arguments.iter().enumerate().filter_map(|(at, argument)| {
            let rest = argument.strip_prefix(name)?;
            if rest.is_empty() {
                arguments.get(at + 1).cloned()
            } else {
                Some(rest.strip_prefix('=')?.to_owned())
            }
        });
        given.next_back()
    };
    let in_file = || {
        let name = flag("--config").or_else(|| variable("STRANDLINE_CONFIG"))?;
        let table: toml::Table = file(&name).parse().ok()?;
        let nested = table.get("log").and_then(|log| log.get("format"));
        Some(nested.or_else(|| table.get("log.format"))?.as_str()?.to_owned())
    };
    let format = flag("--log-format").or_else(|| variable("STRANDLINE_LOG_FORMAT")).or_else(in_file);
    arguments.iter().any(|argument| argument == "serve") && format.as_deref() == Some("json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_get_no_spans_unless_traces_are_exported() {
        let filter = filter("log.level", "info").map_err(|failure| failure.message).unwrap();
        let (subscriber, _) = subscriber(filter, LogFormat::Text, BoxMakeWriter::new(std::io::sink), None);
        tracing::dispatcher::with_default(&subscriber, || {
            assert!(tracing::info_span!(target: SPANS, "fetch").is_disabled());
            assert!(!tracing::info_span!("logged").is_disabled());
        });
    }

    #[test]
    fn no_level_hides_the_audit_log() {
        for level in ["warn", "error", "off", "info,audit=off", "strandline_raft=debug"] {
            let filter = filter("log.level", level).map_err(|failure| failure.message).unwrap();
            let (subscriber, _) =
                subscriber(filter, LogFormat::Text, BoxMakeWriter::new(std::io::sink), None);
            tracing::dispatcher::with_default(&subscriber, || {
                assert!(!tracing::info_span!(target: "audit", "line").is_disabled(), "{level}");
            });
        }
    }

    #[test]
    fn the_log_format_is_known_although_the_configuration_is_wrong() {
        let logs_json = |line: &str, variable: &str, file: &str| {
            let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let variable = |name: &str| (name == "STRANDLINE_LOG_FORMAT").then(|| variable.to_owned());
            logs_json(
                &arguments,
                |name| variable(name).filter(|value| !value.is_empty()),
                |_| file.to_owned(),
            )
        };
        assert!(logs_json("strandline serve --log-format json --nonsense", "text", ""));
        assert!(logs_json("strandline serve --log-format=text --log-format=json", "", ""));
        assert!(logs_json("strandline serve", "json", ""));
        assert!(logs_json(
            "strandline serve --config node.toml",
            "",
            "nonsense = 1\n[log]\nformat = \"json\""
        ));
        assert!(logs_json("strandline serve --config=node.toml", "", "log.format = \"json\""));
        assert!(!logs_json("strandline serve --log-format text", "json", ""));
        assert!(!logs_json("strandline topic list", "json", ""));
    }
}
