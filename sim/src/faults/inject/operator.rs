//! Acts as an operator would after reading the cluster's status: removes a machine whose disk is gone or that
//! must be replaced, lets it join again with an empty disk, and accepts the loss of data that only a lost or
//! damaged copy had.
//!
//! Unclean elections are allowed only for partitions where no eligible replica has an intact copy and a lost
//! or damaged disk explains that. Any other partition without a leader is a bug and stays without one, so
//! that I19 reports it. Unclean elections are forbidden again afterwards. Topics that always allow them are
//! left as they are.

use super::Injector;
use super::targets::name;
use crate::faults::FaultKind;
use crate::faults::links::FaultId;
use crate::history::Tp;
use crate::workload::admin::{AdminCommand, AdminCommands};
use crate::world::{PEER_PORT, World};
use std::collections::{BTreeMap, BTreeSet};
use strandline_node::config::HostPort;

/// Time after which the operator acts on a leaderless partition with a damaged copy in a healed cluster.
const PATIENCE_US: u64 = 5_000_000;
/// Time after which a removed node that is still running is stopped. It may not have learned of its removal.
const SWITCHED_OFF_US: u64 = 3_000_000;

#[derive(Debug, Default)]
pub(super) struct Operator {
    /// The node that is being removed and will join again.
    readmission: Option<Readmission>,
    /// All faults have ended.
    healed: bool,
    /// Time at which a partition that only a damaged copy could lead was first seen.
    damaged_since: Option<u64>,
    /// Topics that allow unclean elections for now because of damaged copies, with the number of the last
    /// command that allowed them.
    given_up: BTreeMap<String, u64>,
}

#[derive(Debug)]
struct Readmission {
    node: u64,
    command: Option<u64>,
    tries: u64,
    /// Topics that allow unclean elections for now, because only the lost disk had a complete copy of some
    /// partition.
    given_up: BTreeSet<String>,
    /// Set if the node is removed while it runs and gets an empty disk afterwards.
    replaced: Option<Replacement>,
    /// The command is `replace-node`, and the node keeps its configuration.
    in_place: bool,
}

#[derive(Debug)]
struct Replacement {
    /// The fault to record once the node is replaced.
    fault: FaultId,
    details: String,
    removed_us: Option<u64>,
}

impl Operator {
    /// Schedules the return of a node whose disk was wiped.
    pub(super) fn bring_back(&mut self, node: u64) {
        self.readmission = Some(Readmission {
            node,
            command: None,
            tries: 0,
            given_up: BTreeSet::new(),
            replaced: None,
            in_place: false,
        });
    }

    /// Like [`Operator::bring_back`], with `replace-node`, which needs no spare node.
    pub(super) fn bring_back_in_place(&mut self, node: u64) {
        self.bring_back(node);
        self.readmission.as_mut().expect("it was just put there").in_place = true;
    }

    /// Schedules the replacement of a node that may be running: removal, then return with an empty disk.
    pub(super) fn replace(&mut self, node: u64, fault: FaultId, details: String) {
        self.bring_back(node);
        let readmission = self.readmission.as_mut().expect("it was just put there");
        readmission.replaced = Some(Replacement { fault, details, removed_us: None });
    }

    /// The node that is being removed or replaced.
    pub(super) fn node_being_readmitted(&self) -> Option<u64> {
        self.readmission.as_ref().map(|readmission| readmission.node)
    }

    /// The node that must not simply be restarted, because the cluster would refuse it.
    pub(super) fn held_down(&self) -> Option<u64> {
        let is_wiped =
            |back: &&Readmission| back.replaced.as_ref().is_none_or(|one| one.removed_us.is_some());
        self.readmission.as_ref().filter(is_wiped).map(|readmission| readmission.node)
    }

    pub(super) fn faults_ended(&mut self) {
        self.healed = true;
    }

    /// Partitions that stay leaderless until the operator accepts the loss of what only a lost or damaged
    /// copy had.
    pub(super) fn awaited_partitions(&self, world: &World) -> BTreeSet<Tp> {
        let back = self.readmission.as_ref().filter(|back| back.replaced.is_none());
        partitions_to_give_up(world, back.map(|back| back.node))
    }

    /// Whether the operator has nothing left to do.
    pub(super) fn is_done(&self) -> bool {
        self.readmission.is_none() && self.given_up.is_empty()
    }

    /// Allows unclean elections for topics with a partition that only damaged replicas could lead. With
    /// `min.insync.replicas=1` the damage of a single copy may exceed what a topic tolerates.
    fn give_up_damaged(&mut self, world: &World, commands: &AdminCommands) {
        let Some(newest) = world.views().values().max_by_key(|view| view.image.index) else { return };
        let damaged = topics_to_give_up(world, None);
        if damaged.is_empty() {
            self.damaged_since = None;
        } else if world.now_us() >= *self.damaged_since.get_or_insert(world.now_us()) + PATIENCE_US {
            for topic in damaged {
                let last = self.given_up.get(&topic);
                if last.is_none_or(|command| matches!(commands.result(*command), Some(Err(_)))) {
                    world.trace().note(
                        "fault",
                        format_args!("unclean elections allowed for {topic}: only damaged replicas"),
                    );
                    let command = commands.submit_urgent(unclean_elections(&topic, true));
                    self.given_up.insert(topic, command);
                }
            }
        }
        self.given_up.retain(|topic, _| {
            let mut partitions = newest.image.partitions.iter().filter(|(tp, _)| *tp.topic == **topic);
            let is_led = partitions.all(|(_, partition)| partition.leader.is_some());
            if is_led {
                commands.submit_urgent(unclean_elections(topic, false));
            }
            !is_led
        });
    }
}

impl Injector {
    pub(super) fn operate(&mut self, world: &mut World) {
        self.readmit(world);
        if self.operator.healed {
            self.operator.give_up_damaged(world, &self.commands);
        }
    }

    /// Removes the node through the admin client, then lets it join with an empty disk.
    fn readmit(&mut self, world: &mut World) {
        let Some(back) = &mut self.operator.readmission else { return };
        let node = back.node;
        match back.command {
            None if back.in_place => {
                back.command = Some(self.commands.submit_urgent(AdminCommand::ReplaceLostNode { node }));
            }
            None => back.command = Some(self.commands.submit_urgent(AdminCommand::RemoveNode { node })),
            Some(command) => match self.commands.result(command) {
                None => {}
                Some(Ok(())) => {
                    if let Some(replaced) = &mut back.replaced {
                        if is_known(world, node) {
                            // The node was joining when its removal was requested. The removal succeeded
                            // because the cluster did not know it yet; now it is a member and must be removed
                            // again.
                            (back.command, replaced.removed_us) = (None, None);
                            return;
                        }
                        let removed = *replaced.removed_us.get_or_insert(world.now_us());
                        if world.node(node).is_up() {
                            if world.now_us() < removed + SWITCHED_OFF_US {
                                return;
                            }
                            world.crash(node);
                        }
                        world.wipe(node);
                        self.fault_log.record(
                            world,
                            replaced.fault,
                            FaultKind::Membership,
                            &replaced.details,
                        );
                    }
                    let others: Vec<u64> = world.node_ids().into_iter().filter(|id| *id != node).collect();
                    match back.in_place {
                        true => world.start(node),
                        false => start_joining(world, node, &others),
                    }
                    for topic in &back.given_up {
                        self.commands.submit_urgent(unclean_elections(topic, false));
                    }
                    self.operator.readmission = None;
                }
                Some(Err(why)) => {
                    back.tries += 1;
                    world.trace().note(
                        "fault",
                        format_args!("node-{node} is not removed yet (attempt {}): {why}", back.tries),
                    );
                    back.command = None;
                    if back.replaced.is_some() {
                        // Nothing is lost: the node still has its data and returns if it is down.
                        return;
                    }
                    // `remove-node` names the partitions that block the removal, and an operator would act on
                    // that.
                    for topic in topics_to_give_up(world, Some(node)) {
                        // Submitted again if an earlier command failed: the topic still forbids unclean
                        // elections.
                        self.commands.submit_urgent(unclean_elections(&topic, true));
                        back.given_up.insert(topic);
                    }
                }
            },
        }
    }
}

/// Whether the newest metadata contains this node.
fn is_known(world: &World, node: u64) -> bool {
    let newest = world.views().values().max_by_key(|view| view.image.index);
    newest.is_some_and(|view| view.image.brokers.contains_key(&node))
}

/// Starts a node that is not a member and lets it ask `members` to join.
pub(super) fn start_joining(world: &mut World, node: u64, members: &[u64]) {
    let members = members.iter().map(|id| HostPort::new(name(*id), PEER_PORT)).collect();
    world.configure(node, |config| {
        config.form_cluster = None;
        config.join = members;
    });
    world.start(node);
}

fn unclean_elections(topic: &str, allowed: bool) -> AdminCommand {
    let set = vec![("unclean.leader.election.enable".to_owned(), allowed.to_string())];
    AdminCommand::AlterTopic { name: topic.to_owned(), set }
}

/// Topics of [`partitions_to_give_up`].
fn topics_to_give_up(world: &World, lost: Option<u64>) -> BTreeSet<String> {
    partitions_to_give_up(world, lost).into_iter().map(|tp| tp.topic.to_string()).collect()
}

/// Leaderless partitions of topics that forbid unclean elections, where every eligible copy is damaged or was
/// on the `lost` disk. With `min.insync.replicas=1`, or without `flush=ack`, this may exceed what a topic
/// tolerates.
fn partitions_to_give_up(world: &World, lost: Option<u64>) -> BTreeSet<Tp> {
    let Some(newest) = world.views().values().max_by_key(|view| view.image.index) else {
        return BTreeSet::new();
    };
    let is_gone = |id: &u64, tp| {
        let replica = world.views().get(id).and_then(|view| view.replicas.get(tp));
        lost == Some(*id) || replica.is_some_and(|replica| replica.damaged)
    };
    let orphaned = newest.image.partitions.iter().filter(|(tp, partition)| {
        partition.leader.is_none()
            && partition.replicas.iter().any(|id| is_gone(id, tp))
            && partition.isr.iter().chain(&partition.elr).all(|id| is_gone(id, tp))
            && !newest.image.unclean_topics.contains(&*tp.topic)
    });
    orphaned.map(|(tp, _)| tp.clone()).collect()
}
