//! `strandline gateway`: the HTTP gateway as a separate process, in front of a cluster.

use super::name_bootstrap;
use super::serve::{runtime, stopped};
use crate::cli::Global;
use crate::exit::{Exit, Failure};
use crate::gateway_host::{client_with, extensions, gateway_config};
use crate::https;
use crate::limits::Budgets;
use crate::logging;
use crate::metrics::ProcessMetrics;
use crate::node_flags::{GATEWAY_LISTENS, GatewayFlags};
use crate::otlp::{self, Traces};
use crate::output::Output;
use crate::pipeline::ingest_config;
use crate::signals::Signals;
use std::path::PathBuf;
use std::sync::Arc;
use strandline_gateway::Host;
use strandline_node::config::{LogFormat, NodeConfig, key};

/// Run an HTTP gateway in front of a cluster until SIGTERM or Ctrl-C
///
/// Nodes with --listen-http serve the same API; use this command to run gateways on separate machines.
/// Any number may run, and each serves every topic.
///
/// A gateway's only data is a view of ingested events, in ./strandline-gateway-PORT/ingest.sqlite unless
/// --ingest-store names another file or a shared database. If it is lost, it is rebuilt from the cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline gateway --bootstrap node-1:7070,node-2:7070 --listen-http 0.0.0.0:8080
    strandline gateway --listen-http 0.0.0.0:8080 --ingest-store sqlite:/var/lib/strandline/ingest.sqlite
    curl -s localhost:8080/readyz")]
pub struct GatewayArgs {
    #[command(flatten)]
    pub flags: GatewayFlags,
    /// Log level: error, warn, info, debug or trace, or levels for single modules
    /// (info,strandline_gateway=debug)
    #[arg(long, default_value = "info", value_name = "TEXT")]
    pub log_level: String,
}

pub fn run(args: &GatewayArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let mut config = configuration(args)?;
    let is_set = |key: &str| args.flags.values.iter().any(|(name, _)| name == key);
    let budgets = Budgets::fit_gateway(&mut config, &is_set);
    let address = config.listen_http.clone().expect("it has a default");
    // Named after the port, so that several gateways can start in one directory.
    let directory = PathBuf::from(format!("strandline-gateway-{}", address.port));
    let ingest = ingest_config(&config, &directory)?;
    let gateway = gateway_config(&config);
    let runtime = runtime(config.worker_threads)?;
    let traces = {
        let _on_it = runtime.enter();
        Traces::start(&config, format!("gateway-{}", std::process::id()))?
    };
    let format = if out.json { LogFormat::Json } else { LogFormat::Text };
    logging::for_node(&args.log_level, format, traces.as_ref())?;
    budgets.log();
    runtime.block_on(async {
        let signals = Signals::listen_as_server()?;
        let listener = https::listen(&config, &Arc::default()).await?;
        let client = client_with(&gateway, global.client()?).map_err(name_bootstrap)?;
        let host = Host {
            sources: vec![Arc::new(ProcessMetrics)],
            adopt: Some(otlp::adopt),
            extensions: extensions(&config, &gateway, ingest, &client, |_| false)?,
            node: None,
            keeps_history: true,
        };
        tracing::info!(%address, bootstrap = %global.bootstrap, "serving HTTP");
        strandline_gateway::serve(gateway, listener, client, host, stopped(signals))
            .await
            .map_err(|error| Failure::new(Exit::Failure, error))
    })
}

/// A node's defaults, overridden by the flags.
fn configuration(args: &GatewayArgs) -> Result<NodeConfig, Failure> {
    let mut config = NodeConfig { listen_http: GATEWAY_LISTENS.parse().ok(), ..NodeConfig::default() };
    for (name, value) in &args.flags.values {
        let key = key(name).expect("the flags are made from the table");
        let set = key.set(&mut config, value);
        set.map_err(|why| {
            let message = format!("--{} {value}: {why}; allowed: {}", key.flag(), key.allowed());
            Failure::usage(message).hint("`strandline config list http` documents every key")
        })?;
    }
    // The cluster decides about these two. They must not excuse callers from `tls.client.auth` either.
    let NodeConfig { client_authentication, authorizer_enable, .. } = NodeConfig::default();
    Ok(NodeConfig { client_authentication, authorizer_enable, ..config })
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_node::config::{TlsClientAuth, TlsListener};

    #[test]
    fn a_gateway_demands_certificates_whatever_its_flags_say_about_logins() {
        let values = [("tls.client.auth", "required"), ("client.authentication", "required")];
        let values = values.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let args = GatewayArgs { flags: GatewayFlags { values }, log_level: String::new() };
        let Ok(config) = configuration(&args) else { panic!("the flags are valid") };
        assert_eq!(config.client_auth(TlsListener::Http), TlsClientAuth::Required);
        assert!(!gateway_config(&config).access.login_required);
    }
}
