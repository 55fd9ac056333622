//! `strandline apply`, `export` and `dev --apply`.

use crate::common::{Cli, Dev, SingleNode, assert_says, run_with_input};

mod plans;

const EVERYTHING: &str = include_str!("everything.yaml");
const VARIABLE: &str = "PASSWORD_SHOP_BILLING";
const PASSWORD: &str = "first-secret";

/// Applies a text, expects an exit code, and returns all output.
fn apply(cli: &Cli, text: &str, flags: &[&str], code: i32) -> String {
    let mut command = cli.command(&["apply", "-"]);
    command.args(flags).env(VARIABLE, PASSWORD).env("OTHER_PASSWORD", "second-secret");
    let output = run_with_input(command, text);
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}\n{printed}");
    assert!(!printed.contains("-secret"), "{printed}");
    printed
}

#[test]
fn an_export_of_every_kind_of_object_gives_an_empty_cluster_the_same_objects() {
    // The node stores this default with each topic, which must not count as a difference.
    let source = SingleNode::start(&["--min-insync-replicas", "1"]);
    let cli = &source.cli;
    // An interrupted run has left a part.
    cli.ok(&["topic", "create", "shop.mail"]);
    apply(cli, EVERYTHING, &["--dry-run"], 8);
    apply(cli, EVERYTHING, &[], 0);
    assert_says(&apply(cli, EVERYTHING, &["--prune"], 0), &["no changes"]);

    let yaml = cli.ok(&["export"]);
    let kinds = [
        "dlq.shop.senders",
        "share.ordering",
        "shop.readers",
        "unchecked",
        VARIABLE,
        "192.0.2.1",
        "default_client_id",
    ];
    assert_says(&yaml, &kinds);
    let toml = source.dir.path().join("export.toml").display().to_string();
    cli.refuses(&["export", &toml, "--format", "yaml"], "", 2, &["ending"]);
    cli.ok(&["export", &toml]);
    let json = source.dir.path().join("export.json").display().to_string();
    cli.ok(&["export", &json]);
    assert!(std::fs::read_to_string(&json).unwrap().starts_with('{'));
    cli.ok(&["apply", &json, "--dry-run"]);
    let target = Dev::start_with_env(1, &["--apply", &toml], &[(VARIABLE, PASSWORD)]);
    assert_eq!(target.ok(&["export"]), yaml);
    apply(&target.cli(), &yaml, &["--dry-run"], 0);

    // The export of one node names the replicas that it awaits. The topic of a mirror awaits none.
    target.ok(&["topic", "create", "copy", "--replication", "1"]);
    let applied = apply(&target.cli(), "topics: [{name: copy, replication: 3}]", &[], 0);
    assert_says(&applied, &["too few nodes", "no changes"]);
}

#[test]
fn a_file_changes_and_deletes_only_what_it_may() {
    let single = SingleNode::start(&[]);
    let cli = &single.cli;
    apply(cli, EVERYTHING, &[], 0);
    cli.ok(&["topic", "create", "other"]);
    cli.produce_ok(&["shop.orders"], "a\nb\n");
    let before = cli.ok(&["export"]);

    let password_file = single.dir.path().join("password");
    std::fs::write(&password_file, "\u{feff}third-secret").unwrap();
    let marked_password = format!("users: [{{name: new, password_file: '{}'}}]", password_file.display());
    for (wrong, code, cause) in [
        ("- {name: shop.orders, partitions: 1}", 6, "cannot shrink"),
        ("schemas: [{subject: shop.size, type: avro, text: '\"long\"'}]", 6, "not compatible"),
        ("schemas: [{subject: new, compatibility: none, type: avro, text: '{'}]", 2, "invalid Avro"),
        ("users: [{name: new, password_env: UNSET_PASSWORD}]", 2, "UNSET_PASSWORD"),
        ("acls: [{user: a, topic: 'a*b', allow: read}]", 2, "no topic matches"),
        ("groups: [{name: g, config: {consumer.session.timeout.ms: 2s}}]", 2, "must be less than"),
        ("quotas: [{user: a, producer_byte_rate: 10Mb}]", 2, "means bits"),
        (marked_password.as_str(), 2, "byte order mark"),
    ] {
        assert_says(&apply(cli, &format!("topics:\n- new\n{wrong}"), &[], code), &["input:3: ", cause]);
    }
    let doubtful = "topics: [{name: new, config: {retention.ms: 7}}]\n\
                    quotas: [{user: 'User:a', producer_byte_rate: 1MB}]";
    assert_says(&apply(cli, doubtful, &["--dry-run"], 8), &["7 milliseconds", "without `User:`"]);
    assert_says(&apply(cli, "prefixes: [dlq.]", &["--prune"], 0), &["queue shop.senders needs it"]);
    // Without its key, the topic would return to the shorter default retention.
    assert_says(&apply(cli, "topics: [new, shop.orders]", &[], 6), &["older than 7 days", "--yes"]);
    assert_says(&apply(cli, "topics: [new]", &["--prune", "--yes"], 2), &["needs `prefixes`"]);
    let nothing = "prefixes: [shop., dlq.shop.]";
    apply(cli, nothing, &["--yes"], 0);
    assert_says(&apply(cli, nothing, &["--prune"], 6), &["Deletes 2 records"]);
    assert_eq!(cli.ok(&["export"]), before);

    let changed = EVERYTHING
        .replace("partitions: 2", "partitions: 3")
        .replace("share.ordering: key,", "")
        .replace("producer_byte_rate", "consumer_byte_rate")
        .replace(VARIABLE, "OTHER_PASSWORD");
    assert_says(&apply(cli, &changed, &[], 0), &["a new password", "made 4 changes"]);

    apply(cli, nothing, &["--prune", "--yes"], 0);
    let rest = cli.ok(&["export"]);
    assert!(!rest.contains("shop."), "{rest}");
    assert_says(&rest, &["name: other", "cluster: true", "default_client_id"]);
}

#[test]
fn a_directory_with_strimzis_resources_is_applied_and_pruned_as_one_file() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("strimzi.yaml"), include_str!("strimzi.yaml")).unwrap();
    std::fs::write(directory.path().join("own.yaml"), "prefixes: [shop.]\ntopics: [shop.mail]").unwrap();
    let path = directory.path().to_str().unwrap();
    let dev = Dev::start_with_env(1, &["--apply", path], &[]);
    let cli = &dev.cli();
    let same = "topics: [{name: shop.Orders, partitions: 3, config: {retention.ms: 30d, cleanup.policy: 'compact,delete'}}]\n\
                users: [{name: shop.billing, password_env: PASSWORD_SHOP_BILLING}]\n\
                quotas: [{user: shop.billing, producer_byte_rate: 1MiB}]";
    apply(cli, same, &["--dry-run"], 0);

    cli.ok(&["topic", "create", "shop.legacy"]);
    cli.ok(&["topic", "create", "shop.old"]);
    assert_says(&cli.ok(&["apply", path, "--prune"]), &["delete topic shop.old", "made 1 change"]);

    std::fs::write(directory.path().join("more.yaml.j2"), "topics: [shop.more]").unwrap();
    cli.refuses(&["apply", path, "--prune", "--yes"], "", 2, &["more.yaml.j2 is skipped"]);

    let paused = "{apiVersion: kafka.strimzi.io/v1, kind: KafkaUser, \
                  metadata: {name: shop.a, annotations: {strimzi.io/pause-reconciliation: 'true'}}}";
    assert_says(&apply(cli, &format!("prefixes: [shop.]\n---\n{paused}"), &["--prune"], 2), &["is skipped"]);
    for rule in ["topic: shop.*.events", "topic: a, host: 192.0.2.0/24"] {
        // A cluster may have such a rule from an earlier release, and then accepts the file.
        let text = format!("acls: [{{user: a, allow: read, {rule}}}]");
        assert_says(&apply(cli, &text, &["--check"], 0), &["warning: ", "a run fails unless"]);
        apply(cli, &text, &[], 2);
    }
}
