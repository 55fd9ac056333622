//! A client that registers a schema at one node and at once writes its id, usually to another. It also writes wrong
//! ids.

use super::client::RegistryClient;
use super::{PARTITIONS, TOPIC};
use crate::history::registry::{
    DEFAULT_CONTEXT, Field, RecordName, RegistryResponse, Request, Subject, TinySchema,
};
use crate::history::{Acks, EventKind, Outcome, Session, Tp};
use crate::workload::produce::value_of;
use crate::workload::{Signal, outcome_of};
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;
use strandline_client::{Client, Compression, ErrorCode, Producer, Record};

/// An id that no run reaches.
const UNUSED_ID: u32 = 1_000_000;

/// A producer whose ids are either all registered or all wrong, because a batch is refused as a whole.
struct Sender {
    producer: Producer,
    session: Session,
    registered: bool,
}

/// Works until the run stops. `pause`: mean time between two registrations.
pub async fn write(registry_client: &RegistryClient, bootstrap: &str, pause: Duration, stop: &Signal) {
    let mut rng = registry_client.world.seed.fork("writer").rng();
    let client = registry_client.world.sdk(bootstrap).build().expect("the options are usable");
    let [right, wrong] =
        [true, false].map(|registered| Sender::new(registry_client, &client, registered, &mut rng));
    let subject = Subject::new(DEFAULT_CONTEXT, &format!("{TOPIC}-key"));
    let mut ids = Vec::new();
    while !stop.is_set() {
        let schema =
            TinySchema { name: RecordName::Key, fields: [Field::Optional; 3], tag: rng.random(), part: None };
        ids.extend(registry_client.register(&subject, schema).await.map(|entry| entry.id));
        // The newest id first. Records with older ones must not overtake it while its node catches up.
        for id in ids.iter().rev().take(3) {
            right.send(registry_client, Some(*id), &mut rng).await;
            tokio::time::sleep(Duration::from_millis(rng.random_range(0..3))).await;
        }
        let of_another_subject = registry_client.recent.choose(&mut rng).filter(|entry| {
            // Another context has its own ids.
            entry.subject.context == subject.context
                && entry.schema.is_some_and(|schema| schema.name == RecordName::Order)
        });
        let id = of_another_subject.map(|entry| entry.id).or(rng.random_bool(0.7).then_some(UNUSED_ID));
        wrong.send(registry_client, id, &mut rng).await;
        tokio::time::sleep(pause.mul_f64(rng.random_range(0.0..4.0))).await;
    }
    for Sender { producer, session, .. } in [right, wrong] {
        // Everything in flight ends within the delivery timeout.
        if let Err(error) = producer.close().await {
            registry_client.world.recorder.note(&registry_client.world.name, format_args!("close: {error}"));
        }
        registry_client.record(EventKind::Gone { session });
    }
}

impl Sender {
    fn new(registry_client: &RegistryClient, client: &Client, registered: bool, rng: &mut StdRng) -> Sender {
        let compression = if rng.random_bool(0.5) { Compression::Lz4 } else { Compression::None };
        let producer = client.producer().compression(compression).linger(Duration::ZERO);
        let producer =
            producer.delivery_timeout(Duration::from_secs(20)).build().expect("the options are usable");
        Sender { producer, session: registry_client.world.recorder.new_session(), registered }
    }

    /// Sends a record whose key has this id, or none. Its outcome is recorded when it is known.
    async fn send(&self, registry_client: &RegistryClient, id: Option<u32>, rng: &mut StdRng) {
        let session = self.session;
        let attempt = registry_client.world.recorder.new_attempt();
        let partition = rng.random_range(0..PARTITIONS);
        let key = id.map_or(b"no id".to_vec(), |id| [&[0][..], &id.to_be_bytes()].concat());
        let record = Record::to(TOPIC).partition(partition).key(key).value(value_of(attempt, 40));
        let call = registry_client.begin(Request::Write { attempt, id, registered: self.registered });
        let tp = Tp::new(TOPIC, partition);
        registry_client.record(EventKind::Send {
            session,
            attempt,
            tp,
            acks: Acks::All,
            idempotent: true,
            once: true,
            key: None,
        });
        let sent = self.producer.send(record).await;
        let world = registry_client.world.clone();
        let registry_session = registry_client.session;
        tokio::task::spawn_local(async move {
            let delivered = async { sent?.await }.await;
            let response = match &delivered {
                Ok(_) => Outcome::Acknowledged(RegistryResponse::Done),
                Err(error) if error.code() == Some(ErrorCode::InvalidRecord) => {
                    Outcome::Acknowledged(RegistryResponse::InvalidRecord(error.to_string()))
                }
                Err(error) => outcome_of(error),
            };
            let outcome =
                delivered.map_or_else(|error| outcome_of(&error), |sent| Outcome::Acknowledged(sent.offset));
            world.recorder.record(&world.name, EventKind::Sent { session, attempt, outcome });
            world.recorder.record(
                &world.name,
                EventKind::RegistryAnswer { session: registry_session, call, outcome: response },
            );
        });
    }
}
