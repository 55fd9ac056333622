//! An application that processes a topic exactly once, and whose state must survive a move to another cluster (I41).
//!
//! ```text
//!   seller ─▶ purchases ─▶ biller ─▶ invoices ◀─ sink
//! ```
//!
//! The *seller* changes its schema every few seconds. The *sink* keeps each transaction open for many seconds, as a stream
//! processor does between checkpoints. So the biller's offsets are usually ahead of the invoices that can be read.
//!
//! Not covered: a migration has no schemas, and billing starts only when its offsets have arrived. Records are not
//! decoded. Only one backup of a run is restored; the others are checked by their manifests.

use super::{DELIVERY_TIMEOUT, Deployment, Process, topic, unless_rebalanced};
use crate::conditions::shell::all_logs;
use crate::history::{Acks, EventKind, Outcome, Tp};
use crate::invariants::i41_results::{ApplicationResults, ApplicationState, WriterSchema};
use crate::invariants::i42_applications::Applications;
use crate::observe::ImageView;
use crate::run_plan::TopicPlan;
use crate::workload::produce::value_of;
use crate::workload::{Signal, outcome_of, tp_of};
use crate::world::ClientSoftware;
use rand::RngExt;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use strandline_client::schemas::{SchemaContent, SchemaFilter, SchemaType};
use strandline_client::{Client, ErrorKind, Isolation, OffsetSpec, Producer, Record, Result, TopicPartition};
use tokio::time::{Instant, sleep};

/// The topic of the inputs.
pub const PURCHASES: &str = "purchases";
/// The topic of the outputs, with one partition.
pub const INVOICES: &str = "invoices";
/// The biller's group.
pub const BILLERS: &str = "billers";
const PARTITIONS: i32 = 2;
/// Length of the sink's transactions.
const CHECKPOINT_MS: Range<u64> = 5_000..14_000;
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(200);

/// The state that the application's programs share with the run.
#[derive(Debug, Default)]
pub struct Billing {
    pub oracle: Applications,
    pub results: RefCell<ApplicationResults>,
    pub uses_schemas: bool,
    /// The sink ends its transaction and begins no other, which shortens the waits of a run.
    pub is_sink_paused: Cell<bool>,
}

/// The application's topics.
pub fn topics() -> Vec<TopicPlan> {
    vec![topic(PURCHASES, PARTITIONS), topic(INVOICES, 1)]
}

/// The biller's offsets in a cluster's metadata.
pub fn offsets(image: &ImageView) -> BTreeMap<Tp, i64> {
    let own = image.offsets.iter().filter(|((group, _), _)| **group == *BILLERS);
    own.map(|((_, tp), offset)| (tp.clone(), *offset)).collect()
}

/// Checks that the biller has committed at least these ends of its input.
///
/// # Errors
/// Describes the first deviation.
pub fn reached(image: &ImageView, ends: &BTreeMap<Tp, i64>) -> Result<(), String> {
    let offsets = offsets(image);
    match ends.iter().find(|(tp, end)| *tp.topic == *PURCHASES && offsets.get(*tp).unwrap_or(&0) < *end) {
        Some((tp, end)) => {
            Err(format!("group {BILLERS} is at {:?} of {tp} instead of {end}", offsets.get(tp)))
        }
        None => Ok(()),
    }
}

/// One of the application's programs.
#[derive(Clone, Copy, Debug)]
pub enum Program {
    Seller,
    Biller,
    Sink,
}

impl Program {
    /// The start of its host names.
    pub fn name(self) -> &'static str {
        match self {
            Program::Seller => "seller",
            Program::Biller => "biller",
            Program::Sink => "sink",
        }
    }

    /// The code of its process.
    pub fn software(self, billing: Rc<Billing>, bootstrap: String, stop: Signal) -> ClientSoftware {
        let deployment = Deployment { bootstrap, stop, oracle: billing.oracle.clone() };
        deployment.supervise(async move |process| match self {
            Program::Seller => sell(process, &billing).await,
            Program::Biller => bill(process).await,
            Program::Sink => sink(process, &billing).await,
        })
    }
}

async fn sell(process: &mut Process, billing: &Billing) -> Result<()> {
    let producer = process.client.producer().delivery_timeout(DELIVERY_TIMEOUT).build()?;
    let recorder = process.world.recorder.clone();
    let name = process.world.name.clone();
    let session = recorder.new_session();
    let mut schema = None::<WriterSchema>;
    while process.runs() {
        let attempt = recorder.new_attempt();
        let partition = process.rng.random_range(0..PARTITIONS);
        let mut record = Record::to(PURCHASES).partition(partition).value(value_of(attempt, 40));
        if let Some(schema) = &schema {
            record = record.key([&[0][..], &schema.id.to_be_bytes(), &[0]].concat());
            billing.results.borrow_mut().schemas.insert(attempt, schema.clone());
        }
        let tp = Tp::new(PURCHASES, partition);
        let acks = Acks::All;
        recorder.record(
            &name,
            EventKind::Send { session, attempt, tp, acks, idempotent: true, once: true, key: None },
        );
        let sent = producer.send_and_wait(record).await;
        let outcome =
            sent.as_ref().map_or_else(outcome_of, |delivery| Outcome::Acknowledged(delivery.offset));
        recorder.record(&name, EventKind::Sent { session, attempt, outcome });
        sent?;
        if billing.uses_schemas && (schema.is_none() || process.rng.random_bool(0.08)) {
            schema = register(process).await.or(schema);
        }
        process.pause(0..500).await;
    }
    producer.close().await
}

/// Registers a new version. A cluster that has just become a mirror may refuse it.
async fn register(process: &Process) -> Option<WriterSchema> {
    let field = format!(r#""field{}""#, process.world.recorder.new_call());
    let text = format!(
        r#"{{"type":"record","name":"Key","fields":[{{"name":{field},"type":"long","default":0}}]}}"#
    );
    let content = SchemaContent::new(SchemaType::Avro, text);
    let registration = process.client.schemas().register(&format!("{PURCHASES}-key"), &content).await;
    let id = registration.map(|registration| registration.schema.id).map_err(|error| error.to_string());
    process.note(format_args!("registers {field}: {id:?}"));
    Some(WriterSchema { id: id.ok()?, field, registered_us: process.world.recorder.now_us() })
}

fn transactional(process: &Process, program: Program) -> Result<Producer> {
    let builder = process.client.producer().transactional_id(program.name());
    builder.transaction_timeout(TRANSACTION_TIMEOUT).delivery_timeout(DELIVERY_TIMEOUT).build()
}

/// The loop of "Process a topic exactly once" in transactions.md.
async fn bill(process: &mut Process) -> Result<()> {
    let producer = transactional(process, Program::Biller)?;
    let mut consumer = process.consumer(BILLERS).auto_commit(false).build()?;
    consumer.subscribe([PURCHASES])?;
    while process.runs() {
        process.pause(200..1_200).await;
        let purchases = consumer.poll(500, Duration::from_secs(1)).await?;
        let processed = async {
            let transaction = producer.begin().await?;
            for purchase in &purchases {
                transaction
                    .send(Record::to(INVOICES).value(purchase.value.clone().unwrap_or_default()))
                    .await?;
            }
            transaction.commit_offsets(&consumer)?;
            transaction.commit().await
        };
        let processed = processed.await;
        let places: Vec<_> = purchases.iter().map(|one| (one.partition, one.offset)).collect();
        process.note(format_args!("bills {places:?}: {:?}", processed.as_ref().map_err(ToString::to_string)));
        match processed {
            Ok(()) => {}
            Err(error) if error.is_retriable() || *error.kind() == ErrorKind::Indeterminate => {
                consumer.rewind()?
            }
            Err(error) => return Err(error),
        }
    }
    unless_rebalanced(consumer.close().await)?;
    producer.close().await
}

async fn sink(process: &mut Process, billing: &Billing) -> Result<()> {
    let producer = transactional(process, Program::Sink)?;
    producer.init_transactions().await?;
    while process.runs() {
        sleep(POLL).await;
        if billing.is_sink_paused.get() {
            continue;
        }
        let transaction = producer.begin().await?;
        transaction.send(Record::to(INVOICES).value("checkpoint")).await?;
        let until = Instant::now() + Duration::from_millis(process.rng.random_range(CHECKPOINT_MS));
        process.note(format_args!("begins a transaction"));
        while process.runs() && !billing.is_sink_paused.get() && Instant::now() < until {
            sleep(POLL).await;
        }
        process.note(format_args!("ends its transaction"));
        if process.rng.random_bool(0.7) { transaction.commit().await? } else { transaction.abort().await? }
    }
    Ok(())
}

/// Joins the biller's group, commits the offsets that it finds there, and leaves.
pub async fn join_by_mistake(client: Client) -> Result<()> {
    let mut consumer = client.consumer().group(BILLERS).auto_commit(false).build()?;
    consumer.subscribe([PURCHASES])?;
    while consumer.assignment().is_empty() {
        consumer.poll(1, POLL).await?;
    }
    consumer.commit_offsets(&consumer.committed(&consumer.assignment()).await?).await?;
    consumer.close().await
}

/// Reads the application's state, which may be running.
pub async fn snapshot(client: Client) -> Result<ApplicationState> {
    let offsets = client.admin().group_offsets(BILLERS).await?;
    let offsets = offsets.iter().map(|(tp, committed)| (tp_of(tp), committed.position.offset)).collect();
    let written = end_of_invoices(&client, Isolation::Uncommitted).await?;
    while end_of_invoices(&client, Isolation::Committed).await? < written {
        sleep(POLL).await;
    }
    let logs = all_logs(client.clone()).await?.into_iter();
    let own = logs.filter(|(tp, _)| [PURCHASES, INVOICES].contains(&&*tp.topic));
    let (inputs, outputs) = own.partition(|(tp, _)| *tp.topic == *PURCHASES);
    let schemas = client.schemas().list(SchemaFilter::all()).await?;
    let schemas = schemas.into_iter().map(|schema| (schema.id, schema.content.text)).collect();
    Ok(ApplicationState { offsets, inputs, outputs, schemas })
}

async fn end_of_invoices(client: &Client, isolation: Isolation) -> Result<Option<i64>> {
    let admin = client.admin().with_isolation(isolation);
    let tp = TopicPartition::new(INVOICES, 0);
    Ok(admin.list_offsets([(tp.clone(), OffsetSpec::Latest)]).await?[&tp].offset)
}
