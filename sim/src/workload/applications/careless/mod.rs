//! Programs that use the SDK carelessly, within what its reference allows. They hold records across rebalances, seek at
//! any time, ignore results, and drop futures or stop polling them. I63 to I66 check the outcomes.
//!
//! A program works in short *rounds*, each with a new client.
//!
//! Not covered: partition streams, offsets in transactions, seeks to a time or to the end, and tokens.

mod cancellation;
mod idle;
mod jobs;
mod producer;
mod replay;
mod transactions;
mod worker;

use super::{Deployment, Process};
use crate::history::{Attempt, TopicSettings};
use crate::invariants::careless_oracle::CarelessOracle;
use crate::invariants::i65_independent_callers::{self, Health};
use crate::run_plan::TopicPlan;
use crate::workload::produce::value_of;
use crate::world::ClientSoftware;
use std::time::Duration;
use strandline_client::{Assignor, Record, Result};
use tokio::time::{sleep, timeout};

/// The topic that the workers write and read.
const TASKS: &str = "careless-tasks";
/// A topic that accepts every record.
const NOTES: &str = "careless-notes";
/// A compacted topic, which refuses records without a key.
const STOCK: &str = "careless-stock";
/// The topic whose records are deleted under a consumer.
const HISTORY: &str = "careless-history";
/// The topic of the transactions.
const TRANSFERS: &str = "careless-transfers";
/// The topic of the work queue.
const MAIL: &str = "careless-mail";

const RETRY: Duration = Duration::from_millis(200);

/// One way to be careless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Program {
    /// A member of a group whose tasks hold records for long, fail, and seek.
    Worker,
    /// Sends records that are refused, and reads few results.
    Producer,
    /// Stops polling a call that has to look its topic up.
    IdleLookup,
    /// Stops polling a `send` that needs much of the producer's buffer.
    IdleSend,
    /// Stops polling a commit.
    IdleCommit,
    /// Stops polling a call for the next job of a queue.
    IdleQueue,
    /// Reads records that are deleted meanwhile, and cancels its polls.
    Replay,
    /// Cancels the calls of transactions.
    Transactions,
    /// Cancels the calls for jobs, and their acknowledgements.
    Jobs,
}

/// The topics of all programs.
pub fn topics(replication: usize) -> Vec<TopicPlan> {
    let sizes = [(TASKS, 2), (NOTES, 1), (STOCK, 1), (HISTORY, 1), (TRANSFERS, 2), (MAIL, 1)];
    let mut topics = Vec::new();
    for (name, partitions) in sizes {
        let mut topic = super::topic(name, partitions);
        topic.settings = TopicSettings::durable(partitions, replication);
        if name == STOCK {
            topic.settings.compacted = true;
            topic.configs.push(("cleanup.policy".to_owned(), "compact".to_owned()));
        }
        topics.push(topic);
    }
    topics
}

/// The code of a client that runs these programs in turn. Only [`Program::Worker`] may run in several clients.
pub fn software(
    deployment: &Deployment,
    oracle: &CarelessOracle,
    programs: &'static [Program],
    assignor: Assignor,
) -> ClientSoftware {
    let oracle = oracle.clone();
    deployment.supervise(async move |process| {
        let program = programs.iter().copied().min_by_key(|program| oracle.rounds(*program));
        let program = program.expect("a client has a program");
        process.note(format_args!("begins a round of {program:?}"));
        let mut round = Round { process, oracle: oracle.clone(), health: oracle.health() };
        match program {
            // A worker lives for long, and counts its polls instead.
            Program::Worker => return worker::run(&mut round, assignor).await,
            Program::Producer => producer::run(&mut round).await?,
            Program::IdleLookup => idle::lookup(&mut round).await?,
            Program::IdleSend => idle::send(&mut round).await?,
            Program::IdleCommit => idle::commit(&mut round).await?,
            Program::IdleQueue => jobs::run(&mut round, jobs::FirstWorker::Idles).await?,
            Program::Replay => replay::run(&mut round).await?,
            Program::Transactions => transactions::run(&mut round).await?,
            Program::Jobs => jobs::run(&mut round, jobs::FirstWorker::Cancels).await?,
        }
        oracle.count_round(program, round.health);
        Ok(())
    })
}

/// One round of a program.
struct Round<'a> {
    process: &'a mut Process,
    oracle: CarelessOracle,
    /// The cluster's health when the round began.
    health: Health,
}

impl Round<'_> {
    /// The cluster's health during the whole round so far.
    fn lasting_health(&self) -> Health {
        if self.oracle.health() == self.health { self.health } else { Health::Faulty }
    }

    /// Returns a record without a key, whose value names a new attempt.
    fn record(&self, topic: &str, bytes: usize) -> (Attempt, Record) {
        let attempt = self.process.world.recorder.new_attempt();
        (attempt, Record::to(topic).value(value_of(attempt, bytes)))
    }

    /// Repeats a call until it succeeds, which must not take long in a healthy cluster (I65). `neighbour` describes the
    /// careless call before it. Returns `None` if the time has run out.
    async fn expect_service<T>(
        &self,
        name: &str,
        neighbour: &str,
        mut call: impl AsyncFnMut() -> Result<T>,
    ) -> Option<T> {
        self.process.note(format_args!("calls {name} beside {neighbour}"));
        let attempts = async {
            loop {
                match call().await {
                    Ok(value) => return value,
                    Err(error) => self.process.note(format_args!("{name}: {error}")),
                }
                sleep(RETRY).await;
            }
        };
        let served = timeout(self.health.patience(), attempts).await.ok();
        if served.is_none() {
            self.oracle.judge(i65_independent_callers::timed_out(self.lasting_health(), name, neighbour));
        }
        served
    }
}
