//! A Kafka client's view of the cluster: brokers, topics, partition leaders with their epochs, and one
//! connection per broker, plus another to each group coordinator, as in the Java client.
//!
//! The known leader epoch of a partition never decreases, whatever an outdated broker reports. Metadata is
//! refreshed in the background, one request at a time.

use crate::history::Tp;
use crate::world::ClientWorld;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::Request;
use rand::RngExt;
use rand::rngs::StdRng;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use strandline_kafka::requests::topic_name;
use strandline_kafka::sasl::ScramMechanism::ScramSha256;
use strandline_kafka::sasl::{Login, Scram};
use strandline_kafka::{Connection, RequestError};
use tokio::time::timeout;
use uuid::Uuid;

/// Time limit for connecting, and for the first response.
const OPENING: Duration = Duration::from_secs(2);
/// Deadline of each step of a login.
const LOGIN: Duration = Duration::from_secs(5);
/// Deadline of metadata requests, to which brokers respond without waiting.
const METADATA: Duration = Duration::from_secs(2);
/// Shortest time between two metadata requests.
const PAUSE: Duration = Duration::from_millis(50);

/// Connects and sends `ApiVersions`. If the client has a login, it logs in with a mechanism that follows from
/// the seed and the user.
///
/// # Errors
/// [`RequestError::LoginRefused`], otherwise [`RequestError::NotSent`].
pub async fn open(world: &ClientWorld, address: &str) -> Result<Connection, RequestError> {
    let not_sent = |why: String| RequestError::NotSent(format!("{address}: {why}"));
    let io = match timeout(OPENING, world.net.clone().connect(address.to_owned())).await {
        Ok(io) => io.map_err(|error| not_sent(error.to_string()))?,
        Err(_) => return Err(not_sent("it does not open".to_owned())),
    };
    let connection = Connection::new(io, &world.name, tokio::task::spawn_local);
    connection
        .negotiate("strandline-sim", "1", OPENING)
        .await
        .map_err(|error| not_sent(error.to_string()))?;
    let Some(crate::world::Login { user, password }) = &world.login else { return Ok(connection) };
    let mut rng = world.seed.fork("sasl").fork(user).rng();
    let is_scram = rng.random_bool(0.5);
    let nonce = format!("{:016x}", rng.random::<u64>());
    let login = match is_scram {
        true => Login::Scram(Scram { mechanism: ScramSha256, user, password, nonce: &nonce }),
        false => Login::Plain { user, password },
    };
    match connection.log_in(&login, LOGIN).await {
        Ok(()) => Ok(connection),
        Err(RequestError::LoginRefused(why)) => Err(RequestError::LoginRefused(format!("{address}: {why}"))),
        Err(error) => Err(not_sent(error.to_string())),
    }
}

/// Whether Kafka's clients retry after this error code.
pub fn is_retriable(code: i16) -> bool {
    ResponseError::try_from_code(code).is_some_and(|error| error.is_retriable())
}

/// Purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionPurpose {
    Data,
    Coordination,
    Transactions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    /// `None` if the partition has no leader at the moment.
    pub broker: Option<i32>,
    pub epoch: i32,
}

#[derive(Debug, Default)]
struct MetadataCache {
    /// Addresses by broker id.
    brokers: BTreeMap<i32, String>,
    topics: BTreeMap<Arc<str>, Uuid>,
    names: BTreeMap<Uuid, Arc<str>>,
    leaders: BTreeMap<Tp, Leader>,
}

impl MetadataCache {
    fn learn(&mut self, response: &MetadataResponse) {
        for broker in &response.brokers {
            self.brokers.insert(broker.node_id.0, format!("{}:{}", broker.host, broker.port));
        }
        for topic in response.topics.iter().filter(|topic| topic.error_code == 0) {
            let Some(name) = &topic.name else { continue };
            let name: Arc<str> = Arc::from(&***name);
            self.topics.insert(name.clone(), topic.topic_id);
            self.names.insert(topic.topic_id, name.clone());
            for partition in &topic.partitions {
                let tp = Tp::new(name.clone(), partition.partition_index);
                let broker = Some(partition.leader_id.0).filter(|id| *id >= 0);
                self.follow(tp, Leader { broker, epoch: partition.leader_epoch });
            }
        }
    }

    fn follow(&mut self, tp: Tp, leader: Leader) {
        let known = self.leaders.entry(tp).or_insert(leader);
        if leader.epoch >= known.epoch {
            *known = leader;
        }
    }
}

/// Connection to one address, opened when first needed.
type ConnectionSlot = Rc<tokio::sync::Mutex<Option<Rc<Connection>>>>;

pub struct Cluster {
    world: ClientWorld,
    bootstrap: Vec<String>,
    topics: Vec<String>,
    known: RefCell<MetadataCache>,
    slots: RefCell<BTreeMap<(String, ConnectionPurpose), ConnectionSlot>>,
    refreshing: Cell<bool>,
    rng: RefCell<StdRng>,
}

impl Cluster {
    pub fn new(world: &ClientWorld, bootstrap: &str, topics: &[String]) -> Rc<Cluster> {
        Rc::new(Cluster {
            world: world.clone(),
            bootstrap: bootstrap.split(',').map(str::to_owned).collect(),
            topics: topics.to_vec(),
            known: RefCell::default(),
            slots: RefCell::default(),
            refreshing: Cell::new(false),
            rng: RefCell::new(world.seed.fork("cluster").rng()),
        })
    }

    pub fn world(&self) -> &ClientWorld {
        &self.world
    }

    pub fn leader(&self, tp: &Tp) -> Option<Leader> {
        self.known.borrow().leaders.get(tp).copied()
    }

    pub fn topic_id(&self, topic: &str) -> Option<Uuid> {
        self.known.borrow().topics.get(topic).copied()
    }

    pub fn topic_of(&self, id: Uuid) -> Option<Arc<str>> {
        self.known.borrow().names.get(&id).cloned()
    }

    /// Known partitions of a topic.
    pub fn partitions_of(&self, topic: &str) -> Vec<i32> {
        let known = self.known.borrow();
        known.leaders.keys().filter(|tp| &*tp.topic == topic).map(|tp| tp.partition).collect()
    }

    /// Takes over a leader that a response named (KIP-951).
    pub fn learn_leader(&self, tp: &Tp, broker: i32, epoch: i32) {
        let mut known = self.known.borrow_mut();
        if broker >= 0 && known.brokers.contains_key(&broker) {
            known.follow(tp.clone(), Leader { broker: Some(broker), epoch });
        }
    }

    /// Returns a live connection, opening one if necessary.
    ///
    /// # Errors
    /// As [`open`].
    pub async fn connect(
        &self,
        address: &str,
        purpose: ConnectionPurpose,
    ) -> Result<Rc<Connection>, RequestError> {
        let slot = self.slots.borrow_mut().entry((address.to_owned(), purpose)).or_default().clone();
        let mut slot = slot.lock().await;
        if let Some(connection) = slot.as_ref().filter(|connection| !connection.is_dead()) {
            return Ok(connection.clone());
        }
        *slot = None;
        let connection = Rc::new(open(&self.world, address).await?);
        *slot = Some(connection.clone());
        Ok(connection)
    }

    /// Lets the next request open a new connection. The old one stays open while somebody holds it.
    pub fn forget_connection(&self, address: &str, purpose: ConnectionPurpose) {
        self.slots.borrow_mut().remove(&(address.to_owned(), purpose));
    }

    /// Returns a live connection to this broker.
    ///
    /// # Errors
    /// As [`open`], or the broker is unknown.
    pub async fn broker(&self, id: i32, purpose: ConnectionPurpose) -> Result<Rc<Connection>, RequestError> {
        let address = self.known.borrow().brokers.get(&id).cloned();
        let address = address.ok_or_else(|| RequestError::NotSent(format!("broker {id} is unknown")))?;
        self.connect(&address, purpose).await
    }

    /// Returns a live connection to the leader of a partition, if there is one.
    pub async fn leader_connection(&self, tp: &Tp) -> Option<Rc<Connection>> {
        self.broker(self.leader(tp)?.broker?, ConnectionPurpose::Data).await.ok()
    }

    /// Sends a request to the known brokers in random order until one responds.
    ///
    /// # Errors
    /// The error of the last broker.
    pub async fn call_any_broker<Q: Request>(
        &self,
        version: i16,
        request: &Q,
        within: Duration,
    ) -> Result<Q::Response, RequestError> {
        let mut addresses: Vec<String> = self.known.borrow().brokers.values().cloned().collect();
        addresses.extend(
            self.bootstrap.iter().filter(|one| !addresses.contains(one)).cloned().collect::<Vec<_>>(),
        );
        let first = self.rng.borrow_mut().random_range(0..addresses.len().max(1));
        addresses.rotate_left(first);
        let mut last = RequestError::NotSent("no address is known".to_owned());
        for address in addresses {
            let asked = match self.connect(&address, ConnectionPurpose::Data).await {
                Ok(connection) => connection.call(version, request, within).await,
                Err(error) => Err(error),
            };
            match asked {
                Ok(response) => return Ok(response),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Refreshes metadata in the background, unless a refresh is already running.
    pub fn refresh_soon(self: &Rc<Self>) {
        if self.refreshing.replace(true) {
            return;
        }
        let this = self.clone();
        tokio::task::spawn_local(async move {
            this.refresh().await;
            tokio::time::sleep(PAUSE).await;
            this.refreshing.set(false);
        });
    }

    async fn refresh(&self) {
        let named = |name: &String| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        let request = MetadataRequest::default()
            .with_topics(Some(self.topics.iter().map(named).collect()))
            .with_allow_auto_topic_creation(false);
        match self.call_any_broker(12, &request, METADATA).await {
            Ok(response) => self.known.borrow_mut().learn(&response),
            Err(error) => self.world.recorder.note(&self.world.name, format_args!("metadata: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_with_an_older_leader_epoch_is_ignored() {
        let mut known = MetadataCache::default();
        let tp = Tp::new("t", 0);
        known.follow(tp.clone(), Leader { broker: Some(1), epoch: 4 });
        known.follow(tp.clone(), Leader { broker: Some(2), epoch: 3 });
        assert_eq!(known.leaders[&tp].broker, Some(1));
        known.follow(tp.clone(), Leader { broker: None, epoch: 4 });
        assert_eq!(known.leaders[&tp].broker, None);
        assert!(is_retriable(6) && !is_retriable(45) && !is_retriable(0) && !is_retriable(-7));
    }
}
