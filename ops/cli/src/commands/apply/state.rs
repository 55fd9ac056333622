//! The objects that a cluster has, read with the calls of a backup.

use super::REQUESTS_AT_ONCE;
use super::schemas::Registry;
use super::settings::Settings;
use crate::exit::Failure;
use futures::stream::{self, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::queue::QueueListing;
use strandline_client::{AccessFilter, AccessRule, Admin, Client, Error, Quota, Reason, TopicDescription};
use strandline_metadata::configs::{self, NodeDefault};

/// A part of the state that has its own permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    Groups,
    Schemas,
    Users,
    Acls,
    Quotas,
}

impl Section {
    pub const ALL: [Section; 5] =
        [Section::Groups, Section::Schemas, Section::Users, Section::Acls, Section::Quotas];

    /// Returns the name in messages.
    pub fn name(self) -> &'static str {
        match self {
            Section::Groups => "queues",
            Section::Schemas => "schemas",
            Section::Users => "users",
            Section::Acls => "ACLs",
            Section::Quotas => "quotas",
        }
    }
}

/// The objects that the user may see.
#[derive(Default)]
pub struct ClusterState {
    pub topics: BTreeMap<String, TopicState>,
    pub queues: BTreeMap<String, QueueListing>,
    pub group_settings: BTreeMap<String, Settings>,
    pub registry: Registry,
    pub users: BTreeSet<String>,
    pub acls: BTreeSet<AccessRule>,
    pub quotas: Vec<Quota>,
    /// The sections that the user may not list, or that the nodes' release lacks.
    pub unread: Vec<(Section, Error)>,
}

/// A topic that exists.
pub struct TopicState {
    pub partitions: u32,
    /// The number of replicas that it has once all moves are done and the cluster has enough nodes.
    pub replication: u32,
    pub settings: Settings,
}

impl ClusterState {
    /// Reads the topics and these sections. The settings of a topic that is not `is_compared` may include defaults.
    pub async fn read(
        client: &Client,
        sections: &[Section],
        is_compared: &dyn Fn(&str) -> bool,
    ) -> Result<ClusterState, Failure> {
        let topics = read_topics(&client.admin(), is_compared).await?;
        let mut state = ClusterState { topics, ..ClusterState::default() };
        for &section in sections {
            match state.read_section(client, section).await {
                Ok(()) => {}
                Err(error) if error.is_access_denied() || error.reason() == Some(Reason::Unsupported) => {
                    state.unread.push((section, error));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(state)
    }

    async fn read_section(&mut self, client: &Client, section: Section) -> Result<(), Error> {
        let admin = client.admin();
        match section {
            Section::Groups => {
                self.group_settings = admin.list_group_configs().await?;
                let queues = admin.list_queues().await?;
                self.queues = queues.into_iter().map(|queue| (queue.group.clone(), queue)).collect();
            }
            Section::Schemas => self.registry = Registry::read(&client.schemas()).await?,
            Section::Users => {
                self.users = admin.list_users().await?.into_iter().map(|user| user.name).collect()
            }
            Section::Acls => {
                self.acls = admin.list_access_rules(&AccessFilter::default()).await?.into_iter().collect()
            }
            Section::Quotas => self.quotas = admin.quotas().await?,
        }
        Ok(())
    }
}

async fn read_topics(
    admin: &Admin,
    is_compared: &dyn Fn(&str) -> bool,
) -> Result<BTreeMap<String, TopicState>, Error> {
    let listed = admin.list_confirmed_topics().await?;
    let replication = admin.replication(&[]).await?;
    let calls = stream::iter(listed).map(|topic| async move {
        if is_compared(&topic.name) { without_inherited(admin, topic).await } else { Ok(topic) }
    });
    let mut calls = calls.buffered(REQUESTS_AT_ONCE);
    let mut topics = BTreeMap::new();
    while let Some(topic) = calls.next().await {
        let topic = topic?;
        let known = replication.get(&*topic.name);
        let intended = known.and_then(|known| known.awaited.or(known.intended.iter().copied().max()));
        let assigned = topic.partitions.first().map_or(1, |first| first.replicas.len() as u32);
        let state = TopicState {
            partitions: topic.partitions.len() as u32,
            replication: intended.unwrap_or(assigned),
            settings: topic.configs,
        };
        topics.insert(topic.name.to_string(), state);
    }
    Ok(topics)
}

/// Removes the defaults that a node has stored with the topic. They would return after each reset.
async fn without_inherited(admin: &Admin, mut topic: TopicDescription) -> Result<TopicDescription, Error> {
    let may_inherit = topic
        .configs
        .keys()
        .any(|key| configs::row(key).is_some_and(|row| row.node_default == Some(NodeDefault::Agreed)));
    if may_inherit {
        for config in admin.topic_configs(&topic.name).await? {
            if config.is_default {
                topic.configs.remove(&config.name);
            }
        }
    }
    Ok(topic)
}
