//! The metadata version that each command needs, and the fields that were added to released commands.

use super::encoding::{AddedField, DecodeError, added_field, decode_all};
use super::{Command, Election};
use crate::access::ResourceType;
use crate::links::LinkNote;
use crate::slow::SlowChange;
use crate::tier::TierCommand;
use crate::transactions::EndReason;
use crate::version::MetadataVersion;

impl Command {
    /// The version that introduced the variant, or a variant of a type within it.
    pub(super) fn variant_since(&self) -> MetadataVersion {
        match self {
            Command::FormCluster { .. }
            | Command::RegisterBroker { .. }
            | Command::UnfenceBroker { .. }
            | Command::FenceBroker { .. }
            | Command::SetDraining { .. }
            | Command::UnregisterBroker { .. }
            | Command::CreateTopic { .. }
            | Command::DeleteTopic { .. }
            | Command::AddPartitions { .. }
            | Command::AlterTopicConfigs { .. }
            | Command::AlterPartition { .. }
            | Command::ElectLeader {
                kind: Election::Preferred | Election::Unclean | Election::To(_), ..
            }
            | Command::ReplicaDamaged { .. }
            | Command::SetReplicas { .. }
            | Command::SetReassignment { .. }
            | Command::AllocateProducerIds { .. }
            | Command::PutGeneration { .. }
            | Command::CommitOffsets { .. }
            | Command::DeleteOffsets { .. }
            | Command::DeleteGroup { .. }
            | Command::Batch(_)
            | Command::PutAssignment { .. }
            | Command::ReplaceMember { .. }
            | Command::AlterQuotas { .. }
            | Command::AlterConsumerGroup { .. } => MetadataVersion::V1,
            // The proposer has asked all members whether they support the version, so no version is required.
            Command::SetMetadataVersion { .. } => MetadataVersion::V1,
            Command::RecoverPartition { .. } => MetadataVersion::V2,
            Command::ExpireOffsets { .. } | Command::Ordered { .. } => MetadataVersion::V2,
            Command::AlterAcls { add, remove }
                if add.iter().chain(remove).any(|acl| acl.resource == ResourceType::Subject) =>
            {
                MetadataVersion::V5
            }
            Command::SetReplication { .. }
            | Command::SetCordoned { .. }
            | Command::AlterCredentials { .. }
            | Command::AlterAcls { .. }
            | Command::OrderReassignment { .. }
            | Command::SetStandby { .. } => MetadataVersion::V3,
            Command::InheritConfigs { .. } | Command::AlterNodeConfigs { .. } => MetadataVersion::V4,
            Command::RegisterSchema { .. }
            | Command::DeleteSchemas { .. }
            | Command::AlterRegistryScope { .. } => MetadataVersion::V5,
            Command::AbortTransaction { reason: EndReason::Election, .. } => MetadataVersion::V8,
            Command::BeginProducer { .. }
            | Command::AddToTransaction { .. }
            | Command::AddTransactionOffsets { .. }
            | Command::EndTransaction { .. }
            | Command::AbortTransaction { .. }
            | Command::MarkersWritten { .. }
            | Command::ExpireTransactionalIds { .. } => MetadataVersion::V6,
            Command::FollowLink { change, .. } => change.since(),
            Command::AlterLinkNotes { add, remove, .. } => {
                add.iter().chain(remove).map(LinkNote::since).fold(MetadataVersion::V7, Ord::max)
            }
            Command::PutLink { .. }
            | Command::DeleteLink { .. }
            | Command::SetLinkTopics { .. }
            | Command::CreateLinkedTopic { .. }
            | Command::AddLinkedPartitions { .. }
            | Command::SetLinkGroups { .. }
            | Command::CopyOffsets { .. }
            | Command::RewindPartition { .. }
            | Command::EndRewind { .. }
            | Command::DeleteLinkedTopics { .. }
            | Command::AlterLinkedConfigs { .. } => MetadataVersion::V7,
            Command::SetTransactionLimit { .. } | Command::AgeTransactions { .. } => MetadataVersion::V8,
            Command::SetListeners { .. } => MetadataVersion::V9,
            Command::SaveShareProgress { saves, .. } if saves.iter().any(|save| save.has_locks()) => {
                MetadataVersion::V13
            }
            Command::AlterGroupConfigs { .. }
            | Command::AlterShareGroup { .. }
            | Command::SaveShareProgress { .. }
            | Command::ResetShareProgress { .. } => MetadataVersion::V10,
            Command::Tier(TierCommand::DateRemote { .. }) => MetadataVersion::V15,
            Command::Tier(_) => MetadataVersion::V11,
            Command::ElectCompared { .. } => MetadataVersion::V12,
            Command::SetSlow { change: SlowChange::Demote(_) | SlowChange::Overload(_), .. } => {
                MetadataVersion::V14
            }
            Command::SetSlow { .. } => MetadataVersion::V13,
            Command::Coordinated { .. } => MetadataVersion::V14,
            Command::Rebalance { .. } | Command::SetPlacementRule { .. } => MetadataVersion::V14,
            Command::AlterRoles { .. } => MetadataVersion::V15,
            Command::BeginSession { .. } | Command::EndSessions { .. } => MetadataVersion::V15,
            Command::SetBrokerState { .. } => MetadataVersion::V15,
        }
    }

    /// Fields added to variants after their release, without those that have their default.
    pub(super) fn added_fields(&self) -> Vec<AddedField> {
        match self {
            // The proposer has asked all members, as above.
            Command::FormCluster { metadata_version, .. } => {
                added_field(1, MetadataVersion::V1, metadata_version)
            }
            Command::RegisterBroker { process, .. } => added_field(1, MetadataVersion::V3, process),
            Command::BeginProducer { owner, .. } => added_field(1, MetadataVersion::V8, owner),
            _ => Vec::new(),
        }
    }

    /// Sets an added field. Returns `false` if the command has no field with that number.
    pub(super) fn set_added_field(&mut self, number: u32, value: &[u8]) -> Result<bool, DecodeError> {
        match (self, number) {
            (Command::FormCluster { metadata_version, .. }, 1) => *metadata_version = decode_all(value)?,
            (Command::RegisterBroker { process, .. }, 1) => *process = decode_all(value)?,
            (Command::BeginProducer { owner, .. }, 1) => *owner = decode_all(value)?,
            _ => return Ok(false),
        }
        Ok(true)
    }
}
