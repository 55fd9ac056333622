//! The successive producers of one transactional id, and the execution of a script with the SDK's producer.

use super::script::{Disturbance, Script, ScriptResult, TransactionEnd};
use super::session_history::SessionHistory;
use super::{ClientSettings, ProducerKind};
use crate::history::Outcome;
use crate::history::transactions::TransactionStep;
use crate::workload::kafka::TransactionalProducer;
use crate::workload::outcome_of;
use crate::world::ClientWorld;
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;
use strandline_client::{Error, ErrorKind, OffsetAndMetadata, Record, TopicPartition, TransactionOutcome};
use tokio::time::sleep;

const RETRY: Duration = Duration::from_millis(200);
const DELIVERY: Duration = Duration::from_secs(10);

enum Producer {
    Kafka(Box<TransactionalProducer>),
    Sdk(SessionHistory, strandline_client::Producer),
}

impl Producer {
    /// Takes over the id in a new session.
    async fn start(
        world: &ClientWorld,
        producer_kind: ProducerKind,
        id: &str,
        client_settings: &ClientSettings,
    ) -> Option<Producer> {
        // The SDK would repeat its random choices for each producer.
        let mut history = SessionHistory::new(world);
        history.world.seed = world.seed.fork("session").nth(history.session.0);
        history.step(TransactionStep::Starts { id: id.into() });
        let producer = if producer_kind == ProducerKind::Sdk {
            let client = history.world.sdk(&client_settings.grpc).build().expect("the options are usable");
            let builder = client.producer().transactional_id(id).transaction_timeout(client_settings.timeout);
            // The oracle reads the values in the logs.
            let builder =
                builder.compression(strandline_client::Compression::None).delivery_timeout(DELIVERY);
            let producer = builder.build().expect("the options are usable");
            producer.init_transactions().await.inspect_err(|error| history.note(error)).ok()?;
            Producer::Sdk(history.clone(), producer)
        } else {
            Producer::Kafka(Box::new(
                TransactionalProducer::start(&history, producer_kind, id, client_settings).await?,
            ))
        };
        history.step(TransactionStep::Started);
        Some(producer)
    }

    async fn run(&mut self, script: &Script, before_end: impl Future<Output = ()>) -> ScriptResult {
        match self {
            Producer::Kafka(producer) => producer.run(script, before_end).await,
            Producer::Sdk(history, producer) => {
                match run_with_sdk(history, producer, script, before_end).await {
                    Ok(result) => result,
                    Err(error) => {
                        history.note(error);
                        ScriptResult::Closed
                    }
                }
            }
        }
    }
}

async fn run_with_sdk(
    history: &SessionHistory,
    producer: &strandline_client::Producer,
    script: &Script,
    before_end: impl Future<Output = ()>,
) -> Result<ScriptResult, Error> {
    let transaction = producer.begin().await?;
    let steps = history.begin();
    // After an error the script goes on, because the SDK must refuse the commit by itself.
    for write in &script.writes {
        for item in &write.items {
            let (attempt, key, value) = steps.write(&write.tp, *item);
            let record = Record::to(&*write.tp.topic).partition(write.tp.partition).key(key).value(value);
            let Ok(delivery) = transaction.send_with_handle(record).await else { continue };
            let history = history.clone();
            tokio::task::spawn_local(async move {
                if let Some(offset) = delivery.await.ok().and_then(|delivered| delivered.offset) {
                    history.step(TransactionStep::Written { attempt, offset });
                }
            });
        }
        sleep(write.pause).await;
    }
    if let Some(consumer) = &script.consumer {
        steps.offsets(&script.offsets);
        let offsets = script.offsets.iter().map(|(tp, offset)| {
            (TopicPartition::new(tp.topic.clone(), tp.partition), OffsetAndMetadata::new(*offset))
        });
        if let Err(error) = transaction.commit_chosen_offsets(consumer, &offsets.collect()) {
            history.note(error);
        }
    }
    before_end.await;
    let commit = match script.ending {
        TransactionEnd::Abandon => {
            steps.abandon();
            return Ok(ScriptResult::Closed);
        }
        ending => ending == TransactionEnd::Commit,
    };
    let request = async {
        match if commit { transaction.commit().await } else { transaction.abort().await } {
            Ok(()) => Outcome::Acknowledged(()),
            Err(error) if commit && *error.kind() == ErrorKind::Indeterminate => match producer
                .last_outcome()
                .await
            {
                Ok(Some(TransactionOutcome::Committed)) => Outcome::Acknowledged(()),
                Ok(Some(TransactionOutcome::Aborted)) => Outcome::Failed(format!("aborted after: {error}")),
                Ok(None) | Err(_) => outcome_of(&error),
            },
            Err(error) => outcome_of(&error),
        }
    };
    match steps.end(commit, request).await {
        Outcome::Acknowledged(()) if commit => Ok(ScriptResult::Committed),
        Outcome::Unknown(_) => Ok(ScriptResult::Closed),
        _ => Ok(ScriptResult::NotCommitted),
    }
}

/// A client's current producer, which is replaced when it is closed.
pub struct Producers<'a> {
    world: &'a ClientWorld,
    producer_kind: ProducerKind,
    new_ids: bool,
    client_settings: &'a ClientSettings,
    rng: StdRng,
    current: Option<(String, Producer)>,
    /// A producer that has lost its id to the current one, and has not been told.
    zombie: Option<Producer>,
}

impl<'a> Producers<'a> {
    pub fn new(
        world: &'a ClientWorld,
        producer_kind: ProducerKind,
        new_ids: bool,
        client_settings: &'a ClientSettings,
    ) -> Producers<'a> {
        let rng = world.seed.fork("producers").rng();
        Producers { world, producer_kind, new_ids, client_settings, rng, current: None, zombie: None }
    }

    /// Waits until there is a producer. Returns `false` if the run stops first.
    pub async fn ready(&mut self) -> bool {
        while self.current.is_none() && !self.client_settings.stop.is_set() {
            let id = match self.new_ids {
                true => format!("{}-{}", self.world.name, self.world.recorder.new_call()),
                false => self.world.name.to_string(),
            };
            match Producer::start(self.world, self.producer_kind, &id, self.client_settings).await {
                Some(producer) => self.current = Some((id, producer)),
                None => sleep(RETRY).await,
            }
        }
        !self.client_settings.stop.is_set()
    }

    /// Carries out a script. Returns whether it is known to be committed.
    pub async fn run(&mut self, script: &Script) -> bool {
        if let Some(mut zombie) = self.zombie.take() {
            return zombie.run(script, async {}).await == ScriptResult::Committed;
        }
        let Some((id, mut producer)) = self.current.take() else { return false };
        let mut rival = None;
        let stall = self.client_settings.timeout.mul_f64(self.rng.random_range(0.9..1.5));
        let before_end = async {
            match script.disturbance {
                Some(Disturbance::Rival) => {
                    rival = Producer::start(self.world, self.producer_kind, &id, self.client_settings).await
                }
                Some(Disturbance::Stall) => sleep(stall).await,
                None => {}
            }
        };
        let result = producer.run(script, before_end).await;
        let mut producer = (result != ScriptResult::Closed).then_some(producer);
        if rival.is_some() {
            self.zombie = std::mem::replace(&mut producer, rival);
        }
        self.current = producer.map(|producer| (id, producer));
        result == ScriptResult::Committed
    }
}
