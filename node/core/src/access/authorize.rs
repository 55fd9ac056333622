//! Kafka's access rules (KIP-11, KIP-290): which operations a client may carry out on a resource.
//!
//! * Rules apply to a resource if they name it, name a prefix of it, or name `*`. They apply to a client if
//!   they name its principal, one of its roles or `User:*`, and its address or `*`.
//! * A rule that denies wins over every rule that allows. Without a rule that allows it, an operation is
//!   denied, except that an operator may allow everything on resources that no rule names
//!   (`allow.everyone.if.no.acl.found`).
//! * Allowing Read, Write, Delete or Alter also allows Describe; allowing AlterConfigs also allows
//!   DescribeConfigs. Denying implies nothing.
//! * Rules for roles only allow. They name their resource like any other rule, even if the role has no members or does
//!   not exist. So a client with fewer roles never has more permissions.

use super::roles::{RoleId, RoleIndex};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use strandline_metadata::{Acl, AclOperation, AclPermission, PatternType, ResourceType};

/// Stands for every principal.
pub const EVERYBODY: &str = "User:*";
/// Stands for every name, and for every host.
pub const ANY: &str = "*";

/// Every operation, `All` included.
pub const OPERATIONS: [AclOperation; 11] = [
    AclOperation::All,
    AclOperation::Read,
    AclOperation::Write,
    AclOperation::Create,
    AclOperation::Delete,
    AclOperation::Alter,
    AclOperation::Describe,
    AclOperation::ClusterAction,
    AclOperation::DescribeConfigs,
    AclOperation::AlterConfigs,
    AclOperation::IdempotentWrite,
];

/// Number of an operation on Kafka's wire, and of its bit in the masks of KIP-430.
pub fn wire_number(operation: AclOperation) -> i8 {
    match operation {
        AclOperation::All => 2,
        AclOperation::Read => 3,
        AclOperation::Write => 4,
        AclOperation::Create => 5,
        AclOperation::Delete => 6,
        AclOperation::Alter => 7,
        AclOperation::Describe => 8,
        AclOperation::ClusterAction => 9,
        AclOperation::DescribeConfigs => 10,
        AclOperation::AlterConfigs => 11,
        AclOperation::IdempotentWrite => 12,
    }
}

/// A set of operations: one bit for each, numbered as on Kafka's wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations(u16);

/// Every operation except `All`, which is not a real operation.
const EVERY: u16 = 0b1_1111_1111_1000;

impl Operations {
    pub const NONE: Self = Self(0);
    pub const ALL: Self = Self(EVERY);

    fn of(operation: AclOperation) -> Self {
        match operation {
            AclOperation::All => Self::ALL,
            other => Self(1 << wire_number(other)),
        }
    }

    /// Adds what allowing these operations implies.
    fn with_implied(self) -> Self {
        const DESCRIBED_BY: u16 = 1 << 3 | 1 << 4 | 1 << 6 | 1 << 7;
        let describe = if self.0 & DESCRIBED_BY != 0 { 1 << 8 } else { 0 };
        let describe_configs = if self.0 & 1 << 11 != 0 { 1 << 10 } else { 0 };
        Self(self.0 | describe | describe_configs)
    }

    /// Whether the set contains the operation; for `All`, whether it contains every one.
    pub fn contains(self, operation: AclOperation) -> bool {
        let wanted = Self::of(operation).0;
        self.0 & wanted == wanted
    }

    /// The operations that are in both sets.
    #[must_use]
    pub fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// The bits as a number, as in the responses of KIP-430.
    pub fn bits(self) -> i32 {
        i32::from(self.0)
    }
}

/// The client that a decision is about.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    pub principal: &'a str,
    /// IP address as text.
    pub host: &'a str,
    /// The roles of its groups, from [`RoleIndex::of_groups`] of the rules that decide.
    pub group_roles: &'a [RoleId],
}

/// A client during one decision.
struct Member<'a> {
    client: Client<'a>,
    roles: &'a RoleIndex,
    /// The roles that name the user. They are looked up only if a rule for the resource names a role.
    user_roles: OnceCell<&'a [RoleId]>,
}

/// Verdict of the rules of one pattern about one principal at one host.
#[derive(Clone, Debug)]
struct Entry {
    /// `None` for every host.
    host: Option<Box<str>>,
    denied: Operations,
    allowed: Operations,
}

/// Rules of one pattern.
#[derive(Clone, Debug, Default)]
struct ByPrincipal {
    users: BTreeMap<Arc<str>, Vec<Entry>>,
    roles: BTreeMap<RoleId, Vec<Entry>>,
}

/// The bits of the operations that rules allow and deny to a client.
#[derive(Clone, Copy, Debug, Default)]
struct Verdict {
    allowed: u16,
    denied: u16,
}

impl Verdict {
    /// Adds the entries that apply to a host.
    fn add(&mut self, entries: &[Entry], host: &str) {
        for entry in entries {
            if entry.host.as_deref().is_none_or(|own| own == host) {
                self.allowed |= entry.allowed.0;
                self.denied |= entry.denied.0;
            }
        }
    }

    fn operations(self) -> Operations {
        Operations(self.allowed & !self.denied)
    }

    fn allows(self, operation: AclOperation) -> bool {
        Operations(self.allowed).contains(operation)
    }

    fn denies(self, operation: AclOperation) -> bool {
        Operations(self.denied).contains(operation)
    }
}

impl ByPrincipal {
    fn verdict(&self, member: &Member<'_>) -> Verdict {
        let Client { principal, host, group_roles } = member.client;
        let mut verdict = Verdict::default();
        for name in [principal, EVERYBODY] {
            if let Some(entries) = self.users.get(name) {
                verdict.add(entries, host);
            }
        }
        if !self.roles.is_empty() {
            let user_roles = member.user_roles.get_or_init(|| member.roles.of_principal(principal));
            self.add_roles(user_roles, host, &mut verdict);
            self.add_roles(group_roles, host, &mut verdict);
        }
        verdict
    }

    /// Adds the rules for these sorted roles. It goes through the shorter of the two lists.
    fn add_roles(&self, roles: &[RoleId], host: &str, verdict: &mut Verdict) {
        if roles.len() <= self.roles.len() {
            for entries in roles.iter().filter_map(|role| self.roles.get(role)) {
                verdict.add(entries, host);
            }
            return;
        }
        for (role, entries) in &self.roles {
            if roles.binary_search(role).is_ok() {
                verdict.add(entries, host);
            }
        }
    }
}

/// Rules of one type of resource.
#[derive(Clone, Debug, Default)]
struct Patterns {
    literal: BTreeMap<Arc<str>, ByPrincipal>,
    prefixed: BTreeMap<Arc<str>, ByPrincipal>,
    /// Lengths of the prefixes, so that only these are looked up.
    prefix_lengths: BTreeSet<usize>,
}

impl Patterns {
    /// Rules for prefixes of a name.
    fn prefixes_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a ByPrincipal> {
        let prefixes = self.prefix_lengths.range(..=name.len()).filter_map(|length| name.get(..*length));
        prefixes.filter_map(|prefix| self.prefixed.get(prefix))
    }
}

/// All access rules, arranged for decisions. A decision costs a few look-ups, however many rules there are.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    by_type: BTreeMap<ResourceType, Patterns>,
    roles: RoleIndex,
    /// Whether everything is allowed on resources that no rule names.
    open: bool,
}

/// An IP address in one notation, so that equal addresses are equal texts. Other text is left as it is.
pub fn canonical_host(host: &str) -> String {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    bare.parse::<IpAddr>().map_or_else(|_| host.to_owned(), |address| address.to_canonical().to_string())
}

impl Rules {
    /// `open`: `allow.everyone.if.no.acl.found`.
    pub fn new<'a>(acls: impl IntoIterator<Item = &'a Acl>, roles: RoleIndex, open: bool) -> Self {
        let mut rules = Rules { by_type: BTreeMap::new(), roles, open };
        for acl in acls {
            rules.add(acl);
        }
        rules
    }

    /// The roles that these rules were arranged with.
    pub fn roles(&self) -> &RoleIndex {
        &self.roles
    }

    fn add(&mut self, acl: &Acl) {
        let patterns = self.by_type.entry(acl.resource).or_default();
        let by_principal = match acl.pattern {
            PatternType::Literal => patterns.literal.entry(acl.name.clone()).or_default(),
            PatternType::Prefixed => {
                patterns.prefix_lengths.insert(acl.name.len());
                patterns.prefixed.entry(acl.name.clone()).or_default()
            }
        };
        let entries = match acl.role() {
            None => by_principal.users.entry(acl.principal.clone()).or_default(),
            Some(role) => {
                let Some(id) = self.roles.id(role) else { return };
                by_principal.roles.entry(id).or_default()
            }
        };
        let host = (*acl.host != *ANY).then(|| canonical_host(&acl.host).into_boxed_str());
        let at = entries.iter().position(|entry| entry.host == host).unwrap_or_else(|| {
            entries.push(Entry { host, denied: Operations::NONE, allowed: Operations::NONE });
            entries.len() - 1
        });
        let operations = Operations::of(acl.operation);
        match acl.permission {
            AclPermission::Deny => entries[at].denied.0 |= operations.0,
            AclPermission::Allow => entries[at].allowed.0 |= operations.with_implied().0,
        }
    }

    /// The operations that a client may carry out on a resource.
    pub fn allowed(&self, client: Client<'_>, kind: ResourceType, name: &str) -> Operations {
        let default = if self.open { Operations::ALL } else { Operations::NONE };
        self.verdict(client, kind, name).map_or(default, Verdict::operations)
    }

    /// The operations that a client may carry out on a subject of the schema registry. Permissions on `topic`, to which
    /// the subject belongs, count as well: `Describe` for those who read or write it, and `Write` for those who write
    /// it if `writers_register`. A rule that denies something on the subject wins.
    ///
    /// Where everything without a rule is open, the subjects of a topic with rules are not.
    pub fn allowed_on_subject(
        &self,
        client: Client<'_>,
        subject: &str,
        topic: &str,
        writers_register: bool,
    ) -> Operations {
        let of_subject = self.verdict(client, ResourceType::Subject, subject);
        let Some(of_topic) = self.verdict(client, ResourceType::Topic, topic) else {
            return self.allowed(client, ResourceType::Subject, subject);
        };
        let on_topic = of_topic.operations();
        let writes = on_topic.contains(AclOperation::Write);
        let Verdict { mut allowed, denied } = of_subject.unwrap_or_default();
        if writes || on_topic.contains(AclOperation::Read) {
            allowed |= Operations::of(AclOperation::Describe).0;
        }
        if writes && writers_register {
            allowed |= Operations::of(AclOperation::Write).0;
        }
        Operations(allowed & !denied)
    }

    /// Returns `None` if no rule names the resource.
    fn verdict(&self, client: Client<'_>, kind: ResourceType, name: &str) -> Option<Verdict> {
        let patterns = self.by_type.get(&kind)?;
        let member = self.member(client);
        let literal = [name, ANY].into_iter().filter_map(|name| patterns.literal.get(name));
        let mut named = false;
        let mut all = Verdict::default();
        for by_principal in literal.chain(patterns.prefixes_of(name)) {
            named = true;
            let verdict = by_principal.verdict(&member);
            all.allowed |= verdict.allowed;
            all.denied |= verdict.denied;
        }
        named.then_some(all)
    }

    /// Whether a client may carry out an operation on at least one resource of a type, existing or not.
    pub fn allowed_on_any(&self, client: Client<'_>, kind: ResourceType, operation: AclOperation) -> bool {
        let Some(patterns) = self.by_type.get(&kind) else { return self.open };
        let member = self.member(client);
        let denies = |rules: &ByPrincipal| rules.verdict(&member).denies(operation);
        if patterns.literal.get(ANY).is_some_and(denies) {
            return false;
        }
        // Some name always remains that no rule mentions.
        if self.open && !patterns.literal.contains_key(ANY) {
            return true;
        }
        let denied_prefix = |name: &str| patterns.prefixes_of(name).any(denies);
        let prefixed = patterns.prefixed.iter();
        let prefixed = prefixed.filter(|(_, rules)| rules.verdict(&member).allows(operation));
        let literal = patterns.literal.iter();
        let literal = literal.filter(|(_, rules)| rules.verdict(&member).operations().contains(operation));
        // `*` names everything; as above, some name remains that no other rule mentions.
        prefixed
            .map(|(name, _)| (name, false))
            .chain(literal.map(|(name, _)| (name, **name == *ANY)))
            .any(|(name, everything)| everything || !denied_prefix(name))
    }

    fn member<'a>(&'a self, client: Client<'a>) -> Member<'a> {
        Member { client, roles: &self.roles, user_roles: OnceCell::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use strandline_metadata::roles::RoleMembers;

    const NAMES: [&str; 7] = ["a", "ab", "abcd", "b", "ä", "é", "c"];
    /// One group has the name of a user, and one that of a role.
    const GROUPS: [&str; 4] = ["g", "h", "x", "r"];

    type Roles = BTreeMap<Arc<str>, Arc<RoleMembers>>;

    /// Returns the principals by which rules may name a client.
    fn principals_of(roles: &Roles, principal: &str, groups: &[Arc<str>]) -> Vec<String> {
        let mut principals = vec![principal.to_owned(), "User:*".to_owned()];
        for (name, members) in roles {
            let names_user = members.users.iter().any(|user| format!("User:{user}") == principal);
            if names_user || groups.iter().any(|group| members.provider_groups.contains(group)) {
                principals.push(format!("Role:{name}"));
            }
        }
        principals
    }

    /// Evaluates the rules one after another, as Kafka's documentation describes it.
    fn naive(
        acls: &[Acl],
        open: bool,
        principals: &[String],
        host: &str,
        name: &str,
        operation: AclOperation,
    ) -> bool {
        let on_resource = |acl: &&Acl| match acl.pattern {
            PatternType::Literal => *acl.name == *name || *acl.name == *"*",
            PatternType::Prefixed => name.starts_with(&*acl.name),
        };
        let named: Vec<&Acl> = acls.iter().filter(on_resource).collect();
        if named.is_empty() {
            return open;
        }
        let applies = |acl: &&&Acl| {
            principals.iter().any(|principal| **principal == *acl.principal)
                && (*acl.host == *host || *acl.host == *"*")
        };
        let implied: &[AclOperation] = match operation {
            AclOperation::Describe => {
                &[AclOperation::Read, AclOperation::Write, AclOperation::Delete, AclOperation::Alter]
            }
            AclOperation::DescribeConfigs => &[AclOperation::AlterConfigs],
            _ => &[],
        };
        let same = |acl: &&Acl| acl.operation == operation || acl.operation == AclOperation::All;
        let mine: Vec<&Acl> = named.iter().filter(applies).copied().collect();
        let denied = mine.iter().any(|acl| acl.permission == AclPermission::Deny && same(acl));
        let allowed = mine.iter().any(|acl| {
            acl.permission == AclPermission::Allow && (same(acl) || implied.contains(&acl.operation))
        });
        allowed && !denied
    }

    fn acl() -> impl Strategy<Value = Acl> {
        let names = prop::sample::select(vec!["*", "a", "ab", "abc", "b", "ä"]);
        let principals = prop::sample::select(vec![
            "User:*",
            "User:x",
            "User:y",
            "User:Role:r",
            "Role:r",
            "Role:s",
            "Role:x",
            "Role:missing",
        ]);
        let hosts = prop::sample::select(vec!["*", "10.0.0.1", "::1"]);
        let patterns = prop::sample::select(vec![PatternType::Literal, PatternType::Prefixed]);
        let permissions = prop::sample::select(vec![AclPermission::Deny, AclPermission::Allow]);
        let operations = prop::sample::select(OPERATIONS.to_vec());
        (names, principals, hosts, patterns, permissions, operations).prop_map(
            |(name, principal, host, pattern, permission, operation)| Acl {
                resource: ResourceType::Topic,
                pattern,
                name: name.into(),
                principal: principal.into(),
                host: host.into(),
                operation,
                permission: if principal.starts_with("Role:") { AclPermission::Allow } else { permission },
            },
        )
    }

    /// Rules for topics and for subjects.
    fn acl_of_either_kind() -> impl Strategy<Value = Acl> {
        let kinds = prop::sample::select(vec![ResourceType::Topic, ResourceType::Subject]);
        (acl(), kinds).prop_map(|(acl, resource)| Acl { resource, ..acl })
    }

    fn any_of(names: &[&str]) -> impl Strategy<Value = Vec<Arc<str>>> + use<> {
        let names: Vec<Arc<str>> = names.iter().map(|name| Arc::from(*name)).collect();
        let most = names.len();
        prop::sample::subsequence(names, 0..=most)
    }

    fn roles() -> impl Strategy<Value = Roles> {
        let names = prop::sample::select(vec!["r", "s", "t", "x"]).prop_map(Arc::<str>::from);
        let members = (any_of(&["x", "y"]), any_of(&GROUPS)).prop_map(|(users, groups)| {
            Arc::new(RoleMembers {
                users: BTreeSet::from_iter(users),
                provider_groups: BTreeSet::from_iter(groups),
            })
        });
        prop::collection::vec((names, members), 0..6).prop_map(Roles::from_iter)
    }

    /// Returns every decision about a user with these groups.
    fn decisions(rules: &Rules, groups: &[Arc<str>]) -> Vec<bool> {
        let group_roles = &rules.roles().of_groups(groups);
        let client = Client { principal: "User:x", host: "10.0.0.1", group_roles };
        let mut decisions = Vec::new();
        for operation in OPERATIONS {
            decisions.push(rules.allowed_on_any(client, ResourceType::Topic, operation));
            for name in NAMES {
                decisions.push(rules.allowed(client, ResourceType::Topic, name).contains(operation));
                let subject = format!("{name}-value");
                decisions.push(rules.allowed_on_subject(client, &subject, name, true).contains(operation));
            }
        }
        decisions
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 400,
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn the_index_decides_as_an_evaluation_of_one_rule_after_another(
            acls in prop::collection::vec(acl(), 0..20),
            roles in roles(),
            groups in any_of(&GROUPS),
            open: bool,
        ) {
            let rules = Rules::new(&acls, RoleIndex::new(&roles), open);
            let group_roles = &rules.roles().of_groups(&groups);
            for principal in ["User:x", "User:z", "User:Role:r"] {
                let principals = principals_of(&roles, principal, &groups);
                let named = rules.roles().names(principal, group_roles);
                let named: Vec<String> = named.iter().map(|role| format!("Role:{role}")).collect();
                prop_assert_eq!(&named[..], &principals[2..]);
                for host in ["10.0.0.1", "::1", "10.0.0.2"] {
                    let client = Client { principal, host, group_roles };
                    for name in NAMES {
                        let allowed = rules.allowed(client, ResourceType::Topic, name);
                        for operation in &OPERATIONS[1..] {
                            prop_assert_eq!(
                                allowed.contains(*operation),
                                naive(&acls, open, &principals, host, name, *operation),
                                "{} {} {} {:?}", principal, host, name, operation
                            );
                        }
                    }
                }
            }
        }

        #[test]
        fn what_is_allowed_on_some_name_is_allowed_on_any(
            acls in prop::collection::vec(acl(), 0..12),
            roles in roles(),
            groups in any_of(&GROUPS),
            open: bool,
        ) {
            let rules = Rules::new(&acls, RoleIndex::new(&roles), open);
            let group_roles = &rules.roles().of_groups(&groups);
            let client = Client { principal: "User:x", host: "10.0.0.1", group_roles };
            for operation in [AclOperation::Write, AclOperation::Read] {
                let names = ["a", "ab", "abc", "b", "ä", "abq", "abcq", "aq", "bq", "äq", "q"];
                let somewhere = names
                    .iter()
                    .any(|name| rules.allowed(client, ResourceType::Topic, name).contains(operation));
                let any = rules.allowed_on_any(client, ResourceType::Topic, operation);
                prop_assert!(!somewhere || any, "{:?} is allowed on some topic", operation);
            }
        }

        #[test]
        fn dropping_a_group_or_a_role_never_adds_a_permission(
            acls in prop::collection::vec(acl_of_either_kind(), 0..20),
            roles in roles(),
            groups in any_of(&GROUPS),
            open: bool,
        ) {
            let rules = Rules::new(&acls, RoleIndex::new(&roles), open);
            let with_all = decisions(&rules, &groups);
            let mut reduced = Vec::new();
            for dropped in 0..groups.len() {
                let mut fewer = groups.clone();
                fewer.remove(dropped);
                reduced.push(decisions(&rules, &fewer));
            }
            for dropped in roles.keys() {
                let fewer = RoleIndex::new(roles.iter().filter(|(name, _)| *name != dropped));
                reduced.push(decisions(&Rules::new(&acls, fewer, open), &groups));
            }
            for with_fewer in reduced {
                prop_assert!(with_fewer.iter().zip(&with_all).all(|(fewer, all)| *all || !*fewer));
            }
        }

        #[test]
        fn a_role_gives_what_the_same_rules_for_its_member_give(
            acls in prop::collection::vec(acl_of_either_kind(), 0..20),
            roles in roles(),
            groups in any_of(&GROUPS),
            open: bool,
        ) {
            let principals = principals_of(&roles, "User:x", &groups);
            let mut for_users = acls.clone();
            for acl in for_users.iter_mut().filter(|acl| acl.role().is_some()) {
                let is_member = principals.contains(&acl.principal.to_string());
                acl.principal = Arc::from(if is_member { "User:x" } else { "User:other" });
            }
            prop_assert_eq!(
                decisions(&Rules::new(&acls, RoleIndex::new(&roles), open), &groups),
                decisions(&Rules::new(&for_users, RoleIndex::default(), open), &[])
            );
        }
    }

    #[test]
    fn a_client_without_rules_may_do_nothing_unless_the_cluster_is_open() {
        let client = Client { principal: "User:x", host: "::1", group_roles: &[] };
        assert_eq!(Rules::default().allowed(client, ResourceType::Group, "g"), Operations::NONE);
        let open = Rules::new([], RoleIndex::default(), true);
        assert_eq!(open.allowed(client, ResourceType::Group, "g"), Operations::ALL);
        assert!(!Rules::default().allowed_on_any(client, ResourceType::Topic, AclOperation::Write));
        assert_eq!(canonical_host("[::ffff:10.0.0.1]"), "10.0.0.1");
        assert_eq!(canonical_host("0:0:0:0:0:0:0:1"), "::1");
    }
}
