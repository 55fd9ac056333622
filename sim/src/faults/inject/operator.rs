//! Acts as an operator would after reading the cluster's status: removes a machine whose disk is gone or that
//! must be replaced, lets it join again with an empty disk, and accepts the loss of records that have no good
//! [copy](crate::copies).
//!
//! The operator does not help with damage while a good copy exists. A partition that stays without a leader is a bug,
//! and I19 reports it. During the removal of a lost disk, topics allow unclean elections if only that disk had an
//! eligible replica.

use super::Injector;
use super::targets::name;
use crate::faults::FaultKind;
use crate::faults::links::FaultId;
use crate::history::Tp;
use crate::invariants::partition_ledger::CRASH_WAIT_US;
use crate::observe::Role;
use crate::workload::admin::{AdminCommand, AdminCommands};
use crate::world::{PEER_PORT, World};
use std::collections::BTreeSet;
use strandline_node::config::HostPort;

/// Interval at which the operator looks for lost records in a healed cluster.
const PATIENCE_US: u64 = 3_000_000;
/// Time after which a removed node that is still running is stopped. It may not have learned of its removal.
const SWITCHED_OFF_US: u64 = 3_000_000;

#[derive(Debug, Default)]
pub(super) struct Operator {
    /// The node that is being removed and will join again.
    readmission: Option<Readmission>,
    /// Time of the next check for lost records. `None` until all faults have ended.
    next_look_us: Option<u64>,
    /// The last command that accepts a loss.
    accepting: Option<u64>,
    /// Time at which all faults ended.
    healed_us: u64,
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
        self.readmission =
            Some(Readmission { node, command: None, tries: 0, given_up: BTreeSet::new(), replaced: None });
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

    pub(super) fn faults_ended(&mut self, now_us: u64) {
        self.healed_us = now_us;
        self.next_look_us = Some(now_us + PATIENCE_US);
    }

    /// Partitions that stay leaderless until the operator accepts the loss of what only a lost or damaged
    /// copy had; and, for [`CRASH_WAIT_US`], those that wait to compare their logs with a lost one.
    pub(super) fn awaited_partitions(&self, world: &World) -> BTreeSet<Tp> {
        let back = self.readmission.as_ref().filter(|back| back.replaced.is_none());
        let mut awaited = back.map(|back| partitions_to_give_up(world, back.node)).unwrap_or_default();
        awaited.extend(leaderless_after_loss(world));
        if let Some(back) = back.filter(|_| world.now_us() < self.healed_us + CRASH_WAIT_US) {
            awaited.extend(awaiting_comparison(world, back.node));
        }
        awaited
    }

    /// Whether the operator has nothing left to do.
    pub(super) fn is_done(&self) -> bool {
        self.readmission.is_none()
    }

    /// Accepts the loss of records whose last good copy a fault has destroyed.
    fn accept_losses(&mut self, world: &World, commands: &AdminCommands) {
        let is_busy = self.accepting.is_some_and(|command| commands.result(command).is_none());
        if is_busy || self.next_look_us.is_none_or(|at| world.now_us() < at) {
            return;
        }
        self.next_look_us = Some(world.now_us() + PATIENCE_US);
        for tp in leaderless_after_loss(world) {
            self.accepting = Some(commands.submit_urgent(AdminCommand::ElectUnclean { tp }));
        }
        for (tp, _) in
            world.copies().lost().into_iter().filter(|(tp, lost)| has_unfilled_loss(world, tp, lost))
        {
            self.accepting = Some(commands.submit_urgent(AdminCommand::AcceptLoss { tp }));
        }
    }
}

/// Whether the leader's log has one of the `lost` offsets, and no filler for it yet.
fn has_unfilled_loss(world: &World, tp: &Tp, lost: &BTreeSet<i64>) -> bool {
    let replicas = world.views().iter().filter_map(|(id, view)| Some((*id, view.replicas.get(tp)?)));
    replicas
        .filter(|(_, replica)| matches!(replica.role, Role::Leader { .. }))
        .flat_map(|(id, leader)| world.copies().missing(&[id], tp, leader.log_start..leader.log_end))
        .any(|offsets| lost.range(offsets).next().is_some())
}

/// Partitions whose only remaining member waits for the `lost` disk. The controller cannot know that it will not return.
fn awaiting_comparison(world: &World, lost: u64) -> Vec<Tp> {
    let Some(newest) = world.views().values().max_by_key(|view| view.image.index) else { return Vec::new() };
    let waiting = newest.image.partitions.iter().filter(|(_, it)| {
        it.isr.is_empty()
            && it.replicas.contains(&lost)
            && it.elr.iter().filter(|id| **id != lost).count() == 1
    });
    waiting.map(|(tp, _)| tp.clone()).collect()
}

/// Partitions that have lost records and have no leader, although all their replicas run and one is damaged.
fn leaderless_after_loss(world: &World) -> Vec<Tp> {
    let Some(newest) = world.views().values().max_by_key(|view| view.image.index) else { return Vec::new() };
    let waiting = newest.image.partitions.iter().filter(|(tp, agreed)| {
        let mut nodes = agreed.replicas.iter().map(|id| world.views().get(id));
        agreed.leader.is_none()
            && nodes.clone().all(|view| view.is_some_and(|view| view.broker_epoch.is_some()))
            && nodes.any(|view| view.is_some_and(|view| view.rotten))
            && world.copies().lost().contains_key(tp)
    });
    waiting.map(|(tp, _)| tp.clone()).collect()
}

impl Injector {
    pub(super) fn operate(&mut self, world: &mut World) {
        self.readmit(world);
        self.operator.accept_losses(world, &self.commands);
    }

    /// Removes the node through the admin client, then lets it join with an empty disk.
    fn readmit(&mut self, world: &mut World) {
        let Some(back) = &mut self.operator.readmission else { return };
        let node = back.node;
        match back.command {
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
                    start_joining(world, node, &others);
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
                    for topic in topics_to_give_up(world, node) {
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
fn topics_to_give_up(world: &World, lost: u64) -> BTreeSet<String> {
    partitions_to_give_up(world, lost).into_iter().map(|tp| tp.topic.to_string()).collect()
}

/// Leaderless partitions of topics that forbid unclean elections, where every eligible copy is damaged or was
/// on the `lost` disk. With `min.insync.replicas=1`, or without `flush=ack`, this may exceed what a topic
/// tolerates.
fn partitions_to_give_up(world: &World, lost: u64) -> BTreeSet<Tp> {
    let Some(newest) = world.views().values().max_by_key(|view| view.image.index) else {
        return BTreeSet::new();
    };
    let is_gone = |id: &u64, tp| {
        let replica = world.views().get(id).and_then(|view| view.replicas.get(tp));
        lost == *id || replica.is_some_and(|replica| replica.damaged)
    };
    let orphaned = newest.image.partitions.iter().filter(|(tp, partition)| {
        partition.leader.is_none()
            && partition.replicas.contains(&lost)
            && partition.isr.iter().chain(&partition.elr).all(|id| is_gone(id, tp))
            && !newest.image.unclean_topics.contains(&*tp.topic)
    });
    orphaned.map(|(tp, _)| tp.clone()).collect()
}
