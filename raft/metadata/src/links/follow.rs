//! The role of a cluster in a mirror, and the changes with which a link follows the other cluster.
//!
//! Settings follow the direction of their topic. Users, ACLs, quotas and schemas belong to no topic, and follow the
//! role:
//!
//! | Event | Role |
//! |---|---|
//! | `mirror start` | as ordered |
//! | the last running copy opens | primary, in the same Raft entry |
//! | the last open topic begins to copy | mirror, in the same Raft entry |
//! | both clusters have the same role | the one that copies more topics becomes the mirror; until then neither follows |
//! | metadata version 7, or an older release in the other cluster | the cluster that copies most of the link's topics is the mirror |
//!
//! A topic opens only after a fresh copy of all kinds of state, in a switch and in a cutover. The node that takes the
//! step makes that copy. An older view cannot undo it, because `FollowLink` names its proposer's image.

use super::{LinkKind, LinkNote, Links};
use crate::access::{Acl, CredentialChange};
use crate::command::Command;
use crate::quotas::QuotaEntity;
use crate::registry::{Scope, StoredSchema, Subject, Version};
use crate::roles::RoleChange;
use crate::share::{GroupConfigs, ShareCopy};
use crate::version::MetadataVersion;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_record::TopicPartition;
use uuid::Uuid;

/// Number of schema ids that a promotion skips in each context, because the lost primary may have given them out.
pub const SKIPPED_SCHEMA_IDS: u32 = 10_000;

/// Says which of two Strandline clusters owns the state that belongs to no topic: users, rules, quotas and schemas.
/// A cluster becomes the primary when its last copy opens, and the mirror when its last open topic begins to copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LinkRole {
    /// That state is changed on this cluster.
    Primary,
    /// That state comes from the remote cluster.
    Mirror,
}

/// The content of `Command::FollowLink`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkChange {
    /// Stores the role.
    Role(LinkRole),
    /// Like `AlterLinkNotes`.
    Notes { add: Vec<LinkNote>, remove: Vec<LinkNote> },
    /// Like `AlterAcls`.
    Rules { add: Vec<Acl>, remove: Vec<Acl> },
    /// Like `AlterCredentials`.
    Users(Vec<CredentialChange>),
    /// Like `AlterQuotas`.
    Quota { entity: QuotaEntity, changes: BTreeMap<Arc<str>, Option<u64>> },
    /// Changes the registry whatever its modes say: all steps or none. The result must meet the registry's invariants.
    Schemas { steps: Vec<SchemaStep>, max_bytes: u64 },
    /// Replaces all settings of a group.
    GroupConfigs { group: Arc<str>, configs: GroupConfigs },
    /// Like `ResetShareProgress`, for the partitions that `CopyOffsets` takes. `Outdated` also after a save,
    /// and `GroupRunsHere` if a member subscribes to one of the topics. The group goes with its last
    /// progress.
    ShareProgress { group: Arc<str>, changes: Vec<(TopicPartition, Option<ShareCopy>)>, now_ms: i64 },
    /// Like `AlterRoles`.
    AccessRoles(Vec<RoleChange>),
}

/// One change of a registry that follows another one. A schema exists as long as a version has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SchemaStep {
    /// Notes a context as followed, and sets its state. Its largest id never falls.
    Context { name: Arc<str>, max_id: u32, listed: bool, scope: Scope },
    /// Adds or replaces a version, and the schema with its id.
    Put { subject: Subject, number: u32, version: Version, schema: Arc<StoredSchema> },
    /// Removes a version.
    Remove { subject: Subject, number: u32 },
    /// Sets the settings and mode of a subject.
    Scope { subject: Subject, scope: Scope },
}

impl LinkChange {
    /// The metadata version that the change needs.
    pub fn since(&self) -> MetadataVersion {
        match self {
            Self::Notes { add, remove } => {
                add.iter().chain(remove).map(LinkNote::since).fold(MetadataVersion::V8, Ord::max)
            }
            Self::Role(_)
            | Self::Rules { .. }
            | Self::Users(_)
            | Self::Quota { .. }
            | Self::Schemas { .. } => MetadataVersion::V8,
            Self::GroupConfigs { .. } | Self::ShareProgress { .. } => MetadataVersion::V10,
            Self::AccessRoles(_) => MetadataVersion::V15,
        }
    }

    /// Returns the command of metadata version 7 that makes this change without a condition, if there is one.
    pub fn unconditional(self, link: &Arc<str>) -> Option<Command> {
        match self {
            Self::Notes { add, remove } => Some(Command::AlterLinkNotes { link: link.clone(), add, remove }),
            Self::Rules { add, remove } => Some(Command::AlterAcls { add, remove }),
            Self::Users(changes) => Some(Command::AlterCredentials { changes }),
            Self::Quota { entity, changes } => Some(Command::AlterQuotas { entity, changes }),
            Self::Role(_)
            | Self::Schemas { .. }
            | Self::GroupConfigs { .. }
            | Self::ShareProgress { .. }
            | Self::AccessRoles(_) => None,
        }
    }
}

impl Links {
    /// The role of this cluster in a link to Strandline.
    pub fn role(&self, link: &str) -> Option<LinkRole> {
        self.stored_role(link).or_else(|| self.role_by_topics(link))
    }

    /// The role, if it is stored. Metadata version 7 stores none.
    pub fn stored_role(&self, link: &str) -> Option<LinkRole> {
        [LinkRole::Primary, LinkRole::Mirror]
            .into_iter()
            .find(|role| self.has_note(link, &LinkNote::Role(*role)))
    }

    /// The role by the rule of metadata version 7: the cluster that copies most topics is the mirror.
    pub fn role_by_topics(&self, link: &str) -> Option<LinkRole> {
        self.get(link).filter(|link| link.kind == LinkKind::Strandline)?;
        self.topics_of(link).next()?;
        let origins = self.count_origins(link);
        Some(if origins == 0 || self.count_copies(link) > origins {
            LinkRole::Mirror
        } else {
            LinkRole::Primary
        })
    }

    /// The number of topics that pull and have not stopped.
    pub fn count_copies(&self, link: &str) -> usize {
        self.topics_of(link).filter(|(_, topic)| topic.state.pulls() && !topic.is_stopped()).count()
    }

    /// The number of topics that are open or returning, whatever their marks.
    pub fn count_origins(&self, link: &str) -> usize {
        self.topics_of(link).filter(|(_, topic)| !topic.state.pulls()).count()
    }

    /// Whether the topic with this name and id there was open here, and was deleted here.
    pub fn is_deleted_here(&self, link: &str, topic: &str, remote_id: Option<Uuid>) -> bool {
        let is_noted =
            |id_there| self.has_note(link, &LinkNote::DeletedHere { topic: topic.into(), id_there });
        is_noted(remote_id) || is_noted(None)
    }
}
