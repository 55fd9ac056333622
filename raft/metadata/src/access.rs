//! Users and access rules that the cluster agrees on. The rules follow Kafka's ACL model (KIP-11, KIP-290).

use crate::image::CommitOrigin;
use crate::machine::check_topic_name;
use crate::rejection::Rejection;
use crate::roles::{ROLE_PREFIX, check_role_name};
use crate::version::{MetadataVersion, ROLES_SINCE};
use rpds::RedBlackTreeMapSync as Map;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// Most users with credentials.
pub const MAX_USERS: usize = 100_000;
/// Most access rules.
pub const MAX_ACLS: usize = 100_000;
/// Most changes of users or rules in one command.
pub const MAX_ACCESS_CHANGES: usize = 10_000;
/// Longest name of a user, principal, host or resource, in bytes.
pub const MAX_ACCESS_NAME_BYTES: usize = 1024;
/// Fewest iterations of a SCRAM credential (RFC 7677).
pub const MIN_SCRAM_ITERATIONS: u32 = 4096;
/// Most iterations of a SCRAM credential. More would let one login occupy a node.
pub const MAX_SCRAM_ITERATIONS: u32 = 1_000_000;
/// Longest salt of a SCRAM credential, in bytes.
pub const MAX_SALT_BYTES: usize = 1024;

/// Name under which `Image::users` has the secret by which the nodes of a cluster know each other: the server
/// key of its SCRAM-SHA-256 credential. Nobody logs in with it.
pub const CLUSTER_SECRET: &str = "__cluster_secret";

/// Whether a name in `Image::users` is not a user. Such names are never listed.
pub fn is_reserved(user: &str) -> bool {
    user == CLUSTER_SECRET
}

/// Hash function of a SCRAM credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ScramMechanism {
    Sha256,
    Sha512,
}

impl ScramMechanism {
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// Length of a key, in bytes.
    pub fn key_bytes(self) -> usize {
        match self {
            ScramMechanism::Sha256 => 32,
            ScramMechanism::Sha512 => 64,
        }
    }

    /// Name of the SASL mechanism.
    pub fn name(self) -> &'static str {
        match self {
            ScramMechanism::Sha256 => "SCRAM-SHA-256",
            ScramMechanism::Sha512 => "SCRAM-SHA-512",
        }
    }
}

/// Data with which a node verifies a password with SCRAM (RFC 5802). The password does not follow from it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramCredential {
    pub salt: Arc<[u8]>,
    pub iterations: u32,
    pub stored_key: Arc<[u8]>,
    pub server_key: Arc<[u8]>,
}

/// Shows no key: a process with the server key can impersonate the cluster.
impl std::fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ScramCredential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

/// Credentials of one user, by mechanism; never empty.
pub type UserCredentials = BTreeMap<ScramMechanism, ScramCredential>;

/// Sets (`Some`) or removes (`None`) a credential of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialChange {
    pub user: Arc<str>,
    pub mechanism: ScramMechanism,
    pub credential: Option<ScramCredential>,
}

/// Kind of thing that a rule protects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ResourceType {
    Topic,
    Group,
    /// The cluster as a whole, named `kafka-cluster`.
    Cluster,
    TransactionalId,
    User,
    /// A subject of the schema registry, by its qualified name. From metadata version 5 on.
    Subject,
}

/// How a rule's resource name is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PatternType {
    /// The whole name; `*` stands for every name.
    Literal,
    /// The beginning of the name.
    Prefixed,
}

/// Kafka's operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AclOperation {
    All,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    ClusterAction,
    DescribeConfigs,
    AlterConfigs,
    IdempotentWrite,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AclPermission {
    /// Wins over every rule that allows.
    Deny,
    Allow,
}

/// One access rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Acl {
    pub resource: ResourceType,
    pub pattern: PatternType,
    /// Name or prefix of the resource.
    pub name: Arc<str>,
    /// `User:NAME`, or `Role:NAME` from metadata version 15 on. `User:*` stands for everybody.
    pub principal: Arc<str>,
    /// IP address of the client; `*` stands for every address.
    pub host: Arc<str>,
    pub operation: AclOperation,
    pub permission: AclPermission,
}

/// The latest changes of users, roles and rules, also of removed ones, by which late copies of earlier changes are
/// recognised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessChanges {
    /// By the checksum of the user or rule.
    pub(crate) latest: Map<u64, CommitOrigin>,
    /// Raft index up to which changes may be missing in `latest`.
    pub(crate) forgotten: u64,
}

impl CredentialChange {
    /// Checks names, lengths and the number of iterations.
    pub fn check(&self) -> Result<(), Rejection> {
        check_name("a user name", &self.user)?;
        let Some(credential) = &self.credential else { return Ok(()) };
        let key_bytes = self.mechanism.key_bytes();
        if credential.stored_key.len() != key_bytes || credential.server_key.len() != key_bytes {
            return invalid(format!("keys of {} have {key_bytes} bytes", self.mechanism.name()));
        }
        if credential.salt.is_empty() || credential.salt.len() > MAX_SALT_BYTES {
            return invalid(format!("a salt has 1 to {MAX_SALT_BYTES} bytes"));
        }
        if !(MIN_SCRAM_ITERATIONS..=MAX_SCRAM_ITERATIONS).contains(&credential.iterations) {
            return invalid(format!(
                "iterations must be {MIN_SCRAM_ITERATIONS} to {MAX_SCRAM_ITERATIONS}, not {}",
                credential.iterations
            ));
        }
        Ok(())
    }
}

/// `allow User:alice Read on Topic orders.* from *`, for the audit log.
impl std::fmt::Display for Acl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Acl { resource, pattern, name, principal, host, operation, permission } = self;
        let permission = if *permission == AclPermission::Allow { "allow" } else { "deny" };
        let rest = if *pattern == PatternType::Prefixed { "*" } else { "" };
        write!(f, "{permission} {principal} {operation:?} on {resource:?} {name}{rest} from {host}")
    }
}

impl Acl {
    /// Checks the names of a rule.
    pub fn check(&self) -> Result<(), Rejection> {
        self.check_in(MetadataVersion::LATEST)
    }

    /// Like [`Acl::check`], by the rules of a metadata version.
    pub(crate) fn check_in(&self, version: MetadataVersion) -> Result<(), Rejection> {
        check_name("a resource name", &self.name)?;
        check_name("a principal", &self.principal)?;
        check_name("a host", &self.host)?;
        let has_roles = version >= ROLES_SINCE;
        if let Some(role) = self.role().filter(|_| has_roles) {
            if self.permission == AclPermission::Deny {
                return invalid(format!(
                    "no rule can deny something to the role {role}, because a token may lack groups; deny it to \
                     users, or allow the role less"
                ));
            }
            return check_role_name(role);
        }
        if self.principal.strip_prefix("User:").is_none_or(str::is_empty) {
            let forms = if has_roles { "User:NAME or Role:NAME" } else { "User:NAME" };
            return invalid(format!("a principal is written {forms}, not {}", self.principal));
        }
        Ok(())
    }

    /// The name of the rule's role; `None` for a rule for users.
    pub fn role(&self) -> Option<&str> {
        self.principal.strip_prefix(ROLE_PREFIX)
    }
}

/// Refuses what a new rule cannot match: it would protect nothing, without a word. The metadata may have such rules of
/// earlier releases, so this is checked before a rule is proposed, and not when it is applied.
pub fn check_reach(acl: &Acl) -> Result<(), Rejection> {
    let Acl { resource, pattern, name, principal, host, .. } = acl;
    let is_every_name = *pattern == PatternType::Literal && &**name == "*";
    // A prefix may be one of the two short names that no topic has.
    let is_short = *pattern == PatternType::Prefixed && matches!(&**name, "." | "..");
    if *resource == ResourceType::Topic
        && !is_every_name
        && !is_short
        && let Err(why) = check_topic_name(name)
    {
        let shown = if *pattern == PatternType::Prefixed { format!("{name}*") } else { name.to_string() };
        return invalid(format!(
            "no topic matches '{shown}': {why}; * stands for the rest of a name, and only at its end"
        ));
    }
    if **host != *"*" && host.trim_matches(['[', ']']).parse::<IpAddr>().is_err() {
        return invalid(format!(
            "no client has the address '{host}': a rule names one IP address, or * for all; ranges and host names are \
             not supported"
        ));
    }
    let user = principal.strip_prefix("User:").unwrap_or(principal);
    check_blanks(user)
}

/// Refuses names of new users that some of the listeners cannot take.
pub fn check_new_user(name: &str) -> Result<(), Rejection> {
    if name.contains(':') {
        return invalid(format!(
            "'{name}' has a colon, which ends the user's name in HTTP authentication; choose another name"
        ));
    }
    check_blanks(name)
}

pub(crate) fn check_blanks(user: &str) -> Result<(), Rejection> {
    if user != user.trim() {
        return invalid(format!("the user name '{user}' begins or ends with a blank; write it without"));
    }
    Ok(())
}

pub(crate) fn check_name(what: &str, name: &str) -> Result<(), Rejection> {
    if name.is_empty() || name.len() > MAX_ACCESS_NAME_BYTES {
        return invalid(format!("{what} has 1 to {MAX_ACCESS_NAME_BYTES} bytes"));
    }
    if name.chars().any(char::is_control) {
        return invalid(format!("{what} has no control characters"));
    }
    Ok(())
}

pub(crate) fn invalid<T>(why: String) -> Result<T, Rejection> {
    Err(Rejection::Invalid(why))
}
