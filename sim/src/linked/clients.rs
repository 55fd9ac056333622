//! The clients of two linked clusters: a producer for each topic in each cluster, and one group in either.
//!
//! Producers of the closed cluster keep sending, because it must refuse them. Only those of a cluster without a link, and
//! of a cluster that is lost, are stopped.

use super::{ClusterPair, EVENTS, LinkKind, ORDERS, transactional};
use crate::history::Acks;
use crate::invariants::i19_liveness;
use crate::invariants::link_ledger::Side;
use crate::run_plan::{GROUP, TopicPlan};
use crate::workload::Signal;
use crate::workload::applications::billing::Program;
use crate::workload::group::{self, MemberPlan};
use crate::workload::kafka::{KafkaClient, KafkaProducer};
use crate::workload::produce::{self, ProducerPlan, TopicKind};
use crate::world::{ClientSoftware, Failure, GRPC_PORT, KAFKA_PORT, software};
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::time::Duration;
use strandline_client::Compression;

/// The topics that the group reads.
pub(super) const SUBSCRIBED: [&str; 2] = [EVENTS, ORDERS];
/// Mean time between two records of a producer. No producer pauses for a whole second, so none looks quiet.
const PAUSE: Duration = Duration::from_millis(80);
const BURST: u32 = 4;
/// Time limit for clients to end: a producer's delivery timeout and a margin.
const ENDING: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientKind {
    Writer,
    Member,
    /// A worker of the [queue](super::queues).
    Worker,
}

#[derive(Debug, Default)]
pub(super) struct Clients {
    running: Vec<RunningClient>,
    started: usize,
}

#[derive(Debug)]
struct RunningClient {
    name: String,
    side: Side,
    client_kind: ClientKind,
    stop: Signal,
}

impl ClusterPair<'_, '_> {
    /// Whether this cluster has clients of this kind.
    pub(super) fn has_clients(&self, side: Side, client_kind: ClientKind) -> bool {
        self.clients.running.iter().any(|client| (client.side, client.client_kind) == (side, client_kind))
    }

    /// The cluster that the group's members use.
    pub(super) fn group_side(&self) -> Side {
        if self.has_clients(Side::New, ClientKind::Member) { Side::New } else { Side::Old }
    }

    pub(super) fn start_writers(&mut self, side: Side) {
        if self.deploy(side, ClientKind::Writer, &[Program::Seller, Program::Sink]) {
            return;
        }
        for topic in self.harness.plan.topics.clone() {
            if self.is_recorded(&topic.name) {
                self.start_writer(side, &topic);
            }
        }
        self.start_job_producers(side);
    }

    pub(super) fn start_writer(&mut self, side: Side, topic: &TopicPlan) {
        let bootstrap = Self::addresses(side, GRPC_PORT).join(",");
        let stop = Signal::default();
        let codecs = [Compression::None, Compression::Lz4, Compression::Zstd];
        let compression = *codecs.choose(&mut self.rng).expect("it is not empty");
        let name = topic.name.clone();
        let partitions = topic.settings.partitions;
        let stopped = stop.clone();
        let goes_back = self.kind == LinkKind::Migration && side == Side::New;
        let (role, code) = match &*topic.name {
            ORDERS if !goes_back || self.has_extra_actions => {
                // In the migration back, each offset without a record takes a transaction in the old cluster.
                let pause_ms = if goes_back { 1_500 } else { 400 };
                let code = async move |world| {
                    transactional::write(world, &bootstrap, ORDERS, pause_ms, &stopped).await
                };
                ("transactional", software(code))
            }
            EVENTS if self.rng.random_bool(0.5) => {
                let plan = KafkaProducer {
                    stays_after_timeout: false,
                    renumbers: false,
                    bootstrap: Self::addresses(side, KAFKA_PORT).join(","),
                    topic: name,
                    partitions,
                    acks: Acks::All,
                    idempotent: true,
                    compression,
                    pause: PAUSE,
                    value_bytes: 200,
                    version: self.rng.random_range(9..=13),
                };
                ("kafka-producer", KafkaClient::Producer(plan).software(stopped))
            }
            _ => {
                let plan = ProducerPlan {
                    bootstrap,
                    topic: name,
                    partitions,
                    acks: Acks::All,
                    idempotent: self.rng.random_bool(0.8),
                    compression,
                    pause: PAUSE,
                    burst: BURST,
                    value_bytes: 400,
                    clock_off_ms: None,
                    kind: topic.own_producer.unwrap_or(TopicKind::Plain),
                };
                let code = async move |world| produce::produce(world, plan.clone(), stopped.clone()).await;
                ("producer", software(code))
            }
        };
        self.add_client(side, ClientKind::Writer, role, stop, code);
    }

    pub(super) fn start_members(&mut self, side: Side) {
        if self.deploy(side, ClientKind::Member, &[Program::Biller]) {
            return;
        }
        self.ledger.borrow_mut().locate_group(side);
        for _ in 0..self.rng.random_range(1..=2) {
            let plan = MemberPlan {
                poll_records: 50,
                bootstrap: Self::addresses(side, GRPC_PORT).join(","),
                group: GROUP.to_owned(),
                topics: SUBSCRIBED.map(str::to_owned).into(),
                assignor: self.harness.plan.assignor,
                instance_id: None,
                session_timeout: Duration::from_secs(6),
                work: Duration::from_millis(self.rng.random_range(5..30)),
                commits: 0.3,
            };
            let stop = Signal::default();
            let stopped = stop.clone();
            let code = async move |world| group::join(world, plan.clone(), stopped.clone()).await;
            self.add_client(side, ClientKind::Member, "member", stop, software(code));
        }
    }

    /// Starts programs of the application. Returns `false` if the run has the usual clients instead.
    fn deploy(&mut self, side: Side, client_kind: ClientKind, programs: &[Program]) -> bool {
        let Some(billing) = self.billing.clone() else { return false };
        for program in programs {
            let bootstrap = Self::addresses(side, GRPC_PORT).join(",");
            let stop = Signal::default();
            let code = program.software(billing.clone(), bootstrap, stop.clone());
            self.add_client(side, client_kind, program.name(), stop, code);
        }
        true
    }

    pub(super) fn add_client(
        &mut self,
        side: Side,
        client_kind: ClientKind,
        role: &str,
        stop: Signal,
        code: ClientSoftware,
    ) {
        self.clients.started += 1;
        let name = side.client_name(role, self.clients.started);
        let stopped = stop.clone();
        // The end of a fault may restart a client that was stopped meanwhile.
        let code = async move |world| {
            if !stopped.is_set() {
                code(world).await;
            }
        };
        self.harness.world.add_client(&name, software(code));
        self.clients.running.push(RunningClient { name, side, client_kind, stop });
    }

    /// Asks clients to end, and waits for that.
    pub(super) fn stop_clients(&mut self, side: Side, client_kind: ClientKind) -> Result<(), Failure> {
        let names = self.dismiss(side, client_kind);
        let have_ended =
            |pair: &Self| match names.iter().find(|name| pair.harness.world.client_is_running(name)) {
                Some(name) => Err(format!("{name} still runs")),
                None => Ok(()),
            };
        if self.poll(ENDING / 6, &have_ended)?.is_err() {
            self.without_faults(|pair| {
                pair.within(ENDING, i19_liveness::NAME, "the clients did not end", &have_ended)
            })?;
        }
        // Faults would be wasted on their processes.
        names.iter().for_each(|name| self.harness.world.crash_client(name));
        Ok(())
    }

    /// Kills clients for good.
    pub(super) fn kill_clients(&mut self, side: Side, client_kind: ClientKind) {
        for name in self.dismiss(side, client_kind) {
            self.harness.world.crash_client(&name);
        }
    }

    /// Tells clients to stop, and returns their names.
    fn dismiss(&mut self, side: Side, client_kind: ClientKind) -> Vec<String> {
        if client_kind == ClientKind::Member && self.has_clients(side, client_kind) {
            self.ledger.borrow_mut().group_location = None;
        }
        let meant = self
            .clients
            .running
            .extract_if(.., |client| (client.side, client.client_kind) == (side, client_kind));
        meant.inspect(|client| client.stop.set()).map(|client| client.name).collect()
    }
}
