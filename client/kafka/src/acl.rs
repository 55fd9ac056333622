//! Access rules, and Kafka's numbers for their fields.

use crate::requests::text;
use kafka_protocol::messages::create_acls_request::AclCreation;

/// In a filter, matches every value of a field.
pub const ANY: i8 = 1;

// Resource types.
pub const TOPIC: i8 = 2;
pub const GROUP: i8 = 3;
pub const CLUSTER: i8 = 4;
pub const TRANSACTIONAL_ID: i8 = 5;

// Pattern types.
pub const LITERAL: i8 = 3;
pub const PREFIXED: i8 = 4;

// Operations.
pub const ALL: i8 = 2;
pub const READ: i8 = 3;
pub const WRITE: i8 = 4;
pub const CLUSTER_ACTION: i8 = 9;

// Permissions.
pub const DENY: i8 = 2;
pub const ALLOW: i8 = 3;

/// A rule for a user on any host.
pub fn rule(user: &str, resource: i8, pattern: i8, name: &str, operation: i8, permission: i8) -> AclCreation {
    AclCreation::default()
        .with_resource_type(resource)
        .with_resource_pattern_type(pattern)
        .with_resource_name(text(name))
        .with_principal(text(&format!("User:{user}")))
        .with_host(text("*"))
        .with_operation(operation)
        .with_permission_type(permission)
}
