//! The events of small histories. Each names its node by a role, so that one list serves every state of a cluster.

use crate::cluster::{Cluster, Process, target_replicas};
use std::collections::BTreeSet;
use std::fmt;
use strandline_record::{BrokerId, TopicPartition};

pub(super) const DISK_BYTES: u64 = 100 << 30;
/// Partitions of each topic.
pub(super) const PARTITIONS: usize = 4;
/// Most nodes that run at once.
const RUNNING_MAX: usize = 6;
/// Most topics. Further ones would only make long histories slow.
const TOPICS_MAX: usize = 6;

/// One of the running nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The one that has joined first. It is usually the controller.
    Oldest,
    /// The one that has joined last.
    Newest,
    /// The one at this position, modulo their number.
    Number(usize),
}

/// The rack of a node that joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rack {
    /// It has none.
    Missing,
    /// The one of three racks that has the fewest running nodes.
    Emptiest,
    /// The one that has the most.
    Fullest,
}

/// Something that happens to a small cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A machine dies, and nobody removes it.
    Dies(Role),
    /// This node dies together with the others of its rack, or with the next older one if it has no rack.
    DiesWithNeighbours(Role),
    /// The oldest node that is down starts again, with its data.
    Returns,
    /// An empty node joins.
    Joins(Rack),
    /// Another program fills a disk.
    DiskFills(Role),
    /// That program's files are deleted from all disks.
    DisksAreFreed,
    /// A disk is lost. An operator accepts that, runs `cluster replace-node`, and starts the node again.
    DiskIsLost(Role),
    /// One follower stops working, although its node is well.
    ReplicaBreaks,
    /// A topic with this number of replicas is created.
    TopicIsCreated(usize),
    /// The next voter becomes the controller.
    ControllerChanges,
    /// A person runs `cluster drain`.
    Drain(Role),
    /// A person runs `cluster drain --leaders-only`.
    DrainLeaders(Role),
    /// A person moves a partition into as few racks as possible.
    Pin,
    /// A person chooses another leader.
    Elect,
    /// A person cancels all moves and drains.
    Cancel,
}

/// The events of the exhaustive search.
pub const EVENTS: [Event; 20] = [
    Event::Dies(Role::Oldest),
    Event::Dies(Role::Newest),
    Event::DiesWithNeighbours(Role::Newest),
    Event::Returns,
    Event::Joins(Rack::Missing),
    Event::Joins(Rack::Emptiest),
    Event::Joins(Rack::Fullest),
    Event::DiskFills(Role::Oldest),
    Event::DisksAreFreed,
    Event::DiskIsLost(Role::Newest),
    Event::ReplicaBreaks,
    Event::TopicIsCreated(1),
    Event::TopicIsCreated(2),
    Event::TopicIsCreated(3),
    Event::ControllerChanges,
    Event::Drain(Role::Oldest),
    Event::DrainLeaders(Role::Newest),
    Event::Pin,
    Event::Elect,
    Event::Cancel,
];

impl Event {
    /// The same event for another node.
    pub(super) fn with_role(self, role: Role) -> Event {
        match self {
            Event::Dies(_) => Event::Dies(role),
            Event::DiesWithNeighbours(_) => Event::DiesWithNeighbours(role),
            Event::DiskFills(_) => Event::DiskFills(role),
            Event::DiskIsLost(_) => Event::DiskIsLost(role),
            Event::Drain(_) => Event::Drain(role),
            Event::DrainLeaders(_) => Event::DrainLeaders(role),
            other => other,
        }
    }

    /// Lets the event happen, and returns whom it has hit. Returns `None` if it is impossible, is refused, or would end the
    /// majority of the voters, which only a person can restore.
    pub(super) fn happen(self, cluster: &mut Cluster) -> Option<Vec<BrokerId>> {
        let running: Vec<BrokerId> =
            cluster.nodes.keys().copied().filter(|id| cluster.nodes[id].is_up()).collect();
        match self {
            Event::Dies(role) => kill(cluster, vec![role.choose(&running)?]),
            Event::DiesWithNeighbours(role) => {
                let victims = neighbours(cluster, &running, role.choose(&running)?);
                if victims.len() == 1 {
                    return None;
                }
                kill(cluster, victims)
            }
            Event::Returns => {
                let (&id, _) = cluster.nodes.iter().find(|(_, node)| !node.is_up() && !node.has_lost_disk)?;
                cluster.start(id);
                Some(vec![id])
            }
            Event::Joins(rack) => {
                let rack = rack.choose(cluster, &running)?;
                (running.len() < RUNNING_MAX).then(|| vec![cluster.join(rack, DISK_BYTES)])
            }
            Event::DiskFills(role) => {
                let mut free = running;
                free.retain(|id| !cluster.nodes[id].has_foreign_files);
                let id = role.choose(&free)?;
                cluster.set_foreign_files(id, true);
                Some(vec![id])
            }
            Event::DisksAreFreed => {
                let mut full: Vec<BrokerId> = cluster.nodes.keys().copied().collect();
                full.retain(|id| cluster.nodes[id].has_foreign_files);
                for id in &full {
                    cluster.set_foreign_files(*id, false);
                }
                (!full.is_empty()).then_some(full)
            }
            Event::DiskIsLost(role) => {
                let id = role.choose(&running).filter(|id| cluster.has_majority_without(&[*id]))?;
                cluster.lose_disk(id);
                Some(vec![id])
            }
            Event::ReplicaBreaks => {
                let tp = subject(cluster)?;
                let partition = cluster.image().partition(tp)?;
                let mut followers =
                    target_replicas(partition).iter().filter(|id| partition.leader != Some(**id));
                let id = *followers.rfind(|id| cluster.works(**id) && cluster.disks.can_write(tp, **id))?;
                cluster.break_replica(tp, id);
                Some(vec![id])
            }
            Event::TopicIsCreated(replicas) => {
                let topics = cluster.image().topics.size();
                if topics == TOPICS_MAX {
                    return None;
                }
                cluster.create_topic(PARTITIONS, replicas, topics as u64).map(|_| Vec::new())
            }
            Event::ControllerChanges => {
                let mut voters = running;
                voters.retain(|id| cluster.membership().voters.contains(id));
                let next = voters.iter().find(|id| Some(**id) > cluster.controller_id()).or(voters.first())?;
                cluster.depose(Some(*next));
                Some(vec![*next])
            }
            Event::Drain(role) => role.choose(&running).filter(|id| cluster.drain(*id)).map(|id| vec![id]),
            Event::DrainLeaders(role) => {
                role.choose(&running).filter(|id| cluster.drain_leaders(*id)).map(|id| vec![id])
            }
            Event::Pin => {
                let tp = subject(cluster)?;
                let target = crowded_target(cluster, running, cluster.image().intended_replicas(tp))?;
                cluster.reassign(tp, target.clone()).then_some(target)
            }
            Event::Elect => cluster.elect_follower(subject(cluster)?, 0).map(|id| vec![id]),
            Event::Cancel => cluster.cancel_orders().then(Vec::new),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Event::Dies(_) | Event::DiesWithNeighbours(_) => "death",
            Event::Returns => "return",
            Event::Joins(Rack::Missing) => "join without a rack",
            Event::Joins(Rack::Emptiest) => "join in the emptiest rack",
            Event::Joins(Rack::Fullest) => "join in the fullest rack",
            Event::DiskFills(_) => "full disk",
            Event::DisksAreFreed => "freed disk",
            Event::DiskIsLost(_) => "lost disk",
            Event::ReplicaBreaks => "broken replica",
            Event::TopicIsCreated(replicas) => return write!(f, "new topic with {replicas} replicas"),
            Event::ControllerChanges => "new controller",
            Event::Drain(_) => "drain",
            Event::DrainLeaders(_) => "drain of leaders",
            Event::Pin => "reassignment",
            Event::Elect => "election",
            Event::Cancel => "cancellation",
        })
    }
}

impl Role {
    fn choose(self, nodes: &[BrokerId]) -> Option<BrokerId> {
        match self {
            Role::Oldest => nodes.first().copied(),
            Role::Newest => nodes.last().copied(),
            Role::Number(number) => nodes.get(number % nodes.len().max(1)).copied(),
        }
    }
}

impl Rack {
    /// Returns `None` if the fullest rack is also the emptiest one.
    fn choose(self, cluster: &Cluster, running: &[BrokerId]) -> Option<Option<usize>> {
        let mut racks = [0, 1, 2];
        racks.sort_by_key(|rack| running.iter().filter(|id| cluster.nodes[*id].rack == Some(*rack)).count());
        let has_racks = running.iter().any(|id| cluster.nodes[id].rack.is_some());
        match self {
            Rack::Missing => Some(None),
            Rack::Emptiest => Some(Some(racks[0])),
            Rack::Fullest => has_racks.then_some(Some(racks[2])),
        }
    }
}

fn kill(cluster: &mut Cluster, victims: Vec<BrokerId>) -> Option<Vec<BrokerId>> {
    if !cluster.has_majority_without(&victims) {
        return None;
    }
    for id in &victims {
        cluster.stop(*id, Process::Silent);
    }
    Some(victims)
}

/// Returns a node and those that fail with it.
fn neighbours(cluster: &Cluster, running: &[BrokerId], id: BrokerId) -> Vec<BrokerId> {
    let rack = cluster.nodes[&id].rack;
    if rack.is_some() {
        return running.iter().copied().filter(|other| cluster.nodes[other].rack == rack).collect();
    }
    let older = running.iter().copied().rfind(|other| *other < id);
    older.into_iter().chain([id]).collect()
}

/// The partition that a person picks: one that is moving, or else the first of the newest topic.
fn subject(cluster: &Cluster) -> Option<TopicPartition> {
    let image = cluster.image();
    let newest = image.partitions.keys().rev().find(|tp| tp.partition.0 == 0);
    image.new_replicas.keys().next().or(newest).copied()
}

/// Returns the newest nodes of the fewest racks.
fn crowded_target(cluster: &Cluster, mut nodes: Vec<BrokerId>, replicas: usize) -> Option<Vec<BrokerId>> {
    nodes.retain(|id| cluster.image().takes_replicas(*id));
    let all: BTreeSet<BrokerId> = nodes.iter().copied().collect();
    nodes.sort_by_key(|id| {
        let rack = cluster.nodes[id].rack;
        let size = all.iter().filter(|other| cluster.nodes[*other].rack == rack).count();
        std::cmp::Reverse((size, rack, *id))
    });
    nodes.get(..replicas).map(<[BrokerId]>::to_vec)
}
