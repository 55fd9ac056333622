//! `strandline serve`: runs one node.

use crate::allocator_options::ImmediatePurge;
use crate::exit::{Exit, Failure};
use crate::gateway_host::{OwnNode, client_with, extensions, gateway_config};
use crate::https;
use crate::limits::Budgets;
use crate::logging;
use crate::metrics::{ProcessMetrics, StartedNode};
use crate::node_flags::NodeConfigArgs;
use crate::otlp::{self, Traces};
use crate::output::Output;
use crate::pipeline::ingest_config;
use crate::signals::Signals;
use sd_notify::NotifyState;
use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_client::{Credentials, Token};
use strandline_gateway::Host;
use strandline_node::config::{ClientAuthentication, LogFormat, NodeConfig, TlsListener};
use strandline_node::env::{Env, RealEnv};
use strandline_node::inspect::Inspect;

/// Time after which the gateway asks its node for another token.
const TOKEN_LASTS: Duration = Duration::from_secs(300);
/// The same while there is no token, and other nodes may demand one at any time.
const NO_TOKEN_LASTS: Duration = Duration::from_secs(1);

/// Run one node until SIGTERM or Ctrl-C
///
/// A node is configured by a TOML file, environment variables and flags, with the same names in each: the key
/// `data.dir` is the flag `--data-dir` and the variable `STRANDLINE_DATA_DIR`. Flags override variables, and
/// variables override the file. Only the basic flags are shown here. `strandline config list` documents every
/// key, `strandline config list tls` those of one subject, and `strandline config check` shows what a node would use.
///
/// SIGTERM and Ctrl-C stop the node cleanly: it hands over its leadership first. A second signal ends it at
/// once. SIGHUP, SIGUSR1 and SIGUSR2 reopen a log file that was rotated.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline serve --config node.toml
    strandline serve --node-id 1 --data-dir /var/lib/strandline \\
        --listen-grpc 0.0.0.0:7070 --advertise-grpc node-1:7070 \\
        --listen-kafka 0.0.0.0:9092 --advertise-kafka node-1:9092 \\
        --listen-http 0.0.0.0:8080 --advertise-http node-1:8080 \\
        --listen-peer 0.0.0.0:7170 --advertise-peer node-1:7170 \\
        --form-cluster 1=node-1:7170,2=node-2:7170,3=node-3:7170
    strandline serve --node-id 4 --data-dir /var/lib/strandline \\
        --listen-grpc 10.0.0.4:7070 --listen-kafka 10.0.0.4:9092 --listen-http 10.0.0.4:8080 \\
        --listen-peer 10.0.0.4:7170 --join node-1:7170,node-2:7170")]
pub struct ServeArgs {
    #[command(flatten)]
    pub config: NodeConfigArgs,
    /// End at once when standard input is closed; for the nodes of `dev`
    #[arg(long, hide = true)]
    pub end_with_stdin: bool,
}

pub fn run(args: &ServeArgs, out: Output) -> Result<(), Failure> {
    if args.end_with_stdin {
        std::thread::spawn(|| {
            // An input that cannot be read counts as closed.
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            std::process::exit(Exit::Interrupted as i32);
        });
    }
    keep_others_from_writing();
    let mut loaded = args.config.load()?;
    let budgets = Budgets::fit_node(&mut loaded)?;
    let config = loaded.config.with_host_name(&RealEnv::new().host());
    let timeout = config.shutdown_timeout;
    let format = if out.json { LogFormat::Json } else { config.log_format };
    let runtime = runtime(config.worker_threads)?;
    let (signals, traces) = {
        let _on_it = runtime.enter();
        (Signals::listen_as_server()?, Traces::start(&config, format!("node-{}", config.node_id))?)
    };
    logging::for_node(&config.log_level, format, traces.as_ref())?;
    budgets.log();
    // A task of its own, because the recovery of the data directory blocks this thread.
    let stop = runtime.spawn(stopped_within(signals, timeout));
    let stop = async { drop(stop.await) };
    let done = runtime.block_on(async {
        match config.advertised_http() {
            Some(_) => with_gateway(config, stop).await,
            None => run_node(config, |_| {}, stop).await,
        }
    });
    drop(traces);
    // All data that must be durable is on disk by now, so tasks that still run can be dropped.
    runtime.shutdown_background();
    done
}

async fn run_node(
    config: NodeConfig,
    on_start: impl FnOnce(Inspect) + Send,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), Failure> {
    let env = Arc::new(RealEnv::new().with_version(crate::version::VERSION).with_log(logging::change_level));
    let during_recovery = ImmediatePurge::begin();
    let started = |node: Inspect| {
        drop(during_recovery);
        on_start(node);
        tell_systemd(NotifyState::Ready);
    };
    strandline_node::run_observed(config, env, started, shutdown).await.map_err(Failure::from)
}

/// Runs the node together with a gateway that is its client. On shutdown the gateway stops first, so that its
/// open requests get their responses while the node still serves. If the node ends on its own, so does the gateway.
async fn with_gateway(
    config: NodeConfig,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<(), Failure> {
    let ingest = ingest_config(&config, &config.data_dir)?;
    let gateway = gateway_config(&config);
    let node: Arc<OnceLock<Inspect>> = Arc::default();
    let listener = https::listen(&config, &node).await?;
    let mut client = https::client_of_own_node(&config, &node);
    let needs_login =
        config.client_authentication == ClientAuthentication::Required || config.authorizer_enable;
    // When a cluster with TLS begins to demand logins, this node may be the last one to restart.
    if needs_login || config.uses_tls(TlsListener::Grpc) {
        client = client.credentials(as_node(node.clone(), needs_login));
    }
    let client = client_with(&gateway, client)?;
    let node_metrics = StartedNode::default();
    let limit = config.http_metrics_max_partitions;
    let observe = node_metrics.start(limit);
    let own_node = OwnNode(node.clone());
    let lacks_topic = {
        let node = node.clone();
        move |name: &str| node.get().is_some_and(|node| node.image().topic_by_name(name).is_none())
    };
    let on_start = move |started: Inspect| {
        let _ = node.set(started.clone());
        observe(started);
    };
    let host = Host {
        sources: vec![Arc::new(ProcessMetrics), Arc::new(node_metrics)],
        adopt: Some(otlp::adopt),
        extensions: extensions(&config, &gateway, ingest, &client, lacks_topic)?,
        node: Some(Arc::new(own_node)),
        keeps_history: true,
    };
    let (served, last_response) = tokio::sync::oneshot::channel();
    let serving = tokio::spawn(async move {
        let ended = strandline_gateway::serve(gateway, listener, client, host, shutdown).await;
        // Fails if the node has ended on its own.
        let _ = served.send(());
        ended
    });
    let node = run_node(config, on_start, async {
        // Also completes if the gateway's task panicked. The node then stops as well.
        let _ = last_response.await;
    })
    .await;
    if node.is_err() {
        serving.abort();
        return node;
    }
    match serving.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(Failure::new(Exit::Failure, format_args!("the HTTP gateway failed: {error}"))),
        Err(error) => Err(Failure::new(Exit::Failure, format_args!("the HTTP gateway panicked: {error}"))),
    }
}

/// The login of the gateway inside a node, which may do everything; the gateway checks its own callers. If the node
/// itself does not demand logins, the gateway does without one until the cluster has a secret for tokens.
fn as_node(node: Arc<OnceLock<Inspect>>, needs_login: bool) -> Credentials {
    Credentials::token_provider(move || {
        let token = node.get().and_then(Inspect::internal_token);
        async move {
            match token {
                Some(token) => Ok(Token::new(token).valid_for(TOKEN_LASTS)),
                None if !needs_login => Ok(Token::none().valid_for(NO_TOKEN_LASTS)),
                None => Err("this node has not received the cluster's metadata yet".into()),
            }
        }
    })
}

/// Some supervisors and container runtimes start a process with the umask 0, with which every user could change its data.
fn keep_others_from_writing() {
    // SAFETY: plain system calls, made before any other thread creates files.
    unsafe { libc::umask(libc::umask(0o022) | 0o002) };
}

pub fn runtime(threads: usize) -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("strandline")
        .enable_all()
        .build()
        .map_err(super::no_runtime)
}

/// Reports a state to systemd, for units of `Type=notify`; does nothing without systemd. A node is ready when
/// its ports are bound and its data is open. If it waited for its cluster instead, machines that are started
/// one after another would block each other.
fn tell_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "could not report the node's state to systemd");
    }
}

/// Completes at the first signal. The second one ends the process at once.
pub async fn stopped(mut signals: Signals) {
    let first = signals.next().await;
    tell_systemd(NotifyState::Stopping);
    tracing::info!(signal = ?first, "stopping; a second signal ends the process at once");
    crate::spawn(async move {
        let second = signals.next().await;
        tracing::warn!("ending at once after a second signal");
        logging::writer::flush_briefly();
        std::process::exit(second.exit_code());
    });
}

/// Completes at the first signal. If the process still runs `timeout` later, it logs an error and exits. A
/// supervisor would kill it at some point anyway, and then nothing would say why.
async fn stopped_within(signals: Signals, timeout: Duration) {
    stopped(signals).await;
    crate::spawn(async move {
        tokio::time::sleep(timeout).await;
        tracing::error!(
            "the node did not stop within shutdown.timeout.ms ({} ms); it recovers at its next start",
            timeout.as_millis()
        );
        logging::writer::flush_briefly();
        std::process::exit(Exit::Failure as i32);
    });
}
