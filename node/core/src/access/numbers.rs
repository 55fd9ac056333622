//! The numbers by which Kafka's protocol names the parts of an access rule.

use super::authorize::{OPERATIONS, wire_number};
use strandline_metadata::{AclOperation, AclPermission, PatternType, ResourceType};

/// The resource type with this number.
pub fn kind(wire: i8) -> Option<ResourceType> {
    match wire {
        2 => Some(ResourceType::Topic),
        3 => Some(ResourceType::Group),
        4 => Some(ResourceType::Cluster),
        5 => Some(ResourceType::TransactionalId),
        7 => Some(ResourceType::User),
        _ => None,
    }
}

/// The number of a resource type.
pub fn wire_kind(kind: ResourceType) -> i8 {
    match kind {
        ResourceType::Topic => 2,
        ResourceType::Group => 3,
        ResourceType::Cluster => 4,
        ResourceType::TransactionalId => 5,
        ResourceType::User => 7,
        // UNKNOWN. No filter of a Kafka request selects such a rule.
        ResourceType::Subject => 0,
    }
}

/// The pattern type with this number.
pub fn pattern(wire: i8) -> Option<PatternType> {
    match wire {
        3 => Some(PatternType::Literal),
        4 => Some(PatternType::Prefixed),
        _ => None,
    }
}

/// The number of a pattern type.
pub fn wire_pattern(pattern: PatternType) -> i8 {
    match pattern {
        PatternType::Literal => 3,
        PatternType::Prefixed => 4,
    }
}

/// The operation with this number.
pub fn operation(wire: i8) -> Option<AclOperation> {
    OPERATIONS.into_iter().find(|operation| wire_number(*operation) == wire)
}

/// The permission with this number.
pub fn permission(wire: i8) -> Option<AclPermission> {
    match wire {
        2 => Some(AclPermission::Deny),
        3 => Some(AclPermission::Allow),
        _ => None,
    }
}

/// The number of a permission.
pub fn wire_permission(permission: AclPermission) -> i8 {
    match permission {
        AclPermission::Deny => 2,
        AclPermission::Allow => 3,
    }
}
