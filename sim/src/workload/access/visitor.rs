//! A client that acts as different guests and records which requests are served.
//!
//! It keeps its connections and streams while the permissions of their users change, because a node must not
//! continue with permissions that it checked earlier.

use super::{Addresses, ClientSettings};
use crate::history::{AccessDecision, Acks, EventKind, Outcome, Permission, Session, Tp};
use crate::workload::kafka::open;
use crate::workload::produce::value_of;
use crate::workload::{Signal, outcome_of};
use crate::world::{ClientWorld, Login};
use bytes::Bytes;
use kafka_protocol::error::ResponseError::TopicAuthorizationFailed;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{
    AutoOffsetReset, Client, Consumer, Error, ErrorCode, ErrorKind, OffsetSpec, Producer, Record,
    TopicPartition,
};
use strandline_kafka::requests::{self, produced};
use strandline_kafka::{Connection, RequestError};

/// Most SDK clients that a visitor keeps, one for each guest and password.
const SDK_CLIENTS: usize = 3;
/// Time limit for writing or reading a record through the SDK.
const SDK_DEADLINE: Duration = Duration::from_secs(5);
const KAFKA_DEADLINE: Duration = Duration::from_secs(3);
/// All requests concern this partition of the topic.
const PARTITION: i32 = 0;

/// A guest, as which the visitor has logged in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guest {
    pub login: Login,
    /// Number of the password.
    pub password: u32,
}

struct SdkClient {
    guest: Guest,
    producer: Producer,
    /// Created for the first read, and again after an error.
    consumer: Option<Consumer>,
    client: Client,
}

struct KafkaClient {
    guest: Guest,
    connection: Connection,
}

pub struct Visitor {
    world: ClientWorld,
    session: Session,
    bootstrap: Addresses,
    tp: Tp,
    rng: StdRng,
    /// The most recently used is last.
    sdk: VecDeque<SdkClient>,
    kafka: Option<KafkaClient>,
}

pub async fn visit(world: ClientWorld, client_settings: ClientSettings, stop: Signal) {
    let ClientSettings { bootstrap, topic, directory, pause } = client_settings;
    let mut visitor = Visitor::new(world, bootstrap, topic);
    while !stop.is_set() {
        tokio::time::sleep(pause.mul_f64(visitor.rng.random_range(0.0..2.0))).await;
        let Some((login, password)) = directory.pick(&mut visitor.rng) else { continue };
        let guest = Guest { login, password };
        let permission = if visitor.rng.random_bool(0.5) { Permission::Read } else { Permission::Write };
        match visitor.rng.random_bool(0.5) {
            true => visitor.ask_sdk(guest, permission).await,
            false => visitor.ask_kafka(guest, permission).await,
        }
    }
    visitor.leave().await;
}

impl Visitor {
    pub fn new(world: ClientWorld, bootstrap: Addresses, topic: Arc<str>) -> Visitor {
        Visitor {
            session: world.recorder.new_session(),
            bootstrap,
            tp: Tp::new(topic, PARTITION),
            rng: world.seed.fork("visitor").rng(),
            sdk: VecDeque::new(),
            kafka: None,
            world,
        }
    }

    /// Closes the producers and ends the session.
    pub async fn leave(&mut self) {
        for sdk in std::mem::take(&mut self.sdk) {
            if let Err(error) = sdk.producer.close().await {
                self.world.recorder.note(&self.world.name, format_args!("close: {error}"));
            }
        }
        self.record(EventKind::Gone { session: self.session });
    }

    fn record(&self, kind: EventKind) {
        self.world.recorder.record(&self.world.name, kind);
    }

    /// Records the start of a request and returns its number.
    fn request(&self, guest: &Guest, permission: Permission) -> u64 {
        let session = self.session;
        let request = self.world.recorder.new_call();
        let user = guest.login.user.clone();
        let password = guest.password;
        self.record(EventKind::AccessRequest { session, request, user, password, right: permission });
        request
    }

    fn record_response(&self, request: u64, response: AccessDecision) {
        self.record(EventKind::AccessAnswer { session: self.session, request, answer: response });
    }

    pub async fn ask_sdk(&mut self, guest: Guest, permission: Permission) {
        let known = self.sdk.iter().position(|known| known.guest == guest);
        let known = known.and_then(|known| self.sdk.remove(known));
        let is_reused = known.is_some();
        let mut sdk = known.unwrap_or_else(|| self.sdk_client(guest));
        let request = self.request(&sdk.guest, permission);
        let mut response = self.read_or_write(&mut sdk, permission).await;
        if is_reused && matches!(response, AccessDecision::LoginRefused(_) | AccessDecision::Denied(_)) {
            // A client reports refusals that it got between two requests with the next one. Only that of a
            // new client is certainly the response to this request.
            sdk = self.sdk_client(sdk.guest);
            response = self.read_or_write(&mut sdk, permission).await;
        }
        self.record_response(request, response);
        self.sdk.push_back(sdk);
        if self.sdk.len() > SDK_CLIENTS {
            self.sdk.pop_front();
        }
    }

    async fn read_or_write(&self, sdk: &mut SdkClient, permission: Permission) -> AccessDecision {
        match permission {
            Permission::Read => self.read(sdk).await,
            Permission::Write => self.write(sdk).await,
        }
    }

    fn sdk_client(&self, guest: Guest) -> SdkClient {
        let client = self.world.logged_in_as(guest.login.clone()).sdk(&self.bootstrap.grpc).build();
        let client = client.expect("the options are usable");
        let producer = client.producer().idempotent(false).delivery_timeout(SDK_DEADLINE).build();
        SdkClient { guest, producer: producer.expect("the options are usable"), consumer: None, client }
    }

    async fn write(&self, sdk: &SdkClient) -> AccessDecision {
        let session = self.session;
        let attempt = self.world.recorder.new_attempt();
        let tp = self.tp.clone();
        let record = Record::to(&*tp.topic).partition(tp.partition).value(value_of(attempt, 20));
        let acks = Acks::All;
        let idempotent = false;
        let once = true;
        self.record(EventKind::Send { session, attempt, tp, acks, idempotent, once, key: None });
        let written = sdk.producer.send_and_wait(record).await;
        let (outcome, response) = match written {
            Ok(written) => (Outcome::Acknowledged(written.offset), AccessDecision::Served),
            Err(error) => (outcome_of(&error), refusal(&error)),
        };
        self.record(EventKind::Sent { session, attempt, outcome });
        response
    }

    /// Reads the first records of the partition.
    async fn read(&self, sdk: &mut SdkClient) -> AccessDecision {
        let tp = TopicPartition::new(&*self.tp.topic, self.tp.partition);
        let mut consumer = match sdk.consumer.take() {
            Some(consumer) => consumer,
            None => {
                let consumer = sdk.client.consumer().auto_offset_reset(AutoOffsetReset::Earliest).build();
                let consumer = consumer.expect("the options are usable");
                consumer.assign(vec![tp.clone()]).expect("a consumer without a group may assign");
                consumer
            }
        };
        // Drops records that were fetched before, so that a new request is needed.
        consumer.seek(&tp, OffsetSpec::Offset(0)).expect("the partition is assigned");
        match consumer.poll(1, SDK_DEADLINE).await {
            Ok(records) => {
                sdk.consumer = Some(consumer);
                match records.is_empty() {
                    true => AccessDecision::Unknown("no records".to_owned()),
                    false => AccessDecision::Served,
                }
            }
            Err(error) => refusal(&error),
        }
    }

    async fn ask_kafka(&mut self, guest: Guest, permission: Permission) {
        let reusable = self.kafka.take().filter(|known| !known.connection.is_dead());
        let reusable = reusable.filter(|_| self.rng.random_bool(0.7));
        let (kafka, request) = match reusable {
            Some(kafka) => {
                let request = self.request(&kafka.guest, permission);
                (kafka, request)
            }
            None => {
                let request = self.request(&guest, permission);
                let addresses: Vec<&str> = self.bootstrap.kafka.split(',').collect();
                let address = addresses[self.rng.random_range(0..addresses.len())];
                let world = self.world.logged_in_as(guest.login.clone());
                match open(&world, address).await {
                    Ok(connection) => (KafkaClient { guest, connection }, request),
                    Err(RequestError::LoginRefused(why)) => {
                        return self.record_response(request, AccessDecision::LoginRefused(why));
                    }
                    Err(error) => {
                        return self.record_response(request, AccessDecision::Unknown(error.to_string()));
                    }
                }
            }
        };
        let code = match permission {
            Permission::Read => fetch(&kafka.connection, &self.tp).await,
            Permission::Write => produce_nothing(&kafka.connection, &self.tp).await,
        };
        let response = match code {
            Ok(Some(code)) if code == TopicAuthorizationFailed.code() => {
                AccessDecision::Denied(format!("code {code}"))
            }
            // Any other code comes after the permission check.
            Ok(Some(_)) => AccessDecision::Served,
            Ok(None) => AccessDecision::Unknown("an empty response".to_owned()),
            Err(error) => AccessDecision::Unknown(error.to_string()),
        };
        self.record_response(request, response);
        self.kafka = Some(kafka);
    }
}

/// Interprets an error of the SDK.
fn refusal(error: &Error) -> AccessDecision {
    match (error.kind(), error.code()) {
        (ErrorKind::Authentication, _) => AccessDecision::LoginRefused(error.to_string()),
        (_, Some(ErrorCode::AccessDenied)) => AccessDecision::Denied(error.to_string()),
        _ => AccessDecision::Unknown(error.to_string()),
    }
}

/// Returns the error code for the partition.
async fn fetch(connection: &Connection, tp: &Tp) -> Result<Option<i16>, RequestError> {
    let mut request = requests::fetch(&tp.topic, tp.partition, 0).with_min_bytes(0).with_max_bytes(1);
    request.topics[0].partitions[0].partition_max_bytes = 1;
    let response = connection.call(12, &request, KAFKA_DEADLINE).await?;
    Ok(response.responses.first().and_then(|topic| Some(topic.partitions.first()?.error_code)))
}

/// Sends a produce request without records, which is refused after the permission check.
async fn produce_nothing(connection: &Connection, tp: &Tp) -> Result<Option<i16>, RequestError> {
    let request = requests::produce(&tp.topic, tp.partition, 1, Bytes::new()).with_timeout_ms(1_000);
    let response = connection.call(9, &request, KAFKA_DEADLINE).await?;
    Ok(produced(&response).map(|partition| partition.error_code))
}
