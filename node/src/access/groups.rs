//! The groups that an identity provider names for a client. A group grants nothing until a role names it.
//!
//! Roles only allow, so a group that is omitted here takes rights away, and never adds one.

use parking_lot::Mutex;
use serde_json::{Map, Value};
use std::sync::{Arc, Weak};
use strandline_core::access::authorize::Rules;
use strandline_core::access::roles::RoleId;
use strandline_metadata::roles::MAX_PROVIDER_GROUP_BYTES;

/// Most groups of one client.
const MAX_GROUPS: usize = 1024;
/// Most bytes in the names of all groups of one client.
const MAX_BYTES: usize = 16 << 10;
/// The claim that lists the claims which a token lacks, because they are stored elsewhere (OpenID Connect Core, section
/// 5.6.2). Entra ID uses it for a person with more than 200 groups.
const DISTRIBUTED_CLAIMS: &str = "_claim_names";

/// The groups of a client. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ProviderGroups(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    names: Vec<Arc<str>>,
    problem: Option<String>,
    /// One request may need thousands of decisions, so the groups are looked up once for each version of the rules.
    resolved: Mutex<ResolvedRoles>,
}

/// The roles that name any of the groups.
#[derive(Debug, Default)]
struct ResolvedRoles {
    /// The rules within which the ids are valid.
    rules: Weak<Rules>,
    ids: Arc<[RoleId]>,
}

impl ProviderGroups {
    /// Keeps the names that are within the limits. `problem` says why groups may be missing already.
    pub fn new(names: impl IntoIterator<Item = impl Into<Arc<str>>>, mut problem: Option<String>) -> Self {
        let mut names: Vec<Arc<str>> = names.into_iter().map(Into::into).collect();
        names.retain(|name| !name.is_empty());
        names.sort_unstable();
        names.dedup();
        let given = names.len();
        names.retain(|name| name.len() <= MAX_PROVIDER_GROUP_BYTES);
        names.truncate(MAX_GROUPS);
        let mut bytes = 0;
        names.retain(|name| {
            bytes += name.len();
            bytes <= MAX_BYTES
        });
        if names.len() < given {
            problem.get_or_insert(format!(
                "{} of {given} groups are ignored: the limits are {MAX_GROUPS} groups, {MAX_PROVIDER_GROUP_BYTES} \
                 bytes for a name and {MAX_BYTES} bytes in all; let the provider send only the groups that roles name",
                given - names.len()
            ));
        }
        if names.is_empty() && problem.is_none() {
            return ProviderGroups::default();
        }
        ProviderGroups(Some(Arc::new(Shared { names, problem, resolved: Mutex::default() })))
    }

    /// Reads the groups from the claims that `sasl.oauthbearer.groups.claim.name` names. A name that begins with `/` is
    /// a JSON pointer (RFC 6901). A missing claim is no problem: providers omit it for a person without groups.
    pub fn from_claims(claims: &Map<String, Value>, claim_names: &[String]) -> Self {
        let mut names: Vec<&str> = Vec::new();
        let mut problem = None;
        for claim_name in claim_names {
            let (member, pointer) = split_pointer(claim_name);
            let values = match claims.get(&member).and_then(|claim| claim.pointer(pointer)) {
                None | Some(Value::Null) => &[][..],
                Some(Value::Array(values)) => values.as_slice(),
                Some(value) => std::slice::from_ref(value),
            };
            names.extend(values.iter().filter_map(Value::as_str));
            if !values.iter().all(Value::is_string) {
                problem = Some(format!(
                    "the claim {claim_name} has values that are not text, which are ignored; check \
                     sasl.oauthbearer.groups.claim.name"
                ));
            }
            if claims.get(DISTRIBUTED_CLAIMS).is_some_and(|distributed| distributed.get(&member).is_some()) {
                problem = Some(format!(
                    "the provider has left the claim {claim_name} out of the token ({DISTRIBUTED_CLAIMS}), as Entra ID \
                     does above 200 groups; use app roles, or let it send only the groups of this application"
                ));
            }
        }
        ProviderGroups::new(names, problem)
    }

    /// The names, sorted and without duplicates.
    pub fn names(&self) -> &[Arc<str>] {
        self.0.as_ref().map_or(&[], |shared| &shared.names)
    }

    /// Why groups may be missing.
    pub fn problem(&self) -> Option<&str> {
        self.0.as_ref()?.problem.as_deref()
    }

    /// Returns the roles that name any of the groups, or `None` for a client without groups.
    pub(super) fn roles_in(&self, rules: &Arc<Rules>) -> Option<Arc<[RoleId]>> {
        let shared = self.0.as_ref()?;
        let mut resolved = shared.resolved.lock();
        if !std::ptr::eq(resolved.rules.as_ptr(), Arc::as_ptr(rules)) {
            let ids = rules.roles().of_groups(&shared.names).into();
            *resolved = ResolvedRoles { rules: Arc::downgrade(rules), ids };
        }
        Some(resolved.ids.clone())
    }
}

impl PartialEq for ProviderGroups {
    fn eq(&self, other: &Self) -> bool {
        self.names() == other.names() && self.problem() == other.problem()
    }
}

impl Eq for ProviderGroups {}

/// Returns the name of a claim, and the JSON pointer to the groups within it.
fn split_pointer(claim_name: &str) -> (String, &str) {
    let Some(path) = claim_name.strip_prefix('/') else { return (claim_name.to_owned(), "") };
    let (member, pointer) = path.split_at(path.find('/').unwrap_or(path.len()));
    (member.replace("~1", "/").replace("~0", "~"), pointer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(claims: Value, claim_names: &[&str]) -> ProviderGroups {
        let claim_names: Vec<String> = claim_names.iter().map(ToString::to_string).collect();
        ProviderGroups::from_claims(claims.as_object().unwrap(), &claim_names)
    }

    fn names(groups: &ProviderGroups) -> Vec<&str> {
        groups.names().iter().map(|name| &**name).collect()
    }

    #[test]
    fn a_claim_is_a_string_or_a_list_and_is_never_split() {
        let claims = json!({"groups": ["b", "a, c", "b", "", "B"], "hd": "x y,z", "other": ["no"]});
        let groups = read(claims, &["groups", "hd", "missing"]);
        assert_eq!(names(&groups), ["B", "a, c", "b", "x y,z"]);
        assert_eq!(groups.problem(), None);
        assert_eq!(read(json!({"groups": null}), &["groups"]), ProviderGroups::default());
    }

    #[test]
    fn only_a_name_that_begins_with_a_slash_is_a_pointer() {
        let claims = json!({
            "realm_access": {"roles": ["nested"]},
            "realm_access.roles": "dotted",
            "https://corp.example/groups": ["url"],
        });
        for (claim_name, group) in [
            ("/realm_access/roles", "nested"),
            ("realm_access.roles", "dotted"),
            ("https://corp.example/groups", "url"),
            ("/https:~1~1corp.example~1groups", "url"),
        ] {
            assert_eq!(names(&read(claims.clone(), &[claim_name])), [group]);
        }
        assert_eq!(read(claims, &["/", "/realm_access/x/y"]), ProviderGroups::default());
    }

    #[test]
    fn values_that_are_not_text_are_ignored_and_reported() {
        let groups = read(json!({"groups": ["a", 7, ["b"], {"c": "d"}]}), &["groups"]);
        assert_eq!(names(&groups), ["a"]);
        assert!(groups.problem().unwrap().contains("not text"));
    }

    #[test]
    fn a_claim_that_the_provider_keeps_elsewhere_is_reported() {
        let claims = json!({"_claim_names": {"groups": "src1"}, "roles": ["reader"]});
        let groups = read(claims.clone(), &["groups", "roles"]);
        assert_eq!(names(&groups), ["reader"]);
        assert!(groups.problem().unwrap().contains("app roles"));
        assert_eq!(read(claims, &["roles"]).problem(), None);
    }

    #[test]
    fn groups_beyond_the_limits_are_ignored_and_reported() {
        let numbered = |count: usize, width: usize| {
            ProviderGroups::new((0..count).map(|number| format!("{number:0width$}")), None)
        };
        for (count, width, kept) in [(1024, 16, 1024), (1025, 4, 1024), (65, 256, 64), (1, 257, 0)] {
            let groups = numbered(count, width);
            assert_eq!(groups.names().len(), kept);
            assert_eq!(groups.problem().is_some(), kept < count);
        }
    }
}
