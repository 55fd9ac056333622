//! State that all requests share.

use crate::config::{GatewayConfig, ServeError};
use crate::extension::GatewayExtension;
use crate::http::access::{self, Access};
use crate::http::admission::Admission;
use crate::http::declaration::Policies;
use crate::http::decompression::Decompression;
use crate::http::extract::WriteRequest;
use crate::http::idempotency::IdempotencyCache;
use crate::http::instances::Instances;
use crate::http::problem::Problem;
use crate::http::readiness::Readiness;
use crate::http::registry::SchemaIdCache;
use crate::live::{Live, Meters};
use crate::private_producers::PrivateProducers;
use crate::reporter::Reporter;
use crate::shared_producers::SharedProducers;
use axum::http::{HeaderMap, StatusCode};
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_client::{Client, ErrorCode, NewTopic, Reason, TopicDescription};
use strandline_limits::Bottlenecks;
use strandline_metrics::Source;
use tokio::sync::{Mutex, Semaphore};

/// The state of one gateway.
#[derive(Debug)]
pub struct App {
    /// The configuration.
    pub config: GatewayConfig,
    /// Client with the gateway's own permissions, for work that is not one caller's. Handlers use [`App::client()`].
    pub own_client: Client,
    pub(crate) shared_producers: SharedProducers,
    pub(crate) private_producers: PrivateProducers,
    pub(crate) transactional_producers: PrivateProducers,
    pub(crate) admission: Admission,
    pub(crate) reporter: Reporter,
    pub(crate) access: Access,
    /// Set when the router is built.
    pub(crate) policies: OnceLock<Policies>,
    pub(crate) idempotency: Arc<IdempotencyCache>,
    pub(crate) instances: Instances,
    pub(crate) readiness: Readiness,
    pub(crate) decompression: Decompression,
    pub(crate) meters: Arc<Meters>,
    pub(crate) live: Arc<Live>,
    pub(crate) host: Host,
    pub(crate) scraping: Mutex<()>,
    /// Held while a list of schemas with their texts is built, which may be large.
    pub(crate) listing_schemas: Mutex<()>,
    pub(crate) id_cache: SchemaIdCache,
    /// Limits the number of connections.
    pub(crate) connections: Arc<Semaphore>,
    default_topic: Arc<str>,
    /// Whether the default topic existed at the last check.
    default_exists: AtomicBool,
    creating: Mutex<()>,
}

/// Services of the surrounding process for the gateway.
#[derive(Debug, Default)]
pub struct Host {
    /// Metrics to show at `/metrics` in addition to those of the gateway.
    pub sources: Vec<Arc<dyn Source>>,
    /// Makes the span of a request a child of the trace context in its headers. Without it, each request
    /// starts a trace.
    pub adopt: Option<fn(&tracing::Span, &HeaderMap)>,
    /// Additional routes and background work.
    pub extensions: Vec<Arc<dyn GatewayExtension>>,
    /// The node in this process, if there is one.
    pub node: Option<Arc<dyn OwnNode>>,
    /// Whether to sample the cluster's traffic while no dashboard is open, so that its charts begin with a history.
    pub keeps_history: bool,
}

/// The node in the same process as a gateway.
pub trait OwnNode: Debug + Send + Sync {
    /// Whether the node serves and its replicas have caught up.
    fn in_sync(&self) -> bool;

    /// Index of the last change in the node's metadata. With it, the gateway repeats responses that cannot have
    /// changed.
    fn metadata_index(&self) -> Option<u64> {
        None
    }

    /// Whether the node is cut off from a cluster that may be working without it.
    fn is_cut_off(&self) -> bool {
        false
    }

    /// Reports that the response for an `Idempotency-Key` was dropped within its window.
    fn response_evicted(&self) {}

    /// The node's record of limits that have held clients back. `None` until the node has started.
    fn bottlenecks(&self) -> Option<&Bottlenecks> {
        None
    }

    /// The configuration keys of this release. Nodes report only the values that differ from the defaults.
    fn config_keys(&self) -> Vec<ConfigKey> {
        Vec::new()
    }
}

/// A configuration key of nodes.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConfigKey {
    /// The name, such as `listen.http`.
    pub name: &'static str,
    /// The default as text; empty if there is none.
    pub default: String,
    /// The description, as one line.
    pub documentation: &'static str,
}

impl ConfigKey {
    /// Describes a key.
    pub fn new(name: &'static str, default: String, documentation: &'static str) -> ConfigKey {
        ConfigKey { name, default, documentation }
    }
}

/// The state of every route.
pub type AppState = Arc<App>;

/// Time for which a batch that is not full waits for records of other requests.
const LINGER: Duration = Duration::from_millis(1);
/// Maximum length of a topic name, as in Kafka.
const MAX_TOPIC_NAME: usize = 249;

impl App {
    /// Creates a gateway on the current Tokio runtime. It does not contact the cluster yet.
    ///
    /// # Errors
    /// [`ServeError::Config`].
    pub fn new(config: GatewayConfig, client: Client, host: Host) -> Result<AppState, ServeError> {
        if let Some(problem) = config.problem() {
            return Err(ServeError::Config(problem));
        }
        // Large enough for all admitted bytes with the overhead per record: writes are refused by admission
        // control instead of waiting for buffer space.
        let buffer = config.max_inflight_bytes.saturating_mul(2).clamp(32 << 20, 1 << 30);
        let builder =
            client.producer().linger(LINGER).buffer_bytes(buffer).delivery_timeout(config.request_timeout);
        let shared_producers =
            SharedProducers::new(builder.clone()).map_err(|error| ServeError::Config(error.to_string()))?;
        let meters = Arc::new(Meters::default());
        let reporter = Reporter::new(host.node.clone());
        let admission = Admission::new(&config).reporting_to(reporter.clone());
        let decompression = Decompression::new(&config, admission.responses.clone(), reporter.clone());
        Ok(Arc::new(App {
            private_producers: PrivateProducers::new(
                builder.clone(),
                config.request_timeout,
                reporter.clone(),
            ),
            transactional_producers: PrivateProducers::new(builder, config.request_timeout, reporter.clone()),
            admission,
            access: Access::new(config.access),
            policies: OnceLock::new(),
            idempotency: Arc::new(
                IdempotencyCache::new(config.idempotency_window, config.idempotency_max_keys)
                    .reporting_to(host.node.clone()),
            ),
            instances: Instances::new(config.max_consumers, config.consumer_idle, reporter.clone()),
            readiness: Readiness::default(),
            decompression,
            live: Live::new(client.clone(), meters.clone(), host.extensions.clone()),
            meters,
            host,
            scraping: Mutex::new(()),
            listing_schemas: Mutex::new(()),
            id_cache: SchemaIdCache::default(),
            connections: Arc::new(Semaphore::new(config.max_connections)),
            default_topic: config.default_topic.as_str().into(),
            default_exists: AtomicBool::new(false),
            creating: Mutex::new(()),
            config,
            own_client: client,
            shared_producers,
            reporter,
        }))
    }

    /// A gateway whose connections to the cluster are refused.
    #[cfg(test)]
    pub(crate) fn without_cluster() -> AppState {
        let refuse: strandline_client::Connector =
            Arc::new(|_| Box::pin(async { Err(std::io::ErrorKind::ConnectionRefused.into()) }));
        let client = Client::builder().bootstrap("127.0.0.1:1").seed(7).connector(refuse).build().unwrap();
        App::new(GatewayConfig::default(), client, Host::default()).unwrap()
    }

    /// The client for the request of this task: the nodes allow each call only if the request's caller may make it.
    /// In a task without a request, every call is refused.
    pub fn client(&self) -> Client {
        access::client(self)
    }

    pub(crate) fn policies(&self) -> &Policies {
        self.policies.get().expect("the router is built before the first request")
    }

    /// Counts the `bytes` into which a request's body has grown among the bytes in flight. Half of that limit counts at
    /// most, so that a large request is admitted by a gateway that is not idle.
    ///
    /// # Errors
    /// 429 with the time to wait.
    pub fn count_expansion(&self, request: &mut WriteRequest, bytes: usize) -> Result<(), Problem> {
        self.admission.grow(&mut request.permit, bytes.min(self.config.max_inflight_bytes / 2))
    }

    /// Topic of requests that do not name one.
    pub fn default_topic(&self) -> &Arc<str> {
        &self.default_topic
    }

    /// Looks up a topic. Creates the default topic if it does not exist.
    ///
    /// # Errors
    /// 400 for an invalid name, 403 if the caller may not use the topic, 404 for an unknown one, or the error
    /// of the cluster. Nothing was written.
    pub async fn topic(&self, name: &str) -> Result<Arc<TopicDescription>, Problem> {
        check_topic_name(name)?;
        access::topic(name).await?;
        if let Some(topic) = self.own_client.known_topic(name) {
            return Ok(topic);
        }
        if name == &*self.default_topic && !self.default_exists.load(Ordering::Acquire) {
            self.create_default().await?;
        }
        match self.own_client.admin().describe_topic(name).await {
            Ok(topic) => Ok(Arc::new(topic)),
            Err(error) => Err(Problem::from(error)),
        }
    }

    /// Checks that a topic has a partition, which may have been added since the gateway looked the topic up.
    ///
    /// # Errors
    /// Those of [`topic`](Self::topic), and 404 for an unknown partition.
    pub(crate) async fn check_partition(&self, name: &str, partition: i32) -> Result<(), Problem> {
        self.topic(name).await?;
        match self.own_client.topic_with_partition(name, partition).await {
            Ok(_) => Ok(()),
            Err(error) if error.reason() == Some(Reason::UnknownPartition) => {
                Err(Problem::new(axum::http::StatusCode::NOT_FOUND, "unknown-partition", error.to_string()))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn create_default(&self) -> Result<(), Problem> {
        let _one_at_a_time = self.creating.lock().await;
        if self.default_exists.load(Ordering::Acquire) {
            return Ok(());
        }
        match self.own_client.admin().describe_topic(&self.default_topic).await {
            Ok(_) => {
                self.default_exists.store(true, Ordering::Release);
                return Ok(());
            }
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {}
            Err(error) => return Err(Problem::from(error).may_have_happened(false)),
        }
        access::may_create(&self.default_topic).await?;
        match self.client().admin().create_topic(NewTopic::new(&*self.default_topic)).await {
            Ok(_) => tracing::info!(topic = %self.default_topic, "default topic created"),
            Err(error) if error.code() == Some(ErrorCode::TopicExists) => {}
            // The topic may have been created after all, which is harmless. No record has been written.
            Err(error) => {
                return Err(Problem::from(error)
                    .may_have_happened(false)
                    .hint("the default topic could not be created; try again in a moment"));
            }
        }
        // Waits until the nodes know the topic.
        self.own_client.topic(&self.default_topic).await.map_err(Problem::from)?;
        self.default_exists.store(true, Ordering::Release);
        Ok(())
    }

    /// Called when a write found that the topic does not exist. If it is the default topic, the next request
    /// creates it again.
    pub(crate) fn topic_is_gone(&self, name: &str) {
        if name == &*self.default_topic {
            self.default_exists.store(false, Ordering::Release);
        }
    }
}

/// Whether a topic may have this name, by Kafka's rules: letters, digits, `.`, `_` and `-`.
pub fn is_topic_name(name: &str) -> bool {
    let allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'-');
    (1..=MAX_TOPIC_NAME).contains(&name.len()) && !matches!(name, "." | "..") && name.bytes().all(allowed)
}

/// Checks a topic name.
///
/// # Errors
/// 400 if the name is invalid.
pub(crate) fn check_topic_name(name: &str) -> Result<(), Problem> {
    if !is_topic_name(name) {
        let detail = format!("invalid topic name {name:?}");
        return Err(Problem::new(StatusCode::BAD_REQUEST, "invalid-topic", detail)
            .hint("use 1 to 249 letters, digits, '.', '_' and '-'"));
    }
    Ok(())
}
