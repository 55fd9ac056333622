//! Starts the nodes, starts them again when they die, and stops them. Only this module signals processes.

use super::DevArgs;
use super::data_dir::DataDir;
use super::demonstration::DemoServer;
use super::faults::{Network, NodeFaults, ProcessFault, Route, proxy};
use super::lifetime::reap_orphans;
use super::node_process::{NodeProcess, NodeSignal};
use super::plan::{NodePlan, Plan};
use super::ready;
use super::report::{self, EventPrinter};
use crate::commands::apply::Declaration;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::signals::Signals;
use futures::future::BoxFuture;
use serde_json::json;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Time for nodes to stop before they are killed.
const STOP_WITHIN: Duration = Duration::from_secs(15);
/// Lines of a node's log that are shown when it fails to start.
const LOG_LINES_SHOWN: usize = 12;

/// Events that the supervisor handles. `node` is a position in the plan.
pub enum Event {
    Died {
        node: usize,
        pid: u32,
        status: ExitStatus,
    },
    StartAgain(usize),
    Ready(Duration),
    NotReady(String),
    /// The cluster serves, but its users cannot be created, or the file of `--apply` is refused.
    Unusable(Failure),
    /// A fault for the node with this id.
    ProcessFault(ProcessFault, u64),
}

/// A node of the plan.
#[derive(Default)]
struct Node {
    /// `None` while the node is dead.
    process: Option<NodeProcess>,
    /// The listeners of its proxies. They close with the process, so that a dead node refuses connections.
    proxies: JoinSet<()>,
}

pub struct Supervisor {
    plan: Plan,
    dir: DataDir,
    restart_after: Option<Duration>,
    /// Whether the data is removed at the end, so that a clean stop would only take time.
    temporary: bool,
    out: Output,
    printed: EventPrinter,
    /// In the order of the plan.
    nodes: Vec<Node>,
    /// Number of dead nodes that will be started again.
    restarting: usize,
    /// Nodes of the plan that were not removed from the cluster.
    members: watch::Sender<Vec<NodePlan>>,
    network: Network,
    /// The route for faults, until the cluster is ready for them.
    route: Option<Route>,
    demo: Option<DemoServer>,
    events: mpsc::UnboundedReceiver<Event>,
    sender: mpsc::UnboundedSender<Event>,
    ready: bool,
}

impl Supervisor {
    pub fn start(
        plan: Plan,
        dir: DataDir,
        args: &DevArgs,
        declaration: Option<Declaration>,
        out: Output,
    ) -> Result<Supervisor, Failure> {
        let begun = Instant::now();
        let (sender, events) = mpsc::unbounded_channel();
        let (members, expected) = watch::channel(plan.nodes.clone());
        let printed = EventPrinter::start(out);
        let network = Network::new(plan.nodes.iter().map(|node| node.id), printed.clone());
        let mut supervisor = Supervisor {
            route: Route::bind(&plan, &network, &sender)?,
            demo: DemoServer::start(&plan)?,
            nodes: plan.nodes.iter().map(|_| Node::default()).collect(),
            restarting: 0,
            restart_after: (!args.no_restart).then_some(args.restart_after),
            temporary: args.temporary,
            members,
            network,
            plan,
            dir,
            out,
            printed,
            events,
            sender,
            ready: false,
        };
        for node in 0..supervisor.nodes.len() {
            supervisor.spawn(node)?;
        }
        let Supervisor { plan, dir, network, sender, .. } = &supervisor;
        report::started(out, plan, |id| network.faults_of(id).pid)?;
        for id in &plan.idle {
            out.remark(&format!(
                "{} is not started: --nodes is lower than {id}",
                dir.node_dir(*id).display()
            ));
        }
        plan.removed.iter().for_each(|id| supervisor.report_removed(*id, "is not started"));
        let readiness =
            ready::report(expected, plan.security.clone(), declaration, sender.clone(), begun, out);
        tokio::task::spawn_local(readiness);
        Ok(supervisor)
    }

    /// Starts a node with its proxies, and returns its pid.
    fn spawn(&mut self, node: usize) -> Result<u32, Failure> {
        let plan = &self.plan.nodes[node];
        let sender = self.sender.clone();
        let proxies = proxy::listen(plan, &self.network)?;
        let process = NodeProcess::spawn(plan, &self.plan, self.demo.as_ref(), move |pid, status| {
            // Fails only if the supervisor is gone.
            let _ = sender.send(Event::Died { node, pid, status });
        })?;
        let pid = process.pid;
        self.network.change(plan.id, |faults| faults.pid = Some(pid));
        self.nodes[node] = Node { process: Some(process), proxies };
        Ok(pid)
    }

    fn report_removed(&self, id: u64, what: &str) {
        let dir = self.dir.node_dir(id).display().to_string();
        let text = format!(
            "node {id} {what}: it was removed from the cluster; to get a new node {id}, delete {dir} and start again"
        );
        self.printed.show(json!({ "event": "removed", "node": id, "data_dir": dir }), text);
    }

    /// Runs the cluster until a signal arrives, `abandoned` completes, or the cluster cannot run.
    pub async fn watch(
        mut self,
        mut signals: Signals,
        mut abandoned: BoxFuture<'static, ()>,
    ) -> Result<(), Failure> {
        let mut children = signal(SignalKind::child())
            .map_err(|error| Failure::new(Exit::Failure, error).context("cannot listen for signals"))?;
        let ended = loop {
            reap_orphans(|pid| self.processes().any(|process| process.pid == pid));
            let event = tokio::select! {
                biased;
                _ = signals.next() => break Ok(()),
                () = &mut abandoned => break Ok(()),
                event = self.events.recv() => event.expect("the supervisor holds a sender itself"),
                _ = children.recv() => continue,
            };
            if let Err(failure) = self.handle(event).await {
                break Err(failure);
            }
        };
        self.stop(signals).await;
        ended
    }

    async fn handle(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Died { node, pid, status } => {
                self.nodes[node].proxies.shutdown().await;
                self.died(node, pid, status)
            }
            Event::StartAgain(node) => {
                self.restarting -= 1;
                self.start_again(node)
            }
            Event::Ready(after) => {
                self.ready = true;
                if let Some(route) = self.route.take() {
                    crate::spawn(route.serve());
                }
                self.printed.flush().await;
                let pid = |id| self.network.faults_of(id).pid;
                report::ready(self.out, &self.plan, &self.members.borrow(), pid, after)
            }
            Event::NotReady(why) => {
                self.out.remark(&format!("not ready yet: {why}; the nodes' logs may say more"));
                Ok(())
            }
            Event::Unusable(failure) => Err(failure),
            Event::ProcessFault(fault, id) => self.carry_out(fault, id).await,
        }
    }

    async fn carry_out(&mut self, fault: ProcessFault, id: u64) -> Result<(), Failure> {
        let node =
            self.plan.nodes.iter().position(|node| node.id == id).expect("orders are for planned nodes");
        let signal = match fault {
            ProcessFault::Kill => {
                // First, because the other nodes probe its port as soon as their connections break.
                self.nodes[node].proxies.shutdown().await;
                self.network.change(id, |faults| faults.killed = true);
                NodeSignal::Kill
            }
            ProcessFault::Freeze => {
                self.network.change(id, |faults| faults.frozen = faults.pid.is_some());
                NodeSignal::Freeze
            }
            ProcessFault::Heal => {
                self.network.change(id, NodeFaults::heal);
                self.start_again(node)?;
                NodeSignal::Continue
            }
        };
        if let Some(process) = &self.nodes[node].process {
            process.signal(signal);
        }
        Ok(())
    }

    fn died(&mut self, node: usize, pid: u32, status: ExitStatus) -> Result<(), Failure> {
        let plan = &self.plan.nodes[node];
        let id = plan.id;
        let process = self.nodes[node].process.take().expect("a node dies once");
        plan.remove_pid(pid);
        self.network.change(id, |faults| (faults.pid, faults.frozen) = (None, false));
        if status.code() == Some(Exit::Removed as i32) {
            self.dir.mark_removed(id)?;
            self.members.send_modify(|members| members.retain(|member| member.id != id));
            self.network.remove(id);
            self.report_removed(id, &format!("(pid {pid}) ended"));
            return self.check_any_left();
        }
        // A node that was killed may start next time. One that ended on its own would fail again.
        if !self.ready
            && let Some(code) = status.code()
        {
            let exit = if code == Exit::Usage as i32 { Exit::Usage } else { Exit::Failure };
            let tail = plan.log_tail(process.log_from, LOG_LINES_SHOWN);
            let log = plan.log();
            let what = format!("node {id} did not start ({status}); {} ends with:\n{tail}", log.display());
            return Err(Failure::new(exit, what.trim_end()));
        }
        let mut text = format!("node {id} (pid {pid}) died: {status}");
        if let Some(pause) = self.restart_after.filter(|_| !self.network.faults_of(id).killed) {
            text = format!("{text}; starting it again in {} s", pause.as_secs_f64());
            self.restarting += 1;
            let sender = self.sender.clone();
            crate::spawn(async move {
                tokio::time::sleep(pause).await;
                let _ = sender.send(Event::StartAgain(node));
            });
        }
        self.printed
            .show(json!({ "event": "died", "node": id, "pid": pid, "status": status.to_string() }), text);
        self.check_any_left()
    }

    fn processes(&self) -> impl Iterator<Item = &NodeProcess> {
        self.nodes.iter().filter_map(|node| node.process.as_ref())
    }

    fn check_any_left(&self) -> Result<(), Failure> {
        let may_be_healed = self.network.state().nodes.values().any(|faults| faults.killed);
        if self.restarting == 0 && self.processes().next().is_none() && !may_be_healed {
            return Err(Failure::new(Exit::Failure, "no node is left running"));
        }
        Ok(())
    }

    /// Starts a dead member, unless a fault keeps it down.
    fn start_again(&mut self, node: usize) -> Result<(), Failure> {
        let id = self.plan.nodes[node].id;
        let may_run = self.network.state().nodes.get(&id).is_some_and(|faults| !faults.killed);
        if may_run && self.nodes[node].process.is_none() {
            let pid = self.spawn(node)?;
            let text = format!("node {id} started again (pid {pid})");
            self.printed.show(json!({ "event": "restarted", "node": id, "pid": pid }), text);
        }
        Ok(())
    }

    /// Stops the demonstration and all nodes, and kills the nodes that still run after [`STOP_WITHIN`] or at a second signal.
    async fn stop(mut self, mut signals: Signals) {
        let running = self.processes().count();
        self.out.remark(&format!("stopping {running} node{}", if running == 1 { "" } else { "s" }));
        // A clean stop needs the network and a running process.
        self.plan.nodes.iter().for_each(|node| self.network.change(node.id, NodeFaults::heal));
        // The demonstration's lease is part of the data, and a frozen node would delay its release.
        if let Some(demo) = self.demo.as_ref().filter(|_| !self.temporary) {
            self.signal_all(NodeSignal::Continue);
            demo.stop().await;
        }
        self.signal_all(if self.temporary { NodeSignal::Kill } else { NodeSignal::Terminate });
        self.signal_all(NodeSignal::Continue);
        let mut killed = false;
        let mut deadline = Instant::now() + STOP_WITHIN;
        while self.processes().next().is_some() {
            tokio::select! {
                biased;
                event = self.events.recv() => {
                    if let Some(Event::Died { node, pid, .. }) = event {
                        self.nodes[node] = Node::default();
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
            self.signal_all(NodeSignal::Kill);
            deadline = Instant::now() + STOP_WITHIN;
        }
        if self.out.json {
            self.printed.show(json!({ "event": "stopped", "killed": killed }), String::new());
        }
        self.printed.flush().await;
    }

    fn signal_all(&self, signal: NodeSignal) {
        self.processes().for_each(|process| process.signal(signal));
    }
}
