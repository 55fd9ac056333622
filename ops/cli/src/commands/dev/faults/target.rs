//! The node that a fault is for: an id, or a role that the cluster is asked about.

use crate::commands::no_partition;
use crate::exit::{Exit, Failure};
use std::fmt;
use std::str::FromStr;
use strandline_client::{Admin, PartitionDescription};

const FORMS: &str = "a target is a node id, \"leader of TOPIC-PARTITION\", \"follower of TOPIC-PARTITION\", \
                     \"coordinator of GROUP\" or \"metadata leader\"";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Node(u64),
    Leader(String, i32),
    /// An in-sync replica that does not lead.
    Follower(String, i32),
    Coordinator(String),
    MetadataLeader,
}

impl FromStr for Target {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Target, Failure> {
        let text = text.trim();
        let words = after(text, "the").unwrap_or(text);
        let of = |role: &str| after(after(words, role)?, "of");
        let partition = |name: &str| {
            let parsed =
                name.rsplit_once(['-', ':']).and_then(|(topic, n)| Some((topic.to_owned(), n.parse().ok()?)));
            parsed.ok_or_else(|| {
                Failure::usage(format_args!("\"{text}\" names no partition"))
                    .hint(format_args!("add its number, as in {name}-0"))
            })
        };
        let lower = words.to_lowercase().replace(['-', '_'], " ");
        if let Some(name) = of("leader") {
            partition(name).map(|(topic, number)| Target::Leader(topic, number))
        } else if let Some(name) =
            of("follower").or_else(|| after(after(after(words, "a")?, "follower")?, "of"))
        {
            partition(name).map(|(topic, number)| Target::Follower(topic, number))
        } else if let Some(group) = of("coordinator") {
            Ok(Target::Coordinator(group.to_owned()))
        } else if ["metadata leader", "controller"].contains(&lower.as_str()) {
            Ok(Target::MetadataLeader)
        } else {
            let id = lower.strip_prefix("node").map_or(words, str::trim).parse();
            id.map(Target::Node)
                .map_err(|_| Failure::usage(format_args!("unknown target \"{text}\"")).hint(FORMS))
        }
    }
}

/// Returns the text after its first word, if that is `word` in any case.
fn after<'a>(text: &'a str, word: &str) -> Option<&'a str> {
    let (first, rest) = text.split_once(char::is_whitespace)?;
    first.eq_ignore_ascii_case(word).then(|| rest.trim_start())
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Node(id) => write!(f, "node {id}"),
            Target::Leader(topic, partition) => write!(f, "the leader of {topic}-{partition}"),
            Target::Follower(topic, partition) => write!(f, "a follower of {topic}-{partition}"),
            Target::Coordinator(group) => write!(f, "the coordinator of {group}"),
            Target::MetadataLeader => f.write_str("the metadata leader"),
        }
    }
}

impl Target {
    /// Returns the nodes that have this role now.
    pub async fn holders(&self, admin: &Admin) -> Result<Vec<u64>, Failure> {
        // Also brings the node that responds up to date, so that it knows a topic that was just created.
        let status = admin.cluster_status().await?;
        Ok(match self {
            Target::Node(id) => vec![*id],
            Target::MetadataLeader => status.raft_leader.into_iter().collect(),
            Target::Coordinator(group) => vec![admin.describe_group(group).await?.coordinator],
            Target::Leader(topic, number) => {
                partition(admin, topic, *number).await?.leader.into_iter().collect()
            }
            Target::Follower(topic, number) => {
                let PartitionDescription { leader, isr, replicas, .. } =
                    partition(admin, topic, *number).await?;
                if replicas.len() < 2 {
                    let message = format!("{topic}-{number} has one replica, and so no follower");
                    return Err(Failure::new(Exit::NotFound, message));
                }
                isr.into_iter().filter(|id| Some(*id) != leader).collect()
            }
        })
    }
}

async fn partition(admin: &Admin, topic: &str, number: i32) -> Result<PartitionDescription, Failure> {
    let partitions = admin.describe_topic(topic).await?.partitions;
    let found = partitions.iter().find(|partition| partition.partition == number);
    found.cloned().ok_or_else(|| no_partition(topic, number, partitions.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_read_as_people_write_them() {
        for (text, target) in [
            ("2", Target::Node(2)),
            (" Node 2\n", Target::Node(2)),
            ("node-2", Target::Node(2)),
            ("the leader of orders-3", Target::Leader("orders".into(), 3)),
            ("Leader  of Eu-Orders-2:0", Target::Leader("Eu-Orders-2".into(), 0)),
            ("a follower of orders-3", Target::Follower("orders".into(), 3)),
            ("the coordinator of Billing and tax", Target::Coordinator("Billing and tax".into())),
            ("The metadata leader", Target::MetadataLeader),
            ("controller", Target::MetadataLeader),
        ] {
            assert_eq!(text.parse::<Target>().unwrap(), target);
            assert_eq!(target.to_string().parse::<Target>().unwrap(), target);
        }
        for text in ["", "-2", "leader", "leader of orders", "coordinator of", "node two"] {
            assert_eq!(text.parse::<Target>().unwrap_err().exit, Exit::Usage, "{text}");
        }
    }
}
