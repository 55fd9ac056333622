//! The audit log: one line for each decision, under the log target `audit`.
//!
//! | field | value |
//! |---|---|
//! | `principal` | `User:alice`, `User:ANONYMOUS` |
//! | `host` | IP address of the client |
//! | `door` | `kafka`, `grpc` or `http` |
//! | `gateway` | the principal of the gateway that has made the call for the user |
//! | `request` | name of the request: `CreateAcls`, `PutUser`, `DELETE /v1/topics/{topic}` |
//! | `operation` | Kafka's name of the operation: `Read`, `Create`, …, or `Login` |
//! | `resource`, `name` | `Topic` and its name, `Cluster` and `kafka-cluster`, … |
//! | `change` | the user, role, rule, session or setting that was changed, or the topic that a permission on the cluster allowed to create, or the transaction to abort |
//! | `allowed` | `true` or `false` |
//! | `reason` | why a login failed |
//! | `repeated` | how often the decision was repeated since its last line |
//!
//! The time is that of the log line. The same decision is written again after [`AGAIN_MS`] at the earliest,
//! so that a client that retries forever does not fill the log.

use super::{Identity, LoginError, Protocol, Resource};
use crate::config::AuditLog;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::roles::{RoleChange, RoleEdit};
use strandline_metadata::{AclOperation, Command, CredentialChange, ResourceType};

/// Time for which a repeated decision is only counted.
const AGAIN_MS: u64 = 60_000;
/// Maximum decisions that are remembered. If there are more, the others are counted together.
const MAX_REMEMBERED: usize = 10_000;
/// Bytes of each text that are logged and remembered. Clients may send longer ones; names of users, groups
/// and topics that exist are shorter.
const MAX_TEXT: usize = 1100;

/// Details of a client's request for the audit log, beyond the operation and its resource.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestDetails<'a> {
    /// Name of the request.
    pub request: &'a str,
    /// The change, if the resource does not say so.
    pub change: &'a str,
}

impl<'a> RequestDetails<'a> {
    pub fn named(request: &'a str) -> Self {
        RequestDetails { request, change: "" }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Decision {
    principal: Arc<str>,
    host: Arc<str>,
    protocol: Protocol,
    gateway: Option<Arc<str>>,
    request: Box<str>,
    change: Box<str>,
    operation: Option<AclOperation>,
    resource: ResourceType,
    name: Box<str>,
    allowed: bool,
    reason: Box<str>,
}

/// The beginning of a text, up to [`MAX_TEXT`].
fn cut(text: &str) -> &str {
    let mut end = text.len().min(MAX_TEXT);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Like [`cut`]. A text that is short enough is shared.
fn cut_shared(text: &Arc<str>) -> Arc<str> {
    if text.len() <= MAX_TEXT { text.clone() } else { cut(text).into() }
}

#[derive(Clone, Copy, Debug)]
struct LastLine {
    at_ms: u64,
    repeated: u64,
}

#[derive(Debug, Default)]
struct RecentDecisions {
    decisions: BTreeMap<Decision, LastLine>,
    /// Decisions that were neither written nor remembered.
    uncounted: u64,
}

#[derive(Debug)]
pub struct Audit {
    wanted: AuditLog,
    remembered: Mutex<RecentDecisions>,
}

/// Whether an operation changes the cluster, other than by records.
fn is_change(operation: AclOperation) -> bool {
    match operation {
        AclOperation::Create | AclOperation::Delete | AclOperation::Alter | AclOperation::AlterConfigs => {
            true
        }
        AclOperation::All
        | AclOperation::Read
        | AclOperation::Write
        | AclOperation::Describe
        | AclOperation::ClusterAction
        | AclOperation::DescribeConfigs
        | AclOperation::IdempotentWrite => false,
    }
}

/// Describes the users, rules and settings that a command changes. Never shows a credential.
fn changes(command: &Command) -> Vec<String> {
    match command {
        Command::AlterCredentials { changes } => {
            let describe = |change: &CredentialChange| {
                let what = if change.credential.is_some() { "set" } else { "removed" };
                format!("{what} the password of user {} for {}", change.user, change.mechanism.name())
            };
            changes.iter().map(describe).collect()
        }
        Command::AlterAcls { add, remove } => {
            let added = add.iter().map(|acl| format!("added the rule: {acl}"));
            added.chain(remove.iter().map(|acl| format!("removed the rule: {acl}"))).collect()
        }
        Command::AlterRoles { changes } => changes.iter().flat_map(role_changes).collect(),
        Command::AlterNodeConfigs { node, set, unset } => {
            let whom = node.map_or_else(|| "all nodes".to_owned(), |node| format!("node {node}"));
            let set = set.iter().map(|(key, value)| format!("set {key}={value} for {whom}"));
            set.chain(unset.iter().map(|key| format!("unset {key} for {whom}"))).collect()
        }
        Command::AlterGroupConfigs { set, unset, .. } => {
            let set = set.iter().map(|(key, value)| format!("set {key}={}", value.trim()));
            set.chain(unset.iter().map(|key| format!("unset {key}"))).collect()
        }
        Command::AlterShareGroup { change, .. } => {
            change.defaults.iter().map(|(key, value)| format!("set {key}={}", value.trim())).collect()
        }
        Command::ResetShareProgress { changes, .. } => {
            vec![format!("reset the progress in {} partitions", changes.len())]
        }
        _ => Vec::new(),
    }
}

/// Describes the change of a role. Each member has its own line, because a line's length is limited.
fn role_changes(RoleChange { role, edit }: &RoleChange) -> Vec<String> {
    let (summary, members, verb, preposition) = match edit {
        RoleEdit::Add(members) => (format!("created or extended role {role}"), members, "added", "to"),
        RoleEdit::Replace(members) => {
            (format!("replaced all members of role {role}"), members, "added", "to")
        }
        RoleEdit::Remove(members) => (format!("reduced role {role}"), members, "removed", "from"),
        RoleEdit::Delete => return vec![format!("removed role {role}")],
    };
    let mut lines = vec![summary];
    for user in &members.users {
        lines.push(format!("{verb} user {user} {preposition} role {role}"));
    }
    for group in &members.provider_groups {
        lines.push(format!("{verb} provider group {group} {preposition} role {role}"));
    }
    lines
}

fn write(decision: &Decision, repeated: u64) {
    let Decision {
        principal,
        host,
        protocol,
        gateway,
        request,
        change,
        operation,
        resource,
        name,
        allowed,
        reason,
    } = decision;
    // Fields without a value are left out.
    let given = |text: &str| (!text.is_empty()).then(|| text.escape_debug().to_string());
    let request = given(request);
    let change = given(change);
    let reason = given(reason);
    let request = request.as_deref();
    let change = change.as_deref();
    let reason = reason.as_deref();
    let gateway = gateway.as_deref().and_then(given);
    let repeated = (repeated > 0).then_some(repeated);
    let operation = operation.map_or_else(|| "Login".to_owned(), |operation| format!("{operation:?}"));
    tracing::info!(
        target: "audit",
        principal = %principal.escape_debug(),
        host = %host.escape_debug(),
        door = protocol.name(),
        request,
        %operation,
        resource = ?resource,
        name = %name.escape_debug(),
        change,
        allowed,
        reason,
        gateway = gateway.as_deref(),
        repeated,
        "{}", if *allowed { "allowed" } else { "denied" }
    );
}

impl Audit {
    pub fn new(wanted: AuditLog) -> Self {
        Audit { wanted, remembered: Mutex::default() }
    }

    /// Records a decision about a resource.
    pub fn decided(
        &self,
        who: &Identity,
        details: RequestDetails<'_>,
        operation: AclOperation,
        resource: Resource<'_>,
        allowed: bool,
        now_ms: u64,
    ) {
        let wanted = match self.wanted {
            AuditLog::None => false,
            AuditLog::Denied => !allowed || is_change(operation),
            AuditLog::All => true,
        };
        if !wanted {
            return;
        }
        let decision = Decision {
            principal: cut_shared(&who.principal),
            host: cut_shared(&who.host),
            protocol: who.protocol,
            gateway: who.gateway.as_ref().map(|gateway| cut_shared(&gateway.identity.principal)),
            request: cut(who.gateway.as_ref().map_or(details.request, |gateway| gateway.request.as_str()))
                .into(),
            change: cut(details.change).into(),
            operation: Some(operation),
            resource: resource.kind(),
            name: cut(resource.name()).into(),
            allowed,
            reason: Box::default(),
        };
        // Every change is logged, even a repeated one.
        let always = allowed && is_change(operation);
        self.record(decision, always, now_ms);
    }

    /// Records users, rules and settings that were changed, one line each.
    pub fn changed(&self, who: &Identity, request: &str, command: &Command, now_ms: u64) {
        let (operation, resource) = match command {
            Command::AlterNodeConfigs { .. } => (AclOperation::AlterConfigs, Resource::Cluster),
            Command::AlterGroupConfigs { group, .. } | Command::AlterShareGroup { group, .. } => {
                (AclOperation::AlterConfigs, Resource::Group(group))
            }
            Command::ResetShareProgress { group, .. } => (AclOperation::Alter, Resource::Group(group)),
            _ => (AclOperation::Alter, Resource::Cluster),
        };
        for change in changes(command) {
            let details = RequestDetails { request, change: &change };
            self.decided(who, details, operation, resource, true, now_ms);
        }
    }

    /// Records a login, successful or not.
    pub fn login(&self, who: &Identity, failed: Option<&LoginError>, now_ms: u64) {
        if self.wanted == AuditLog::None || (self.wanted == AuditLog::Denied && failed.is_none()) {
            return;
        }
        let decision = Decision {
            principal: cut_shared(&who.principal),
            host: cut_shared(&who.host),
            protocol: who.protocol,
            gateway: None,
            request: Box::default(),
            change: Box::default(),
            operation: None,
            resource: ResourceType::Cluster,
            name: Resource::Cluster.name().into(),
            allowed: failed.is_none(),
            reason: cut(&failed.map(ToString::to_string).unwrap_or_default()).into(),
        };
        self.record(decision, false, now_ms);
    }

    /// Records the begin or the end of sessions. Each is a change, so it always has its own line.
    pub fn session(&self, who: &Identity, request: &str, change: &str) {
        if self.wanted == AuditLog::None {
            return;
        }
        let decision = Decision {
            principal: cut_shared(&who.principal),
            host: cut_shared(&who.host),
            protocol: who.protocol,
            gateway: who.gateway.as_ref().map(|gateway| cut_shared(&gateway.identity.principal)),
            request: request.into(),
            change: cut(change).into(),
            operation: None,
            resource: ResourceType::Cluster,
            name: Resource::Cluster.name().into(),
            allowed: true,
            reason: Box::default(),
        };
        write(&decision, 0);
    }

    fn record(&self, decision: Decision, always: bool, now_ms: u64) {
        if always {
            return write(&decision, 0);
        }
        {
            let mut remembered = self.remembered.lock();
            if let Some(last_line) = remembered.decisions.get_mut(&decision) {
                last_line.repeated += 1;
                return;
            }
            if remembered.decisions.len() >= MAX_REMEMBERED {
                remembered.uncounted += 1;
                return;
            }
            remembered.decisions.insert(decision.clone(), LastLine { at_ms: now_ms, repeated: 0 });
        }
        write(&decision, 0);
    }

    /// Writes the counts of repeated decisions, and forgets those that did not repeat. Called now and then.
    pub fn flush(&self, now_ms: u64) {
        let (repeated, uncounted) = {
            let mut remembered = self.remembered.lock();
            let mut repeated = Vec::new();
            remembered.decisions.retain(|decision, last_line| {
                if now_ms.saturating_sub(last_line.at_ms) < AGAIN_MS {
                    return true;
                }
                if last_line.repeated > 0 {
                    repeated.push((decision.clone(), last_line.repeated));
                }
                let goes_on = last_line.repeated > 0;
                *last_line = LastLine { at_ms: now_ms, repeated: 0 };
                goes_on
            });
            (repeated, std::mem::take(&mut remembered.uncounted))
        };
        for (decision, count) in repeated {
            write(&decision, count);
        }
        if uncounted > 0 {
            tracing::warn!(target: "audit", repeated = uncounted, "too many decisions for a line each");
        }
    }

    #[cfg(test)]
    fn counts(&self) -> Vec<u64> {
        self.remembered.lock().decisions.values().map(|last_line| last_line.repeated).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metadata::{Acl, AclPermission, PatternType, ScramCredential, ScramMechanism};

    #[test]
    fn a_repeated_denial_is_counted_and_forgotten_when_it_ends() {
        let audit = Audit::new(AuditLog::Denied);
        let who = Identity::user("eve", "10.0.0.1");
        let deny = |name| {
            audit.decided(
                &who,
                RequestDetails::default(),
                AclOperation::Read,
                Resource::Topic(name),
                false,
                5,
            )
        };
        (0..4).for_each(|_| deny("a"));
        deny("b");
        audit.decided(&who, RequestDetails::default(), AclOperation::Read, Resource::Topic("c"), true, 5);
        audit.decided(&who, RequestDetails::default(), AclOperation::Create, Resource::Topic("c"), true, 5);
        assert_eq!(audit.counts(), [3, 0], "allowed reads are not wanted, and changes are not counted");
        audit.flush(AGAIN_MS);
        assert_eq!(audit.counts(), [3, 0], "it is too early");
        audit.flush(AGAIN_MS + 5);
        assert_eq!(audit.counts(), [0], "one continues, the other one is forgotten");
        audit.flush(2 * AGAIN_MS + 5);
        assert_eq!(audit.counts(), [0; 0]);
    }

    #[test]
    fn a_change_of_users_and_rules_names_them_and_no_credential() {
        let acl = Acl {
            resource: ResourceType::Topic,
            pattern: PatternType::Prefixed,
            name: "orders.".into(),
            principal: "User:mallory".into(),
            host: "*".into(),
            operation: AclOperation::All,
            permission: AclPermission::Allow,
        };
        let given = Command::AlterAcls { add: vec![acl.clone()], remove: vec![acl] };
        let rule = "allow User:mallory All on Topic orders.* from *";
        assert_eq!(changes(&given), [format!("added the rule: {rule}"), format!("removed the rule: {rule}")]);
        let key: Arc<[u8]> = b"hidden".as_slice().into();
        let credential =
            ScramCredential { salt: key.clone(), iterations: 4096, stored_key: key.clone(), server_key: key };
        let change = |credential| {
            let mechanism = ScramMechanism::Sha256;
            CredentialChange { user: "bob".into(), mechanism, credential }
        };
        let command = Command::AlterCredentials { changes: vec![change(Some(credential)), change(None)] };
        let told = [
            "set the password of user bob for SCRAM-SHA-256",
            "removed the password of user bob for SCRAM-SHA-256",
        ];
        assert_eq!(changes(&command), told);
    }

    #[test]
    fn a_change_of_a_role_names_each_member() {
        let members = strandline_metadata::roles::RoleMembers {
            users: ["bob".into()].into(),
            provider_groups: ["/eng".into()].into(),
        };
        let edits = [RoleEdit::Replace(members.clone()), RoleEdit::Remove(members), RoleEdit::Delete];
        let command =
            Command::AlterRoles { changes: edits.map(|edit| RoleChange { role: "pay".into(), edit }).into() };
        let lines = [
            "replaced all members of role pay",
            "added user bob to role pay",
            "added provider group /eng to role pay",
            "reduced role pay",
            "removed user bob from role pay",
            "removed provider group /eng from role pay",
            "removed role pay",
        ];
        assert_eq!(changes(&command), lines);
    }

    #[test]
    fn long_texts_of_clients_are_cut() {
        let audit = Audit::new(AuditLog::Denied);
        let long = "ä".repeat(20_000);
        let who = Identity::user(&long, "10.0.0.1");
        audit.decided(&who, RequestDetails::default(), AclOperation::Read, Resource::Topic(&long), false, 0);
        audit.login(&who, Some(&LoginError::Token(long)), 0);
        for decision in audit.remembered.lock().decisions.keys() {
            for text in [&*decision.principal, &decision.name, &decision.reason] {
                assert!(text.len() <= MAX_TEXT, "{}", text.len());
            }
        }
    }

    #[test]
    fn the_number_of_remembered_decisions_is_bounded() {
        let audit = Audit::new(AuditLog::All);
        let who = Identity::anonymous("10.0.0.1");
        for n in 0..MAX_REMEMBERED + 10 {
            audit.decided(
                &who,
                RequestDetails::default(),
                AclOperation::Read,
                Resource::Topic(&n.to_string()),
                false,
                0,
            );
        }
        assert_eq!(audit.counts().len(), MAX_REMEMBERED);
        assert_eq!(audit.remembered.lock().uncounted, 10);
    }
}
