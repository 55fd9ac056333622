//! Saves and restores each kind of state (`strandline_metadata::inventory`).

use super::format::Manifest;
use super::schemas::CheckedSchemas;
use super::{
    Options, Progress, Report, access, is_refused, is_user_refused, passwords, queues, restore, roles,
    schemas, settings,
};
use crate::directory::Directory;
use crate::failure::Failure;
use crate::ingest::IngestHold;
use crate::plan::Plan;
use strandline_client::{AccessRule, Admin, Client, Error, ErrorKind, ResourceType, StoredUser};
use strandline_metadata::inventory::StateKind;

impl Report {
    /// A report in which nothing is lacking yet.
    pub(crate) fn new(manifest: Manifest, warnings: Vec<String>) -> Self {
        Report { manifest, warnings, refused: 0, lacking: Default::default() }
    }

    /// Notes that the cluster has refused to list `what`. That leaves the kind incomplete, unless an older release
    /// has refused, which has no such state.
    pub(crate) fn note_refusal(&mut self, kind: StateKind, what: &str, error: &Error) {
        self.warnings.push(format!("the backup has no {what}: {error}"));
        if is_user_refused(error) {
            self.lacking.insert(kind.name());
        }
    }

    /// Notes that a list has omitted the settings of some resources, unless their `kind` is known to be incomplete.
    fn note_hidden_settings(&mut self, kind: StateKind, resource: ResourceType) {
        if self.lacking.insert(kind.name()) {
            self.warnings.push(format!(
                "the backup lacks the settings of each {resource} on which this user lacks describe-configs; for all, \
                 run `strandline acl add --user USER --{resource} '*' --allow describe-configs`"
            ));
        }
    }
}

/// Adds the state that belongs to no topic. Call it after the records are copied, so that it has all their schemas.
pub(crate) async fn save(
    client: &Client,
    directory: &dyn Directory,
    options: &Options,
    report: &mut Report,
) -> Result<(), Failure> {
    let admin = &client.admin();
    for &kind in StateKind::ALL {
        match kind {
            // `create` reads these together, as one consistent cut.
            StateKind::Topics
            | StateKind::TopicSettings
            | StateKind::Records
            | StateKind::Offsets
            | StateKind::GroupSettings
            | StateKind::ShareProgress => {}
            StateKind::Schemas => {
                report.manifest.schemas = schemas::save(&client.schemas(), directory, report).await?
            }
            StateKind::Quotas => match admin.quotas().await {
                Ok(quotas) => report.manifest.quotas = quotas.into_iter().map(Into::into).collect(),
                Err(error) if error.is_access_denied() || *error.kind() == ErrorKind::Protocol => {
                    report.note_refusal(kind, kind.name(), &error);
                }
                Err(error) => return Err(error.into()),
            },
            StateKind::NodeSettings => settings::save(admin, report).await?,
            StateKind::Users => access::save_users(admin, directory, options, report).await?,
            StateKind::Roles => roles::save(admin, report).await?,
            StateKind::AccessRules => access::save_rules(admin, report).await?,
        }
    }
    note_hidden(admin, report).await
}

/// Notes the settings that lists have omitted without an error, because the user may not read them.
async fn note_hidden(admin: &Admin, report: &mut Report) -> Result<(), Failure> {
    let hidden = match admin.hidden_kinds().await {
        Ok(hidden) => hidden.unwrap_or_default(),
        Err(error) if is_user_refused(&error) => {
            report.note_refusal(StateKind::GroupSettings, "proof that it has all settings of groups", &error);
            return Ok(());
        }
        // Nodes of the first release have no permissions.
        Err(error) if is_refused(&error) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    if hidden.group_settings {
        report.note_hidden_settings(StateKind::GroupSettings, ResourceType::Group);
    }
    if hidden.subject_settings {
        report.note_hidden_settings(StateKind::Schemas, ResourceType::Subject);
    }
    Ok(())
}

/// The parts of a backup that must be read and checked before a restore changes anything.
pub(crate) struct CheckedState {
    rules: Vec<AccessRule>,
    users: Vec<StoredUser>,
    schemas: Option<CheckedSchemas>,
}

impl CheckedState {
    pub async fn new(
        client: &Client,
        directory: &dyn Directory,
        manifest: &Manifest,
    ) -> Result<Self, Failure> {
        Ok(CheckedState {
            rules: manifest.access.checked_rules()?,
            users: match &manifest.access.passwords_sha256 {
                Some(sha256) => passwords::read(directory, sha256)?,
                None => Vec::new(),
            },
            schemas: match &manifest.schemas {
                Some(saved) => Some(CheckedSchemas::new(saved, client.schemas(), directory).await?),
                None => None,
            },
        })
    }

    /// Restores all kinds into a cluster that has the empty topics.
    pub async fn restore(
        mut self,
        client: &Client,
        directory: &dyn Directory,
        plan: &Plan<'_>,
        hold: &IngestHold,
        report: &mut Report,
        progress: &dyn Fn(Progress<'_>),
    ) -> Result<(), Failure> {
        let admin = &client.admin();
        let manifest = &mut report.manifest;
        for &kind in StateKind::ALL {
            // Remarks are about differences that the restore intends; lacks are not.
            let mut remarks = Vec::new();
            let mut lacks = Vec::new();
            match kind {
                StateKind::Topics => {}
                StateKind::TopicSettings => {
                    (remarks, lacks) = settings::restore_log_defaults(admin, manifest).await?;
                    lacks.extend(crate::adopt::apply_settings(admin, &manifest.topics, plan).await?);
                    remarks.extend(crate::retention::raise(client, &manifest.topics, directory, plan).await?);
                }
                StateKind::Schemas => {
                    if let Some(schemas) = self.schemas.take() {
                        (remarks, report.refused) = schemas.restore().await?;
                    }
                }
                StateKind::Records => {
                    lacks = crate::fill::fill(admin, manifest, directory, plan, progress).await?;
                    lacks.extend(crate::compare::records(admin, manifest).await?);
                    remarks = restore::warn_of_fewer_replicas(admin, &manifest.topics).await?;
                }
                StateKind::Offsets => {
                    restore::commit(admin, manifest).await?;
                    lacks = crate::compare::offsets(admin, manifest).await?;
                    let lacks_records = report.lacking.contains(StateKind::Records.name());
                    // Gateways may join their groups from now on. Later, restored ACLs could deny this step.
                    remarks.extend(hold.end(admin, &manifest.topics, lacks_records).await?);
                }
                StateKind::GroupSettings => lacks = queues::restore_settings(admin, &manifest.queues).await?,
                StateKind::ShareProgress => {
                    (remarks, lacks) = queues::restore_progress(admin, &manifest.queues).await?
                }
                StateKind::Quotas => {
                    for quota in &manifest.quotas {
                        admin.set_quota(&quota.clone().into()).await?;
                    }
                }
                StateKind::NodeSettings => lacks = settings::restore(admin, &manifest.settings).await?,
                StateKind::Users => {
                    let missing = access::restore_users(admin, &manifest.access.users, &self.users).await?;
                    if self.users.is_empty() { remarks = missing } else { lacks = missing }
                }
                StateKind::Roles => lacks = roles::restore(admin, &manifest.access.roles).await?,
                StateKind::AccessRules => lacks = access::restore_rules(admin, &self.rules).await?,
            }
            if manifest.lacking.iter().any(|name| name == kind.name()) {
                lacks
                    .push(format!("the backup was taken without the permission to read all {}", kind.name()));
            }
            report.lacking.extend((!lacks.is_empty()).then(|| kind.name()));
            for warning in remarks.into_iter().chain(lacks) {
                progress(Progress::Warning(&warning));
                report.warnings.push(warning);
            }
        }
        Ok(())
    }
}
