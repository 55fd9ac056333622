//! A [work queue](crate::workload::queues) beside the usual clients of two linked clusters.
//!
//! The workers leave a cluster before it closes, and continue in the other one. They may also move to the copy first,
//! and then work through its opening.

use super::clients::ClientKind;
use super::{ClusterPair, LinkKind};
use crate::conditions::queues::{DRAIN, SHORT_SESSION_MS, WAIT};
use crate::conditions::shell::SETTLING;
use crate::history::queues::Protocol;
use crate::invariants::i40_caught_up::{self as i40, WITHIN};
use crate::invariants::i48_timely_jobs;
use crate::invariants::link_ledger::Side;
use crate::invariants::linked_queue_oracle::LinkedQueueOracle;
use crate::observe::ProgressView;
use crate::workload::Signal;
use crate::workload::queues::worker::Workers;
use crate::workload::queues::{QueuePlan, TOPIC, TopicKind, configs_of, partitions, producer};
use crate::world::{Failure, GRPC_PORT, KAFKA_PORT};
use std::time::Duration;

/// Time after the end of the workers in which their last requests and locks end, and dead letters may be written.
const LAST_LETTERS: Duration = Duration::from_secs(7);

/// The queue of a run.
#[derive(Clone, Debug)]
pub(super) struct LinkedQueue {
    plan: QueuePlan,
    oracle: LinkedQueueOracle,
    /// Set when the workers are to accept each job at once.
    calm: Signal,
}

/// Whether a topic has jobs or dead letters.
pub(super) fn is_of_queue(topic: &str) -> bool {
    topic == TOPIC || topic.starts_with("dlq.")
}

impl ClusterPair<'_, '_> {
    /// Creates the queue in the old cluster, and starts its workers.
    pub(super) fn create_queue(&mut self) -> Result<(), Failure> {
        // The oracle of links knows only the deletions and losses of its own actions.
        let mut plan =
            QueuePlan { keeping: TopicKind::Durable, ..QueuePlan::draw(self.harness.world.seed()) };
        // A link copies no aborted records.
        plan.groups.iter_mut().for_each(|group| group.read_committed = true);
        if self.kind == LinkKind::Migration {
            // Kafka has none of these.
            plan.has_delays = false;
            plan.groups.iter_mut().for_each(|group| (group.is_ordered, group.backoff_ms) = (false, 0));
        }
        self.note(format_args!("{plan:?}"));
        for topic in plan.topics() {
            self.create_topic(topic.clone())?;
            self.harness.plan.topics.push(topic);
        }
        for &group in &plan.groups {
            self.retry_until_success(Side::Old, "queue create", async move |local, _| {
                let mut configs = configs_of(&group);
                configs.insert("share.session.timeout.ms".to_owned(), SHORT_SESSION_MS.to_owned());
                local.admin().create_queue(group.name, configs).await
            })?;
        }
        let world = &mut self.harness.world;
        let clocks = world.node_ids().into_iter().map(|id| world.node(id).machine().clock.clone());
        let oracle = LinkedQueueOracle::new(plan.groups.clone(), clocks.collect());
        world.add_invariant(Box::new(oracle.clone()));
        self.queue = Some(LinkedQueue { plan, oracle, calm: Signal::default() });
        self.move_workers(Side::Old);
        Ok(())
    }

    pub(super) fn start_job_producers(&mut self, side: Side) {
        let Some(LinkedQueue { plan, .. }) = self.queue.clone() else { return };
        // In the migration back, each offset without a record takes a transaction in the old cluster.
        let has_transactions = plan.has_transactions && (self.kind == LinkKind::Mirror || side == Side::Old);
        for is_transactional in [false].into_iter().chain(has_transactions.then_some(true)) {
            let bootstrap = Self::addresses(side, GRPC_PORT).join(",");
            let stop = Signal::default();
            let code = producer::program(plan.clone(), bootstrap, is_transactional, stop.clone());
            self.add_client(side, ClientKind::Writer, "job-producer", stop, code);
        }
    }

    /// Starts the workers in this cluster unless they run there, and kills those of the other.
    pub(super) fn move_workers(&mut self, to: Side) {
        let queue = self.queue.clone().filter(|_| !self.has_clients(to, ClientKind::Worker));
        let Some(LinkedQueue { plan, oracle, calm }) = queue else { return };
        self.kill_clients(to.other(), ClientKind::Worker);
        self.note(format_args!("the workers start in {to}"));
        if self.kind == LinkKind::Migration {
            // Only start offsets move.
            oracle.allow_repeats();
        }
        oracle.begin_shift((to == self.open).then_some(to), self.now_us());
        let [grpc, kafka] = [GRPC_PORT, KAFKA_PORT].map(|port| Self::addresses(to, port).join(","));
        let workers = Workers { plan, grpc, kafka, wait: WAIT, calm };
        for protocol in [Protocol::SdkJobs, Protocol::SdkReceipts, Protocol::Kafka] {
            self.add_client(to, ClientKind::Worker, "worker", Signal::default(), workers.program(protocol));
        }
    }

    /// Kills the workers of the old cluster before a cutover, and waits: a later dead letter would be a stray record.
    pub(super) fn silence_workers(&mut self) -> Result<(), Failure> {
        self.kill_clients(Side::Old, ClientKind::Worker);
        if self.queue.is_some() { self.harness.run_for(LAST_LETTERS) } else { Ok(()) }
    }

    /// Lets the workers continue in a mirror that was promoted.
    pub(super) fn inherit_queue(&mut self) {
        if let Some(queue) = &self.queue {
            queue.oracle.allow_loss();
        }
        self.move_workers(self.open);
    }

    /// Checks that both clusters have the settings of each group, and some progress of it.
    pub(super) fn queue_is_known(&self) -> Result<(), String> {
        for group in self.queue.iter().flat_map(|queue| &queue.plan.groups) {
            for side in Side::BOTH {
                let mut nodes = side.nodes().filter_map(|id| self.harness.world.node(id).inspect());
                let has_settings = nodes.any(|node| node.image().group_configs.contains_key(group.name));
                let has_progress = |tp| self.image(side).queues.contains_key(&(group.name.into(), tp));
                if !(has_settings && partitions().all(has_progress)) {
                    return Err(format!("{side} lacks the settings or the progress of group {}", group.name));
                }
            }
        }
        Ok(())
    }

    /// Lets the workers finish all jobs in the open cluster, whose producers have ended. The copy must follow.
    pub(super) fn finish_queue(&mut self) -> Result<(), Failure> {
        let Some(LinkedQueue { plan, oracle, calm }) = self.queue.clone() else { return Ok(()) };
        calm.set();
        self.move_workers(self.open);
        let within = SETTLING.min(DRAIN + oracle.clock_error());
        self.within(within, i48_timely_jobs::NAME, "the groups did not finish their jobs", &|pair| {
            pair.is_still(pair.open).and_then(|()| pair.is_drained(&plan, pair.open))
        })?;
        self.kill_clients(self.open, ClientKind::Worker);
        oracle.check_logs(&self.read_logs(self.open)?).map_err(Failure::Safety)?;
        self.within(WITHIN, i40::NAME, "the progress of the queue was not copied", &|pair| {
            pair.is_drained(&plan, pair.open.other())
        })
    }

    /// Checks that the groups in this cluster have finished all records of the open one.
    fn is_drained(&self, plan: &QueuePlan, side: Side) -> Result<(), String> {
        let image = self.image(side);
        for (group, tp) in plan.groups.iter().flat_map(|group| partitions().map(move |tp| (group.name, tp))) {
            let next = self.leader(self.open, &tp).ok_or_else(|| format!("{tp} has no leader"))?.1.log_end;
            let progress = image.queues.get(&(group.into(), tp.clone()));
            if progress != Some(&ProgressView { next, ..ProgressView::default() }) {
                return Err(format!("{tp} ends at {next}, and group {group} has {progress:?} in {side}"));
            }
        }
        Ok(())
    }
}
