//! The objects that a cluster has, read with the calls of a backup.

use super::schemas::Registry;
use super::settings::Settings;
use super::{REQUESTS_AT_ONCE, cluster_settings};
use crate::exit::Failure;
use futures::stream::{self, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::AclOperation::{Alter, DescribeConfigs};
use strandline_client::queue::QueueListing;
use strandline_client::{
    AccessFilter, AccessRule, Admin, Client, Error, ErrorCode, ErrorKind, Permission, Quota, Reason,
    ResourceType, Role, TopicDescription, TopicReplication,
};
use strandline_metadata::configs::{self, NodeDefault};
use strandline_metadata::registry::Subject;

/// A part of the state that has its own permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    ClusterSettings,
    Groups,
    Schemas,
    Users,
    Roles,
    Acls,
    Quotas,
}

impl Section {
    pub const ALL: [Section; 7] = [
        Section::ClusterSettings,
        Section::Groups,
        Section::Schemas,
        Section::Users,
        Section::Roles,
        Section::Acls,
        Section::Quotas,
    ];

    /// Returns the name in messages.
    pub fn name(self) -> &'static str {
        match self {
            Section::ClusterSettings => "settings of the cluster",
            Section::Groups => "queues",
            Section::Schemas => "schemas",
            Section::Users => "users",
            Section::Roles => "roles",
            Section::Acls => "ACLs",
            Section::Quotas => "quotas",
        }
    }
}

/// How much must be known of a topic's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicDetail {
    /// Those of the list of topics, which may include defaults.
    Listed,
    /// Exactly its own.
    Own,
    /// Its own, and the defaults in force.
    Inherited,
}

/// The objects that the user may see.
#[derive(Default)]
pub struct ClusterState {
    /// The lasting settings for all nodes.
    pub settings: Settings,
    pub topics: BTreeMap<String, TopicState>,
    pub queues: BTreeMap<String, QueueListing>,
    pub group_settings: BTreeMap<String, Settings>,
    pub registry: Registry,
    pub users: BTreeSet<String>,
    pub roles: BTreeMap<String, Role>,
    pub acls: BTreeSet<AccessRule>,
    pub quotas: Vec<Quota>,
    /// The sections that the user may not list, or that the nodes' release lacks.
    pub unread: Vec<(Section, Error)>,
    /// The topics, groups, subjects and contexts whose settings the user may not read. These are unknown, not empty.
    pub hidden_settings: BTreeSet<(ResourceType, String)>,
}

/// A topic that exists.
pub struct TopicState {
    pub partitions: u32,
    /// The lowest number of replicas of a partition, once all moves are done and the cluster has enough nodes.
    pub replicas_min: u32,
    /// The highest such number.
    pub replicas_max: u32,
    /// The number of replicas by which the nodes limit the default of `min.insync.replicas`.
    pub present_replicas: usize,
    pub settings: Settings,
    /// The values in force of the keys that it leaves to the cluster or the nodes. See [`TopicDetail::Inherited`].
    pub inherited: Settings,
}

/// Whether the nodes run a release without this call.
pub fn is_unsupported(error: &Error) -> bool {
    error.reason() == Some(Reason::Unsupported)
        || error.code() == Some(ErrorCode::Rejected)
        || *error.kind() == ErrorKind::Protocol
}

impl ClusterState {
    /// Reads the topics and these sections.
    pub async fn read(
        client: &Client,
        sections: &[Section],
        detail: &dyn Fn(&str) -> TopicDetail,
    ) -> Result<ClusterState, Failure> {
        let mut state = ClusterState::default();
        state.read_topics(&client.admin(), detail).await?;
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
            Section::ClusterSettings => self.settings = cluster_settings::fetch(&admin).await?,
            Section::Groups => {
                self.group_settings = admin.list_group_configs().await?;
                let queues = admin.list_queues().await?;
                self.queues = queues.into_iter().map(|queue| (queue.group.clone(), queue)).collect();
            }
            Section::Schemas => self.registry = Registry::read(&client.schemas()).await?,
            Section::Users => {
                self.users = admin.list_users().await?.into_iter().map(|user| user.name).collect()
            }
            Section::Roles => {
                let roles = admin.list_roles().await?;
                self.roles = roles.into_iter().map(|role| (role.name.clone(), role)).collect();
            }
            Section::Acls => {
                self.acls = admin.list_access_rules(&AccessFilter::default()).await?.into_iter().collect()
            }
            Section::Quotas => self.quotas = admin.quotas().await?,
        }
        Ok(())
    }

    async fn read_topics(
        &mut self,
        admin: &Admin,
        detail: &dyn Fn(&str) -> TopicDetail,
    ) -> Result<(), Error> {
        let listed = admin.list_confirmed_topics().await?;
        let replication = &admin.replication(&[]).await?;
        let calls = stream::iter(listed).map(|topic| async move {
            let name = topic.name.to_string();
            let mut state = TopicState::new(topic, replication.get(&name));
            let separated = state.separate_inherited(admin, &name, detail(&name)).await;
            (name, state, separated)
        });
        let mut calls = calls.buffered(REQUESTS_AT_ONCE);
        while let Some((name, state, separated)) = calls.next().await {
            match separated {
                Ok(()) => {}
                Err(error) if error.is_access_denied() => {
                    self.hidden_settings.insert((ResourceType::Topic, name.clone()));
                }
                // The topic has just been deleted.
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => continue,
                Err(error) => return Err(error),
            }
            self.topics.insert(name, state);
        }
        Ok(())
    }

    /// Notes those of the groups whose settings are hidden. The list omits them like those of a group that has none.
    pub async fn find_hidden_groups(
        &mut self,
        admin: &Admin,
        mut groups: BTreeSet<String>,
    ) -> Result<(), Error> {
        groups.retain(|group| !self.group_settings.contains_key(group));
        let calls =
            stream::iter(groups).map(|group| async move { (admin.group_configs(&group).await, group) });
        let mut calls = calls.buffered(REQUESTS_AT_ONCE);
        while let Some((configs, group)) = calls.next().await {
            match configs {
                Ok(_) => {}
                Err(error) if error.is_access_denied() => {
                    self.hidden_settings.insert((ResourceType::Group, group));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Notes those of the subjects and contexts whose settings are hidden.
    pub async fn find_hidden_scopes(&mut self, admin: &Admin, scopes: Vec<String>) -> Result<(), Error> {
        if scopes.is_empty() {
            return Ok(());
        }
        let on_subject = |name: &String| Permission::new(DescribeConfigs, ResourceType::Subject, name);
        // Each of these shows the settings of contexts.
        let on_cluster = [DescribeConfigs, Alter].map(Permission::on_cluster);
        let asked: Vec<Permission> = scopes.iter().map(on_subject).chain(on_cluster.clone()).collect();
        let missing = BTreeSet::from_iter(admin.missing_permissions(&asked).await?.unwrap_or_default());
        for name in scopes {
            let is_hidden = if Subject::parse(&name).is_context() {
                on_cluster.iter().all(|permission| missing.contains(permission))
            } else {
                missing.contains(&on_subject(&name))
            };
            if is_hidden {
                self.hidden_settings.insert((ResourceType::Subject, name));
            }
        }
        Ok(())
    }

    /// Whether the settings of an object are known to be hidden.
    pub fn hides_settings(&self, resource: ResourceType, name: &str) -> bool {
        self.hidden_settings.contains(&(resource, name.to_owned()))
    }
}

impl TopicState {
    fn new(topic: TopicDescription, known: Option<&TopicReplication>) -> TopicState {
        let present_replicas = topic.partitions.first().map_or(1, |first| match first.reassignment.len() {
            0 => first.replicas.len(),
            target => target,
        });
        let intended: Vec<u32> = match known {
            Some(known) => known.intended.clone(),
            None => topic.partitions.iter().map(|partition| partition.replicas.len() as u32).collect(),
        };
        let lowest = intended.iter().copied().min().unwrap_or(1);
        let highest = intended.iter().copied().max().unwrap_or(1);
        let replicas_max = known.and_then(|known| known.awaited).unwrap_or(highest);
        TopicState {
            partitions: topic.partitions.len() as u32,
            replicas_min: if lowest == highest { replicas_max } else { lowest },
            replicas_max,
            present_replicas,
            settings: topic.configs,
            inherited: Settings::new(),
        }
    }

    /// Moves the defaults that a node has stored with the topic out of its settings, because they would return after
    /// each reset. Reads the other defaults with them.
    async fn separate_inherited(
        &mut self,
        admin: &Admin,
        name: &str,
        detail: TopicDetail,
    ) -> Result<(), Error> {
        let node_default = |key: &str| configs::row(key).and_then(|row| row.node_default);
        let is_needed = match detail {
            TopicDetail::Listed => false,
            TopicDetail::Own => {
                self.settings.keys().any(|key| node_default(key) == Some(NodeDefault::Agreed))
            }
            TopicDetail::Inherited => true,
        };
        if !is_needed {
            return Ok(());
        }
        let configs = admin.topic_configs(name).await;
        if configs.as_ref().is_err_and(Error::is_access_denied) {
            // These values are in force, but it is unknown whether they are the topic's own.
            self.inherited = self.settings.clone();
            self.inherited.retain(|key, _| node_default(key) == Some(NodeDefault::Agreed));
            self.settings.retain(|key, _| !self.inherited.contains_key(key));
        }
        for config in configs? {
            if config.is_default && node_default(&config.name).is_some() {
                self.settings.remove(&config.name);
                self.inherited.insert(config.name, config.value);
            }
        }
        Ok(())
    }
}
