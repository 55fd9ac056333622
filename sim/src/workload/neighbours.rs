//! Clients that flood, stall or misbehave, and a newcomer that must be served beside them.
//!
//! They work on topics of their own, and their records are not in the history. Each runs until its signal is set, and
//! then drops its connections.

use super::Signal;
use super::kafka::{ProducerIdentity, RecordContent, encode, open};
use crate::harness::controls::host;
use crate::world::{ClientSoftware, ClientWorld, GRPC_PORT, KAFKA_PORT, software};
use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::messages::InitProducerIdRequest;
use kafka_protocol::protocol::{Request, StrBytes};
use std::cell::Cell;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;
use strandline_client::{Acks, Record};
use strandline_kafka::{frame, requests};
use strandline_record::Compression;
use tokio::io::AsyncWriteExt;
use tokio::time::sleep;

const PRODUCE_VERSION: i16 = 9;
const FETCH_VERSION: i16 = 11;
const INIT_PRODUCER_ID_VERSION: i16 = 4;
/// The longest timeout that a node grants a produce request.
const PRODUCE_TIMEOUT: Duration = Duration::from_secs(120);
/// Pause before a client connects again.
const RECONNECT: Duration = Duration::from_millis(200);

/// The protocol and the size of a neighbour's writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// Below the 64 KiB from which a node treats a write as large.
    SmallKafka,
    LargeKafka,
    LargeSdk,
}

impl RequestKind {
    pub const ALL: [RequestKind; 3] =
        [RequestKind::SmallKafka, RequestKind::LargeKafka, RequestKind::LargeSdk];

    fn bytes(self) -> usize {
        match self {
            RequestKind::SmallKafka => 50_000,
            RequestKind::LargeKafka | RequestKind::LargeSdk => 250_000,
        }
    }
}

/// A client that writes to a topic as fast as the node reads, and ignores the responses.
#[derive(Clone, Debug)]
pub struct BulkWriter {
    pub leader: u64,
    pub topic: String,
    /// A Kafka request has a batch for each of them, and the SDK writes to them in turn.
    pub partitions: i32,
    pub acks: Acks,
    pub requests: RequestKind,
    pub connections: usize,
    /// Bytes after which a connection stops writing. It stays open.
    pub bytes_per_connection: usize,
}

impl BulkWriter {
    pub fn software(self, stop: Signal) -> ClientSoftware {
        until_stopped(stop, async move |world| {
            join_all((0..self.connections).map(|_| self.write(&world))).await;
        })
    }

    async fn write(&self, world: &ClientWorld) {
        let count = self.bytes_per_connection / self.requests.bytes();
        match self.requests {
            RequestKind::SmallKafka | RequestKind::LargeKafka => self.write_with_kafka(world, count).await,
            RequestKind::LargeSdk => self.write_with_sdk(world, count).await,
        }
    }

    async fn write_with_kafka(&self, world: &ClientWorld, count: usize) {
        let acks = match self.acks {
            Acks::All => -1,
            Acks::Leader => 1,
            Acks::None => 0,
        };
        let value = vec![b'n'; self.requests.bytes() / self.partitions as usize];
        let mut request = requests::produce(&self.topic, 0, acks, batch_of(world, &value, None));
        let batches = &mut request.topic_data[0].partition_data;
        for partition in 1..self.partitions {
            batches.push(batches[0].clone().with_index(partition));
        }
        request.timeout_ms = PRODUCE_TIMEOUT.as_millis() as i32;
        send_without_reading(world, self.leader, frame_of(world, PRODUCE_VERSION, &request), count).await;
    }

    async fn write_with_sdk(&self, world: &ClientWorld, count: usize) {
        let bootstrap = format!("{}:{GRPC_PORT}", host(self.leader));
        let client = world.sdk(&bootstrap).build().expect("the options are usable");
        let builder = client.producer().acks(self.acks).idempotent(false).buffer_bytes(2 << 20);
        let producer = builder.build().expect("the options are usable");
        let value = Bytes::from(vec![b'n'; self.requests.bytes()]);
        for partition in (0..self.partitions).cycle().take(count) {
            let record = Record::to(self.topic.as_str()).partition(partition).value(value.clone());
            // The outcomes of a neighbour's writes are not judged.
            let _ = producer.send(record).await;
            sleep(Duration::from_millis(1)).await;
        }
        pending().await
    }
}

/// Returns a client that fetches partition 0 of `topic` on more and more connections, and reads no response.
pub fn stalled_reader(leader: u64, topic: &'static str, stop: Signal) -> ClientSoftware {
    const CONNECTIONS: u32 = 24;
    const OPENS_EVERY: Duration = Duration::from_millis(400);
    const FETCHES_PER_CONNECTION: usize = 4;
    until_stopped(stop, async move |world| {
        let world = &world;
        let fetch = &frame_of(world, FETCH_VERSION, &requests::fetch(topic, 0, 0));
        let connections = (0..CONNECTIONS).map(|number| async move {
            sleep(OPENS_EVERY * number).await;
            send_without_reading(world, leader, fetch.clone(), FETCHES_PER_CONNECTION).await;
        });
        join_all(connections).await;
    })
}

/// Returns a client that makes a new idempotent producer for each record. It ends after more producers than a partition
/// remembers, or when the node closes its connection.
pub fn producer_churn(leader: u64, topic: &'static str, stop: Signal) -> ClientSoftware {
    const PRODUCERS: i64 = 52_000;
    const PRODUCERS_AT_ONCE: i64 = 500;
    /// The ids are made up, because a Raft entry for each would take minutes to simulate.
    const FIRST_ID: i64 = 1 << 40;
    until_stopped(stop, async move |world| {
        let Ok(connection) = open(&world, &kafka_address(leader)).await else { return };
        for round in 0..PRODUCERS / PRODUCERS_AT_ONCE {
            let mut request = requests::produce(topic, 0, -1, Bytes::new());
            let batches = &mut request.topic_data[0].partition_data;
            let empty = batches.remove(0);
            for number in 0..PRODUCERS_AT_ONCE {
                let identity =
                    ProducerIdentity { id: FIRST_ID + round * PRODUCERS_AT_ONCE + number, epoch: 0 };
                batches.push(empty.clone().with_records(Some(batch_of(&world, b"n", Some(identity)))));
            }
            if connection.begin(PRODUCE_VERSION, &request, PRODUCE_TIMEOUT).await.is_err() {
                return;
            }
        }
    })
}

/// A modest client that starts a new idempotent producer now and then, as each deployment of an application does.
/// It talks to the leader only, because a node that does not respond would delay it without any neighbour. Clones share
/// its state.
#[derive(Clone, Debug, Default)]
pub struct Newcomer(Rc<Cell<FirstWrites>>);

#[derive(Clone, Copy, Debug, Default)]
struct FirstWrites {
    /// Start of the write that is not acknowledged yet.
    pending_since_us: Option<u64>,
    longest_us: u64,
}

impl Newcomer {
    const PAUSE: Duration = Duration::from_millis(500);

    pub fn software(&self, leader: u64, topic: &'static str, stop: Signal) -> ClientSoftware {
        let newcomer = self.clone();
        until_stopped(stop, async move |world| newcomer.write(&world, leader, topic).await)
    }

    /// The longest time that a producer has needed for its first record. It repeats a failed write.
    pub fn longest_wait(&self, now_us: u64) -> Duration {
        let FirstWrites { pending_since_us, longest_us } = self.0.get();
        let pending_us = pending_since_us.map_or(0, |since_us| now_us - since_us);
        Duration::from_micros(longest_us.max(pending_us))
    }

    async fn write(&self, world: &ClientWorld, leader: u64, topic: &str) {
        loop {
            self.0.set(FirstWrites { pending_since_us: Some(world.recorder.now_us()), ..self.0.get() });
            while write_as_new_producer(world, leader, topic).await.is_none() {
                sleep(RECONNECT).await;
            }
            let longest_us = self.longest_wait(world.recorder.now_us()).as_micros() as u64;
            self.0.set(FirstWrites { pending_since_us: None, longest_us });
            sleep(Newcomer::PAUSE).await;
        }
    }
}

/// Connects, gets a producer id, and writes one record. Returns `None` if a step fails.
async fn write_as_new_producer(world: &ClientWorld, leader: u64, topic: &str) -> Option<()> {
    let connection = open(world, &kafka_address(leader)).await.ok()?;
    let init = InitProducerIdRequest::default().with_transactional_id(None);
    let response = connection.begin(INIT_PRODUCER_ID_VERSION, &init, PRODUCE_TIMEOUT).await.ok()?;
    if response.error_code != 0 {
        return None;
    }
    let identity = ProducerIdentity { id: response.producer_id.0, epoch: response.producer_epoch };
    let request = requests::produce(topic, 0, -1, batch_of(world, b"first", Some(identity)));
    let response = connection.begin(PRODUCE_VERSION, &request, PRODUCE_TIMEOUT).await.ok()?;
    (requests::produced(&response)?.error_code == 0).then_some(())
}

/// Returns a client that runs `code` until it returns or `stop` is set.
fn until_stopped(stop: Signal, code: impl AsyncFn(ClientWorld) + 'static) -> ClientSoftware {
    software(async move |world| {
        let stopped = async {
            while !stop.is_set() {
                sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            biased;
            () = stopped => {}
            () = code(world) => {}
        }
    })
}

/// Sends a Kafka request `count` times, and then keeps the connection open. Never returns.
async fn send_without_reading(world: &ClientWorld, node: u64, frame: Bytes, count: usize) {
    let mut left = count;
    loop {
        if let Ok(mut io) = world.net.clone().connect(kafka_address(node)).await {
            while left > 0 && io.write_all(&frame).await.is_ok() {
                left -= 1;
            }
            if left == 0 {
                pending::<()>().await;
            }
        }
        sleep(RECONNECT).await;
    }
}

fn kafka_address(node: u64) -> String {
    format!("{}:{KAFKA_PORT}", host(node))
}

fn frame_of(world: &ClientWorld, version: i16, request: &impl Request) -> Bytes {
    let client_id = StrBytes::from_string(world.name.to_string());
    frame::encode(0, version, &client_id, request).expect("the version has all fields of the request")
}

/// Encodes a batch of one record, which is the first of `producer` if there is one.
fn batch_of(world: &ClientWorld, value: &[u8], producer: Option<ProducerIdentity>) -> Bytes {
    let record =
        RecordContent { timestamp_ms: world.clock.read_ms(world.recorder.now_us()), key: b"", value };
    encode(&[record], producer.map(|identity| (identity, 0)), Compression::None, None)
}
