//! A naive model of permissions. It follows the manual, and shares no code with the product.

use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The address of all clients.
pub const OWN_HOST: &str = "127.0.0.1";
pub const CLUSTER_NAME: &str = "kafka-cluster";

pub type Names = BTreeSet<&'static str>;

/// Roles by their names.
pub type Roles = BTreeMap<&'static str, Members>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    pub users: Names,
    pub groups: Names,
}

impl Members {
    pub fn is_empty(&self) -> bool {
        self.users.is_empty() && self.groups.is_empty()
    }
}

/// Returns the roles that name the user or one of its groups.
pub fn roles_of(roles: &Roles, user: &str, groups: &Names) -> Names {
    let mut held = Names::new();
    for (role, members) in roles {
        if members.users.contains(user) || !members.groups.is_disjoint(groups) {
            held.insert(*role);
        }
    }
    held
}

/// An ACL, in the words of the command line.
#[derive(Clone, Debug)]
pub struct Acl {
    pub principal: String,
    pub is_deny: bool,
    pub operation: &'static str,
    pub kind: &'static str,
    /// A name, or a prefix and `*`.
    pub pattern: &'static str,
    pub host: &'static str,
}

impl Acl {
    pub fn allow(principal: &str, operation: &'static str, kind: &'static str, pattern: &'static str) -> Acl {
        Acl { principal: principal.to_owned(), is_deny: false, operation, kind, pattern, host: "*" }
    }

    /// Returns the ACL as `POST /v1/acls` takes it.
    pub fn to_json(&self) -> Value {
        let prefix = self.pattern.strip_suffix('*').filter(|prefix| !prefix.is_empty());
        json!({
            "principal": self.principal,
            "permission": if self.is_deny { "deny" } else { "allow" },
            "operation": self.operation,
            "resource": self.kind,
            "name": prefix.unwrap_or(self.pattern),
            "prefixed": prefix.is_some(),
            "host": self.host,
        })
    }

    fn covers(&self, kind: &str, name: &str) -> bool {
        let has_name = match self.pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == self.pattern,
        };
        self.kind == kind && has_name
    }

    fn names(&self, operation: &str) -> bool {
        self.operation == "all" || self.operation == operation
    }

    /// Whether the ACL's operation includes another one. This holds only for ACLs that allow.
    fn implies(&self, operation: &str) -> bool {
        matches!(
            (self.operation, operation),
            ("read" | "write" | "delete" | "alter", "describe") | ("alter-configs", "describe-configs")
        )
    }
}

/// The permissions of one person.
pub struct Rights<'a> {
    acls: &'a [Acl],
    /// `allow.everyone.if.no.acl.found`
    is_open: bool,
    /// The user and its roles.
    principals: Vec<String>,
}

impl<'a> Rights<'a> {
    pub fn new(acls: &'a [Acl], is_open: bool, user: &str, roles: &Names) -> Self {
        let mut principals = vec![format!("User:{user}")];
        principals.extend(roles.iter().map(|role| format!("Role:{role}")));
        Rights { acls, is_open, principals }
    }

    pub fn allows(&self, operation: &str, kind: &str, name: &str) -> bool {
        let mut covering: Vec<&Acl> = self.acls.iter().filter(|acl| acl.covers(kind, name)).collect();
        if covering.is_empty() {
            return self.is_open;
        }
        covering.retain(|acl| acl.principal == "User:*" || self.principals.contains(&acl.principal));
        covering.retain(|acl| acl.host == "*" || acl.host == OWN_HOST);
        if covering.iter().any(|acl| acl.is_deny && acl.names(operation)) {
            return false;
        }
        covering.iter().any(|acl| !acl.is_deny && (acl.names(operation) || acl.implies(operation)))
    }

    /// Returns the ACLs that give a user without roles the same permissions.
    pub fn acls_for(&self, twin: &str) -> Vec<Acl> {
        let own = self.acls.iter().filter(|acl| self.principals.contains(&acl.principal));
        own.map(|acl| Acl { principal: format!("User:{twin}"), ..acl.clone() }).collect()
    }
}
