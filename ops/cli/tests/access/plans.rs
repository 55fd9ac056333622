//! `strandline apply` and `export` for users who lack permissions.

use super::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{Process, assert_says, run_with_input, wait_for};
use serde_json::Value;
use std::process::{Output, Stdio};

pub const PASSWORD: &str = "a-long-password";
const READER: &str =
    "{user: job, cluster: true, topic: '*', group: '*', subject: '*', allow: [describe, describe-configs]}";

fn run(cluster: &SecuredNode, user: &str, text: &str, flags: &[&str]) -> Output {
    let mut command = cluster.cli().command(&["apply", "-"]);
    let password = if user == "admin" { ADMIN_PASSWORD } else { PASSWORD };
    command
        .args(flags)
        .env("STRANDLINE_USER", user)
        .env("STRANDLINE_PASSWORD", password)
        .env("KNOWN", PASSWORD);
    run_with_input(command, text)
}

/// Applies a text as a user, expects an exit code, and returns all output.
#[track_caller]
pub fn apply(cluster: &SecuredNode, user: &str, text: &str, flags: &[&str], code: i32) -> String {
    let output = run(cluster, user, text, flags);
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}\n{printed}");
    printed
}

/// Starts a cluster with these objects, and the user `job` with these ACLs.
fn start(objects: &str, acls: &str) -> SecuredNode {
    let cluster = SecuredNode::start();
    let text = format!("{objects}\nusers: [{{name: job, password_env: KNOWN}}]\nacls: [{acls}]");
    apply(&cluster, "admin", &text, &[], 0);
    cluster
}

#[test]
fn a_user_who_may_only_read_gets_the_whole_plan_and_changes_nothing() {
    let cluster =
        start("topics: [{name: shop.orders, partitions: 1, config: {retention.ms: 30d}}, shop.old]", READER);
    let mut produce = cluster.cli().command(&["produce", "shop.orders"]);
    produce.env("STRANDLINE_USER", "admin").env("STRANDLINE_PASSWORD", ADMIN_PASSWORD);
    assert!(run_with_input(produce, "a\n").status.success());
    let before = cluster.admin(&["export"]);
    let file = "
        prefixes: [shop.]
        cluster_settings: {num.partitions: 2}
        topics: [{name: shop.orders, partitions: 2}, shop.returns]
        queues: [{group: shop.senders, topics: [shop.mail]}]
        schemas: [{subject: shop.size, compatibility: full, type: avro, text: '\"int\"'}]
        users: [{name: job, password_env: KNOWN}, {name: shop.app, password_env: UNSET_PASSWORD}]
        acls: [{user: shop.app, topic: shop.orders, allow: read}]
        quotas: [{user: shop.app, producer_byte_rate: 1MB}]";
    let plan = apply(&cluster, "job", file, &["--prune", "--dry-run"], 8);
    let changes = [
        "alter cluster settings",
        "create topic shop.returns",
        "alter topic shop.orders (needs --yes)",
        "older than 7 days",
        "create topic dlq.shop.senders",
        "create queue shop.senders",
        "create schema shop.size",
        "create user shop.app",
        "delete topic shop.old",
    ];
    assert_says(&plan, &changes);
    let obstacles = [
        "cannot compare passwords",
        "UNSET_PASSWORD",
        "lacks create on topic shop.returns",
        "lacks alter-configs on topic shop.orders",
        "lacks alter on topic shop.orders",
        "lacks read on group shop.senders",
        "lacks write on subject shop.size",
        "lacks delete on topic shop.old",
        "lacks alter-configs on the cluster",
        "lacks alter on the cluster",
    ];
    assert_says(&plan, &obstacles);
    assert_says(&apply(&cluster, "job", file, &["--prune", "--yes"], 6), &obstacles);
    assert_eq!(cluster.admin(&["export"]), before);
}

#[test]
fn a_run_checks_all_permissions_first_and_reports_how_far_it_came() {
    let cluster = start(
        "topics: [shop.old, shop.older]",
        &format!("{READER}, {{user: job, cluster: true, allow: create}}"),
    );
    let file = "prefixes: [shop.o]\ntopics: [shop.new]\nacls: [{user: job, topic: 'shop.*', allow: delete}]";
    assert_says(
        &apply(&cluster, "job", file, &[], 6),
        &["nothing was changed", "lacks alter on the cluster"],
    );
    assert!(!cluster.admin(&["topic", "list"]).contains("shop.new"));

    // The file grants the permission to delete in time, and then denies one of the deletions.
    cluster.admin(&["acl", "add", "--user", "job", "--cluster", "--allow", "alter"]);
    let denying = file.replace("delete}", "delete}, {user: job, topic: shop.old, deny: delete}");
    let output = run(&cluster, "job", &denying, &["--prune", "--json"]);
    assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stderr));
    let document: Value = serde_json::from_slice(&output.stdout).unwrap();
    let statuses: Vec<&Value> =
        document["changes"].as_array().unwrap().iter().map(|it| &it["status"]).collect();
    assert_eq!(statuses, ["made", "made", "made", "failed", "planned"]);
}

#[test]
fn hidden_settings_are_neither_exported_nor_compared_nor_reset() {
    let queue = "queues: [{group: shop.senders, topics: [shop.mail], config: {share.ordering: key}}]";
    let subject = "schemas: [{subject: shop.size, compatibility: full, type: avro, text: '\"int\"'}]";
    let acls = "{user: job, cluster: true, topic: '*', allow: [describe, describe-configs]}, \
                {user: job, group: '*', subject: '*', allow: describe}, {user: job, topic: 'dlq.*', allow: delete}";
    let cluster = start(&format!("{queue}\n{subject}"), acls);

    let export = cluster.run_as("job", PASSWORD, &["export", "--prefix", "shop."]);
    assert_eq!(export.status.code(), Some(8));
    assert_says(
        &String::from_utf8_lossy(&export.stderr),
        &["1 queue (shop.senders)", "1 subject (shop.size)"],
    );
    let file = String::from_utf8(export.stdout).unwrap();
    assert_says(&file, &["keep_settings: true"]);
    assert_says(&apply(&cluster, "admin", &file, &[], 0), &["no changes"]);

    let plan = apply(&cluster, "job", &format!("{queue}\n{subject}"), &["--dry-run"], 8);
    assert_says(&plan, &["settings of queue shop.senders", "settings of subject shop.size", "may differ"]);
    assert!(!plan.contains('→'), "{plan}");
    apply(&cluster, "job", queue, &[], 6);
    let schema_only = subject.replace("compatibility: full,", "");
    assert_says(&apply(&cluster, "job", &schema_only, &[], 0), &["keeps its settings"]);
    let pruned = apply(&cluster, "job", "prefixes: [dlq.]", &["--prune"], 0);
    assert_says(&pruned, &["may take the dead letters of queue shop.senders", "no changes"]);
}

#[test]
fn a_plan_names_the_acls_that_outlast_a_user() {
    let cluster = start("", "{user: job, topic: [hr.salaries, jobs], allow: read}");
    let removal = apply(&cluster, "admin", "prefixes: [job]", &["--prune"], 0);
    assert_says(&removal, &["Leaves the ACL `allow job read on topic hr.salaries`"]);
    assert!(!removal.contains("Leaves the ACL `allow job read on topic jobs`"), "{removal}");
    let file = "users: [{name: job, password_env: KNOWN}]\nacls: [{user: jbo, topic: t, allow: read}]";
    let creation = apply(&cluster, "admin", file, &[], 0);
    assert_says(
        &creation,
        &["Gets the ACL `allow job read on topic hr.salaries`", "no user jbo has a password"],
    );
}

#[test]
fn a_plan_says_that_the_first_acl_closes_an_open_resource() {
    let cluster = SecuredNode::start_with(|_| vec!["--allow-everyone-if-no-acl-found=true".to_owned()]);
    let file = "acls: [{user: ann, topic: '*', allow: read}]";
    assert_says(&apply(&cluster, "admin", file, &[], 0), &["Closes topic * to all users"]);
    let second = apply(&cluster, "admin", &file.replace("ann", "bob"), &[], 0);
    assert!(!second.contains("Closes"), "{second}");
}

#[test]
fn pruning_spares_a_running_application_unless_it_is_confirmed() {
    let objects = "topics: [jobs.orders, jobs.totals, jobs.idle, jobs.own.a]\n\
                   schemas: [{subject: jobs.orders-value, type: avro, text: '\"int\"'}]\n\
                   queues: [{group: jobs.senders, topics: [jobs.mail]}]\n\
                   quotas: [{user: job, consumer_byte_rate: 1MB}]";
    let acls = "{user: job, topic: [jobs.totals, jobs.idle], group: 'jobs.*', allow: read}, \
                {user: job, group: jobs.private, deny: read}, {user: ann, topic: [jobs.totals, jobs.idle], deny: read}";
    let cluster = start(objects, acls);
    let mut consume = cluster.cli().command(&["consume", "jobs.totals", "--group", "jobs.readers"]);
    consume.env("STRANDLINE_USER", "job").env("STRANDLINE_PASSWORD", PASSWORD);
    let _consumer = Process(consume.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    let file = "prefixes: [job, dlq.]\nexempt_prefixes: [jobs.own.]\ntopics: [jobs.orders]";
    wait_for("the consumer to join", || {
        let plan = apply(&cluster, "admin", file, &["--prune", "--dry-run"], 8);
        plan.contains("group jobs.readers reads it")
    });

    let spared = apply(&cluster, "admin", file, &["--prune"], 0);
    assert_says(
        &spared,
        &[
            "delete topic jobs.idle",
            "delete acl allow job read on topic jobs.idle",
            "made 3 changes",
            "except for",
        ],
    );
    assert_says(
        &spared,
        &["subject jobs.orders-value is not pruned without --yes", "user job is not pruned"],
    );

    assert_says(&spared, &["queue jobs.senders is not pruned", "topic jobs.mail is not pruned"]);

    // Without these, the spared objects would give more than before.
    let limits = [
        "deny job read on group jobs.private is not pruned",
        "deny ann read on topic jobs.totals is not pruned",
        "quota user \"job\" is not pruned",
    ];
    assert_says(&spared, &limits);
    assert_says(&apply(&cluster, "admin", file, &["--prune", "--dry-run"], 8), &["that only --yes prunes"]);
    let document: Value =
        serde_json::from_slice(&run(&cluster, "admin", file, &["--prune", "--json"]).stdout).unwrap();
    assert_eq!(document["matches"], false);

    let confirmed = apply(&cluster, "admin", file, &["--prune", "--yes"], 0);
    assert_says(&confirmed, &["delete queue jobs.senders", "delete topic jobs.mail"]);
    assert_says(
        &confirmed,
        &["delete topic jobs.totals", "delete subject jobs.orders-value", "delete user job"],
    );
    assert_says(&cluster.admin(&["topic", "list"]), &["jobs.own.a"]);
}
