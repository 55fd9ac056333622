//! The machine on which the operator runs one command at a time, each with a new client.

use crate::harness::Harness;
use crate::harness::controls::hosts;
use crate::history::Tp;
use crate::invariants::Violation;
use crate::invariants::i19_liveness::{NAME, converged, identical, restored};
use crate::invariants::i28_backup::{Log, StoredRecord};
use crate::workload::produce::attempt_of_parts;
use crate::workload::read::checksum_of;
use crate::workload::{Signal, access, tp_of};
use crate::world::{ClientWorld, Failure, software};
use futures::future::{LocalBoxFuture, try_join_all};
use rand::RngExt;
use rand::rngs::StdRng;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use strandline_client::{Client, Error, OffsetSpec, ReadOptions, TopicPartition};
use tokio::sync::oneshot::{self, error::TryRecvError};

/// Time limit for a cluster to form, and to recover.
pub const SETTLING: Duration = Duration::from_secs(90);
/// Attempts of a command without faults. The first may still meet connections that a fault has silenced.
const CALM_TRIES: usize = 3;

/// Builds a client for the cluster with these addresses.
pub type Connect = Box<dyn Fn(&str) -> Client>;
type Job = Box<dyn FnOnce(Connect) -> LocalBoxFuture<'static, ()>>;

/// The settings for running one command.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// Time limit of each call with its retries.
    pub patience: Duration,
    pub interrupt_after: Duration,
    /// Latency to the nodes. It makes the command last long enough to meet faults.
    pub latency: Option<Duration>,
}

impl Terms {
    pub const CALM: Terms =
        Terms { patience: Duration::from_secs(30), interrupt_after: Duration::from_secs(120), latency: None };

    pub fn draw(rng: &mut StdRng) -> Terms {
        let latency = rng.random_bool(0.6).then(|| Duration::from_millis(rng.random_range(20..120)));
        let usual_ms = 40 * latency.map_or(10, |latency| latency.as_millis() as u64);
        let interrupt_after_ms = if rng.random_bool(0.3) { rng.random_range(0..usual_ms) } else { 25_000 };
        Terms {
            patience: Duration::from_millis(rng.random_range(1_000..10_000)),
            interrupt_after: Duration::from_millis(interrupt_after_ms),
            latency,
        }
    }
}

/// Its process ends when this is dropped.
pub struct Shell {
    name: &'static str,
    bootstrap: String,
    job: Rc<Cell<Option<(Duration, Job)>>>,
    closed: Signal,
}

impl Shell {
    pub fn open(harness: &mut Harness<'_>, name: &'static str) -> Shell {
        let bootstrap = harness.world.bootstrap();
        let shell = Shell { name, bootstrap, job: Rc::default(), closed: Signal::default() };
        let next = shell.job.clone();
        let closed = shell.closed.clone();
        let code = async move |world: ClientWorld| {
            let world = ClientWorld { login: world.login.as_ref().map(|_| access::administrator()), ..world };
            while !closed.is_set() {
                if let Some((patience, job)) = next.take() {
                    let seed = world.seed.nth(world.recorder.now_us()).value();
                    let world = world.clone();
                    let connect = move |bootstrap: &str| {
                        let client = world.sdk(bootstrap).seed(seed).operation_timeout(patience).build();
                        client.expect("the options are usable")
                    };
                    job(Box::new(connect)).await;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        harness.world.add_client(name, software(code));
        shell
    }

    /// Runs a command, and calls `after_step` after every step. Returns `None` if it was interrupted or killed.
    pub fn run<T: 'static>(
        &self,
        harness: &mut Harness<'_>,
        terms: Terms,
        after_step: impl FnMut(&Harness<'_>),
        command: impl AsyncFnOnce(Client) -> T + 'static,
    ) -> Result<Option<T>, Failure> {
        let bootstrap = self.bootstrap.clone();
        self.run_anywhere(harness, terms, after_step, async move |connect: Connect| {
            command(connect(&bootstrap)).await
        })
    }

    /// Like [`Shell::run`], for a command that chooses its clusters.
    pub fn run_anywhere<T: 'static>(
        &self,
        harness: &mut Harness<'_>,
        terms: Terms,
        mut after_step: impl FnMut(&Harness<'_>),
        command: impl AsyncFnOnce(Connect) -> T + 'static,
    ) -> Result<Option<T>, Failure> {
        let (sender, mut receiver) = oneshot::channel();
        let job: Job = Box::new(move |connect| {
            Box::pin(async move {
                let _ = sender.send(tokio::time::timeout(terms.interrupt_after, command(connect)).await.ok());
            })
        });
        self.job.set(Some((terms.patience, job)));
        let mut slow = Vec::new();
        if let Some(latency) = terms.latency {
            let nodes = hosts(harness.world.node_ids());
            slow.extend(nodes.iter().map(|node| harness.slow_link(self.name, node, latency)));
        }
        let result = loop {
            harness.step()?;
            after_step(harness);
            match receiver.try_recv() {
                Err(TryRecvError::Empty) => {}
                ended => break ended.ok().flatten(),
            }
        };
        slow.into_iter().for_each(|fault| harness.repair(fault));
        Ok(result)
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        self.closed.set();
    }
}

/// Repeats an attempt in a cluster without faults, where it must succeed.
pub fn retry_without_faults<T>(
    harness: &mut Harness<'_>,
    what: &str,
    mut attempt: impl FnMut(&mut Harness<'_>) -> Result<Result<T, String>, Failure>,
) -> Result<T, Failure> {
    let mut reasons = Vec::new();
    loop {
        match attempt(harness)? {
            Ok(result) => return Ok(result),
            Err(why) => reasons.push(why),
        }
        if reasons.len() == CALM_TRIES {
            harness.describe();
            let what = format!("{what} in a cluster without faults: {reasons:?}");
            return Err(Failure::Liveness(Violation { invariant: NAME, what }));
        }
        harness.run_for(Duration::from_secs(2))?;
    }
}

/// Runs a command that ends with an error of the SDK.
pub fn run_calm<T: 'static>(
    harness: &mut Harness<'_>,
    shell: &Shell,
    command: impl AsyncFnOnce(Client) -> Result<T, Error> + 'static,
) -> Result<Result<T, String>, Failure> {
    let result = shell.run(harness, Terms::CALM, |_| {}, command)?;
    Ok(result
        .map_or_else(|| Err("it does not end".to_owned()), |ended| ended.map_err(|error| error.to_string())))
}

/// Reads all partitions of a cluster without faults.
pub fn read_logs(harness: &mut Harness<'_>, shell: &Shell) -> Result<BTreeMap<Tp, Log>, Failure> {
    retry_without_faults(harness, "the logs cannot be read", |harness| run_calm(harness, shell, all_logs))
}

/// Ends all faults, and waits until each partition has its replicas and all of them are equal.
pub fn settle(harness: &mut Harness<'_>) -> Result<(), Failure> {
    harness.heal();
    // Requests that a fault has held back arrive now.
    harness.run_for(Duration::from_secs(2))?;
    harness.until(SETTLING, "the cluster did not recover", |harness| {
        let views = harness.world.views();
        let agreed = harness.agreed();
        converged(views, harness.plan.nodes)?;
        restored(&agreed, |_, _| true)?;
        identical(views)
    })
}

/// Reads the committed records of all partitions.
pub async fn all_logs(client: Client) -> Result<BTreeMap<Tp, Log>, Error> {
    let topics = client.admin().list_confirmed_topics().await?;
    let partitions = topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| TopicPartition::new(topic.name.clone(), partition.partition))
    });
    Ok(try_join_all(partitions.map(|tp| read_log(&client, tp))).await?.into_iter().collect())
}

async fn read_log(client: &Client, tp: TopicPartition) -> Result<(Tp, Log), Error> {
    let mut ends = [0; 2];
    for (end, spec) in ends.iter_mut().zip([OffsetSpec::Earliest, OffsetSpec::Latest]) {
        *end = client.admin().list_offsets([(tp.clone(), spec)]).await?[&tp].offset.unwrap_or(0);
    }
    let mut log = Log { bounds: ends[0]..ends[1], records: BTreeMap::new() };
    let mut next = ends[0];
    while next < log.bounds.end {
        let options = ReadOptions { max_records: usize::MAX, ..ReadOptions::default() };
        let page = client.read(&tp, OffsetSpec::Offset(next), options).await?;
        for record in &page.records {
            let attempt = attempt_of_parts(record.value.as_deref(), &record.headers);
            let stored =
                StoredRecord { attempt, checksum: checksum_of(record), timestamp_ms: record.timestamp_ms };
            log.records.insert(record.offset, stored);
        }
        next = page.next_offset;
    }
    Ok((tp_of(&tp), log))
}

/// Deletes all topics, as the manual advises after a restore that was interrupted.
pub async fn delete_topics(client: Client) -> Result<(), Error> {
    for topic in client.admin().list_confirmed_topics().await? {
        client.admin().delete_topic(&topic.name).await?;
    }
    Ok(())
}
