//! The roles of a client, for messages and for `whoami`.

use super::{Access, Identity};
use std::sync::Arc;
use strandline_wire::v1::Membership;

impl Access {
    /// Returns the names of the roles that name the client or one of its groups, sorted.
    pub fn roles_of(&self, who: &Identity) -> Vec<Arc<str>> {
        let rules = self.rules();
        let of_groups = who.provider_groups.roles_in(&rules);
        rules.roles().names(&who.principal, of_groups.as_deref().unwrap_or_default())
    }

    /// Describes the client's roles and groups. Returns `None` if there is nothing to tell.
    pub fn membership(&self, who: &Identity) -> Option<Membership> {
        let mut membership = Membership {
            roles: self.roles_of(who).iter().map(ToString::to_string).collect(),
            email: who.email.as_deref().unwrap_or_default().to_owned(),
            groups_problem: who.provider_groups.problem().unwrap_or_default().to_owned(),
            ..Membership::default()
        };
        let rules = self.rules();
        for group in who.provider_groups.names() {
            if rules.roles().has_group(group) {
                membership.matched_groups.push(group.to_string());
            } else {
                membership.unmatched_groups.push(group.to_string());
            }
        }
        (membership != Membership::default()).then_some(membership)
    }
}
