//! Requests over Kafka's protocol: `Produce`, one batch of records each, straight to the leader of its partition.
//!
//! ```text
//!  slot ─▶ partition (by key, or in turn) ─▶ its leader ─▶ one pipelined connection per node ─▶ response
//!            ▲                                  │ no longer the leader: metadata again, and once more
//!            └──────────────────────────────────┘
//! ```
//!
//! A batch that a leader certainly did not append is sent again until the request's time is over. If it may
//! have been appended (the connection broke, or a time-out), the request has failed, because a second attempt
//! without a producer id could write it twice.

mod requests;

use super::engine::Slot;
use super::events::Events;
use super::stats::Outcome;
use super::{LoadArgs, topic_args};
use crate::cli::Global;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use kafka_protocol::error::ResponseError;
use requests::{PRODUCE, create_topic, metadata, supported};
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use strandline_client::{Acks, Connector, Credentials, tcp_connector};
use strandline_kafka::requests::{produce, produced};
use strandline_kafka::sasl::ScramMechanism::ScramSha256;
use strandline_kafka::sasl::{Login, Scram};
use strandline_kafka::{Connection, RequestError};
use strandline_record::partition_for_key;
use tokio::io::BufReader;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// Pause before a request is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

const CLIENT_ID: &str = "strandline-bench";
/// Deadline of each step with which a connection is opened.
const OPENING: Duration = Duration::from_secs(5);
const READ_BUFFER_BYTES: usize = 16 << 10;

/// The nodes of a cluster and the leaders of a topic.
#[derive(Debug, Default)]
pub(super) struct TopicMetadata {
    /// Address of each node.
    pub(super) nodes: BTreeMap<i32, String>,
    /// Leader of each partition; -1 while there is none.
    pub(super) leaders: Vec<i32>,
}

/// State that all slots share.
struct Cluster {
    bootstrap: Vec<String>,
    topic: String,
    topic_metadata: RwLock<Arc<TopicMetadata>>,
    connector: Connector,
    is_encrypted: bool,
    credentials: Option<Credentials>,
    /// Open connections by address.
    connections: RwLock<BTreeMap<String, Arc<Connection>>>,
    /// Locked while a connection is opened, so that each address gets only one.
    opening: Mutex<()>,
    /// Time of the last request for metadata. Slots that wait for this lock share its response.
    asked: Mutex<Instant>,
    acks: i16,
    timeout_ms: i32,
    /// Deadline of calls. The engine gives a request up before that, which leaves its connection open.
    deadline: Duration,
    events: Events,
    batch: u64,
}

/// One request in flight.
pub struct KafkaSlot {
    cluster: Arc<Cluster>,
    document: Vec<u8>,
}

/// Connects to the cluster, and creates the topic if it does not exist.
///
/// # Errors
/// No node responds, the login is refused, the versions do not match, or the topic cannot be created.
pub async fn prepare(
    args: &LoadArgs,
    events: Events,
    global: &Global,
    out: Output,
) -> Result<Vec<KafkaSlot>, Failure> {
    let topic = topic_args(args);
    let limit = global.timeout;
    let settings = if args.uses_advertised_addresses {
        global.client_settings()?
    } else {
        global.clone().without_saved_login().client_settings()?
    };
    let tls = settings.tls()?.map(|tls| tls.connector(tcp_connector())).transpose()?;
    let mut cluster = Cluster {
        bootstrap: args.brokers.clone(),
        topic: topic.topic.clone(),
        topic_metadata: RwLock::default(),
        is_encrypted: tls.is_some(),
        connector: tls.unwrap_or_else(tcp_connector),
        credentials: settings.credentials()?,
        connections: RwLock::default(),
        opening: Mutex::default(),
        asked: Mutex::new(Instant::now()),
        acks: match args.acks {
            Acks::All => -1,
            Acks::Leader => 1,
            Acks::None => 0,
        },
        timeout_ms: i32::try_from(limit.as_millis()).unwrap_or(i32::MAX),
        deadline: limit.saturating_mul(2),
        events,
        batch: args.batch,
    };
    let refused = |why: String| Failure::new(Exit::Refused, why);
    let hint = if args.uses_advertised_addresses {
        "the nodes advertise these addresses; publish those ports, or correct advertise.kafka or advertised.listeners on \
         the nodes"
    } else {
        "start a cluster with `strandline dev`, or name its Kafka listeners with --brokers HOST:9092,…"
    };
    let prepared = async {
        let connection = cluster.first(out).await.map_err(|error| match error {
            RequestError::LoginRefused(_) => refused(error.to_string()),
            _ => Failure::new(
                Exit::Unreachable,
                format_args!("no Kafka listener responds at {}: {error}", args.brokers.join(",")),
            )
            .hint(hint),
        })?;
        let versions = connection.negotiate(CLIENT_ID, env!("CARGO_PKG_VERSION"), cluster.deadline).await;
        supported(&versions.map_err(|error| refused(error.to_string()))?).map_err(refused)?;
        create_topic(&connection, &topic, cluster.deadline).await.map_err(refused)?;
        // A new topic's leaders are known a moment later.
        while !cluster.has_leaders() {
            if cluster.refresh().await.is_err() || !cluster.has_leaders() {
                sleep(RETRY_PAUSE).await;
            }
        }
        Ok(())
    };
    timeout(limit, prepared).await.unwrap_or_else(|_| {
        Err(Failure::new(
            Exit::Unreachable,
            format_args!("topic {} has no leaders after {limit:?}", topic.topic),
        ))
    })?;
    let cluster = Arc::new(cluster);
    Ok((0..args.concurrency).map(|_| KafkaSlot { cluster: cluster.clone(), document: Vec::new() }).collect())
}

impl Cluster {
    fn topic_metadata(&self) -> Arc<TopicMetadata> {
        self.topic_metadata.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn has_leaders(&self) -> bool {
        let topic_metadata = self.topic_metadata();
        !topic_metadata.leaders.is_empty()
            && topic_metadata.leaders.iter().all(|leader| topic_metadata.nodes.contains_key(leader))
    }

    /// Returns the connection to an address, and opens one if none works.
    async fn connection(&self, address: &str) -> Result<Arc<Connection>, RequestError> {
        let known = || {
            let connections = self.connections.read().unwrap_or_else(PoisonError::into_inner);
            connections.get(address).filter(|connection| !connection.is_dead()).cloned()
        };
        if let Some(connection) = known() {
            return Ok(connection);
        }
        let _opening = self.opening.lock().await;
        if let Some(connection) = known() {
            return Ok(connection);
        }
        let connection = Arc::new(self.open(address).await?);
        let mut connections = self.connections.write().unwrap_or_else(PoisonError::into_inner);
        connections.insert(address.to_owned(), connection.clone());
        Ok(connection)
    }

    /// Connects and logs in.
    async fn open(&self, address: &str) -> Result<Connection, RequestError> {
        let io = timeout(OPENING, (self.connector)(address.to_owned())).await;
        let io = io
            .unwrap_or_else(|late| Err(late.into()))
            .map_err(|error| RequestError::NotSent(error.to_string()))?;
        let connection =
            Connection::new(BufReader::with_capacity(READ_BUFFER_BYTES, io), CLIENT_ID, tokio::spawn);
        let Some(credentials) = &self.credentials else { return Ok(connection) };
        let password =
            &credentials.secret().map_err(|error| RequestError::LoginRefused(error.to_string()))?;
        #[allow(clippy::disallowed_methods, reason = "a nonce must be unpredictable")]
        let nonce = &format!("{:032x}", rand::random::<u128>());
        let login = match credentials.user() {
            None => Login::Token(password),
            // PLAIN works with either kind of stored credential, but sends the password itself.
            Some(user) if self.is_encrypted => Login::Plain { user, password },
            Some(user) => Login::Scram(Scram { mechanism: ScramSha256, user, password, nonce }),
        };
        connection.log_in(&login, OPENING).await?;
        Ok(connection)
    }

    /// Returns a connection to any node that responds.
    async fn any(&self) -> Result<Arc<Connection>, RequestError> {
        let topic_metadata = self.topic_metadata();
        let mut last = RequestError::NotSent("no address is known".to_owned());
        for address in self.bootstrap.iter().chain(topic_metadata.nodes.values()) {
            match self.connection(address).await {
                Ok(connection) => return Ok(connection),
                Err(error @ RequestError::LoginRefused(_)) => return Err(error),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Opens the first connection. The options for TLS may be meant for gRPC alone, so a listener that responds
    /// only in plain text is used too. It gets no credentials, because it may be an impostor.
    async fn first(&mut self, out: Output) -> Result<Arc<Connection>, RequestError> {
        let why = match self.any().await {
            Err(RequestError::NotSent(why)) if self.is_encrypted => why,
            opened => return opened,
        };
        (self.connector, self.is_encrypted, self.credentials) = (tcp_connector(), false, None);
        if let Ok(connection) = self.any().await
            && connection.negotiate(CLIENT_ID, env!("CARGO_PKG_VERSION"), OPENING).await.is_ok()
        {
            out.remark(&format!(
                "no TLS connection to a Kafka listener ({why}); continuing in plain text, without authentication"
            ));
            return Ok(connection);
        }
        Err(RequestError::NotSent(why))
    }

    /// Requests the metadata, unless another slot has done so since this call began.
    async fn refresh(&self) -> Result<(), String> {
        let called = Instant::now();
        let mut asked = self.asked.lock().await;
        if *asked > called {
            return Ok(());
        }
        let connection = self.any().await.map_err(|error| error.to_string())?;
        let topic_metadata = metadata(&connection, &self.topic, self.deadline).await?;
        *self.topic_metadata.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(topic_metadata);
        *asked = Instant::now();
        Ok(())
    }
}

/// How one attempt ended.
enum Attempt {
    Done(Outcome),
    /// Nothing was appended, and another attempt may succeed.
    Retry,
}

impl KafkaSlot {
    async fn attempt(&mut self, n: u64, topic_metadata: &TopicMetadata) -> Attempt {
        let KafkaSlot { cluster, document } = self;
        let partitions = topic_metadata.leaders.len();
        let key = cluster.events.key(n);
        let partition = match &key {
            Some(key) => partition_for_key(key.as_bytes(), partitions as i32).0 as usize,
            None => (n % partitions as u64) as usize,
        };
        let Some(address) = topic_metadata.nodes.get(&topic_metadata.leaders[partition]) else {
            return Attempt::Retry;
        };
        let Ok(connection) = cluster.connection(address).await else { return Attempt::Retry };
        let batch = requests::batch(&cluster.events, n, cluster.batch, key.as_deref(), document);
        let request = produce(&cluster.topic, partition as i32, cluster.acks, batch)
            .with_timeout_ms(cluster.timeout_ms);
        let code = if cluster.acks == 0 {
            connection.send(PRODUCE, &request, cluster.deadline).await.map(|()| Some(0))
        } else {
            let response = connection.call(PRODUCE, &request, cluster.deadline).await;
            response.map(|response| produced(&response).map(|partition| partition.error_code))
        };
        // The report counts errors by their text, so it has no details.
        let failed = |why: &str| Attempt::Done(Outcome::Failed(why.to_owned()));
        match code {
            Ok(Some(0)) => Attempt::Done(Outcome::Acknowledged),
            Ok(Some(code)) => of_code(code),
            Ok(None) => failed("the response has no partition"),
            Err(RequestError::NotSent(_)) => Attempt::Retry,
            Err(RequestError::Malformed(_)) => failed("the response cannot be decoded"),
            Err(_) => failed("connection lost before the response"),
        }
    }
}

fn of_code(code: i16) -> Attempt {
    use ResponseError as E;
    match ResponseError::try_from_code(code) {
        Some(
            E::NotLeaderOrFollower
            | E::LeaderNotAvailable
            | E::UnknownTopicOrPartition
            | E::NotEnoughReplicas
            | E::KafkaStorageError
            | E::FencedLeaderEpoch
            | E::UnknownLeaderEpoch,
        ) => Attempt::Retry,
        Some(E::ThrottlingQuotaExceeded) => Attempt::Done(Outcome::Refused(None)),
        Some(error) => Attempt::Done(Outcome::Failed(format!("{error:?}"))),
        None => Attempt::Done(Outcome::Failed(format!("error code {code}"))),
    }
}

impl Slot for KafkaSlot {
    async fn send(&mut self, n: u64) -> Outcome {
        loop {
            let topic_metadata = self.cluster.topic_metadata();
            match self.attempt(n, &topic_metadata).await {
                Attempt::Done(outcome) => return outcome,
                // The engine drops this future when the request's time is over.
                Attempt::Retry => {
                    sleep(RETRY_PAUSE).await;
                    let _ = self.cluster.refresh().await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_batches_that_were_certainly_not_appended_are_sent_again() {
        for code in [3, 5, 6, 19, 56, 74, 75] {
            assert!(matches!(of_code(code), Attempt::Retry), "{code}");
        }
        for (code, kind) in
            [(7, "RequestTimedOut"), (20, "NotEnoughReplicasAfterAppend"), (10, "MessageTooLarge")]
        {
            match of_code(code) {
                Attempt::Done(Outcome::Failed(found)) => assert_eq!(found, kind),
                _ => panic!("{code} is final"),
            }
        }
        assert!(matches!(of_code(89), Attempt::Done(Outcome::Refused(None))));
    }
}
