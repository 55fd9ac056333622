//! The differences and the risks that a plan shows.

use super::{EVERYTHING, apply};
use crate::common::{Dev, SingleNode, assert_says, tempdir};

#[test]
fn a_single_partition_with_too_few_replicas_is_a_difference() {
    let dev = Dev::start(3);
    let cli = &dev.cli();
    let file = "topics: [{name: orders, partitions: 2, replication: 3}]";
    apply(cli, file, &[], 0);
    let fewer = apply(cli, &file.replace('3', "1"), &["--dry-run"], 8);
    assert_says(&fewer, &["replication: 3 → 1", "a lost disk loses its records"]);

    let moved = cli.run(&["topic", "reassign", "orders:1", "--to", "2"]);
    assert!(moved.status.success());
    assert_says(&String::from_utf8_lossy(&moved.stderr), &["lowers the replicas of 1 partition from 3 to 1"]);
    cli.refuses_in_time(&["export"], "", 8, &["topic orders have 1 to 3 replicas"]);
    assert_says(&cli.ok(&["topic", "describe", "orders"]), &["1 to 3"]);
    assert_says(&apply(cli, file, &["--dry-run"], 8), &["replication: 1 to 3 → 3"]);
    assert_says(&apply(cli, file, &[], 0), &["made 1 change"]);
}

#[test]
fn a_shorter_default_needs_yes_and_a_teams_export_leaves_the_defaults_alone() {
    let single = SingleNode::start(&[]);
    let cli = &single.cli;
    apply(cli, "cluster_settings: {log.retention.ms: -1}\ntopics: [shop.ledger]", &[], 0);
    cli.produce_ok(&["shop.ledger"], "a\n");
    assert_says(&cli.ok(&["export"]), &["cluster_settings:\n  log.retention.ms: -1"]);
    let of_team = cli.ok(&["export", "--prefix", "shop."]);
    assert_says(&of_team, &["inherited:\n      retention.ms: -1"]);
    assert!(!of_team.contains("cluster_settings"), "{of_team}");

    let shorter = "cluster_settings: {log.retention.ms: 1d}";
    assert_says(&apply(cli, shorter, &[], 6), &["topic shop.ledger: Records older than 1 day", "--yes"]);
    // A file without the section leaves it alone, even if it owns all names.
    assert_says(&apply(cli, "prefixes: '*'\ntopics: [shop.ledger]", &["--prune"], 0), &["no changes"]);
    apply(cli, shorter, &["--yes"], 0);
    assert_says(&apply(cli, &of_team, &[], 0), &["retention.ms: 86400000 → -1"]);

    // The topic returns to the default of the same file, not to the present one.
    apply(cli, "cluster_settings: {log.retention.ms: -1}", &[], 0);
    let plan = apply(cli, &format!("{shorter}\ntopics: [shop.ledger]"), &[], 6);
    assert_says(&plan, &["alter topic shop.ledger (needs --yes)"]);
}

#[test]
fn a_new_queue_counts_the_jobs_with_which_it_begins() {
    let single = SingleNode::start(&[]);
    let cli = &single.cli;
    let file = "topics: [{name: mail, config: {cleanup.policy: 'compact,delete'}}]\n\
                queues: [{group: old, topics: mail}]";
    assert_says(&apply(cli, file, &[], 0), &["topic mail is compacted"]);
    cli.produce_ok(&["mail", "--key-separator", ":"], "a:1\nb:2\n");
    let renamed = apply(cli, &file.replace("old", "new"), &["--dry-run"], 8);
    assert_says(&renamed, &["Begins with 2 jobs", "that queue old has finished"]);
}

#[test]
fn two_runs_at_once_both_succeed() {
    let single = SingleNode::start(&[]);
    let cli = &single.cli;
    let twice = |text: &str, flags: &[&str]| {
        std::thread::scope(|scope| {
            scope.spawn(|| apply(cli, text, flags, 0));
            apply(cli, text, flags, 0);
        })
    };
    twice(EVERYTHING, &[]);
    twice(&EVERYTHING.replace("partitions: 2", "partitions: 3"), &[]);
    twice("prefixes: [shop., dlq.shop.]", &["--prune", "--yes"]);
}

#[test]
fn dev_starts_with_a_file_whose_topic_has_grown() {
    let files = tempdir().unwrap();
    let file = files.path().join("topics.yaml").display().to_string();
    std::fs::write(&file, "topics: [{name: orders, partitions: 3}]").unwrap();
    let mut dev = Dev::start_with(1, &["--apply", &file]);
    let fewer = "topics: [{name: orders, partitions: 1}, returns]";
    apply(&dev.cli(), fewer, &["--dry-run"], 6);
    assert_says(
        &apply(&dev.cli(), fewer, &["--dry-run", "--allow-more-partitions"], 8),
        &["keeps its 3 partitions"],
    );

    std::fs::write(&file, fewer).unwrap();
    let directory = std::mem::replace(&mut dev.dir, tempdir().unwrap());
    drop(dev);
    let dev = Dev::start_on(directory, 1, &["--apply", &file]);
    assert_says(&dev.ok(&["topic", "list"]), &["returns"]);
}
