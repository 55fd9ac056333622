//! Operations that need a permission on the cluster: elections and reassignments, quotas and settings, users and
//! access rules.
//!
//! A front checks the permission once for a whole request, with the constants here; gRPC does so before it reads the
//! request. The controller then decides on elections, reassignments and quotas.

use super::Caller;
use crate::access::Resource;
use crate::controller::settings::{self, SettingsChange};
use crate::controller::switching;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::access::MAX_ACCESS_CHANGES;
use strandline_metadata::quotas::{self, QuotaEntity, QuotaName};
use strandline_metadata::version::ACCESS_CONTROL_SINCE;
use strandline_metadata::{Acl, AclOperation, AclPermission, Command, Image, MetadataVersion, Rejection};

/// The permission to elect leaders and to reassign replicas.
pub const MOVE_PARTITIONS: AclOperation = AclOperation::Alter;
/// The permission to list reassignments.
pub const LIST_MOVES: AclOperation = AclOperation::Describe;
/// The permission to read quotas and the settings of nodes.
pub const READ_SETTINGS: AclOperation = AclOperation::DescribeConfigs;
/// The permission to change quotas and the settings of nodes.
pub const ALTER_SETTINGS: AclOperation = AclOperation::AlterConfigs;
/// The permission to list users and access rules.
pub const READ_ACCESS: AclOperation = AclOperation::Describe;
/// The permission to change users and access rules.
pub const ALTER_ACCESS: AclOperation = AclOperation::Alter;

/// Refuses `things` while the cluster uses a metadata version before `since`.
pub fn check_version(image: &Image, things: &str, since: MetadataVersion) -> Result<(), ServeError> {
    if image.metadata_version >= since {
        return Ok(());
    }
    Err(ServeError::Rejected(Rejection::Invalid(format!(
        "{things} need metadata version {since}, and this cluster uses {}: run `strandline cluster upgrade` when \
         all nodes run this release",
        image.metadata_version
    ))))
}

/// Names the owner of a quota, such as `user alice with any client id`.
fn describe(entity: &QuotaEntity) -> String {
    let parts = [("user", &entity.user), ("client id", &entity.client_id)].map(|(kind, name)| {
        match name.as_ref()? {
            QuotaName::Default => Some(format!("any {kind}")),
            QuotaName::Named(name) => Some(format!("{kind} {name}")),
        }
    });
    parts.into_iter().flatten().collect::<Vec<_>>().join(" with ")
}

impl Caller {
    pub async fn alter_settings(&self, change: SettingsChange) -> Result<(), ServeError> {
        settings::alter(self.context(), change, |command| self.audit_changes(command)).await
    }

    /// Sets quotas, and removes those without a value.
    pub async fn alter_quotas(
        &self,
        entity: QuotaEntity,
        changes: BTreeMap<Arc<str>, Option<u64>>,
        validate_only: bool,
    ) -> Result<(), ServeError> {
        // First, because each line repeats the names.
        quotas::check(&entity, &changes).map_err(ServeError::Rejected)?;
        let whom = describe(&entity);
        let lines = Vec::from_iter(changes.iter().map(|(key, rate)| match rate {
            Some(rate) => format!("set {key}={rate} for {whom}"),
            None => format!("unset {key} for {whom}"),
        }));
        let outcome = self.service.controller.alter_quotas(entity, changes, validate_only).await;
        if !validate_only {
            self.audit_outcome(&outcome, ALTER_SETTINGS, Resource::Cluster, &lines);
        }
        outcome
    }

    /// Returns the newest image, if it can have users and rules.
    pub async fn access_image(&self) -> Result<Arc<Image>, ServeError> {
        let image = self.service.newest_image().await?;
        check_version(&image, "users and ACLs", ACCESS_CONTROL_SINCE).map(|()| image)
    }

    /// Proposes a change of users or rules, and waits until this node shows it. The audit log records the change
    /// even if the outcome is unknown.
    pub async fn alter_access(&self, command: Command) -> Result<(), ServeError> {
        let context = self.context();
        switching::check_cluster(&context.image())?;
        let done = context.metadata.propose(command.clone(), PROPOSE_DEADLINE).await;
        if !matches!(done, Err(ServeError::Rejected(_))) {
            self.audit_changes(&command);
        }
        done?;
        if let Err(error) = context.metadata.linearize().await {
            tracing::debug!(%error, "this node may not show the change that it has just made yet");
        }
        Ok(())
    }

    /// Returns the rules that go with a user or a role: those that allow it something.
    pub fn removable_rules(&self, image: &Image, principal: &str) -> Vec<Acl> {
        let goes = |acl: &&Acl| *acl.principal == *principal && acl.permission == AclPermission::Allow;
        let mut rules: Vec<Acl> = image.acls.iter().filter(goes).cloned().collect();
        if self.context().config.allow_everyone_if_no_acl_found {
            // A resource that loses its last rule is open to everybody.
            let resource = |acl: &Acl| (acl.resource, acl.pattern, acl.name.clone());
            let protected: BTreeSet<_> = image.acls.iter().filter(|acl| !goes(acl)).map(resource).collect();
            rules.retain(|acl| protected.contains(&resource(acl)));
        }
        rules
    }

    pub async fn remove_rules(&self, rules: &[Acl]) -> Result<(), ServeError> {
        for some in rules.chunks(MAX_ACCESS_CHANGES) {
            self.alter_access(Command::AlterAcls { add: Vec::new(), remove: some.to_vec() }).await?;
        }
        Ok(())
    }
}
