//! Wiring of a node: opens its data directory, starts listeners and tasks, and stops them again. Nothing else
//! connects the parts.
//!
//! ```text
//! store ─▶ raft ─▶ peer listener ─▶ enter the cluster ─▶ register ─▶ metadata ─▶ roles
//!                  gRPC listener (returns "not ready" until then)      session ─▶ unfenced
//!                  Kafka listener (refuses connections until registered)
//! ```

mod background;
mod check;
mod clients;
mod dedup;
mod paced;
mod transactions;

pub use check::check;

use crate::access;
use crate::config::NodeConfig;
use crate::context::Context;
use crate::controller::Controller;
use crate::controller::settings;
use crate::env::Env;
use crate::env::descriptors;
use crate::error::RunError;
use crate::front::peer_listener;
use crate::front::peer_service::PeerService;
use crate::group::Groups;
use crate::health::cluster_log;
use crate::health::inspect::Inspect;
use crate::link::Links;
use crate::membership::lifecycle::{self, RaftGate};
use crate::membership::majority;
use crate::membership::removal;
use crate::membership::session::Session;
use crate::net;
use crate::net::addresses::Addresses;
use crate::net::internal::InternalListener;
use crate::net::peers::Peers;
use crate::net::tls::NodeTls;
use crate::partition::broker::Broker;
use crate::service::Service;
use crate::share::Shares;
use futures::future::BoxFuture;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use strandline_bucket::Bucket;
use strandline_metadata::version::NAMED_LISTENERS_SINCE;
use strandline_raft::io::Connect;
use strandline_raft::{LogConfig, RaftConfig, RaftHandle};
use strandline_storage::disk::Watchdog;
use strandline_storage::{OpenError, RecoveryReport, Store, StoreConfig, TIME_UNKNOWN};
use strandline_wire::peer::peer_server::PeerServer;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Time for open requests to complete when the node stops.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// Leadership is transferred within this fraction of `shutdown.timeout.ms`. HTTP requests have had the same
/// time before, and the data directory is closed in the rest.
const HAND_OVER_SHARE: u32 = 3;
/// Time for the node's tasks to stop, and then for Raft.
const TASKS_END: Duration = Duration::from_secs(1);
const RAFT_END: Duration = Duration::from_millis(500);

/// Runs a node until `shutdown` completes, then transfers its leadership and stops cleanly.
pub async fn run(
    config: NodeConfig,
    env: Arc<dyn Env>,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), RunError> {
    run_observed(config, env, |_| {}, shutdown).await
}

/// Like [`run`], and passes a handle to the node to `on_start` as soon as the node's parts exist.
pub async fn run_observed(
    config: NodeConfig,
    env: Arc<dyn Env>,
    on_start: impl FnOnce(Inspect) + Send,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), RunError> {
    run_boxed(config, env, Box::new(on_start), Box::pin(shutdown)).await
}

type OnStart<'a> = Box<dyn FnOnce(Inspect) + Send + 'a>;

/// Not generic, so that the node is compiled in this crate and not again in each crate that runs one.
fn run_boxed<'a>(
    config: NodeConfig,
    env: Arc<dyn Env>,
    on_start: OnStart<'a>,
    shutdown: BoxFuture<'a, ()>,
) -> BoxFuture<'a, Result<(), RunError>> {
    Box::pin(run_node(config, env, on_start, shutdown))
}

async fn run_node(
    config: NodeConfig,
    env: Arc<dyn Env>,
    on_start: OnStart<'_>,
    mut shutdown: BoxFuture<'_, ()>,
) -> Result<(), RunError> {
    if let Err(violations) = config.validate() {
        return Err(RunError::Config(
            violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "),
        ));
    }
    let config = config.with_host_name(&env.host());
    let disk = env.disk();
    let workers = env.workers();
    Watchdog::start(disk.clone(), config.disk_hang_timeout, &*workers);
    // Listeners come first, so that a port in use is reported before anything on disk changes.
    let peer_listener = listen(&env, &config.bound_peer().to_string()).await?;
    let sockets = clients::Sockets::bind(&config, &env).await?;
    check_has_cluster(&config, &*env)?;
    let (bucket, tls) = open_bucket_and_tls(&config, &env)?;
    if let Some(warning) = config.bucket().and_then(|bucket| bucket.warning()) {
        tracing::warn!("{warning}");
    }
    let connect = tls.connector(env.connect());
    net::open_access::warn_if_open(&config);
    let store_config = store_config(&config, &*env);
    let (store, report) = Store::open(disk.clone(), &config.data_dir, store_config, &*workers, TIME_UNKNOWN)
        .map_err(|error| cannot_open(&error, &config, &*env))?;
    log_recovery(&config, store.logs().len(), &report);
    let raft = start_raft(&config, &env, store.cluster_id(), connect.clone()).await?;
    let has_state = raft.is_initialized().await;

    let stopping = CancellationToken::new();
    let peers = Peers::new(connect);
    let context = Context::new(config, env, (store, bucket), raft, peers, tls, stopping.clone());
    let broker = Broker::new(context.clone());
    let groups = Groups::new(context.clone());
    let shares = Shares::new(broker.clone());
    let links = Links::new(broker.clone());
    let addresses = Addresses::new(&context.config);
    let (gateways, gateway_connections) = InternalListener::new();
    on_start(Inspect::new(links.clone(), shares.clone(), addresses.clone(), gateways.clone()));
    let controller = Controller::new(context.clone());
    let session = Arc::new(Session::default());
    let gate = RaftGate::default();

    let tasks = CriticalTasks { tracker: TaskTracker::new(), env: context.env.clone() };
    let service = Arc::new(Service {
        broker: broker.clone(),
        groups: groups.clone(),
        shares: shares.clone(),
        controller: controller.clone(),
        links: links.clone(),
        addresses,
        listener: context.config.internal_listener(),
    });
    tasks.spawn("peer listener", serve_peers(&service, &gate, peer_listener, gateways));
    sockets.serve(&tasks, &service, gateway_connections);
    tasks.spawn("logins", access::keep_current(context.access.clone(), stopping.clone()));
    if context.access.has_sign_on() {
        let context = context.clone();
        let watch = async move {
            access::watch_provider(&context.access, &context.problems, &context.stopping).await
        };
        tasks.spawn("identity provider", watch);
    }
    tasks.spawn("settings", settings::follow(context.clone()));

    let observed = context.clone();
    let problems = async move { observed.problems.run(&observed.stopping).await };
    tasks.spawn("disk health", crate::health::disk::watch(context.clone()));
    tasks.spawn("problems", problems);
    tasks.spawn("stalled consumers", background::watch_consumers(context.clone()));
    let observed = context.clone();
    tasks.spawn("certificates", async move {
        let Context { tls, env, reads, metadata, problems, stopping, .. } = &*observed;
        net::tls::watch(tls, &**env, reads, metadata, problems, stopping).await;
    });
    let started = async {
        lifecycle::enter(&context, &gate, has_state).await?;
        if has_state {
            tasks.spawn("address", lifecycle::report_address(context.clone()));
        }
        tasks.spawn("controller", controller.clone().run());
        tasks.spawn("missing nodes", majority::report(context.clone(), session.clone()));
        let cluster_id = lifecycle::cluster_identity(&context).await?;
        let epoch = lifecycle::register(&context, cluster_id).await?;
        // Before the session, so that clients are never sent to the addresses of an earlier process.
        let publishing = lifecycle::publish_listeners(context.clone());
        if context.image().metadata_version >= NAMED_LISTENERS_SINCE {
            publishing.await;
        } else {
            tasks.spawn("listeners", publishing);
        }
        Ok(epoch)
    };
    let mut dismissed = Box::pin(removal::wait_until_dismissed(&context, &session));
    let registered = tokio::select! {
        biased;
        () = &mut shutdown => Err(RunError::Stopped),
        reason = context.raft.failed() => Err(RunError::Raft(reason)),
        reason = &mut dismissed => Err(reason),
        registered = started => registered,
    };
    let ended = match registered {
        Ok(_) => {
            tasks.spawn(
                "metadata follower",
                background::follow_metadata(
                    context.clone(),
                    broker.clone(),
                    groups.clone(),
                    shares.clone(),
                    links.clone(),
                ),
            );
            tasks.spawn("ticker", background::tick(context.clone(), broker.clone(), groups.clone()));
            tasks.spawn("pings", crate::health::delays::ping_others(context.clone()));
            tasks.spawn("maintenance", background::maintain(context.clone(), broker.clone()));
            tasks.spawn("scrub", paced::scrub(context.clone(), broker.clone()));
            tasks.spawn("compaction", paced::compact(context.clone()));
            tasks.spawn("markers", broker.confirmations().run(context.clone()));
            tasks.spawn("transactions", transactions::watch(context.clone()));
            tasks.spawn("limits", crate::health::limits::watch(context.clone()));
            tasks.spawn("queues", shares.clone().run());
            tasks.spawn("deleted tiers", crate::controller::deleted_tiers::run(context.clone()));
            tasks.spawn("links", links.clone().run());
            tasks.spawn("cluster log", cluster_log::run(context.clone()));
            tasks.spawn("log ends", background::read_log_ends(context.clone(), broker.clone()));
            tasks.spawn(
                "idempotency keys",
                dedup::keep_keys(context.clone(), broker.clone(), session.clone()),
            );
            let keeper = session.clone();
            let kept = broker.clone();
            tasks.spawn("session", async move { keeper.run(kept).await });
            tokio::select! {
                biased;
                () = &mut shutdown => tokio::select! {
                    biased;
                    // Raft failed while stopping, so the transfer was not committed: this is not a clean
                    // stop.
                    reason = context.raft.failed() => Err(RunError::Raft(reason)),
                    () = stop_cleanly(&context, &session, &shares) => Ok(()),
                },
                reason = context.raft.failed() => Err(RunError::Raft(reason)),
                reason = &mut dismissed => Err(reason),
            }
        }
        Err(RunError::Stopped) => Ok(()),
        Err(error) => Err(error),
    };
    stopping.cancel();
    broker.stop();
    tasks.tracker.close();
    if tokio::time::timeout(TASKS_END, tasks.tracker.wait()).await.is_err() {
        tracing::warn!("some tasks did not stop in time");
    }
    if tokio::time::timeout(RAFT_END, context.raft.shutdown()).await.is_err() {
        tracing::warn!("Raft did not stop in time");
    }
    // A node that stops before it registered has taken no role, so its previous stop still counts as clean or
    // not.
    let clean_epoch = context.broker_epoch().or_else(|| context.store.clean_epoch());
    broker.save_high_watermarks();
    if ended.is_ok()
        && let Err(error) = context.store.close_clean(clean_epoch)
    {
        tracing::error!(%error, "the data directory could not be closed cleanly; recovery runs at the next start");
    }
    ended
}

/// Refuses a new node that is told neither to form a cluster nor to join one.
fn check_has_cluster(config: &NodeConfig, env: &dyn Env) -> Result<(), RunError> {
    if config.form_cluster.is_none()
        && config.join.is_empty()
        && matches!(Store::is_new(&*env.disk(), &config.data_dir), Ok(true))
    {
        return Err(RunError::Config(lifecycle::NO_CLUSTER.to_owned()));
    }
    Ok(())
}

/// Reads the credentials of the bucket and the files of TLS.
fn open_bucket_and_tls(
    config: &NodeConfig,
    env: &Arc<dyn Env>,
) -> Result<(Option<Arc<dyn Bucket>>, NodeTls), RunError> {
    let bucket = env.bucket(config).map_err(RunError::Config)?;
    let tls = NodeTls::open(config, env).map_err(RunError::Config)?;
    Ok((bucket, tls))
}

/// The node's critical tasks: if one panics, the node stops. Otherwise the node would keep its session, and its
/// partitions a leader that does nothing.
struct CriticalTasks {
    tracker: TaskTracker,
    env: Arc<dyn Env>,
}

impl CriticalTasks {
    fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.watch(name, crate::env::spawn(task));
    }

    fn watch(&self, name: &'static str, running: tokio::task::JoinHandle<()>) {
        let env = self.env.clone();
        self.tracker.spawn(async move {
            if running.await.is_err_and(|error| error.is_panic()) {
                env.die(name, &io::Error::other("the task panicked"));
            }
        });
    }
}

/// Describes why the data directory cannot be opened. The store knows no users, so the environment adds them.
fn cannot_open(error: &OpenError, config: &NodeConfig, env: &dyn Env) -> RunError {
    if let OpenError::Permission { path, source } = error
        && let Some(advice) = env.permission_advice(&config.data_dir)
    {
        return RunError::Storage(format!(
            "no permission to read and write {} ({source}): {advice}",
            path.display()
        ));
    }
    RunError::Storage(error.to_string())
}

fn log_recovery(config: &NodeConfig, replicas: usize, report: &RecoveryReport) {
    let path = config.data_dir.display();
    let how = match (report.created, report.clean) {
        (true, _) => "it is new".to_owned(),
        (_, true) => "the node had stopped cleanly".to_owned(),
        _ => format!("the node had not stopped cleanly; {} journal entries were replayed", report.replayed),
    };
    tracing::info!("opened the data directory {path} with {replicas} replicas: {how}");
    if !report.damaged.is_empty() {
        tracing::warn!(damaged = ?report.damaged, "some logs need a repair");
    }
    // The root of a file system has `lost+found`.
    let unknown: Vec<_> = report.unknown.iter().filter(|name| *name != "lost+found").collect();
    if !unknown.is_empty() {
        tracing::warn!(
            ?unknown,
            "{path}/logs has entries that are not logs of this node; they are not deleted"
        );
    }
}

async fn listen(env: &Arc<dyn Env>, addr: &str) -> Result<Box<dyn crate::env::Listener>, RunError> {
    env.listen(addr).await.map_err(cannot_listen(addr))
}

fn cannot_listen(addr: &str) -> impl FnOnce(io::Error) -> RunError {
    |error| RunError::Listen { addr: addr.to_owned(), error }
}

fn store_config(config: &NodeConfig, env: &dyn Env) -> StoreConfig {
    use rand::SeedableRng;
    let mut rng = rand::rngs::StdRng::seed_from_u64(env.fork_seed("directory"));
    let new_directory_id = uuid::Builder::from_random_bytes(rand::RngExt::random(&mut rng)).into_uuid();
    StoreConfig {
        journal_file_bytes: config.journal_file_bytes,
        journal_files_max: config.journal_files_max,
        commit_mode: env.commit_mode(),
        tail_cache_bytes: config.tail_cache_bytes as usize,
        reserved_bytes: config.disk_reserved_bytes,
        dedupe_buffer_bytes: config.log_cleaner_dedupe_buffer_size as usize,
        dedup_keys_max: config.dedup_max_keys,
        open_files_max: descriptors::segment_files(
            env.open_files().map(|(_, limit)| limit),
            config.max_connections,
        ),
        ..StoreConfig::new(config.node_id, new_directory_id)
    }
}

async fn start_raft(
    config: &NodeConfig,
    env: &Arc<dyn Env>,
    cluster: Option<uuid::Uuid>,
    connect: Connect,
) -> Result<RaftHandle, RunError> {
    let dir = config.data_dir.join("raft");
    let raft = RaftConfig {
        cluster,
        heartbeat_ms: config.raft_heartbeat.as_millis() as u64,
        election_min_ms: config.raft_election_min.as_millis() as u64,
        election_max_ms: config.raft_election_max.as_millis() as u64,
        snapshot_entries: config.raft_snapshot_entries as u64,
        fallback_addresses: config
            .form_cluster
            .iter()
            .flat_map(|nodes| nodes.0.iter().map(|(id, addr)| (id.0, addr.to_string())))
            .collect(),
        keep_entries: config.raft_snapshot_entries as u64 / 5,
        log: LogConfig { segment_bytes: config.raft_log_segment_bytes, ..LogConfig::default() },
        metadata_version_max: env.metadata_version_max(),
        upgrade_automatic: config.upgrade_automatic,
        // Until `lifecycle::enter` knows that no other process runs as this node.
        elections_held: true,
        ..RaftConfig::new(config.node_id.0, dir.clone(), env.fork_seed("raft"))
    };
    RaftHandle::start(raft, env.disk(), env.workers(), env.state_store(&dir.join("state")), connect)
        .await
        .map_err(|error| RunError::Raft(error.to_string()))
}

fn serve_peers(
    parts: &Service,
    gate: &RaftGate,
    listener: Box<dyn crate::env::Listener>,
    gateways: InternalListener,
) -> impl Future<Output = ()> + use<> {
    let (Service { broker, shares, controller, links, .. }, context) = (parts, parts.context());
    let service = PeerServer::new(PeerService {
        broker: broker.clone(),
        shares: shares.clone(),
        controller: controller.clone(),
        links: links.clone(),
    })
    .max_decoding_message_size(net::MAX_MESSAGE)
    .max_encoding_message_size(net::MAX_MESSAGE);
    let own = context.clone();
    let service =
        tonic::service::interceptor::InterceptedService::new(service, move |request: tonic::Request<()>| {
            // After a start, the data directory has the cluster's id before the metadata is read.
            let cluster = own.image().cluster_id.or_else(|| own.store.cluster_id());
            net::peers::check_recipient(request.metadata().as_ref(), own.id, cluster)?;
            Ok(request)
        });
    let raft = context.raft.service();
    let gate = gate.clone();
    let guarded =
        tonic::service::interceptor::InterceptedService::new(raft, move |request: tonic::Request<()>| {
            if gate.is_open() {
                Ok(request)
            } else {
                Err(tonic::Status::unavailable("this node has not entered its cluster yet"))
            }
        });
    let router = net::server().add_service(service).add_service(guarded);
    let stopping = context.stopping.clone();
    let (accepting, connections) = peer_listener::start(broker.clone(), listener, gateways);
    async move {
        let serving = router.serve_with_incoming_shutdown(connections, stopping.cancelled());
        let serving = async { tokio::join!(serving, accepting).0 };
        until_stopped(serving, &stopping, "the peer listener ended").await;
    }
}

/// Serves until the node stops. Open requests then get a moment to finish; streams on which clients only wait
/// must not delay the stop.
async fn until_stopped(
    serving: impl Future<Output = Result<(), tonic::transport::Error>>,
    stopping: &CancellationToken,
    ended: &'static str,
) {
    let stopped = async {
        stopping.cancelled().await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        served = serving => if let Err(error) = served {
            tracing::error!(%error, "{ended}");
        },
        () = stopped => {}
    }
}

/// Transfers all leadership, unless no majority is left to agree on that.
async fn stop_cleanly(context: &Arc<Context>, session: &Session, shares: &Shares) {
    let deadline = context.config.shutdown_timeout / HAND_OVER_SHARE;
    tracing::info!("shutting down; transferring leadership");
    let linger = shares.wind_down(deadline).await;
    tokio::select! {
        biased;
        handed_over = tokio::time::timeout(deadline, hand_over(context, session, deadline)) => {
            if handed_over.is_err() {
                tracing::warn!("leadership was not transferred in time");
            } else if !linger.is_zero() {
                tokio::time::sleep(linger).await;
            }
        }
        () = majority::lost(context) => {
            tracing::info!("a majority of the nodes has stopped, so leadership cannot be transferred");
        }
    }
}

async fn hand_over(context: &Arc<Context>, session: &Session, deadline: Duration) {
    if context.raft.is_leader()
        && context.raft.voters().len() > 1
        && let Err(error) = context.transfer_metadata_leadership(None).await
    {
        tracing::warn!(%error, "cannot transfer the metadata leadership");
    }
    if context.image().counted_brokers().count() > 1 && !session.hand_over(deadline).await {
        tracing::warn!("the leadership of partitions was not transferred in time");
    }
}
