//! The client and its options. The state that its parts share is in [`crate::inner`].

mod bootstrap;

use crate::backoff::{Backoff, BackoffPolicy};
use crate::connection::{Connector, Pool};
use crate::decoding::Decoding;
use crate::error::{Error, Result};
use crate::inner::{Clock, Inner, Options};
use crate::isolation::Isolation;
use crate::login::{Credentials, Login};
use crate::metadata::TopicDescription;
use crate::resolve::TopicRequirements;
use crate::tls::{Tls, TlsClient};
use crate::types::bounded;
use crate::unconfirmed::Warn;
use rand::RngExt;
use rand::rngs::StdRng;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A client of one cluster, and the starting point for producers, consumers and administration.
///
/// A client is cheap to clone. Everything created from it shares its connections and its metadata cache.
/// Connections are opened on demand and reopened after a loss.
///
/// ```no_run
/// # async fn run() -> strandline_client::Result<()> {
/// let client = strandline_client::Client::builder().bootstrap("127.0.0.1:7070").connect().await?;
/// let status = client.admin().cluster_status().await?;
/// println!("{} brokers", status.brokers.len());
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
    pub(crate) isolation: Isolation,
    pub(crate) decoding: Decoding,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("bootstrap", &self.inner.options.bootstrap).finish_non_exhaustive()
    }
}

/// Options for a new [`Client`]. Created by [`Client::builder`].
#[must_use]
pub struct ClientBuilder {
    bootstrap: String,
    client_id: String,
    /// `None` for real TCP.
    connector: Option<Connector>,
    tls: Option<Tls>,
    credentials: Option<Credentials>,
    connect_timeout: Duration,
    request_timeout: Duration,
    operation_timeout: Duration,
    metadata_max_age: Duration,
    retry: BackoffPolicy,
    seed: Option<u64>,
    clock: Clock,
    on_unconfirmed_topics: Option<Warn>,
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder").field("bootstrap", &self.bootstrap).finish_non_exhaustive()
    }
}

// This is the only place where the client reads the wall clock; simulations supply their own clock.
#[allow(clippy::disallowed_methods)]
fn system_clock() -> i64 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

impl ClientBuilder {
    /// Sets the addresses of one or more brokers as `host:port`, separated by commas. One reachable broker is
    /// enough to find the others. Default: `127.0.0.1:7070`. A scheme such as `grpc://` is ignored; one such as
    /// `https://` needs [`tls`](Self::tls).
    pub fn bootstrap(mut self, addresses: impl Into<String>) -> Self {
        self.bootstrap = addresses.into();
        self
    }

    /// Sets the name of this application in the brokers' logs and in group descriptions. Default:
    /// `strandline`.
    pub fn client_id(mut self, client_id: impl Into<String>) -> Self {
        self.client_id = client_id.into();
        self
    }

    /// Sets the function that opens connections. Default: [`tcp_connector`](crate::tcp_connector).
    pub fn connector(mut self, connector: Connector) -> Self {
        self.connector = Some(connector);
        self
    }

    /// Encrypts all connections. Default: plain connections.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Logs in with each call. Default: no login, or the certificate of [`tls`](Self::tls). Without `tls`,
    /// others on the way to the cluster can read the login; the client logs a warning then.
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// Sets how long a broker may take to accept a connection. Default: 3 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = bounded(timeout);
        self
    }

    /// Sets how long to wait for the response to one request. After that its outcome counts as unknown.
    /// Default: 10 s.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = bounded(timeout);
        self
    }

    /// Sets how long a call may take including its retries. Default: 30 s. Producers have a
    /// [`delivery_timeout`](crate::ProducerBuilder::delivery_timeout) instead.
    pub fn operation_timeout(mut self, timeout: Duration) -> Self {
        self.operation_timeout = bounded(timeout);
        self
    }

    /// Sets the age at which metadata is refreshed even if no error occurred. Default: 60 s.
    pub fn metadata_max_age(mut self, age: Duration) -> Self {
        self.metadata_max_age = bounded(age);
        self
    }

    /// Sets the first and the maximum delay between retries. Delays double in between, and each is drawn at
    /// random from its upper half. Default: 20 ms and 250 ms.
    pub fn retry_backoff(mut self, first: Duration, max: Duration) -> Self {
        self.retry = BackoffPolicy { first: bounded(first), max: bounded(max) };
        self
    }

    /// Sets the seed for all random choices of this client, which makes tests reproducible. Default: a random
    /// seed.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Sets the clock for records without a timestamp. Default: the system clock.
    pub fn clock(mut self, clock: Clock) -> Self {
        self.clock = clock;
        self
    }

    /// Sets a function that gets the [warning](Client::unconfirmed_metadata) each time that the client takes topics from
    /// a broker that is cut off, before any call uses them. Not part of the stable interface.
    #[doc(hidden)]
    pub fn on_unconfirmed_topics(mut self, warn: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.on_unconfirmed_topics = Some(Arc::new(warn));
        self
    }

    /// Creates the client without connecting to any broker.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if an option is unusable.
    pub fn build(self) -> Result<Client> {
        let may_encrypt = self.tls.is_some() || self.connector.is_some();
        let bootstrap = bootstrap::parse(&self.bootstrap, may_encrypt)?;
        for (what, value) in [
            ("connect_timeout", self.connect_timeout),
            ("request_timeout", self.request_timeout),
            ("operation_timeout", self.operation_timeout),
            ("metadata_max_age", self.metadata_max_age),
            ("the first retry_backoff", self.retry.first),
        ] {
            if value.is_zero() {
                return Err(Error::invalid(format!("{what} must be more than zero")));
            }
        }
        if self.retry.max < self.retry.first {
            return Err(Error::invalid("the maximum retry_backoff is below the first one"));
        }
        let real_network = self.connector.is_none();
        let tls = self.tls.map(TlsClient::new).transpose()?;
        let login = self.credentials.map(Login::new).transpose()?;
        let pool = Pool::new(self.connector, tls, login, self.connect_timeout, &self.client_id);
        let seed = self.seed.unwrap_or_else(|| rand::make_rng::<StdRng>().random());
        Ok(Client {
            inner: Arc::new(Inner::new(
                Options {
                    bootstrap,
                    client_id: self.client_id,
                    request_timeout: self.request_timeout,
                    operation_timeout: self.operation_timeout,
                    metadata_max_age: self.metadata_max_age,
                    retry: self.retry,
                    seed,
                    real_network,
                    on_unconfirmed_topics: self.on_unconfirmed_topics,
                },
                pool,
                self.clock,
            )),
            isolation: Isolation::default(),
            decoding: Decoding::default(),
        })
    }

    /// Creates the client and fetches the cluster's metadata, so that a wrong address is noticed at once.
    ///
    /// # Errors
    /// Returns the errors of [`build`](Self::build), and
    /// [`ErrorKind::Connection`](crate::ErrorKind::Connection) or the last broker error if no broker responded
    /// within the operation time-out.
    pub async fn connect(self) -> Result<Client> {
        let client = self.build()?;
        client.reach().await?;
        Ok(client)
    }
}

impl Client {
    /// Returns a copy for use in another runtime, if that is possible.
    pub(crate) fn for_new_runtime(&self) -> Option<Client> {
        Some(Client { inner: Arc::new(self.inner.for_new_runtime()?), ..self.clone() })
    }

    /// Fetches the cluster's metadata, with retries. [`ClientBuilder::connect`] does this for a new client.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Connection`](crate::ErrorKind::Connection) or the last broker error if no broker responded
    /// within the operation time-out.
    pub async fn reach(&self) -> Result<()> {
        let inner = &self.inner;
        let deadline = Instant::now() + inner.options.operation_timeout;
        let mut backoff = Backoff::new(inner.options.retry);
        loop {
            match tokio::time::timeout_at(deadline, inner.refresh(&[])).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => inner.pause(&mut backoff, deadline, error).await?,
                Err(_) => return Err(Error::connection("no broker returned the cluster's metadata in time")),
            }
        }
    }

    /// Returns the error because of which this client, or a producer or consumer of it, tries something again and
    /// again at the moment, with the time since the first attempt failed. Examples are a partition without a leader
    /// and a full disk. Programs can show it to users who wait.
    pub fn retry_cause(&self) -> Option<(Duration, Error)> {
        self.inner.retry_cause()
    }

    /// Returns the options for a new client.
    pub fn builder() -> ClientBuilder {
        ClientBuilder {
            bootstrap: "127.0.0.1:7070".into(),
            client_id: "strandline".into(),
            connector: None,
            tls: None,
            credentials: None,
            connect_timeout: Duration::from_secs(3),
            request_timeout: Duration::from_secs(10),
            operation_timeout: Duration::from_secs(30),
            metadata_max_age: Duration::from_secs(60),
            retry: BackoffPolicy { first: Duration::from_millis(20), max: Duration::from_millis(250) },
            seed: None,
            clock: Arc::new(system_clock),
            on_unconfirmed_topics: None,
        }
    }

    /// Returns the partitions and leaders of a topic. They come from the cache if they are younger than
    /// [`metadata_max_age`](ClientBuilder::metadata_max_age), or if no broker responds.
    ///
    /// # Errors
    /// Returns `UNKNOWN_TOPIC_OR_PARTITION` if the topic does not exist (after 2 s, as it may have been
    /// created a moment ago), and the last error if no broker responds within the operation time-out.
    pub async fn topic(&self, name: &str) -> Result<Arc<TopicDescription>> {
        self.inner.topic(name, false).await
    }

    /// Like [`topic`](Self::topic), but asks the cluster again if the cached topic lacks the partition.
    ///
    /// # Errors
    /// In addition to the errors of `topic`, returns one with [`Reason::UnknownPartition`](crate::Reason).
    pub async fn topic_with_partition(&self, name: &str, partition: i32) -> Result<Arc<TopicDescription>> {
        self.inner.resolve(name, TopicRequirements::partition(partition)).await
    }

    /// Returns a topic from the cache, without asking a broker.
    pub fn known_topic(&self, name: &str) -> Option<Arc<TopicDescription>> {
        self.inner.metadata.lock().topic(name)
    }

    /// Refreshes the metadata of all topics in use.
    ///
    /// # Errors
    /// Returns the last error if no broker responds. This call does not retry beyond asking each known broker
    /// once.
    pub async fn refresh(&self) -> Result<()> {
        self.inner.refresh(&[]).await
    }

    /// Returns the time of the client's [clock](ClientBuilder::clock) in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> i64 {
        (self.inner.clock)()
    }

    /// Returns a seed derived from the client's own [seed](ClientBuilder::seed).
    pub fn fork_seed(&self) -> u64 {
        self.inner.fork_rng().random()
    }

    /// Returns the id of the cluster, or an empty string before the first response.
    pub fn cluster_id(&self) -> String {
        self.inner.metadata.lock().cluster_id().to_owned()
    }
}
