//! Replicas and leadership: how many replicas topics should have, where they are, and who leads.

use super::Admin;
use crate::call::Effect;
use crate::error::Result;
use crate::types::TopicPartition;
use std::collections::BTreeMap;
use strandline_wire::v1;

/// A change of the replicas of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaMove {
    /// The partition.
    pub partition: TopicPartition,
    /// Node ids of the replicas before the move.
    pub from: Vec<u64>,
    /// Node ids of the replicas after it. The first is the preferred leader.
    pub to: Vec<u64>,
}

impl ReplicaMove {
    /// Describes a move.
    pub fn new(partition: TopicPartition, from: Vec<u64>, to: Vec<u64>) -> Self {
        ReplicaMove { partition, from, to }
    }

    pub(super) fn parse(change: v1::ReplicaMove) -> Self {
        let partition = TopicPartition::new(change.topic, change.partition);
        ReplicaMove { partition, from: change.from, to: change.to }
    }
}

/// A move under way. Returned by [`Admin::moves`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MoveProgress {
    /// The change.
    pub change: ReplicaMove,
    /// Whether the new replicas are copying. Otherwise [`Admin::waits`] tells what the move waits for.
    pub copying: bool,
    /// Number of bytes that the new replicas still have to copy, if known.
    pub bytes_left: Option<u64>,
    /// Why the partition moves; empty if the node runs release 0.3.0 or earlier.
    ///
    /// | Rule | Reason |
    /// |---|---|
    /// | `manual` | A person has chosen the replicas |
    /// | `restore` | A replica is lost or missing, or there is one too many |
    /// | `drain` | A node is being drained, replaced or removed |
    /// | `racks` | Replicas share a rack, and another rack can take one |
    /// | `disk` | A disk is close to full |
    /// | `leaders` | A node leads too few of the topic's partitions |
    /// | `load` | A node has more bytes or replicas than others |
    pub rule: String,
}

/// A reason why work on the replicas of some partitions stands still. Returned by [`Admin::waits`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Wait {
    /// The partitions that wait.
    pub partitions: Vec<TopicPartition>,
    /// The reason, in words.
    pub reason: String,
    /// The way to end the wait, with the command if there is one.
    pub advice: String,
}

/// Whether the cluster balances itself. Returned by [`Admin::balancing`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Balancing {
    /// It moves replicas and leaders without a command.
    On,
    /// `auto.balance.enable` is `false`, or is not set in a cluster that release 0.3.0 or an earlier one has formed.
    #[default]
    Off,
    /// [`Admin::pause_balancing`] has paused it.
    Paused,
    /// It begins when the upgrade is complete ([`Admin::upgrade`]).
    Upgrading,
}

/// How many replicas a topic should have. Returned by [`Admin::replication`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicReplication {
    /// Number of replicas that partition 0, 1, … should have.
    pub intended: Vec<u32>,
    /// Number that the topic gets when the cluster has enough nodes; `None` if it has.
    pub awaited: Option<u32>,
    /// Number of in-sync replicas that writes with `acks=all` need now, of partition 0, 1, …; empty if the nodes run an
    /// earlier release.
    pub minimums: Vec<u32>,
    /// The partitions whose replicas or leader a person has chosen. Automatic balancing does not move them.
    pub pinned: Vec<i32>,
}

/// A living replica that an unclean election could choose. Returned by [`Admin::unclean_choices`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UncleanChoice {
    /// Node id of the replica.
    pub node_id: u64,
    /// Offset after its last record.
    pub log_end: i64,
    /// The highest high watermark that a living replica knows. The records from `log_end` up to it would be
    /// lost. Lost nodes may have had more.
    pub high_watermark: Option<i64>,
    /// Whether this replica has the most complete log.
    pub best: bool,
}

/// The kind of replica that an election may choose.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Election {
    InSync,
    Unclean,
    Empty,
}

impl Admin {
    /// Sets how many replicas each partition of a topic should have. The cluster creates and removes replicas
    /// accordingly, and restores this number after the loss of a node. Returns the moves that this takes;
    /// with `dry_run` nothing else happens.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`; `INVALID_REPLICATION_FACTOR` if there are too few nodes; `REJECTED`
    /// before the cluster uses metadata version 3 ([`Admin::upgrade`]).
    pub async fn set_replication(
        &self,
        topic: &str,
        replicas: u32,
        dry_run: bool,
    ) -> Result<Vec<ReplicaMove>> {
        let request =
            v1::SetReplicationRequest { topic: topic.to_owned(), partition: None, replicas, dry_run };
        let what = format!("set the replicas of topic {topic}");
        let response =
            self.operate(what, Effect::Idempotent, |mut wire| wire.set_replication(request.clone())).await?;
        Ok(response.moves.into_iter().map(ReplicaMove::parse).collect())
    }

    /// Returns for each of these topics how many replicas partition 0, 1, … should have; for all topics if
    /// `topics` is empty. A partition with fewer in-sync replicas is under-replicated.
    pub async fn intended_replicas(&self, topics: &[&str]) -> Result<BTreeMap<String, Vec<u32>>> {
        let replication = self.replication(topics).await?;
        Ok(replication.into_iter().map(|(topic, replication)| (topic, replication.intended)).collect())
    }

    /// Returns how many replicas these topics should have, and how many must be in sync; for all topics if `topics` is
    /// empty.
    pub async fn replication(&self, topics: &[&str]) -> Result<BTreeMap<String, TopicReplication>> {
        let topics: Vec<String> = topics.iter().map(|name| (*name).to_owned()).collect();
        let response = self
            .operate("intended replicas".to_owned(), Effect::ReadOnly, |mut wire| {
                wire.describe_replication(v1::DescribeReplicationRequest { topics: topics.clone() })
            })
            .await?;
        let parse = |topic: v1::TopicReplication| {
            let awaited = Some(topic.awaited).filter(|awaited| *awaited > 0);
            let v1::TopicReplication { topic, intended, minimums, pinned, .. } = topic;
            (topic, TopicReplication { intended, awaited, minimums, pinned })
        };
        Ok(response.topics.into_iter().map(parse).collect())
    }

    /// Spreads replicas and leadership over the nodes by load, disk space and rack. Returns the moves, of
    /// which each is worth its copying; with `dry_run` nothing else happens.
    ///
    /// Unlike [automatic balancing](Self::balancing), this also moves [pinned](TopicReplication::pinned) partitions, and
    /// releases those that it moves.
    pub async fn rebalance(&self, dry_run: bool) -> Result<Vec<ReplicaMove>> {
        let response = self
            .operate("rebalance".to_owned(), Effect::Idempotent, |mut wire| {
                wire.rebalance(v1::RebalanceRequest { dry_run })
            })
            .await?;
        Ok(response.moves.into_iter().map(ReplicaMove::parse).collect())
    }

    /// Returns the moves under way, whether an administrator or the cluster itself ordered them.
    pub async fn moves(&self) -> Result<Vec<MoveProgress>> {
        let response = self
            .operate("moves".to_owned(), Effect::ReadOnly, |mut wire| {
                wire.list_moves(v1::ListMovesRequest::default())
            })
            .await?;
        let progress = |progress: v1::MoveProgress| MoveProgress {
            change: ReplicaMove::parse(progress.r#move.unwrap_or_default()),
            copying: progress.copying,
            bytes_left: progress.bytes_left,
            rule: progress.rule,
        };
        Ok(response.moves.into_iter().map(progress).collect())
    }

    /// Returns what moves, drains and changes of the number of replicas wait for, the most urgent first. With
    /// `drained_node`, only what holds up the drain or the removal of that node. Nodes of release 0.4.0 or earlier name nothing.
    ///
    /// # Errors
    /// Those of [`moves`](Self::moves).
    pub async fn waits(&self, drained_node: Option<u64>) -> Result<Vec<Wait>> {
        let response = self
            .operate("the reasons why moves wait".to_owned(), Effect::ReadOnly, |mut wire| {
                wire.list_moves(v1::ListMovesRequest { waits: true, drained_node })
            })
            .await?;
        let mut waits = Vec::new();
        for v1::Wait { reason, advice, partitions } in response.waits {
            let partitions = partitions.into_iter().map(|it| TopicPartition::new(it.topic, it.partition));
            waits.push(Wait { partitions: partitions.collect(), reason, advice });
        }
        Ok(waits)
    }

    /// Returns whether the cluster moves replicas and leaders by itself to keep racks, disks and load even.
    ///
    /// # Errors
    /// Those of [`moves`](Self::moves).
    pub async fn balancing(&self) -> Result<Balancing> {
        let response = self
            .operate("the state of balancing".to_owned(), Effect::ReadOnly, |mut wire| {
                wire.list_moves(v1::ListMovesRequest::default())
            })
            .await?;
        Ok(match response.balancing.as_str() {
            "on" => Balancing::On,
            "paused" => Balancing::Paused,
            "upgrading" => Balancing::Upgrading,
            _ => Balancing::Off,
        })
    }

    /// Cancels the moves of a topic, or all of them, and returns their number. The partitions keep the
    /// replicas that they had.
    pub async fn cancel_moves(&self, topic: Option<&str>) -> Result<u32> {
        let topic = topic.unwrap_or_default();
        let response = self
            .operate("cancel moves".to_owned(), Effect::Idempotent, |mut wire| {
                wire.cancel_moves(v1::CancelMovesRequest { topic: topic.to_owned() })
            })
            .await?;
        Ok(response.cancelled)
    }

    /// Moves the leadership of a partition to the replica on node `to`, which must be in sync; `None`: to the
    /// preferred replica.
    ///
    /// # Errors
    /// `LEADER_NOT_AVAILABLE` if that replica cannot lead; `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn move_leadership(&self, partition: &TopicPartition, to: Option<u64>) -> Result<()> {
        self.elect(partition, to, Election::InSync).await
    }

    /// Returns the living replicas that [`elect_unclean`](Self::elect_unclean) could choose, and what each
    /// election would give up.
    pub async fn unclean_choices(&self, partition: &TopicPartition) -> Result<Vec<UncleanChoice>> {
        let response = self
            .operate(format!("describe an election of {partition}"), Effect::ReadOnly, |mut wire| {
                let topic = partition.topic.to_string();
                let partition = partition.partition;
                wire.describe_election(v1::DescribeElectionRequest { topic, partition })
            })
            .await?;
        let choice = |choice: v1::UncleanChoice| UncleanChoice {
            node_id: choice.node_id,
            log_end: choice.log_end,
            high_watermark: choice.high_watermark,
            best: choice.best,
        };
        Ok(response.choices.into_iter().map(choice).collect())
    }

    /// Makes a living replica the leader of a partition of which no eligible replica is alive: the one on
    /// node `to`, or the one with the most complete log. **Acknowledged records may be lost.**
    ///
    /// # Errors
    /// `REJECTED` if the partition has a leader; `LEADER_NOT_AVAILABLE` if no replica is alive.
    pub async fn elect_unclean(&self, partition: &TopicPartition, to: Option<u64>) -> Result<()> {
        self.elect(partition, to, Election::Unclean).await
    }

    /// Begins a partition again, empty, of which no replica is running: on node `to`, or on a node that the cluster
    /// chooses. **All its records are lost**, except those in the bucket of a tiered topic. New records get the offsets of
    /// the lost ones, so groups are moved back to the first of them. Open transactions in the partition are aborted.
    ///
    /// # Errors
    /// `REJECTED` if a replica is running, or if no node can take one; `LEADER_NOT_AVAILABLE` from nodes of release 0.4.0 or
    /// earlier.
    pub async fn elect_empty(&self, partition: &TopicPartition, to: Option<u64>) -> Result<()> {
        self.elect(partition, to, Election::Empty).await
    }

    async fn elect(&self, partition: &TopicPartition, to: Option<u64>, election: Election) -> Result<()> {
        let unclean = election != Election::InSync;
        // After an unclean election the partition has a leader, so a second attempt would be refused.
        let effect = if unclean { Effect::NotIdempotent } else { Effect::Idempotent };
        self.operate(format!("elect a leader of {partition}"), effect, |mut wire| {
            wire.elect(v1::ElectRequest {
                topic: partition.topic.to_string(),
                partition: partition.partition,
                to: to.unwrap_or(0),
                unclean,
                empty: election == Election::Empty,
            })
        })
        .await
        .map(drop)
    }
}
