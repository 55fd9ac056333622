//! A producer whose transactions leave markers and aborted records for a link to pass over.
//!
//! Its records are in ordinary `Send` and `Sent` events: one is acknowledged when its transaction has committed, and has
//! failed when that is aborted.

use crate::history::{Acks, EventKind, Outcome, Session, Tp};
use crate::workload::produce::value_of;
use crate::workload::{Signal, outcome_of};
use crate::world::ClientWorld;
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;
use strandline_client::{Error, Producer, Record};
use tokio::time::sleep;

const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(500);

/// Writes to partition 0 of the topic, with a new producer after each error. Pauses for less than `pause_ms` after each
/// transaction.
pub(super) async fn write(world: ClientWorld, bootstrap: &str, topic: &str, pause_ms: u64, stop: &Signal) {
    let mut rng = world.seed.fork("transactions").rng();
    let session = world.recorder.new_session();
    let client = world.sdk(bootstrap).build().expect("the options are usable");
    while !stop.is_set() {
        let builder = client.producer().transactional_id(topic).transaction_timeout(TIMEOUT);
        let producer = builder.delivery_timeout(TIMEOUT).build().expect("the options are usable");
        let mut result = producer.init_transactions().await.map(drop);
        while result.is_ok() && !stop.is_set() {
            result = transact(&world, session, &producer, topic, &mut rng).await;
            sleep(Duration::from_millis(rng.random_range(0..pause_ms))).await;
        }
        if let Err(error) = result {
            world.recorder.note(&world.name, format_args!("{error}"));
            sleep(RETRY).await;
        }
    }
    world.recorder.record(&world.name, EventKind::Gone { session });
}

async fn transact(
    world: &ClientWorld,
    session: Session,
    producer: &Producer,
    topic: &str,
    rng: &mut StdRng,
) -> Result<(), Error> {
    let transaction = producer.begin().await?;
    let mut sent = Vec::new();
    for _ in 0..rng.random_range(1..=3) {
        let attempt = world.recorder.new_attempt();
        let tp = Tp::new(topic, 0);
        let acks = Acks::All;
        let event = EventKind::Send { session, attempt, tp, acks, idempotent: true, once: true, key: None };
        world.recorder.record(&world.name, event);
        let record = Record::to(topic).partition(0).value(value_of(attempt, 40));
        sent.push((attempt, transaction.send_with_handle(record).await?));
        sleep(Duration::from_millis(rng.random_range(0..100))).await;
    }
    let commits = rng.random_bool(0.75);
    let ended = if commits { transaction.commit().await } else { transaction.abort().await };
    for (attempt, delivery) in sent {
        let outcome = match &ended {
            _ if !commits => Outcome::Failed("aborted".to_owned()),
            Ok(()) => Outcome::Acknowledged(delivery.await.ok().and_then(|delivered| delivered.offset)),
            Err(error) => outcome_of(error),
        };
        world.recorder.record(&world.name, EventKind::Sent { session, attempt, outcome });
    }
    ended
}
