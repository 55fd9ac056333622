//! `strandline dev`: runs a cluster on this machine until Ctrl-C, with one process for each node.
//!
//! ```text
//! ports free? ─▶ start nodes ─▶ table ─▶ all unfenced ─▶ "ready …" ─▶ watch ─▶ Ctrl-C ─▶ stop all
//!                    ▲                                                  │
//!                    └──────────────── 3 s ◀──── a node dies ◀──────────┘
//! ```
//!
//! Each node is this program, started again as `strandline serve`. Nodes know nothing about `dev`.

mod data_dir;
mod node_process;
mod plan;
mod ready;
mod security;

use crate::cli::Global;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::signals::Signals;
use crate::table::{facts, table};
use data_dir::DataDir;
use node_process::{NodeProcess, StopSignal};
use plan::{NodePlan, Plan};
use security::Security;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// Time for nodes to stop before they are killed.
const STOP_WITHIN: Duration = Duration::from_secs(15);
/// Time after which the command reports that the cluster is not ready, and why.
const NOT_READY_AFTER: Duration = Duration::from_secs(20);
/// Lines of a node's log that are shown when it fails to start.
const LOG_LINES_SHOWN: usize = 12;

/// Run a cluster for development on this machine until Ctrl-C
///
/// Starts each node as a process, prints a table of them and, once they serve, a line that begins with
/// `ready`. Each node keeps its data, its `pid` and its `log.txt` in DATA_DIR/node-ID. The next start with
/// the same directory continues with the same data; with more --nodes than before, the new ones join the
/// cluster.
///
/// A node that dies is started again after 3 seconds (try it with kill -9). One that was removed from the
/// cluster is not. The nodes end with this command, even if it is killed.
///
/// These nodes create a topic when a producer first writes to it, as Apache Kafka does
/// (auto.create.topics.enable). Nodes of `strandline serve` do so only if configured.
///
/// With --secure, all connections use TLS and clients must log in. DATA_DIR/client has the settings of the user
/// `admin` for every kind of client, and DATA_DIR/client/demo those of `demo`, who may use demo.* only.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline dev
    strandline dev --nodes 1 --data-dir /tmp/one
    strandline dev --secure --data-dir ./secured            encrypted, with users and access rules
    strandline dev --grpc-port 7080 --peer-port 7180 --no-restart
    strandline dev -- --log-level debug                     passes the flags after -- to every node
    strandline dev -- --auto-create-topics-enable false     refuses writes to topics that do not exist
    kill -9 $(cat strandline-data/node-2/pid)               kills a node, which is back after 3 seconds")]
pub struct DevArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=32))]
    pub nodes: u16,
    /// Directory for the data of the nodes
    #[arg(long, default_value = "./strandline-data", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// gRPC port of node 1, for the SDK and this program; the other nodes use the next ports
    #[arg(long, default_value_t = 7070, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub grpc_port: u16,
    /// Port of node 1 for traffic between nodes; the other nodes use the next ports
    #[arg(long, default_value_t = 7170, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub peer_port: u16,
    /// Port of node 1 for Kafka clients; the other nodes use the next ports
    #[arg(long, default_value_t = 9092, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub kafka_port: u16,
    /// HTTP port of node 1, for the API and the dashboard; the other nodes use the next ports
    #[arg(long, default_value_t = 8080, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub http_port: u16,
    /// Do not start nodes again when they die
    #[arg(long)]
    pub no_restart: bool,
    /// Pause before a node that died is started again
    #[arg(long, default_value = "3s", value_name = "TIME", value_parser = crate::cli::parse_time)]
    pub restart_after: Duration,
    /// Encrypt all connections, and let clients log in
    #[arg(long)]
    pub secure: bool,
    /// With --secure: also secure a cluster that has run without it; its clients then need the new settings
    #[arg(long, requires = "secure")]
    pub convert: bool,
    /// Flags of `strandline serve`, passed to every node
    #[arg(last = true, value_name = "NODE FLAGS")]
    pub node_flags: Vec<String>,
}

pub fn run(args: DevArgs, _global: &Global, out: Output) -> Result<(), Failure> {
    let mut dir = DataDir::open(&args.data_dir)?;
    let plan = Plan::new(&args, &dir.node_states()?)?;
    plan.check_ports()?;
    dir.create()?;
    plan.joining().try_for_each(|id| dir.mark_joining(id))?;
    if let Some(security) = &plan.security {
        security.prepare(&plan.nodes)?;
        if !args.secure {
            let data = args.data_dir.display();
            out.remark(&format!(
                "{data} is secured, as with --secure; without {data}/security it would not be"
            ));
        }
    }
    // Single-threaded on purpose: the kernel kills a node when the thread that started it ends.
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(super::no_runtime)?;
    runtime.block_on(async {
        let signals = Signals::listen()?;
        Supervisor::start(plan, dir, (!args.no_restart).then_some(args.restart_after), out)?
            .watch(signals)
            .await
    })
}

/// Events that the supervisor handles.
enum Event {
    Died {
        node: usize,
        pid: u32,
        status: ExitStatus,
    },
    StartAgain(usize),
    Ready(Duration),
    NotReady(String),
    /// The cluster serves, but its users cannot be created.
    Unusable(Failure),
}

struct Supervisor {
    plan: Plan,
    dir: DataDir,
    restart_after: Option<Duration>,
    out: Output,
    /// Processes of the plan's nodes, in the same order. `None` while a node is dead.
    running: Vec<Option<NodeProcess>>,
    /// Number of dead nodes that will be started again.
    restarting: usize,
    /// Nodes of the plan that were not removed from the cluster.
    members: watch::Sender<Vec<NodePlan>>,
    events: mpsc::UnboundedReceiver<Event>,
    sender: mpsc::UnboundedSender<Event>,
    ready: bool,
}

impl Supervisor {
    fn start(
        plan: Plan,
        dir: DataDir,
        restart_after: Option<Duration>,
        out: Output,
    ) -> Result<Supervisor, Failure> {
        let begun = Instant::now();
        let (sender, events) = mpsc::unbounded_channel();
        let (members, expected) = watch::channel(plan.nodes.clone());
        let mut supervisor = Supervisor {
            running: Vec::new(),
            restarting: 0,
            members,
            plan,
            dir,
            restart_after,
            out,
            events,
            sender,
            ready: false,
        };
        for node in 0..supervisor.plan.nodes.len() {
            let process = supervisor.spawn(node)?;
            supervisor.running.push(Some(process));
        }
        supervisor.print_table()?;
        let security = supervisor.plan.security.clone();
        tokio::spawn(report_readiness(expected, security, supervisor.sender.clone(), begun));
        Ok(supervisor)
    }

    fn spawn(&self, node: usize) -> Result<NodeProcess, Failure> {
        let sender = self.sender.clone();
        NodeProcess::spawn(&self.plan.nodes[node], &self.plan, move |pid, status| {
            // Fails only if the supervisor is gone.
            let _ = sender.send(Event::Died { node, pid, status });
        })
    }

    fn print_table(&self) -> Result<(), Failure> {
        let pid = |node: usize| self.running[node].as_ref().map_or(0, |process| process.pid);
        let nodes: Vec<_> = self.plan.nodes.iter().enumerate().collect();
        let documents: Vec<_> = nodes
            .iter()
            .map(|(i, node)| {
                json!({
                    "node": node.id, "pid": pid(*i), "grpc": node.grpc, "peer": node.peer, "kafka": node.kafka,
                    "http": node.http,
                    "data_dir": node.dir, "log": node.log(),
                })
            })
            .collect();
        self.out.show(&json!({ "event": "started", "nodes": documents }), || {
            let rows = nodes.iter().map(|(i, node)| {
                let dir = node.dir.display().to_string();
                [
                    node.id.to_string(),
                    pid(*i).to_string(),
                    node.grpc.clone(),
                    node.peer.clone(),
                    node.kafka.clone(),
                    node.http.clone(),
                    dir,
                ]
            });
            let scheme = if self.plan.security.is_some() { "https" } else { "http" };
            let table = table(["node", "pid", "grpc", "peer", "kafka", "http", "data"], rows);
            let dashboard = ("dashboard", format!("{scheme}://{}", self.plan.nodes[0].http));
            let logs = ("logs", "log.txt in the data directory of each node".to_owned());
            match &self.plan.security {
                None => format!("{table}\n\n{}", facts([dashboard, logs])),
                Some(security) => {
                    let dir = security.client_dir();
                    let settings = ("clients", format!("settings in {0}; try `. {0}/env`", dir.display()));
                    format!("{table}\n\n{}", facts([dashboard, logs, settings]))
                }
            }
        })?;
        for id in &self.plan.idle {
            let dir = self.dir.node_dir(*id);
            self.out.remark(&format!("{} is not started: --nodes is lower than {id}", dir.display()));
        }
        self.plan.removed.iter().try_for_each(|id| self.report_removed(*id, "is not started"))
    }

    fn report_removed(&self, id: u64, what: &str) -> Result<(), Failure> {
        let dir = self.dir.node_dir(id);
        self.out.show(&json!({ "event": "removed", "node": id, "data_dir": dir }), || {
            format!(
                "node {id} {what}: it was removed from the cluster; to get a new node {id}, delete {} and start again",
                dir.display()
            )
        })
    }

    async fn watch(mut self, mut signals: Signals) -> Result<(), Failure> {
        loop {
            let event = tokio::select! {
                biased;
                _ = signals.next() => return self.stop(signals).await,
                event = self.events.recv() => event.expect("the supervisor holds a sender itself"),
            };
            let outcome = match event {
                Event::Died { node, pid, status } => self.died(node, pid, status),
                Event::StartAgain(node) => self.start_again(node),
                Event::Ready(after) => {
                    self.ready = true;
                    self.report_ready(after)
                }
                Event::NotReady(why) => {
                    self.out.remark(&format!("not ready yet: {why}; the nodes' logs may say more"));
                    Ok(())
                }
                Event::Unusable(failure) => Err(failure),
            };
            if let Err(failure) = outcome {
                self.stop(signals).await?;
                return Err(failure);
            }
        }
    }

    fn report_ready(&self, after: Duration) -> Result<(), Failure> {
        let members = self.members.borrow();
        let all = |address: fn(&NodePlan) -> &str| members.iter().map(address).collect::<Vec<_>>().join(",");
        let bootstrap = all(|node| &node.grpc);
        let document = json!({ "event": "ready", "seconds": after.as_secs_f64(), "bootstrap": bootstrap,
            "kafka": all(|node| &node.kafka) });
        self.out.show(&document, || {
            let s = if members.len() == 1 { "" } else { "s" };
            format!(
                "ready after {:.2} s: {} node{s}, --bootstrap {bootstrap} (Ctrl-C stops)",
                after.as_secs_f64(),
                members.len()
            )
        })
    }

    fn died(&mut self, node: usize, pid: u32, status: ExitStatus) -> Result<(), Failure> {
        let plan = &self.plan.nodes[node];
        let process = self.running[node].take().expect("a node dies once");
        plan.remove_pid(pid);
        if status.code() == Some(Exit::Removed as i32) {
            let id = plan.id;
            self.dir.mark_removed(id)?;
            self.members.send_modify(|members| members.retain(|member| member.id != id));
            self.report_removed(id, &format!("(pid {pid}) ended"))?;
            return self.check_any_left();
        }
        // A node that was killed may start next time. One that ended on its own would fail again.
        if !self.ready
            && let Some(code) = status.code()
        {
            let exit = if code == Exit::Usage as i32 { Exit::Usage } else { Exit::Failure };
            let (tail, log) = (plan.log_tail(process.log_from, LOG_LINES_SHOWN), plan.log());
            let what =
                format!("node {} did not start ({status}); {} ends with:\n{tail}", plan.id, log.display());
            return Err(Failure::new(exit, what.trim_end()));
        }
        let document = json!({ "event": "died", "node": plan.id, "pid": pid, "status": status.to_string() });
        self.out.show(&document, || match self.restart_after.map(|pause| pause.as_secs_f64()) {
            Some(seconds) => {
                format!("node {} (pid {pid}) died: {status}; starting it again in {seconds} s", plan.id)
            }
            None => format!("node {} (pid {pid}) died: {status}", plan.id),
        })?;
        if let Some(pause) = self.restart_after {
            self.restarting += 1;
            let sender = self.sender.clone();
            tokio::spawn(async move {
                tokio::time::sleep(pause).await;
                let _ = sender.send(Event::StartAgain(node));
            });
        }
        self.check_any_left()
    }

    fn check_any_left(&self) -> Result<(), Failure> {
        match self.restarting == 0 && self.running.iter().all(Option::is_none) {
            true => Err(Failure::new(Exit::Failure, "no node is left running")),
            false => Ok(()),
        }
    }

    fn start_again(&mut self, node: usize) -> Result<(), Failure> {
        self.restarting -= 1;
        let process = self.spawn(node)?;
        let (id, pid) = (self.plan.nodes[node].id, process.pid);
        self.running[node] = Some(process);
        let document = json!({ "event": "restarted", "node": id, "pid": pid });
        self.out.show(&document, || format!("node {id} started again (pid {pid})"))
    }

    /// Stops all nodes, and kills those that still run after [`STOP_WITHIN`] or at a second signal.
    async fn stop(mut self, mut signals: Signals) -> Result<(), Failure> {
        let running = self.running.iter().flatten().count();
        self.out.remark(&format!("stopping {running} node{}", if running == 1 { "" } else { "s" }));
        self.signal_all(StopSignal::Terminate);
        let mut killed = false;
        let mut deadline = Instant::now() + STOP_WITHIN;
        while self.running.iter().any(Option::is_some) {
            tokio::select! {
                biased;
                event = self.events.recv() => {
                    if let Some(Event::Died { node, pid, .. }) = event {
                        self.running[node] = None;
                        self.plan.nodes[node].remove_pid(pid);
                    }
                    continue;
                }
                _ = signals.next() => {}
                () = tokio::time::sleep_until(deadline) => {}
            }
            if !killed {
                self.out.remark("killing the nodes that still run");
            }
            killed = true;
            self.signal_all(StopSignal::Kill);
            deadline = Instant::now() + STOP_WITHIN;
        }
        if self.out.json {
            self.out.json_line(&json!({ "event": "stopped", "killed": killed }))
        } else {
            Ok(())
        }
    }

    fn signal_all(&self, signal: StopSignal) {
        self.running.iter().flatten().for_each(|process| process.signal(signal));
    }
}

/// Sends [`Event::Ready`] once all members serve, and [`Event::NotReady`] with the reason while they do not.
/// `members` changes when a node is removed from the cluster.
async fn report_readiness(
    mut members: watch::Receiver<Vec<NodePlan>>,
    security: Option<Security>,
    sender: mpsc::UnboundedSender<Event>,
    begun: Instant,
) {
    let mut last_reason = String::new();
    loop {
        let nodes = members.borrow_and_update().clone();
        let event = tokio::select! {
            biased;
            // The supervisor is gone.
            changed = members.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            served = serve_everybody(&nodes, security.as_ref()) => match served {
                Ok(()) => Event::Ready(begun.elapsed()),
                Err(failure) => Event::Unusable(failure),
            },
            () = tokio::time::sleep(NOT_READY_AFTER) => {
                let why = ready::describe_problem(&nodes, security.as_ref()).await;
                if why == last_reason {
                    continue;
                }
                last_reason.clone_from(&why);
                Event::NotReady(why)
            }
        };
        let done = matches!(event, Event::Ready(_) | Event::Unusable(_));
        if sender.send(event).is_err() || done {
            return;
        }
    }
}

/// Waits until every node serves, and the cluster knows its users.
async fn serve_everybody(nodes: &[NodePlan], security: Option<&Security>) -> Result<(), Failure> {
    ready::all_serve(nodes, security).await;
    match security {
        Some(security) => security.create_users().await,
        None => Ok(()),
    }
}

impl NodePlan {
    /// Removes the `pid` file if it still names this process.
    fn remove_pid(&self, pid: u32) {
        if std::fs::read_to_string(self.pid_file()).is_ok_and(|text| text.trim() == pid.to_string()) {
            // If it cannot be removed, it names a dead process, as after a crash.
            let _ = std::fs::remove_file(self.pid_file());
        }
    }

    /// Returns the last lines of the log after byte `from`, indented.
    fn log_tail(&self, from: u64, lines: usize) -> String {
        let text = std::fs::read(self.log()).unwrap_or_default();
        let new = usize::try_from(from).ok().and_then(|from| text.get(from..)).unwrap_or_default();
        let text = String::from_utf8_lossy(new);
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].iter().map(|line| format!("  {line}\n")).collect()
    }
}
