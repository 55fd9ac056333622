//! Carries a request out, and waits until its fault is in effect.

use super::api::{Fault, Outcome, Protocol, Request};
use super::network::{Network, NextWrite, NodeFaults, port_of};
use super::origin;
use super::target::Target;
use super::writes::Partition;
use crate::commands::dev::node_process::is_frozen;
use crate::commands::dev::plan::{NodePlan, Plan};
use crate::commands::dev::ready::{self, POLL_INTERVAL};
use crate::commands::dev::supervisor::Event;
use crate::exit::{Exit, Failure};
use crate::table::list;
use serde_json::json;
use std::time::Duration;
use strandline_client::Admin;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, timeout_at};

const DEFAULT_TIMEOUT_MS: u64 = 60_000;
const TIMEOUT_MS_MAX: u64 = 3_600_000;
const DEFAULT_DELAY_MS: u64 = 200;
const DELAY_MS_MAX: u64 = 60_000;
/// Interval between checks for the effect of a signal.
const SIGNAL_CHECK: Duration = Duration::from_millis(1);

/// A fault that only the supervisor can cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessFault {
    Kill,
    Freeze,
    Heal,
}

pub struct Injector {
    plan: Plan,
    pub network: Network,
    supervisor: mpsc::UnboundedSender<Event>,
    /// Held until a process fault has taken effect, so that concurrent requests do not undo each other half-way.
    fault_lock: Mutex<()>,
}

impl Injector {
    pub fn new(plan: Plan, network: Network, supervisor: mpsc::UnboundedSender<Event>) -> Injector {
        Injector { plan, network, supervisor, fault_lock: Mutex::new(()) }
    }

    pub async fn inject(&self, request: &Request) -> Result<Outcome, Failure> {
        check_options(request)?;
        let deadline =
            Instant::now() + Duration::from_millis(request.timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS));
        let target: Option<Target> = request.target.as_deref().map(str::parse).transpose()?;
        let mut node = None;
        let mut name = String::new();
        if let Some(target) = &target {
            if request.fault == Fault::Heal && !matches!(target, Target::Node(_)) {
                return Err(Failure::usage(format_args!(
                    "cannot heal {target}: a role moves to a healthy node"
                ))
                .hint("give the id that the fault has returned, or no target to heal all nodes"));
            }
            let id = self.resolve(target, deadline).await?;
            node = Some(id);
            name = if *target == Target::Node(id) {
                target.to_string()
            } else {
                format!("node {id} ({target})")
            };
        }
        let mut in_sync = None;
        let message = match (request.fault, node) {
            (Fault::Heal, _) => {
                let is_in_sync = *in_sync.insert(self.heal(node, deadline).await?);
                let healed = if node.is_some() { format!("{name} is") } else { "all nodes are".to_owned() };
                let state = if is_in_sync { "in sync" } else { "cannot catch up until a majority is healed" };
                format!("{healed} healed and {state}")
            }
            (Fault::DropResponse, _) => {
                let (place, partition) = match &target {
                    Some(Target::Leader(topic, number)) => {
                        let admin = self.admin(&self.taking_part())?;
                        let topic_id = admin.describe_topic(topic).await?.id;
                        let partition = Partition { topic: topic.clone(), topic_id, partition: *number };
                        (format!(" to {topic}-{number}"), Some(partition))
                    }
                    Some(_) => (format!(" at {name}"), None),
                    None => (String::new(), None),
                };
                self.await_write(NextWrite { node, protocol: request.protocol, partition })?;
                format!("the next write{place} will be stored, and its response dropped")
            }
            (_, None) => {
                return Err(
                    Failure::usage("this fault needs a target").hint("such as 2, or \"leader of orders-0\"")
                );
            }
            (Fault::Slow, Some(id)) => {
                let delay_ms = request.delay_ms.unwrap_or(DEFAULT_DELAY_MS);
                self.network.change(id, |faults| faults.delay_ms = delay_ms);
                format!("{name} sends everything {delay_ms} ms late")
            }
            (Fault::Kill | Fault::Freeze | Fault::Isolate, Some(id)) => {
                format!("{name} is {}", self.take_out(id, request, deadline).await?)
            }
        };
        let event = json!({ "event": "fault", "fault": request.fault, "node": node, "message": message });
        self.network.printed.show(event, message.clone());
        Ok(Outcome { fault: request.fault, node, in_sync, message })
    }

    /// Kills, freezes or isolates a node, and returns the word for its state.
    async fn take_out(&self, id: u64, request: &Request, deadline: Instant) -> Result<&'static str, Failure> {
        let others: Vec<NodePlan> = self.taking_part().into_iter().filter(|node| node.id != id).collect();
        if request.wait && !self.is_majority(&others) {
            let message =
                format!("nothing could take over from node {id}: the remaining nodes are no majority");
            return Err(
                Failure::new(Exit::Refused, message).hint("nothing was done; leave the option `wait` out")
            );
        }
        let state = match request.fault {
            Fault::Kill => {
                self.cause(ProcessFault::Kill, id, deadline, |node| node.killed && node.pid.is_none())
                    .await?;
                "killed"
            }
            Fault::Freeze if self.network.faults_of(id).pid.is_none() => {
                return Err(Failure::new(Exit::Refused, format_args!("cannot freeze node {id}: it is down")));
            }
            Fault::Freeze => {
                self.cause(ProcessFault::Freeze, id, deadline, |node| {
                    node.frozen && node.pid.is_some_and(is_frozen)
                })
                .await?;
                "frozen"
            }
            _ if !origin::is_available() => {
                let message =
                    "isolation needs /proc/self/net/tcp of Linux, to tell the connections of the nodes apart";
                return Err(Failure::new(Exit::Refused, message));
            }
            _ => {
                let clients = request.clients;
                self.network.change(id, |node| (node.isolated, node.isolated_from_clients) = (true, clients));
                if clients {
                    "isolated from the other nodes and from clients"
                } else {
                    "isolated from the other nodes"
                }
            }
        };
        for other in others.iter().filter(|_| request.wait) {
            let admin = self.admin(std::slice::from_ref(other))?;
            let taken_over = retry(deadline, || has_taken_over(&admin, id)).await;
            taken_over.map_err(|why| {
                late(format!("node {id} is {state}, but nothing has taken over in time: {why}"))
            })?;
        }
        Ok(state)
    }

    fn await_write(&self, next: NextWrite) -> Result<(), Failure> {
        let protocols =
            next.protocol.map_or(vec![Protocol::Kafka, Protocol::Grpc, Protocol::Http], |one| vec![one]);
        if let Some(port) = protocols.into_iter().map(port_of).find(|port| self.plan.uses_tls(*port)) {
            let message =
                format!("cannot drop a response: the {} port uses TLS, which hides writes", port.name());
            return Err(Failure::new(Exit::Refused, message)
                .hint("test lost responses in a cluster without --secure"));
        }
        if self.network.state().next_write.is_some() {
            let message = "the response to the next write is to be dropped already";
            return Err(Failure::new(Exit::Refused, message)
                .hint("write first, or cancel it with a heal of all nodes"));
        }
        self.network.await_write(Some(next));
        Ok(())
    }

    /// Ends the faults of one node or all, and returns whether they are in sync.
    async fn heal(&self, node: Option<u64>, deadline: Instant) -> Result<bool, Failure> {
        let next_write = self.network.state().next_write.clone();
        self.network.await_write(next_write.filter(|next| node.is_some() && next.node != node));
        let healed: Vec<NodePlan> = self.members(|id, _| node.is_none_or(|node| node == id));
        for node in &healed {
            let is_healed =
                |now: NodeFaults| now.takes_part() && now.delay_ms == 0 && !now.pid.is_some_and(is_frozen);
            self.cause(ProcessFault::Heal, node.id, deadline, is_healed).await?;
        }
        let taking_part = self.taking_part();
        if !self.is_majority(&taking_part) {
            return Ok(false);
        }
        for node in &healed {
            let id = node.id;
            let admin = self.admin(std::slice::from_ref(node))?;
            let in_sync = retry(deadline, || self.is_in_sync(&admin, id)).await;
            in_sync.map_err(|why| late(format!("node {id} is healed, but not in sync in time: {why}")))?;
        }
        Ok(true)
    }

    /// Asks the node itself, which responds only once its current process is registered.
    async fn is_in_sync(&self, admin: &Admin, id: u64) -> Result<(), String> {
        let status = admin.cluster_status().await.map_err(|error| error.to_string())?;
        if !status.confirmed || !status.brokers.iter().any(|broker| broker.id == id && !broker.fenced) {
            return Err("it is still fenced".to_owned());
        }
        // It refuses writes until its next ping has a response, even if it is back in the ISR.
        if is_cut_off(admin, id).await.map_err(|error| error.to_string())? {
            return Err("it is still cut off".to_owned());
        }
        // Also if it is in sync: a marked node leaves again as soon as the others are.
        end_slow_mark(admin, id).await.map_err(|error| error.to_string())?;
        let topics = admin.list_topics().await.map_err(|error| error.to_string())?;
        let takes_part = |id: &u64| self.network.faults_of(*id).takes_part();
        for topic in &topics {
            for partition in topic.partitions.iter().filter(|partition| partition.replicas.contains(&id)) {
                let lags = match partition.leader {
                    Some(_) => !partition.isr.contains(&id),
                    // Its leader may have to be one of the nodes that are not healed yet.
                    None => partition.replicas.iter().all(takes_part),
                };
                if lags {
                    return Err(format!("it lags in {}-{}", topic.name, partition.partition));
                }
            }
        }
        Ok(())
    }

    /// Returns the node that a target means. A role never means a node that a fault has taken out: this waits for
    /// its successor.
    async fn resolve(&self, target: &Target, deadline: Instant) -> Result<u64, Failure> {
        if let Target::Node(id) = target {
            let members: Vec<u64> = self.network.state().nodes.keys().copied().collect();
            let message = format!("there is no node {id}; the cluster has {}", list(&members));
            return if members.contains(id) { Ok(*id) } else { Err(Failure::new(Exit::NotFound, message)) };
        }
        let found = retry(deadline, || async {
            let nodes = self.taking_part();
            if nodes.is_empty() {
                return Ok(Err(Failure::new(Exit::Unreachable, "no node takes part in the cluster")));
            }
            let holders = async { target.holders(&self.admin(&nodes)?).await };
            match holders.await {
                Ok(holders) => match holders.into_iter().find(|id| nodes.iter().any(|node| node.id == *id)) {
                    Some(id) => Ok(Ok(id)),
                    None => Err("no healthy node has this role".to_owned()),
                },
                Err(failure) if matches!(failure.exit, Exit::NotFound | Exit::Usage | Exit::Refused) => {
                    Ok(Err(failure))
                }
                Err(failure) => Err(failure.message),
            }
        });
        let found = found.await.unwrap_or_else(|why| Err(Failure::new(Exit::Unreachable, why)));
        found.map_err(|failure| failure.context(format_args!("cannot find {target}")))
    }

    async fn cause(
        &self,
        fault: ProcessFault,
        id: u64,
        deadline: Instant,
        has_effect: impl Fn(NodeFaults) -> bool,
    ) -> Result<(), Failure> {
        let carried_out = async {
            let _guard = self.fault_lock.lock().await;
            // Fails only if the supervisor is gone.
            let _ = self.supervisor.send(Event::ProcessFault(fault, id));
            while !has_effect(self.network.faults_of(id)) {
                tokio::time::sleep(SIGNAL_CHECK).await;
            }
        };
        let carried_out = timeout_at(deadline, carried_out).await;
        carried_out.map_err(|_| late(format!("the process of node {id} has not reacted in time")))
    }

    fn members(&self, wanted: impl Fn(u64, &NodeFaults) -> bool) -> Vec<NodePlan> {
        let state = self.network.state();
        let is_wanted = |node: &&NodePlan| state.nodes.get(&node.id).is_some_and(|now| wanted(node.id, now));
        self.plan.nodes.iter().filter(is_wanted).cloned().collect()
    }

    fn taking_part(&self) -> Vec<NodePlan> {
        self.members(|_, faults| faults.takes_part())
    }

    fn is_majority(&self, nodes: &[NodePlan]) -> bool {
        2 * nodes.len() > self.network.state().nodes.len()
    }

    fn admin(&self, nodes: &[NodePlan]) -> Result<Admin, Failure> {
        Ok(ready::client(nodes, self.plan.security.as_ref()).build()?.admin())
    }
}

/// Spares a test the calm time of a slow node, unless that would end a drain too.
async fn end_slow_mark(admin: &Admin, id: u64) -> Result<(), strandline_client::Error> {
    let nodes = admin.describe_nodes().await?;
    if nodes.iter().any(|node| node.id == id && node.slow.is_some() && !node.standby) {
        admin.undrain(id).await?;
    }
    Ok(())
}

async fn is_cut_off(admin: &Admin, id: u64) -> Result<bool, strandline_client::Error> {
    let nodes = admin.describe_nodes().await?;
    let report = nodes.iter().find(|node| node.id == id).and_then(|node| node.report.as_ref());
    Ok(report.is_some_and(|report| report.is_cut_off))
}

/// Fencing a node and electing the new leaders of its partitions are one step.
async fn has_taken_over(admin: &Admin, id: u64) -> Result<(), String> {
    let status = admin.cluster_status().await.map_err(|error| error.to_string())?;
    if status.raft_leader.is_none_or(|leader| leader == id) {
        return Err("there is no new metadata leader".to_owned());
    }
    if status.brokers.iter().any(|broker| broker.id == id && !broker.fenced) {
        return Err("it is not fenced".to_owned());
    }
    Ok(())
}

/// Repeats an attempt until it succeeds, or returns its last error at the deadline.
async fn retry<T, F: Future<Output = Result<T, String>>>(
    deadline: Instant,
    attempt: impl Fn() -> F,
) -> Result<T, String> {
    let mut last = "no node has responded".to_owned();
    while Instant::now() < deadline {
        match timeout_at(deadline, attempt()).await {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(why)) => last = why,
            Err(_) => break,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(last)
}

fn late(message: String) -> Failure {
    Failure::new(Exit::OutcomeUnknown, message).hint("log.txt in the data directory of the node may say why")
}

/// Refuses options that would have no effect, and values out of range.
fn check_options(request: &Request) -> Result<(), Failure> {
    let takes_out = matches!(request.fault, Fault::Kill | Fault::Freeze | Fault::Isolate);
    for (option, is_set, fits, faults) in [
        ("wait", request.wait, takes_out, "kill, freeze and isolate"),
        ("clients", request.clients, request.fault == Fault::Isolate, "isolate"),
        ("delay_ms", request.delay_ms.is_some(), request.fault == Fault::Slow, "slow"),
        ("protocol", request.protocol.is_some(), request.fault == Fault::DropResponse, "drop-response"),
    ] {
        if is_set && !fits {
            return Err(Failure::usage(format_args!("`{option}` is an option of {faults} only")));
        }
    }
    for (name, value, max) in
        [("delay", request.delay_ms, DELAY_MS_MAX), ("timeout", request.timeout_ms, TIMEOUT_MS_MAX)]
    {
        if let Some(value) = value.filter(|value| !(1..=max).contains(value)) {
            return Err(Failure::usage(format_args!("the {name} is {value} ms; allowed: 1 to {max} ms")));
        }
    }
    Ok(())
}
