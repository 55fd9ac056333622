//! A simulated cluster for testing applications. Start a cluster, run your own producers and consumers
//! against it through the ordinary SDK, inject faults by name, assert, and replay any failure from its seed.
//!
//! ```no_run
//! use std::time::Duration;
//! use strandline_sim::{Cluster, FaultKind};
//!
//! #[test]
//! fn a_greeting_survives_the_death_of_a_leader() {
//!     strandline_sim::check(1..=20, |cluster: &mut Cluster| {
//!         cluster.create_topic("greetings", 1, 3);
//!         cluster.client("app", |app| async move {
//!             let producer = app.client().producer().build().unwrap();
//!             let record = strandline_client::Record::to("greetings").value("hello");
//!             producer.send_and_wait(record).await.expect("it is acknowledged in the end");
//!         });
//!         cluster.inject(FaultKind::Crash, "node-1", Duration::from_secs(2));
//!         assert!(cluster.run_until_ended("app", Duration::from_secs(30)));
//!     });
//! }
//! # fn main() {}
//! ```
//!
//! Time is simulated: `tokio::time::sleep` in a client returns at once, and a simulated minute takes a few
//! seconds. Clients must take time from tokio and randomness from [`App::seed`]; threads and real sockets do
//! not work there. Each of their loops must await a timer or a response, because the clock stands still while a
//! task is ready. Iterating over a `HashMap` breaks replay, since its order differs between runs.

use crate::faults::FaultKind;
use crate::faults::inject::{Injector, holder, micros};
use crate::faults::plan::{PlannedFault, Target};
use crate::invariants;
use crate::invariants::i19_liveness::converged;
use crate::seeds::Seed;
use crate::trace::{Detail, Trace};
use crate::workload::admin::{AdminCommand, AdminCommands, operate};
use crate::world::{ClientWorld, Failure, PEER_PORT, World, software};
use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;
use strandline_node::config::{FormCluster, HostPort, NodeConfig};
use strandline_record::BrokerId;

/// Environment variable that selects a single seed: `STRANDLINE_SEED=17 cargo test …` replays a failure.
pub const SEED_VARIABLE: &str = "STRANDLINE_SEED";
const FORMING: Duration = Duration::from_secs(30);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// A simulated cluster. Panics with the reason when a node or client fails without a fault that the test
/// injected.
#[derive(Debug)]
pub struct Cluster {
    world: World,
    injector: Injector,
    commands: AdminCommands,
    seed: Seed,
    injected: u64,
}

/// Handle that a client's code gets: its access to the simulated network, clock and randomness.
#[derive(Clone, Debug)]
pub struct App {
    world: ClientWorld,
    bootstrap: String,
}

impl App {
    /// Creates an SDK client connected to the cluster from this host.
    ///
    /// # Panics
    /// Never with these options; change them through [`App::client_builder`].
    pub fn client(&self) -> strandline_client::Client {
        self.client_builder().build().expect("the simulation's options are usable")
    }

    /// Creates a builder for such a client, to change its options.
    pub fn client_builder(&self) -> strandline_client::ClientBuilder {
        self.world.sdk(&self.bootstrap)
    }

    /// Name of this client in the network.
    pub fn name(&self) -> &str {
        &self.world.name
    }

    /// Number of times this client was started, from 1.
    pub fn life(&self) -> u64 {
        self.world.life
    }

    /// Seed for all randomness of this client. It differs between restarts.
    pub fn seed(&self) -> u64 {
        self.world.seed.fork("app").value()
    }

    /// Writes a line into the trace, which the report of a failure shows.
    pub fn note(&self, text: &str) {
        self.world.recorder.note(&self.world.name, format_args!("{text}"));
    }
}

impl Cluster {
    /// Starts a cluster of three nodes.
    ///
    /// # Panics
    /// If the cluster does not form within thirty simulated seconds.
    pub fn new(seed: u64) -> Cluster {
        Cluster::with_nodes(seed, 3)
    }

    /// Starts a cluster of this many nodes. The first three form it, the others join.
    ///
    /// # Panics
    /// If the cluster does not form within thirty simulated seconds.
    pub fn with_nodes(seed: u64, nodes: usize) -> Cluster {
        let commands = AdminCommands::default();
        let root = Seed::new(seed);
        let mut cluster = Cluster {
            world: World::new(seed, Trace::new(Detail::Notes), without_a_history()),
            injector: Injector::new(root, 1, commands.clone()),
            commands,
            seed: root,
            injected: 0,
        };
        let peer = |id: u64| HostPort::new(format!("node-{id}"), PEER_PORT);
        let founders = (nodes as u64).min(3);
        let members: BTreeMap<_, _> = (1..=founders).map(|id| (BrokerId(id), peer(id))).collect();
        for id in 1..=nodes as u64 {
            let mut config = NodeConfig::new(BrokerId(id), "/data");
            match id <= founders {
                true => config.form_cluster = Some(FormCluster(members.clone())),
                false => config.join = (1..=founders).map(peer).collect(),
            }
            config.journal_file_bytes = 4 << 20;
            config.disk_reserved_bytes = 16 << 20;
            cluster.world.add_node(config);
        }
        cluster.until(FORMING, "the cluster did not form", |world| converged(world.views(), nodes));
        let bootstrap = cluster.world.bootstrap();
        let commands = cluster.commands.clone();
        let code = async move |world| operate(world, bootstrap.clone(), commands.clone()).await;
        cluster.world.add_client("admin", software(code));
        cluster
    }

    /// Creates a topic and waits until all its replicas are in sync.
    ///
    /// # Panics
    /// If the cluster refuses the topic.
    pub fn create_topic(&mut self, name: &str, partitions: i32, replication: i32) {
        self.create_topic_with(name, partitions, replication, &[]);
    }

    /// Creates a topic with configuration keys such as `("min.insync.replicas", "1")`, see
    /// [`Cluster::create_topic`].
    ///
    /// # Panics
    /// If the cluster refuses the topic.
    pub fn create_topic_with(
        &mut self,
        name: &str,
        partitions: i32,
        replication: i32,
        configs: &[(&str, &str)],
    ) {
        let command = self.commands.submit(AdminCommand::CreateTopic {
            name: name.to_owned(),
            partitions,
            replication,
            configs: configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        });
        let commands = self.commands.clone();
        self.until(COMMAND_TIMEOUT, "the topic was not created", |_| match commands.result(command) {
            Some(_) => Ok(()),
            None => Err("no answer".to_owned()),
        });
        if let Some(Err(why)) = self.commands.result(command) {
            panic!("{why}");
        }
        self.converge(COMMAND_TIMEOUT);
    }

    /// Starts a client process that runs `code`, now and again after every restart. It ends when `code`
    /// returns.
    ///
    /// # Panics
    /// If a client of this name exists.
    pub fn client<F>(&mut self, name: &str, code: impl Fn(App) -> F + 'static)
    where
        F: Future<Output = ()> + 'static,
    {
        let bootstrap = self.world.bootstrap();
        let code = async move |world| code(App { world, bootstrap: bootstrap.clone() }).await;
        self.world.add_client(name, software(code));
    }

    // ---- time ----

    /// Simulated time since the start.
    pub fn now(&self) -> Duration {
        Duration::from_micros(self.world.now_us())
    }

    /// Runs the simulation for this long.
    ///
    /// # Panics
    /// If a node or client panics, or the cluster violates an invariant.
    pub fn run_for(&mut self, duration: Duration) {
        let until = self.now().saturating_add(duration);
        while self.now() < until {
            self.step();
        }
    }

    /// Runs until `done` returns `true`; returns `false` if it does not within `at_most`.
    ///
    /// # Panics
    /// As [`Cluster::run_for`].
    pub fn run_until(&mut self, at_most: Duration, mut done: impl FnMut() -> bool) -> bool {
        let until = self.now().saturating_add(at_most);
        while !done() {
            if self.now() >= until {
                return false;
            }
            self.step();
        }
        true
    }

    /// Runs until the code of this client has returned; returns `false` if it has not within `at_most`. A
    /// client that has crashed has not returned.
    ///
    /// # Panics
    /// As [`Cluster::run_for`].
    pub fn run_until_ended(&mut self, client: &str, at_most: Duration) -> bool {
        let until = self.now().saturating_add(at_most);
        while !self.world.client_has_returned(client) {
            if self.now() >= until {
                return false;
            }
            self.step();
        }
        true
    }

    /// Runs until every node is up and every partition has a leader and all its replicas in sync.
    ///
    /// # Panics
    /// If that takes longer than `at_most`.
    pub fn converge(&mut self, at_most: Duration) {
        let nodes = self.world.node_ids().len();
        self.until(at_most, "the cluster did not recover", |world| converged(world.views(), nodes));
    }

    // ---- faults ----

    /// Injects a fault into a node (`"node-1"`), or into the client of this name if the fault concerns
    /// clients, for the duration `lasts`. A crashed process starts again after it. Several faults may
    /// overlap.
    ///
    /// Bit rot and a wiped disk are possible only while every partition has all its replicas in sync
    /// ([`Cluster::converge`]), so that a copy of the lost data exists elsewhere. A rolling restart takes
    /// every node in turn, whichever is named.
    ///
    /// # Panics
    /// If there is no host of this name, or the fault cannot hit it now.
    pub fn inject(&mut self, kind: FaultKind, node: &str, lasts: Duration) {
        if matches!(kind, FaultKind::ClientCrash | FaultKind::ClientCut) {
            let clients = self.world.client_names();
            assert!(
                clients.iter().any(|name| **name == *node),
                "there is no client {node:?}, but {clients:?}"
            );
            match kind {
                FaultKind::ClientCrash => self.injector.crash_client(&mut self.world, node, Some(lasts)),
                _ => self.injector.cut_client(&mut self.world, node, lasts),
            };
            return;
        }
        let id = node.strip_prefix("node-").and_then(|id| id.parse().ok());
        let id: u64 = id.filter(|id| self.world.node_ids().contains(id)).unwrap_or_else(|| {
            panic!("there is no node {node:?}: nodes are node-1 to node-{}", self.world.node_ids().len())
        });
        self.inject_at(kind, Target::Id(id), lasts);
    }

    /// Injects a fault into the current holder of a role, see [`Cluster::inject`]. If several nodes hold it, the
    /// seed decides between them.
    ///
    /// # Panics
    /// If no running node holds it.
    pub fn inject_at(&mut self, kind: FaultKind, target: Target, lasts: Duration) {
        assert!(
            kind != FaultKind::WipedDisk || self.world.node_ids().len() > 3,
            "the replicas of a node with a wiped disk need another node: begin with \
             Cluster::with_nodes(seed, 4)"
        );
        self.injected += 1;
        let seed = self.seed.fork("injected").nth(self.injected);
        let target = match target {
            Target::All | Target::Id(_) => target,
            role => holder(&self.world, role, &mut seed.fork("target").rng())
                .map(Target::Id)
                .unwrap_or_else(|| panic!("{kind} at {role:?}: no running node has this role")),
        };
        let planned =
            PlannedFault { at_us: self.world.now_us(), lasts_us: micros(lasts), kind, target, seed };
        let hit = self.injector.inject(&mut self.world, &planned);
        assert!(hit.is_some(), "{kind} at {target:?}: no host can be hit now");
    }

    /// Kills the client's process. It stays down until [`Cluster::restart_client`].
    pub fn crash_client(&mut self, name: &str) {
        self.world.crash_client(name);
    }

    pub fn restart_client(&mut self, name: &str) {
        self.world.restart_client(name);
    }

    /// Ends all faults and starts every node that is down.
    pub fn heal(&mut self) {
        self.injector.heal(&mut self.world);
    }

    /// Gives access to the underlying world, for anything this type does not offer.
    pub fn world(&mut self) -> &mut World {
        &mut self.world
    }

    // ---- inside ----

    fn step(&mut self) {
        self.injector.tick(&mut self.world);
        let stepped = self.world.step();
        self.injector.record_triggered(&mut self.world);
        if let Err(failure) = stepped {
            self.fail(&failure.to_string());
        }
        // Not needed here; taken so that they do not accumulate.
        self.world.take_events();
        self.injector.take_fault_events();
    }

    fn until(&mut self, at_most: Duration, what: &str, mut done: impl FnMut(&World) -> Result<(), String>) {
        let until = self.now().saturating_add(at_most);
        while let Err(missing) = done(&self.world) {
            if self.now() >= until {
                self.fail(&format!("{what} within {at_most:?}: {missing}"));
            }
            self.step();
        }
    }

    fn fail(&self, why: &str) -> ! {
        let recent = self.world.trace().recent();
        let last = &recent[recent.len().saturating_sub(30)..];
        panic!("{why}\nat {:?} of simulated time; what happened last:\n{}", self.now(), last.join("\n"));
    }

    fn finish(&mut self) {
        if let Err(failure @ (Failure::Safety(_) | Failure::Liveness(_))) = self.world.finish() {
            self.fail(&failure.to_string());
        }
    }
}

/// The invariants that need only the state of nodes, since clients of this cluster record no history. Which
/// offsets a group may have, for example, is known only from its members' recorded commits.
fn without_a_history() -> Vec<Box<dyn invariants::Invariant>> {
    const OF_COMMITS: [&str; 2] = ["I14-offsets", "I18-resources"];
    invariants::all().into_iter().filter(|invariant| !OF_COMMITS.contains(&invariant.name())).collect()
}

/// Runs `test` on a fresh cluster for each seed, or only for the one in `STRANDLINE_SEED`. A panic is
/// reported with its seed and the command that replays it.
///
/// # Panics
/// With the first failure, or if there are no seeds.
pub fn check(seeds: impl IntoIterator<Item = u64>, test: impl Fn(&mut Cluster)) {
    #[allow(
        clippy::disallowed_methods,
        reason = "an option for those who run tests, read before the simulation starts"
    )]
    let only: Option<u64> = std::env::var(SEED_VARIABLE)
        .ok()
        .map(|seed| seed.parse().unwrap_or_else(|_| panic!("{SEED_VARIABLE}={seed} is not a number")));
    let seeds: Vec<u64> = only.map_or_else(|| seeds.into_iter().collect(), |seed| vec![seed]);
    assert!(!seeds.is_empty(), "there are no seeds, so nothing would be tested");
    for seed in seeds {
        let run = std::panic::AssertUnwindSafe(|| {
            let mut cluster = Cluster::new(seed);
            test(&mut cluster);
            cluster.finish();
        });
        if let Err(panic) = std::panic::catch_unwind(run) {
            eprintln!("failed with seed {seed}; replay it alone: {SEED_VARIABLE}={seed} cargo test …");
            std::panic::resume_unwind(panic);
        }
    }
}
