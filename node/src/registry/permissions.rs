//! Permissions in the registry (`ops/docs/operate/security.md`).

use super::Call;
use super::error::RegistryError;
use crate::access::{Access, Identity, RequestDetails, Resource};
use crate::config::TopicRights;
use crate::error::ServeError;
use std::collections::BTreeSet;
use strandline_metadata::AclOperation::{self, Alter, AlterConfigs, Describe, DescribeConfigs};
use strandline_metadata::registry::{Registry, Subject};

/// Most versions that are searched for one through which a referenced version may be read.
const MAX_REFERRERS: usize = 10_000;

/// Whether a client has a permission on a subject, by a rule for it or for its topic. Nothing is audited.
pub fn is_allowed_on_subject(
    access: &Access,
    rights: TopicRights,
    who: &Identity,
    operation: AclOperation,
    subject: &Subject,
) -> bool {
    let topic = ["-key", "-value"].into_iter().find_map(|suffix| subject.name.strip_suffix(suffix));
    let operations = match topic.filter(|_| subject.in_default_context() && rights != TopicRights::None) {
        Some(topic) => access.operations_on_subject(who, &subject.name, topic, rights == TopicRights::Write),
        None => access.operations(who, Resource::Subject(&subject.to_string())),
    };
    operations.contains(operation)
}

impl Call<'_> {
    /// Whether the caller has a permission on a subject. Nothing is audited.
    pub(super) fn sees(&self, operation: AclOperation, subject: &Subject) -> bool {
        let Some(who) = &self.identity else { return true };
        let rights = self.registry.config.registry_topic_rights;
        is_allowed_on_subject(&self.registry.access, rights, who, operation, subject)
    }

    /// Whether the caller may read a version: that of a subject which it may describe, or one that such a version
    /// needs. A schema is of no use without its references.
    pub(super) fn sees_version(&self, registry: &Registry, subject: &Subject, number: u32) -> bool {
        if self.sees(Describe, subject) {
            return true;
        }
        let mut seen = BTreeSet::new();
        let mut open = vec![(subject.clone(), number)];
        while let Some((subject, number)) = open.pop() {
            for (holder, number, _) in
                registry.referrers(&subject, number).flat_map(|key| registry.holders(key))
            {
                if seen.len() >= MAX_REFERRERS {
                    return false;
                }
                if seen.insert((holder.clone(), number)) {
                    if self.sees(Describe, &holder) {
                        return true;
                    }
                    open.push((holder, number));
                }
            }
        }
        false
    }

    pub(super) fn sees_cluster(&self, operation: AclOperation) -> bool {
        self.identity.as_ref().is_none_or(|who| self.registry.access.sees(who, operation, Resource::Cluster))
    }

    /// Whether the caller may read settings and mode of a subject or context.
    pub(super) fn sees_scope(&self, scope: &Subject) -> bool {
        match scope.is_context() {
            true => self.sees_cluster(DescribeConfigs) || self.sees_cluster(Alter),
            false => self.sees(DescribeConfigs, scope),
        }
    }

    /// Checks a permission on a subject, and writes the audit line.
    pub(super) fn may(
        &self,
        operation: AclOperation,
        subject: &Subject,
        change: &str,
    ) -> Result<(), RegistryError> {
        self.decide(self.sees(operation, subject), operation, subject, change)
    }

    /// Checks the permission to read a version of a subject, or the whole subject.
    pub(super) fn may_read(
        &self,
        registry: &Registry,
        subject: &Subject,
        number: Option<u32>,
    ) -> Result<(), RegistryError> {
        match number {
            Some(number) => self.decide(self.sees_version(registry, subject, number), Describe, subject, ""),
            None => self.may(Describe, subject, ""),
        }
    }

    pub(super) fn may_read_scope(&self, scope: &Subject) -> Result<(), RegistryError> {
        self.decide(self.sees_scope(scope), DescribeConfigs, scope, "")
    }

    pub(super) fn may_alter_scope(&self, scope: &Subject, change: &str) -> Result<(), RegistryError> {
        match scope.is_context() {
            true => self.may_alter_cluster(&format!("context {}: {change}", scope.context)),
            false => self.may(AlterConfigs, scope, change),
        }
    }

    pub(super) fn may_alter_cluster(&self, change: &str) -> Result<(), RegistryError> {
        self.decide(self.sees_cluster(Alter), Alter, &Subject::parse(""), change)
    }

    /// Writes the audit line of a decision, and returns the error if it is a denial. A context counts as the cluster.
    pub(super) fn decide(
        &self,
        allowed: bool,
        operation: AclOperation,
        scope: &Subject,
        change: &str,
    ) -> Result<(), RegistryError> {
        let Some(who) = &self.identity else { return Ok(()) };
        let name = scope.to_string();
        let resource = if scope.is_context() { Resource::Cluster } else { Resource::Subject(&name) };
        self.registry.access.audit(
            who,
            RequestDetails { request: self.name, change },
            operation,
            resource,
            allowed,
        );
        let principal = who.principal.clone();
        match allowed {
            true => Ok(()),
            false => Err(ServeError::Denied {
                is_forwarded: who.gateway.is_some(),
                principal,
                roles: self.registry.access.roles_of(who).into(),
                operation,
                resource: resource.kind(),
                name: resource.name().into(),
            }
            .into()),
        }
    }
}

/// Refuses a name that no subject has, before a missing permission could be reported for it.
pub(super) fn named(subject: Subject) -> Result<Subject, RegistryError> {
    subject.check().map_err(strandline_metadata::registry::Refusal::InvalidSubject)?;
    Ok(subject)
}
