//! Values of [`Error::registry_code`](crate::Error::registry_code). They are those of Confluent's HTTP API, and begin
//! with the HTTP status.

/// The login of a gateway's caller is refused.
pub const NOT_LOGGED_IN: u32 = 40101;
/// The caller lacks a permission.
pub const ACCESS_DENIED: u32 = 40301;
/// The subject does not exist.
pub const SUBJECT_NOT_FOUND: u32 = 40401;
/// The subject does not have this version.
pub const VERSION_NOT_FOUND: u32 = 40402;
/// The schema does not exist, or the caller may not see it.
pub const SCHEMA_NOT_FOUND: u32 = 40403;
/// The subject is already marked as deleted.
pub const SUBJECT_DELETED: u32 = 40404;
/// The subject must be marked as deleted before it is removed.
pub const SUBJECT_NOT_DELETED: u32 = 40405;
/// The version is already marked as deleted.
pub const VERSION_DELETED: u32 = 40406;
/// The version must be marked as deleted before it is removed.
pub const VERSION_NOT_DELETED: u32 = 40407;
/// The schema is not compatible with earlier versions.
pub const INCOMPATIBLE: u32 = 40901;
/// The schema, its type or one of its references is invalid.
pub const INVALID_SCHEMA: u32 = 42201;
/// The version is invalid.
pub const INVALID_VERSION: u32 = 42202;
/// The compatibility level or policy is invalid.
pub const INVALID_COMPATIBILITY: u32 = 42203;
/// The mode is invalid.
pub const INVALID_MODE: u32 = 42204;
/// The mode forbids the operation, or the id belongs to another schema.
pub const NOT_PERMITTED: u32 = 42205;
/// Another schema refers to the version.
pub const STILL_REFERENCED: u32 = 42206;
/// The name of the subject is invalid.
pub const INVALID_SUBJECT: u32 = 42208;
/// The schema is too large.
pub const SCHEMA_TOO_LARGE: u32 = 42209;
/// The rule set is invalid.
pub const INVALID_RULE_SET: u32 = 42210;
/// The context still has subjects.
pub const CONTEXT_NOT_EMPTY: u32 = 42211;
/// The registry cannot store the change.
pub const STORE_FAILED: u32 = 50001;
/// The registry did not finish in time.
pub const TIMED_OUT: u32 = 50002;
