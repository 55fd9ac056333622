//! An index from users and an identity provider's groups to their roles. No look-up reads all roles.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use strandline_metadata::roles::RoleMembers;

/// The position of a role in one [`RoleIndex`]. It means nothing in another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoleId(usize);

/// With thousands of members, a look-up in a tree would double the cost of a decision. Only administrators add keys, so
/// the hasher needs no random seed.
type ByMember = HashMap<Arc<str>, Vec<RoleId>, BuildHasherDefault<DefaultHasher>>;

/// The roles of a cluster, by their members. Each list of ids is sorted.
#[derive(Clone, Debug, Default)]
pub struct RoleIndex {
    /// Sorted, so that the order of the ids is that of the names.
    names: Vec<Arc<str>>,
    by_user: ByMember,
    by_group: ByMember,
}

impl RoleIndex {
    /// Indexes roles, which come with their names.
    pub fn new<'a>(roles: impl IntoIterator<Item = (&'a Arc<str>, &'a Arc<RoleMembers>)>) -> Self {
        let sorted: BTreeMap<_, _> = roles.into_iter().collect();
        let mut index = RoleIndex::default();
        for (name, members) in sorted {
            let id = RoleId(index.names.len());
            index.names.push(name.clone());
            for user in &members.users {
                index.by_user.entry(user.clone()).or_default().push(id);
            }
            for group in &members.provider_groups {
                index.by_group.entry(group.clone()).or_default().push(id);
            }
        }
        index
    }

    /// Returns the roles that name any of the groups, sorted.
    pub fn of_groups(&self, groups: &[Arc<str>]) -> Vec<RoleId> {
        let found = groups.iter().filter_map(|group| self.by_group.get(group));
        let mut ids: Vec<RoleId> = found.flatten().copied().collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// Whether any role names the group.
    pub fn has_group(&self, group: &str) -> bool {
        self.by_group.contains_key(group)
    }

    /// Returns the sorted names of a client's roles: those that name its principal, and those of its groups.
    pub fn names(&self, principal: &str, of_groups: &[RoleId]) -> Vec<Arc<str>> {
        let mut ids = [self.of_principal(principal), of_groups].concat();
        ids.sort_unstable();
        ids.dedup();
        ids.into_iter().map(|RoleId(position)| self.names[position].clone()).collect()
    }

    /// Returns the roles that name the user of this principal.
    pub(super) fn of_principal(&self, principal: &str) -> &[RoleId] {
        let ids = principal.strip_prefix("User:").and_then(|user| self.by_user.get(user));
        ids.map_or(&[], Vec::as_slice)
    }

    pub(super) fn id(&self, role: &str) -> Option<RoleId> {
        self.names.binary_search_by(|name| (**name).cmp(role)).ok().map(RoleId)
    }
}
