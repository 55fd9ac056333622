//! The admin client of a run: creates the topics, then executes the run's commands one at a time.

use crate::history::Tp;
use crate::world::ClientWorld;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Client, ErrorCode, NewTopic, TopicPartition};

/// A command for the admin client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    CreateTopic {
        name: String,
        partitions: i32,
        replication: i32,
        configs: Vec<(String, String)>,
    },
    DeleteTopic {
        name: String,
    },
    Reassign {
        tp: Tp,
        replicas: Vec<u64>,
    },
    RemoveNode {
        node: u64,
    },
    ElectPreferred {
        tp: Tp,
    },
    ElectUnclean {
        tp: Tp,
    },
    AcceptLoss {
        tp: Tp,
    },
    AlterTopic {
        name: String,
        set: Vec<(String, String)>,
    },
    /// Moves the leadership of Raft to this voter.
    TransferLeadership {
        to: u64,
    },
    SetReplication {
        topic: String,
        replicas: u32,
    },
    Cordon {
        node: u64,
        cordoned: bool,
    },
    Drain {
        node: u64,
        leaders_only: bool,
    },
    /// Ends `Drain`.
    Undrain {
        node: u64,
    },
    Rebalance,
    CancelMoves,
    /// `cluster replace-node` for a node that comes back under its id.
    ReplaceLostNode {
        node: u64,
    },
    /// The first step of `cluster replace-node --with`. `RemoveNode` is the second.
    ReplaceNode {
        node: u64,
        with: u64,
    },
    Upgrade,
    /// Changes settings of all nodes.
    AlterNodeSettings {
        set: Vec<(String, String)>,
    },
}

/// Queue of commands and their results. Clones share the same queue.
#[derive(Clone, Debug, Default)]
pub struct AdminCommands(Arc<Mutex<CommandQueue>>);

#[derive(Debug, Default)]
struct CommandQueue {
    next: u64,
    /// In the order in which they are tried. Urgent ones follow the command that may have begun.
    waiting: VecDeque<QueuedCommand>,
    done: BTreeMap<u64, Result<(), String>>,
    /// Numbers of replicas requested for each partition, and for all partitions of a topic.
    of_partition: BTreeMap<Tp, BTreeSet<usize>>,
    of_topic: BTreeMap<String, BTreeSet<usize>>,
}

#[derive(Clone, Debug)]
struct QueuedCommand {
    number: u64,
    command: AdminCommand,
    is_urgent: bool,
}

impl AdminCommands {
    /// Queues a command and returns its number.
    pub fn submit(&self, command: AdminCommand) -> u64 {
        self.add(command, false)
    }

    /// Queues a command before all that are not urgent. Commands that a cluster needs to recover must not
    /// wait for dozens of moves, each of which may first ask a node that is gone.
    pub fn submit_urgent(&self, command: AdminCommand) -> u64 {
        self.add(command, true)
    }

    fn add(&self, command: AdminCommand, is_urgent: bool) -> u64 {
        let mut queue = self.0.lock();
        queue.next += 1;
        let number = queue.next;
        match &command {
            AdminCommand::Reassign { tp, replicas } => {
                queue.of_partition.entry(tp.clone()).or_default().insert(replicas.len());
            }
            AdminCommand::SetReplication { topic, replicas } => {
                queue.of_topic.entry(topic.clone()).or_default().insert(*replicas as usize);
            }
            _ => {}
        }
        let mut after_first = queue.waiting.iter().skip(1);
        let not_urgent = after_first.position(|waiting| !waiting.is_urgent).filter(|_| is_urgent);
        let place = not_urgent.map_or(queue.waiting.len(), |at| at + 1);
        queue.waiting.insert(place, QueuedCommand { number, command, is_urgent });
        number
    }

    pub fn result(&self, number: u64) -> Option<Result<(), String>> {
        self.0.lock().done.get(&number).cloned()
    }

    /// Records that another client has asked for this number of replicas.
    pub fn allow(&self, topic: &str, replicas: usize) {
        self.0.lock().of_topic.entry(topic.to_owned()).or_default().insert(replicas);
    }

    /// Whether a command has asked for this number of replicas. Which of several holds depends on which were
    /// applied, and when.
    pub fn has_asked_for(&self, tp: &Tp, replicas: usize) -> bool {
        let queue = self.0.lock();
        let of_topic = queue.of_topic.get(&*tp.topic);
        queue.of_partition.get(tp).into_iter().chain(of_topic).any(|counts| counts.contains(&replicas))
    }

    /// Whether every command was tried.
    pub fn is_empty(&self) -> bool {
        let queue = self.0.lock();
        queue.done.len() as u64 == queue.next
    }

    fn first(&self) -> Option<QueuedCommand> {
        self.0.lock().waiting.front().cloned()
    }

    fn done(&self, number: u64, result: Result<(), String>) {
        let mut queue = self.0.lock();
        queue.waiting.pop_front();
        queue.done.insert(number, result);
    }
}

/// Time limit for one command.
const PATIENCE: Duration = Duration::from_secs(20);

pub async fn operate(world: ClientWorld, bootstrap: String, commands: AdminCommands) {
    let client = world.sdk(&bootstrap).build().expect("the options are usable");
    loop {
        let Some(QueuedCommand { number, command, .. }) = commands.first() else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let mut step = String::new();
        let result = match tokio::time::timeout(PATIENCE, carry_out(&client, &command, &mut step)).await {
            Ok(result) => result,
            Err(_) => Err(format!("not done within {PATIENCE:?}: {step}")),
        };
        world.recorder.note(&world.name, format_args!("{command:?}: {result:?}"));
        commands.done(number, result);
    }
}

/// `at`: receives the progress so far, for the message of a timeout.
async fn carry_out(client: &Client, command: &AdminCommand, at: &mut String) -> Result<(), String> {
    let admin = client.admin();
    let text = |error: strandline_client::Error| error.to_string();
    match command.clone() {
        AdminCommand::CreateTopic { name, partitions, replication, configs } => {
            let mut topic = NewTopic::new(name).partitions(partitions).replication_factor(replication);
            for (key, value) in configs {
                topic = topic.config(key, value);
            }
            admin.create_topic(topic).await.map(|_| ()).map_err(text)
        }
        AdminCommand::DeleteTopic { name } => admin.delete_topic(&name).await.map_err(text),
        AdminCommand::Reassign { tp, replicas } => {
            admin.reassign(&TopicPartition::new(tp.topic, tp.partition), replicas).await.map_err(text)
        }
        AdminCommand::RemoveNode { node } | AdminCommand::ReplaceLostNode { node } => {
            use futures::StreamExt;
            if matches!(command, AdminCommand::ReplaceLostNode { .. }) {
                // An earlier attempt may have removed the broker, but not yet the member of Raft.
                admin.replace_node(node, None, false).await.map(drop).or_else(gone_already)?;
            }
            let mut progress = match admin.remove_node(node).await {
                Ok(progress) => progress,
                Err(error) => return gone_already(error),
            };
            while let Some(step) = progress.next().await {
                match step {
                    Ok(step) => *at = format!("{}, {} replicas left", step.step, step.replicas_left),
                    Err(error) => return gone_already(error),
                }
            }
            Ok(())
        }
        AdminCommand::ReplaceNode { node, with } => {
            admin.replace_node(node, Some(with), false).await.map(drop).map_err(text)
        }
        AdminCommand::ElectPreferred { tp } => {
            admin.elect_leader(&TopicPartition::new(tp.topic, tp.partition), false).await.map_err(text)
        }
        AdminCommand::ElectUnclean { tp } => {
            admin.elect_leader(&TopicPartition::new(tp.topic, tp.partition), true).await.map_err(text)
        }
        AdminCommand::AcceptLoss { tp } => admin
            .accept_loss(&TopicPartition::new(tp.topic, tp.partition), false)
            .await
            .map(drop)
            .map_err(text),
        AdminCommand::AlterTopic { name, set } => admin.alter_topic(&name, set, []).await.map_err(text),
        AdminCommand::TransferLeadership { to } => admin.transfer_leadership(Some(to)).await.map_err(text),
        AdminCommand::SetReplication { topic, replicas } => {
            admin.set_replication(&topic, replicas, false).await.map(drop).map_err(text)
        }
        AdminCommand::Cordon { node, cordoned: true } => admin.cordon(node).await.map_err(text),
        AdminCommand::Cordon { node, cordoned: false } => admin.uncordon(node).await.or_else(gone_already),
        AdminCommand::Drain { node, leaders_only } => {
            admin.drain(node, leaders_only, false).await.map(drop).map_err(text)
        }
        AdminCommand::Undrain { node } => admin.undrain(node).await.or_else(gone_already),
        AdminCommand::Upgrade => admin.upgrade().await.map(drop).map_err(text),
        AdminCommand::AlterNodeSettings { set } => {
            admin.alter_node_settings(None, set, []).await.map_err(text)
        }
        AdminCommand::Rebalance => admin.rebalance(false).await.map(drop).map_err(text),
        AdminCommand::CancelMoves => admin.cancel_moves(None).await.map(drop).map_err(text),
    }
}

/// "Node not found" is a success: an earlier attempt, whose response was lost, has removed the node.
fn gone_already(error: strandline_client::Error) -> Result<(), String> {
    match error.code() {
        Some(ErrorCode::NodeNotFound) => Ok(()),
        _ => Err(error.to_string()),
    }
}
