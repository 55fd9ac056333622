//! The changes that make a cluster match a file.

use super::declaration::{Declaration, Prefixes};
use super::document::Location;
use super::execute::Operation;
use super::state::{ClusterState, Section};
use super::{acls, groups, quotas, schemas, topics, users};
use crate::exit::Failure;
use futures::future::LocalBoxFuture;
use std::fmt::{self, Display};
use strandline_client::Client;
use strandline_operations::preview::Preview;

/// Checked changes, in the order in which they must be made.
#[derive(Default)]
pub struct Plan {
    pub changes: Vec<Change>,
    pub warnings: Vec<String>,
}

/// The inputs of a plan.
pub struct Comparison<'a> {
    pub client: &'a Client,
    pub file: &'a Declaration,
    pub cluster: &'a ClusterState,
    /// The names whose objects are deleted unless the file has them.
    pub pruned: &'a Prefixes,
}

impl Plan {
    /// Compares the cluster with the file, and changes nothing.
    pub fn compare<'a>(
        client: &'a Client,
        file: &'a Declaration,
        pruned: &'a Prefixes,
    ) -> LocalBoxFuture<'a, Result<Plan, Failure>> {
        Box::pin(async move {
            let mut sections = Section::ALL.to_vec();
            sections.retain(|section| declares(file, *section) || !pruned.is_empty());
            let cluster =
                ClusterState::read(client, &sections, &|name: &str| file.topics.contains_key(name)).await?;
            let mut plan = Plan::default();
            for (section, error) in &cluster.unread {
                if declares(file, *section) {
                    return Err(Failure::from(error.clone()));
                }
                plan.warnings.push(format!("{} are not pruned: {error}", section.name()));
            }

            // As in a restore, ACLs come after the objects, because a new one may deny the other steps.
            let comparison = &Comparison { client, file, cluster: &cluster, pruned };
            let registry = schemas::plan(comparison, &mut plan).await?;
            topics::plan(comparison, &mut plan).await?;
            groups::plan(comparison, &mut plan).await?;
            quotas::plan(comparison, &mut plan);
            users::plan(comparison, &mut plan).await?;
            acls::plan(comparison, &mut plan)?;

            // Nothing is deleted before its replacement exists.
            if !pruned.is_empty() {
                let own_principal = client.admin().who_am_i().await?.principal;
                groups::prune(comparison, &mut plan).await?;
                topics::prune(comparison, &mut plan).await?;
                schemas::prune(comparison, registry, &mut plan);
                users::prune(comparison, &own_principal, &mut plan);
                quotas::prune(comparison, &mut plan);
                acls::prune(comparison, &own_principal, &mut plan).await?;
            }
            Ok(plan)
        })
    }
}

fn declares(file: &Declaration, section: Section) -> bool {
    match section {
        Section::Groups => !file.groups.is_empty(),
        Section::Schemas => !file.subjects.is_empty(),
        Section::Users => !file.users.is_empty(),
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
