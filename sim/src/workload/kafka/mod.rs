//! Clients of the Kafka listener. They are built on `strandline-kafka`, because no existing client runs on a
//! simulated network. Their events go into the same history as those of SDK clients.
//!
//! ```text
//!   produce, invalid_producer    read    classic, consumer (members)
//!            │                    └─┬───────┘ │
//!      batch, encode              fetch    offsets
//!            │                    session     │
//!            └───────────┬──────────┴─────────┘
//!                     cluster ─▶ strandline-kafka ─▶ the simulated network
//! ```
//!
//! `transactional` and `committed` make the requests of the clients in [`super::transactions`], and `share`
//! those of the workers in [`super::queues`].
//!
//! The client follows Kafka's own rules for retries and unknown outcomes, and believes responses as a Java
//! client would. Judging them is the oracle's task.

mod batch;
mod classic;
pub mod client_mix;
mod cluster;
mod committed;
mod consumer;
mod encode;
mod fetch;
mod invalid_producer;
mod member;
mod offsets;
mod produce;
mod read;
mod records;
mod session;
mod share;
mod transactional;

pub(super) use batch::ProducerIdentity;
pub(super) use cluster::open;
pub(super) use committed::CommittedReader;
pub(super) use encode::{RecordContent, encode};
pub use invalid_producer::{INVALID_PRODUCER, KafkaInvalidProducer};
pub use produce::KafkaProducer;
pub use read::KafkaReader;
pub(super) use share::ShareConsumer;
pub(super) use transactional::TransactionalProducer;

use super::Signal;
use crate::world::{ClientSoftware, software};
use std::time::Duration;

/// Prefix of the host names of all Kafka clients.
pub const NAME: &str = "kafka-";

/// Behaviour of a group member.
#[derive(Clone, Debug)]
pub struct KafkaMember {
    pub bootstrap: String,
    pub group: String,
    pub topics: Vec<String>,
    /// Mean processing time of one poll's records.
    pub work: Duration,
    /// Version of its fetch requests.
    pub fetch_version: i16,
    pub classic_versions: ClassicVersions,
    /// Its rack, empty if it has none.
    pub rack: String,
}

/// Versions of the requests of a member of a classic group.
#[derive(Clone, Copy, Debug)]
pub struct ClassicVersions {
    pub join: i16,
    pub sync: i16,
    pub heartbeat: i16,
}

/// One client and its behaviour.
#[derive(Clone, Debug)]
pub enum KafkaClient {
    Producer(KafkaProducer),
    InvalidProducer(KafkaInvalidProducer),
    Reader(KafkaReader),
    /// Member using the classic protocol.
    Classic(KafkaMember),
    /// Member using the consumer protocol (KIP-848).
    Consumer(KafkaMember),
}

impl KafkaClient {
    /// Topic that a producer writes to.
    pub fn writes_to(&self) -> Option<&str> {
        match self {
            KafkaClient::Producer(plan) => Some(&plan.topic),
            _ => None,
        }
    }

    pub fn reads(&self) -> bool {
        !matches!(self, KafkaClient::Producer(_) | KafkaClient::InvalidProducer(_))
    }

    /// Code that its process runs.
    pub fn software(self, stop: Signal) -> ClientSoftware {
        software(async move |world| {
            let stop = stop.clone();
            match self.clone() {
                KafkaClient::Producer(plan) => produce::produce(world, plan, stop).await,
                KafkaClient::InvalidProducer(plan) => invalid_producer::produce(world, plan, stop).await,
                KafkaClient::Reader(plan) => read::follow(world, plan, stop).await,
                KafkaClient::Classic(plan) => classic::run_member(world, plan, stop).await,
                KafkaClient::Consumer(plan) => consumer::run_member(world, plan, stop).await,
            }
        })
    }
}
