//! Roles in `role`, `acl`, `user`, `apply` and backups.

use super::plans::{PASSWORD, apply};
use super::{ADMIN_PASSWORD, SecuredNode};
use crate::common::provider::Provider;
use crate::common::{Dev, Process, assert_says, free_ports, installed, run_with_input, wait_for};
use crate::released_data;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Stdio;

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Runs a command as the administrator, expects an exit code, and returns all output.
#[track_caller]
fn run(cluster: &SecuredNode, line: &str, code: i32) -> String {
    let output = cluster.run_as("admin", ADMIN_PASSWORD, &words(line));
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}\n{printed}");
    printed
}

#[track_caller]
fn document(cluster: &SecuredNode, line: &str) -> Value {
    serde_json::from_str(&run(cluster, &format!("--json {line}"), 0)).unwrap()
}

fn role(name: &str, users: &[&str], groups: &[&str]) -> Value {
    json!({"name": name, "users": users, "provider_groups": groups})
}

/// Starts a cluster with single sign-on, whose role `pay` has the group `/pay`.
fn start_with_sign_on(provider: &Provider) -> SecuredNode {
    let flags = provider.flags(&format!("http://127.0.0.1:{}/login/callback", free_ports(1)));
    let cluster = SecuredNode::start_with(|_| flags);
    run(&cluster, "role add pay --provider-group /pay", 0);
    cluster
}

#[test]
fn a_role_gives_its_members_its_acls_until_they_or_it_are_removed() {
    let cluster = SecuredNode::start();
    run(&cluster, "topic create pay.orders", 0);
    cluster.add_user("alice", PASSWORD);
    let sees_topic = || cluster.ok_as("alice", PASSWORD, &["topic", "list"]).contains("pay.orders");

    let added = run(&cluster, "acl add --role pay --topic pay.* --subject pay.* --allow read", 0);
    assert_says(&added, &["Role:pay", "there is no role pay"]);
    assert!(!sees_topic());
    let created = run(&cluster, "role add pay --user User:alice --provider-group /a,b", 0);
    assert_says(&created, &["created role pay", "gets 2 ACLs that existed"]);
    assert!(sees_topic() && !created.contains("has a password"), "{created}");
    assert_says(&run(&cluster, "acl list --user alice", 0), &["also has the ACLs of its roles: pay"]);
    assert_says(&run(&cluster, "role add pay --user bob", 0), &["no user bob has a password"]);
    assert_says(&run(&cluster, "role add pay --group /b", 2), &["--provider-group"]);
    assert_eq!(document(&cluster, "role add pay --user bob --user carol")["created"], false);
    assert_eq!(document(&cluster, "role list"), json!([role("pay", &["alice", "bob", "carol"], &["/a,b"])]));
    assert_says(&run(&cluster, "role describe pay", 0), &["alice,bob,carol", "read", "subject", "pay.*"]);
    assert_eq!(document(&cluster, "role describe pay")["acls"], document(&cluster, "acl list --role pay"));
    assert_says(&cluster.ok_as("alice", PASSWORD, &["whoami"]), &["pay"]);
    cluster.refuses("alice", PASSWORD, &words("role add own --user alice"), 6, &["may not"]);

    assert_says(&run(&cluster, "role remove pay --user alice --user alcie", 3), &["no user alcie"]);
    assert!(sees_topic());
    assert_eq!(document(&cluster, "role remove pay --user alice")["users"], json!(["bob", "carol"]));
    assert!(!sees_topic());
    run(&cluster, "acl remove --role pay --subject pay.*", 0);
    assert_says(&run(&cluster, "role remove pay", 0), &["removed role pay and 1 ACL"]);
    assert_eq!(document(&cluster, "acl list"), json!([]));
    for line in ["role describe pay", "role remove pay", "acl remove --role pay"] {
        run(&cluster, line, 3);
    }
}

#[test]
fn a_role_is_not_taken_for_a_user_and_is_denied_nothing() {
    let cluster = SecuredNode::start();
    assert_says(&run(&cluster, "acl add --user Role:x --topic t --allow read", 2), &["--role"]);
    assert_says(&run(&cluster, "acl add --role x --topic t --allow read --deny write", 2), &["cannot deny"]);
    assert_says(&run(&cluster, "role add x --user Role:y", 2), &["no other roles"]);
    assert_says(&run(&cluster, "acl list --user Role:x", 0), &["for the role, write --role"]);
    let quota = run(&cluster, "quota set --user Role:x --producer-byte-rate 1MB", 0);
    assert_says(&quota, &["roles have no quotas"]);
    for (file, says) in [
        ("acls: [{user: 'Role:x', topic: t, allow: read}]", "write `role`"),
        ("acls: [{role: x, topic: t, deny: read}]", "cannot deny"),
        ("acls: [{role: x, user: a, topic: t, allow: read}]", "not both"),
        ("acls: [{role: 'x*', topic: t, allow: read}]", "no patterns"),
        ("roles: [{name: x, users: ['Role:y']}]", "no other roles"),
        ("roles: [{name: x, users: ['*']}]", "single users"),
        ("roles: [x]\n---\nroles: [x]", "declared twice"),
    ] {
        for flags in [&["--check"][..], &[]] {
            assert_says(&apply(&cluster, "admin", file, flags, 2), &[says]);
        }
    }
    assert_eq!([document(&cluster, "acl list"), document(&cluster, "role list")], [json!([]), json!([])]);
}

#[test]
fn a_later_user_of_a_name_inherits_no_role_in_silence() {
    let cluster = SecuredNode::start();
    cluster.add_user("alice", PASSWORD);
    run(&cluster, "role add pay --user alice", 0);
    assert_says(&run(&cluster, "user remove alice --keep-rules", 0), &["roles that still name alice: pay"]);
    assert_says(&run(&cluster, "user add alice --generate", 0), &["roles that name it: pay"]);

    let pruned = apply(&cluster, "admin", "prefixes: [alice]", &["--prune"], 0);
    assert_says(&pruned, &["Leaves the role pay to the next user"]);
    let created = apply(&cluster, "admin", "users: [{name: alice, password_env: KNOWN}]", &[], 0);
    assert_says(&created, &["Gets the role pay"]);

    let removed = document(&cluster, "user remove alice");
    assert_eq!((&removed["removed_from_roles"], &removed["remaining_roles"]), (&json!(["pay"]), &json!([])));
}

#[test]
fn apply_gives_roles_exactly_their_members_and_prunes_within_the_prefixes() {
    let cluster = SecuredNode::start();
    run(&cluster, "role add shop.old --user a", 0);
    run(&cluster, "role add shop.staff --user a --provider-group /old", 0);
    run(&cluster, "role add hr.staff --user a", 0);
    run(&cluster, "acl add --role shop.old --topic shop.a --topic hr.a --allow read", 0);
    let directory = cluster.directory.path().join("files");
    std::fs::create_dir(&directory).unwrap();
    let roles = "prefixes = ['shop.']\n[roles.'shop.staff']\nusers = ['b']\nproviderGroups = '007'";
    std::fs::write(directory.join("roles.toml"), roles).unwrap();
    let acls = "acls:\n- {role: shop.staff, topic: shop.*, allow: read}\n- {user: b, topic: shop.a, deny: all}\n\
                - {role: shop.stuff, topic: shop.b, allow: read}";
    std::fs::write(directory.join("acls.yaml"), acls).unwrap();

    let plan = run(&cluster, &format!("apply {} --prune", directory.display()), 0);
    let steps = [
        "create acl deny b",
        "alter role shop.staff",
        "create acl allow Role:shop.staff",
        "delete role shop.old",
    ];
    assert!(steps.map(|step| plan.find(step).expect(step)).is_sorted(), "{plan}");
    assert_says(&plan, &["adds user b", "removes provider group /old", "there is no role shop.stuff"]);
    assert_says(&plan, &["Leaves the ACL `allow Role:shop.old read on topic hr.a` to the next role"]);
    let expected = json!([role("hr.staff", &["a"], &[]), role("shop.staff", &["b"], &["007"])]);
    assert_eq!(document(&cluster, "role list"), expected);
    assert_eq!(document(&cluster, "export --prefix shop.")["roles"].as_array().map(Vec::len), Some(1));
}

#[test]
fn apply_checks_the_permissions_for_roles_before_the_first_change() {
    let cluster = SecuredNode::start();
    cluster.add_user("job", PASSWORD);
    run(&cluster, "role add jobs --user job", 0);
    run(&cluster, "acl add --role jobs --topic * --allow all", 0);
    let file = "topics: [a]\nroles: [{name: new, users: [x]}]";
    assert_says(&apply(&cluster, "job", file, &["--dry-run"], 6), &["may not describe the cluster"]);
    assert_says(&apply(&cluster, "job", "prefixes: [j]", &["--prune"], 0), &["roles are not pruned"]);
    cluster.refuses("job", PASSWORD, &["export"], 8, &["the export has no roles"]);

    run(&cluster, "acl add --role jobs --cluster --allow describe", 0);
    assert_says(&apply(&cluster, "job", file, &[], 6), &["lacks alter on the cluster", "create role new"]);
    assert_eq!(document(&cluster, "topic list"), json!([]));
}

#[test]
fn prune_spares_the_callers_own_roles_and_membership() {
    let provider = Provider::start();
    let cluster = start_with_sign_on(&provider);
    cluster.add_user("job", PASSWORD);
    run(&cluster, "role add pay --user job --user other --provider-group /other", 0);
    run(&cluster, "role add unused --user other", 0);
    run(&cluster, "acl add --role pay --everything --allow all", 0);
    let acls = document(&cluster, "acl list");

    let said = apply(&cluster, "job", "prefixes: ['*']", &["--prune", "--yes"], 0);
    assert_says(&said, &["role pay is not pruned", "delete role unused"]);
    let file = "prefixes: ['*']\nroles: [{name: pay, provider_groups: [/pay]}]";
    assert_says(
        &apply(&cluster, "job", file, &["--prune", "--yes"], 0),
        &["your own membership in role pay stays"],
    );
    assert_eq!(document(&cluster, "role list"), json!([role("pay", &["job"], &["/pay"])]));

    let mut command = cluster.cli().command(&["apply", "-", "--prune", "--yes"]);
    command.env("STRANDLINE_TOKEN", provider.session(&cluster.bootstrap(), "alice", &["/pay"]));
    let output = run_with_input(command, "prefixes: [pay]\nroles: [pay]");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(document(&cluster, "role list"), json!([role("pay", &[], &["/pay"])]));
    assert_eq!(document(&cluster, "acl list"), acls);
}

#[test]
fn a_caller_moves_its_role_to_another_of_its_groups_in_one_run() {
    let provider = Provider::start();
    let cluster = start_with_sign_on(&provider);
    run(&cluster, "acl add --role pay --everything --allow all", 0);
    let mut command = cluster.cli().command(&["apply", "-"]);
    command.env("STRANDLINE_TOKEN", provider.session(&cluster.bootstrap(), "alice", &["/pay", "/finance"]));
    let output = run_with_input(command, "roles: [{name: pay, provider_groups: [/finance]}]");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(document(&cluster, "role list"), json!([role("pay", &[], &["/finance"])]));
}

#[test]
fn prune_without_yes_spares_the_roles_of_a_running_consumer() {
    let cluster = SecuredNode::start();
    let objects = "
        topics: [shop.a]
        users: [{name: shop.app, password_env: KNOWN}]
        roles: [{name: shop.joins, users: [shop.app]}, {name: shop.reads, users: [shop.app]}, shop.unused]
        acls: [{role: shop.joins, group: shop.g, allow: read}, {role: shop.reads, topic: shop.a, allow: read}]";
    apply(&cluster, "admin", objects, &[], 0);
    let mut consume = cluster.cli().command(&["consume", "shop.a", "--group", "shop.g"]);
    consume.env("STRANDLINE_USER", "shop.app").env("STRANDLINE_PASSWORD", PASSWORD);
    let _consumer = Process(consume.stdout(Stdio::null()).spawn().unwrap());
    wait_for("the consumer to get its partitions", || run(&cluster, "group list", 0).contains("Stable"));
    let said = apply(&cluster, "admin", "prefixes: [shop.]", &["--prune"], 0);
    assert_says(&said, &["delete role shop.unused", "made 1 change"]);
}

#[test]
fn a_spared_role_keeps_the_denials_of_its_possible_members() {
    let cluster = SecuredNode::start();
    let objects = "
        topics: [shop.a]
        users: [{name: app, password_env: KNOWN}]
        roles: [{name: shop.staff, users: [app, ann]}]
        acls:
          - {role: shop.staff, topic: shop.*, group: shop.g, allow: read}
          - {user: ann, topic: shop.secret, deny: read}
          - {user: bob, topic: shop.secret, deny: read}";
    apply(&cluster, "admin", objects, &[], 0);
    let mut consume = cluster.cli().command(&["consume", "shop.a", "--group", "shop.g"]);
    consume.env("STRANDLINE_USER", "app").env("STRANDLINE_PASSWORD", PASSWORD);
    let _consumer = Process(consume.stdout(Stdio::null()).spawn().unwrap());
    wait_for("the consumer to get its partitions", || run(&cluster, "group list", 0).contains("Stable"));

    let without_role =
        "prefixes: [shop.]\nacls: [{role: shop.staff, topic: shop.*, group: shop.g, allow: read}]";
    let without_acls = "prefixes: [shop.]\nroles: [{name: shop.staff, users: [app, ann]}]";
    let ann_stays = "deny ann read on topic shop.secret is not pruned without --yes";
    for file in [without_role, without_acls] {
        let plan = apply(&cluster, "admin", file, &["--prune", "--dry-run"], 8);
        assert_says(&plan, &[ann_stays, "delete acl deny bob"]);
    }

    // The cluster does not know who is in a provider's group.
    run(&cluster, "role add shop.staff --provider-group /shop", 0);
    let plan = apply(&cluster, "admin", without_role, &["--prune", "--dry-run"], 8);
    assert_says(&plan, &["deny bob read on topic shop.secret is not pruned without --yes"]);

    // The comparison at the end must not find more to prune than the plan.
    apply(&cluster, "admin", "users: [{name: shop.old, password_env: KNOWN}]", &[], 0);
    run(&cluster, "role add shop.staff --user shop.old", 0);
    let only_app = "prefixes: [shop.]\nroles: [{name: shop.staff, users: [app]}]";
    let said = apply(&cluster, "admin", only_app, &["--prune"], 0);
    assert_says(&said, &["delete user shop.old", "delete acl deny ann", "delete acl deny bob"]);
}

#[test]
fn an_acl_that_stays_for_the_callers_role_keeps_the_denials_of_other_members() {
    let cluster = SecuredNode::start();
    let objects = "
        roles: [{name: staff, users: [admin, ann]}]
        acls:
          - {role: staff, topic: shop.eu.*, allow: read}
          - {user: ann, topic: [shop.eu.secret, shop.us.secret], deny: read}
          - {user: bob, topic: shop.eu.secret, deny: read}";
    apply(&cluster, "admin", objects, &[], 0);
    let said = apply(&cluster, "admin", "prefixes: [shop.]", &["--prune", "--yes"], 0);
    assert_says(&said, &["`deny ann read on topic shop.eu.secret` is not pruned", "made 2 changes"]);

    let file = "prefixes: [shop.]\nacls: [{role: staff, topic: shop.eu.*, allow: read}]";
    assert_says(&apply(&cluster, "admin", file, &["--prune"], 0), &["delete acl deny ann"]);
}

#[test]
fn a_plan_counts_on_the_acls_of_a_role_that_it_gives_to_the_caller() {
    let cluster = SecuredNode::start();
    cluster.add_user("job", PASSWORD);
    run(&cluster, "acl add --user job --cluster --allow all", 0);
    let file = "topics: [a]\nroles: [{name: jobs, users: [job]}]\nacls: [{role: jobs, topic: a, allow: all}]";
    assert_says(&apply(&cluster, "job", &file.replace("[job]", "[other]"), &[], 6), &["lacks describe"]);
    apply(&cluster, "job", file, &[], 0);
}

#[test]
fn a_backup_has_roles_and_no_sessions_and_a_restore_compares_them() {
    let provider = Provider::start();
    let source = start_with_sign_on(&provider);
    source.add_user("bob", PASSWORD);
    run(&source, "topic create pay.orders", 0);
    run(&source, "role add pay --user bob", 0);
    run(&source, "role add empty", 0);
    run(&source, "acl add --role pay --topic pay.* --subject pay.* --allow read", 0);
    let token = provider.session(&source.bootstrap(), "alice", &["/pay"]);
    let backup = source.directory.path().join("backup");
    assert_eq!(document(&source, &format!("cluster backup {}", backup.display()))["roles"], 2);
    for name in ["manifest.json", "passwords.json"] {
        let text = std::fs::read_to_string(backup.join(name)).unwrap();
        assert!(!text.contains(&token) && !text.contains("alice"), "{text}");
    }

    let restore = format!("cluster restore {}", backup.display());
    let flags = provider.flags(&format!("http://127.0.0.1:{}/login/callback", free_ports(1)));
    let target = SecuredNode::start_with(|_| flags);
    run(&target, &restore, 0);
    for list in ["role list", "acl list"] {
        assert_eq!(document(&target, list), document(&source, list));
    }
    assert_says(&target.ok_as("bob", PASSWORD, &["topic", "list"]), &["pay.orders"]);
    let mut with_session = target.cli().command(&["whoami"]);
    assert_eq!(with_session.env("STRANDLINE_TOKEN", token).output().unwrap().status.code(), Some(6));

    // A member that was removed since does not come back.
    run(&target, "role remove pay --user bob", 0);
    assert_says(&run(&target, &restore, 8), &["1 role (pay) with other members"]);
    assert_eq!(document(&target, "role describe pay")["users"], json!([]));
}

#[test]
fn a_cluster_before_metadata_version_15_names_that_as_the_reason_and_takes_the_rest() {
    if !installed(&["tar", "gzip"]) {
        return;
    }
    let source = SecuredNode::start();
    run(&source, "role add pay --user bob", 0);
    for principal in ["--role pay", "--user bob"] {
        run(&source, &format!("acl add {principal} --topic pay.* --subject pay.* --allow read"), 0);
    }
    let backup = source.directory.path().join("backup").display().to_string();
    source.admin(&["cluster", "backup", &backup]);

    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/bbe54b1.tar.gz");
    let old = Dev::start_on(released_data::unpack(&archive), 3, &released_data::FLAGS);
    let cli = old.cli();
    let dry_run = cli.run(&["cluster", "restore", &backup, "--dry-run"]);
    assert_says(&String::from_utf8_lossy(&dry_run.stderr), &["below metadata version 15"]);
    cli.refuses(&["cluster", "restore", &backup], "", 8, &["1 role (pay)", "below metadata version 15"]);
    wait_for("the user's ACLs", || cli.json(&["acl", "list"]) == document(&source, "acl list --user bob"));

    let file = "topics: [new]\nroles: [pay]";
    cli.refuses(&["apply", "-"], file, 6, &["nothing was changed", "metadata version 15", "cluster upgrade"]);
    cli.refuses(&["role", "add", "pay"], "", 6, &["cluster upgrade"]);
}
