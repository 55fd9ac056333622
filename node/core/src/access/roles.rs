//! An index from users and an identity provider's groups to their roles. No look-up reads all roles.

use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::roles::RoleMembers;

/// The position of a role in one [`RoleIndex`]. It means nothing in another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoleId(usize);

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
        let mut names = Vec::new();
        let mut by_user: BTreeMap<&Arc<str>, Vec<RoleId>> = BTreeMap::new();
        let mut by_group: BTreeMap<&Arc<str>, Vec<RoleId>> = BTreeMap::new();
        for (name, members) in sorted {
            let id = RoleId(names.len());
            names.push(name.clone());
            for user in &members.users {
                by_user.entry(user).or_default().push(id);
            }
            for group in &members.provider_groups {
                by_group.entry(group).or_default().push(id);
            }
        }
        RoleIndex { names, by_user: ByMember::new(by_user), by_group: ByMember::new(by_group) }
    }

    /// Returns the roles that name any of the groups, sorted.
    pub fn of_groups(&self, groups: &[Arc<str>]) -> Vec<RoleId> {
        let mut ids: Vec<RoleId> =
            groups.iter().flat_map(|group| self.by_group.roles(group)).copied().collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// Whether any role names the group.
    pub fn has_group(&self, group: &str) -> bool {
        !self.by_group.roles(group).is_empty()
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
        principal.strip_prefix("User:").map_or(&[], |user| self.by_user.roles(user))
    }

    pub(super) fn id(&self, role: &str) -> Option<RoleId> {
        self.names.binary_search_by(|name| (**name).cmp(role)).ok().map(RoleId)
    }
}

/// Users or groups, sorted by a checksum of their names and then by the names. With thousands of members, comparing
/// names at each step of a search would double the cost of a decision.
#[derive(Clone, Debug, Default)]
struct ByMember(Vec<MemberRoles>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MemberRoles {
    checksum: u64,
    name: Arc<str>,
    roles: Vec<RoleId>,
}

impl ByMember {
    fn new(by_name: BTreeMap<&Arc<str>, Vec<RoleId>>) -> Self {
        let mut members = Vec::new();
        for (name, roles) in by_name {
            members.push(MemberRoles { checksum: checksum(name), name: name.clone(), roles });
        }
        members.sort_unstable();
        ByMember(members)
    }

    /// Returns the roles that name a member.
    fn roles(&self, name: &str) -> &[RoleId] {
        let key = (checksum(name), name);
        let found = self.0.binary_search_by(|member| (member.checksum, &*member.name).cmp(&key));
        found.map_or(&[], |position| self.0[position].roles.as_slice())
    }
}

/// FNV-1a, which is cheap for short texts.
fn checksum(name: &str) -> u64 {
    name.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |sum, byte| (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}
