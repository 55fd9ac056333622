//! Roles, and the access rules for them.

use crate::common::{World, ordered};
use std::sync::Arc;
use strandline_metadata::roles::{MAX_ROLE_MEMBERS, MAX_ROLES, RoleChange, RoleEdit, RoleMembers};
use strandline_metadata::{
    Acl, AclOperation, AclPermission, Command, CredentialChange, MetadataVersion, PatternType, ResourceType,
    ScramMechanism, snapshot,
};

fn members(users: &[&str], groups: &[&str]) -> RoleMembers {
    RoleMembers {
        users: users.iter().copied().map(Arc::from).collect(),
        provider_groups: groups.iter().copied().map(Arc::from).collect(),
    }
}

fn edit(role: &str, edit: RoleEdit) -> Command {
    Command::AlterRoles { changes: vec![RoleChange { role: role.into(), edit }] }
}

fn add_rule(principal: &str, permission: AclPermission) -> Command {
    let acl = Acl {
        resource: ResourceType::Topic,
        pattern: PatternType::Literal,
        name: "orders".into(),
        principal: principal.into(),
        host: "*".into(),
        operation: AclOperation::Read,
        permission,
    };
    Command::AlterAcls { add: vec![acl], remove: Vec::new() }
}

#[test]
fn members_are_added_removed_and_replaced_and_survive_a_snapshot() {
    let mut world = World::formed();
    for (change, expected) in [
        (RoleEdit::Remove(members(&["ann"], &[])), None),
        (RoleEdit::Add(members(&["ann"], &["/eng"])), Some(members(&["ann"], &["/eng"]))),
        (RoleEdit::Add(members(&["bob"], &["ann"])), Some(members(&["ann", "bob"], &["/eng", "ann"]))),
        (RoleEdit::Remove(members(&["ann", "eve"], &["/eng"])), Some(members(&["bob"], &["ann"]))),
        (RoleEdit::Replace(members(&[], &["/ops"])), Some(members(&[], &["/ops"]))),
        (RoleEdit::Remove(members(&[], &["/ops"])), Some(members(&[], &[]))),
        (RoleEdit::Delete, None),
    ] {
        // A client may repeat each of them.
        for _ in 0..2 {
            world.done(edit("pay", change.clone()));
            assert_eq!(world.image.roles.get("pay").map(|role| (**role).clone()), expected, "{change:?}");
        }
        assert_eq!(world.image.access_changed_at, world.image.index);
        assert!(world.delta.roles.contains("pay"));
        assert_eq!(snapshot::decode(&snapshot::encode(&world.image)).unwrap(), world.image);
    }
}

#[test]
fn names_that_could_match_no_client_are_refused() {
    let mut world = World::formed();
    let long = "x".repeat(257);
    for role in ["", " pay", "pay*", "*", "Role:pay", "..", "a\nb", &long] {
        world.rejected(edit(role, RoleEdit::Add(RoleMembers::default())));
        world.rejected(add_rule(&format!("Role:{role}"), AclPermission::Allow));
    }
    for user in ["", "*", "ann ", "User:ann", "Role:other"] {
        world.rejected(edit("pay", RoleEdit::Add(members(&["bob", user], &[]))));
    }
    for group in ["", "a\0", &long] {
        world.rejected(edit("pay", RoleEdit::Replace(members(&[], &[group]))));
    }
    assert!(world.image.roles.is_empty() && world.image.acls.is_empty());
    let unusual = members(&["CN=Doe\\, Jane", "system:serviceaccount:shop:web"], &["/Größe, a b", "*"]);
    world.done(edit("Zahlungen & Co/EU", RoleEdit::Add(unusual)));
}

#[test]
fn the_numbers_of_roles_and_of_members_are_limited() {
    let mut world = World::formed();
    let empty = |number: usize| RoleChange {
        role: number.to_string().into(),
        edit: RoleEdit::Add(members(&[], &[])),
    };
    world.done(Command::AlterRoles { changes: (0..MAX_ROLES).map(empty).collect() });
    let refused = world.rejected(Command::AlterRoles { changes: vec![empty(MAX_ROLES)] });
    assert!(refused.to_string().contains("at most 10000 roles"), "{refused}");

    let users = (0..MAX_ROLE_MEMBERS).map(|number| Arc::from(number.to_string())).collect();
    world.done(edit("0", RoleEdit::Add(RoleMembers { users, ..RoleMembers::default() })));
    let refused = world.rejected(edit("1", RoleEdit::Add(members(&[], &["g"]))));
    assert!(refused.to_string().contains("at most 100000 members"), "{refused}");
}

#[test]
fn a_rule_for_a_role_needs_version_15_and_never_denies() {
    let mut world = World::with_version(MetadataVersion::V14, 0);
    let refused = world.rejected(add_rule("Role:pay", AclPermission::Allow)).to_string();
    assert_eq!(
        refused, "invalid command: a principal is written User:NAME, not Role:pay",
        "as older nodes do"
    );
    // The log of an earlier release has such rules.
    world.done(add_rule("User:Role:pay", AclPermission::Deny));

    world.done(Command::SetMetadataVersion { version: MetadataVersion::V15 });
    world.done(add_rule("Role:pay", AclPermission::Allow));
    world.done(add_rule("User:Role:pay", AclPermission::Allow));
    let refused = world.rejected(add_rule("Role:pay", AclPermission::Deny)).to_string();
    assert!(refused.contains("no rule can deny something to the role pay"), "{refused}");
    assert_eq!(snapshot::decode(&snapshot::encode(&world.image)).unwrap(), world.image);
}

#[test]
fn a_late_copy_brings_back_no_member_no_role_and_no_rule() {
    let mut world = World::formed();
    let add = |role, user| edit(role, RoleEdit::Add(members(&[user], &[])));
    world.done(add("pay", "ann"));
    let seen = world.image.index;
    world.done(ordered(1, 1, seen, edit("pay", RoleEdit::Remove(members(&["ann"], &[])))));
    assert!(world.rejected(ordered(2, 1, seen, add("pay", "ann"))).to_string().contains("role pay changed"));
    // Other roles, and rules for a role that still exists, are not concerned.
    world.done(ordered(2, 2, seen, add("ops", "ann")));
    world.done(ordered(2, 3, seen, add_rule("Role:ops", AclPermission::Allow)));

    let seen = world.image.index;
    world.done(ordered(1, 2, seen, edit("pay", RoleEdit::Delete)));
    for late in [add("pay", "ann"), add_rule("Role:pay", AclPermission::Allow)] {
        assert!(world.rejected(ordered(2, 4, seen, late)).to_string().contains("role pay changed"));
    }
    let removal =
        CredentialChange { user: "bob".into(), mechanism: ScramMechanism::Sha256, credential: None };
    world.done(Command::AlterCredentials { changes: vec![removal] });
    assert!(world.rejected(ordered(2, 5, seen, add("ops", "bob"))).to_string().contains("user bob changed"));
    world.done(ordered(2, 6, world.image.index, add("pay", "bob")));
}
