//! The changes that make a cluster match a file.

use super::declaration::{Declaration, Prefixes};
use super::document::Location;
use super::execute::Operation;
use super::permissions::Requester;
use super::state::{ClusterState, Section, TopicDetail};
use super::usage::Usage;
use super::{acls, cluster_settings, groups, hidden, permissions, quotas, roles, schemas, topics, users};
use crate::exit::{Exit, Failure};
use futures::future::LocalBoxFuture;
use std::collections::BTreeSet;
use std::fmt::{self, Display};
use strandline_client::{Client, Error};
use strandline_operations::preview::Preview;

/// Checked changes, in the order in which they must be made.
#[derive(Default)]
pub struct Plan {
    pub changes: Vec<Change>,
    pub warnings: Vec<String>,
    /// Reasons why this user cannot carry the plan out, or cannot compare everything. A dry run only prints them.
    pub obstacles: Vec<Failure>,
    /// Differences from the file that remain after the changes.
    pub spared: Vec<SparedObject>,
}

/// An object that the file lacks, and that only `--yes` prunes.
pub struct SparedObject {
    /// As in [`Change::kind`].
    pub kind: &'static str,
    pub name: String,
}

/// The options of a run that shape its plan.
#[derive(Default)]
pub struct Options {
    /// The names whose objects are deleted unless the file has them.
    pub pruned: Prefixes,
    /// Whether records may be lost, and objects in use may be deleted (`--yes`).
    pub is_confirmed: bool,
    /// Whether a topic may have more partitions than the file says.
    pub allows_more_partitions: bool,
}

/// The inputs of a plan.
pub struct Comparison<'a> {
    pub client: &'a Client,
    pub file: &'a Declaration,
    pub cluster: &'a ClusterState,
    pub options: &'a Options,
}

impl Plan {
    /// Compares the cluster with the file. That changes nothing, and needs only the permissions to read.
    pub fn compare<'a>(
        client: &'a Client,
        file: &'a Declaration,
        options: &'a Options,
    ) -> LocalBoxFuture<'a, Result<Plan, Failure>> {
        Box::pin(async move {
            let cluster = &read_cluster(client, file, &options.pruned).await?;
            let mut plan = Plan::default();

            // New topics get the cluster's defaults. As in a restore, ACLs come after the objects, because a new one
            // may deny the other steps.
            let comparison = &Comparison { client, file, cluster, options };
            cluster_settings::plan(comparison, &mut plan).await?;
            let registry = schemas::plan(comparison, &mut plan).await?;
            topics::plan(comparison, &mut plan).await?;
            groups::plan(comparison, &mut plan).await?;
            quotas::plan(comparison, &mut plan);
            users::plan(comparison, &mut plan).await?;
            acls::plan(comparison, &mut plan).await?;
            roles::plan(comparison, &mut plan).await?;

            // Nothing is deleted before its replacement exists.
            if !options.pruned.is_empty() {
                plan.prune(comparison, registry).await?;
            }
            groups::note_repeated_jobs(comparison, &mut plan);
            users::note_remaining_acls(comparison, &mut plan);
            roles::note_remaining_members(comparison, &mut plan);
            permissions::check(&client.admin(), &mut plan).await?;
            Ok(plan)
        })
    }

    async fn prune(
        &mut self,
        comparison: &Comparison<'_>,
        registry: schemas::Registry,
    ) -> Result<(), Failure> {
        let &Comparison { client, cluster, options, .. } = comparison;
        let admin = &client.admin();
        for (section, error) in &cluster.unread {
            self.warnings.push(format!("{} are not pruned: {error}", section.name()));
        }
        let hidden = hidden::kinds(admin, cluster).await?;
        for objects in hidden::within(admin, cluster, hidden, &options.pruned).await? {
            self.warnings.push(format!("{objects} are not pruned"));
        }

        let me = &Requester::from(admin.who_am_i().await?);
        let roles = &roles::after(cluster, &self.changes);
        let usage =
            &if options.is_confirmed { Usage::default() } else { Usage::read(admin, cluster, roles).await? };
        groups::prune(comparison, usage, self).await?;
        topics::prune(comparison, usage, self).await?;
        schemas::prune(comparison, registry, self);
        users::prune(comparison, usage, &me.principal, self);
        roles::prune(comparison, usage, me, self);
        quotas::prune(comparison, self);
        acls::prune(comparison, usage, me, self).await
    }

    /// Notes that an object in use stays.
    pub fn spare(&mut self, kind: &'static str, name: &str, reason: impl Display) {
        self.warnings.push(format!("{kind} {name} is not pruned without --yes, because {reason}"));
        self.spared.push(SparedObject { kind, name: name.to_owned() });
    }

    /// Notes that the user may not read the settings of an object of the file.
    pub fn cannot_compare(&mut self, kind: &str, name: &str, location: &Location) {
        let message = format!("cannot compare the settings of {kind} {name} without describe-configs on it");
        let failure = Failure::new(Exit::Refused, message).hint("`strandline acl add` grants permissions");
        self.obstacles.push(location.locate(failure));
    }
}

/// Reads the objects that a plan depends on. Fails if the user may not list a kind of object that the file has.
async fn read_cluster(
    client: &Client,
    file: &Declaration,
    pruned: &Prefixes,
) -> Result<ClusterState, Failure> {
    let mut sections = Section::ALL.to_vec();
    sections.retain(|section| is_needed(file, pruned, *section));
    let detail = |name: &str| match file.topics.get(name) {
        None => TopicDetail::Listed,
        Some(topic) if topic.inherited.is_empty() => TopicDetail::Own,
        Some(_) => TopicDetail::Inherited,
    };
    let mut cluster = ClusterState::read(client, &sections, &detail).await?;
    if let Some((_, error)) = cluster.unread.iter().find(|(section, _)| declares(file, *section)) {
        return Err(error.clone().into());
    }

    let mut groups: BTreeSet<String> = file.groups.keys().cloned().collect();
    if !pruned.is_empty() {
        groups.extend(cluster.queues.keys().cloned());
    }
    let admin = &client.admin();
    cluster.find_hidden_groups(admin, groups).await?;
    cluster.find_hidden_scopes(admin, file.subjects.keys().cloned().collect()).await?;
    Ok(cluster)
}

fn is_needed(file: &Declaration, pruned: &Prefixes, section: Section) -> bool {
    match section {
        Section::ClusterSettings => declares(file, section),
        // The notes on users, roles and ACLs refer to each other. One permission lists all three.
        Section::Users | Section::Roles | Section::Acls => {
            let related = [Section::Users, Section::Roles, Section::Acls];
            related.into_iter().any(|section| declares(file, section)) || !pruned.is_empty()
        }
        _ => declares(file, section) || !pruned.is_empty(),
    }
}

fn declares(file: &Declaration, section: Section) -> bool {
    match section {
        Section::ClusterSettings => !file.cluster_settings.is_empty(),
        Section::Groups => !file.groups.is_empty(),
        Section::Schemas => !file.subjects.is_empty(),
        Section::Users => !file.users.is_empty(),
        Section::Roles => !file.roles.is_empty(),
        Section::Acls => !file.acls.is_empty(),
        Section::Quotas => !file.quotas.is_empty(),
    }
}

/// The effect of a change on its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create,
    Alter,
    Delete,
}

impl Action {
    /// Returns the word in the output.
    pub fn verb(self) -> &'static str {
        match self {
            Action::Create => "create",
            Action::Alter => "alter",
            Action::Delete => "delete",
        }
    }
}

/// One step of a plan, with its description.
pub struct Change {
    pub action: Action,
    /// The kind of object, such as `topic`.
    pub kind: &'static str,
    pub name: String,
    pub operation: Operation,
    /// The entry that asks for it; `None` for a pruned object.
    pub location: Option<Location>,
    pub details: Vec<String>,
    pub preview: Option<Preview>,
    /// Whether it needs `--yes`.
    pub loses_records: bool,
    /// The cluster's refusal to check the change for this user. Nodes of earlier releases tell no other missing
    /// permission in advance.
    pub denial: Option<Error>,
}

impl Change {
    /// Creates a harmless change without details.
    pub fn new(action: Action, kind: &'static str, name: &str, operation: Operation) -> Change {
        let name = name.to_owned();
        Change {
            action,
            kind,
            name,
            operation,
            location: None,
            details: Vec::new(),
            preview: None,
            loses_records: false,
            denial: None,
        }
    }

    /// Sets the entry that asks for the change.
    pub fn at(self, location: &Location) -> Change {
        Change { location: Some(location.clone()), ..self }
    }

    /// Sets the lines that describe the change.
    pub fn with_details(self, details: Vec<String>) -> Change {
        Change { details, ..self }
    }

    /// Adds the preview of a topic. A loss counts unless the topic is known to be empty, even if it is not due yet.
    pub fn with_preview(self, preview: Preview) -> Change {
        let loses_records = !preview.losses.is_empty() && preview.records != Some(0);
        Change { preview: Some(preview), loses_records, ..self }
    }
}

impl Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.action.verb(), self.kind, self.name)
    }
}
