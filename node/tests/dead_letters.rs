//! Dead letters, and the state of queues as operators see it. `ops/cli/tests/queue.rs` reads the audit log.

use crate::common::linked::{eventually, on_two_clusters};
use crate::common::{self, Node, steady_cluster};
use std::sync::Arc;
use std::time::Duration;
use strandline_client::queue::{Outcome, QueueStatus, ReceiveOptions};
use strandline_client::{
    Client, ConsumerRecord, ErrorCode, Io, NewTopic, OffsetSpec, ReadOptions, Record, TopicPartition,
};
use strandline_testbed::{block_on, net, wall_clock_ms};
use strandline_wire::v1;

const JOBS: &str = "jobs";
const GROUP: &str = "workers";
const LETTERS: &str = "dlq.workers";
const NAME: &str = "errors.deadletterqueue.topic.name";
const COPY: &str = "errors.deadletterqueue.copy.record.enable";
const ENABLED: (&str, &str) = ("errors.deadletterqueue.group.enable", "true");
const BY_ID: (&str, &str) = ("dedup.key", "header:__dlq.errors.id");

/// A client of a cluster with the topic [`JOBS`], whose group copies its dead records to [`LETTERS`].
struct User {
    client: Client,
    replicas: i32,
}

fn on_nodes(mut nodes: Vec<Node>, partitions: i32, test: impl AsyncFnOnce(&User, &mut [Node])) {
    nodes.iter_mut().for_each(Node::start);
    block_on(async { test(&User::of(&nodes, partitions).await, &mut nodes).await });
}

impl User {
    async fn of(nodes: &[Node], partitions: i32) -> User {
        common::client(&nodes[0], nodes.len()).await;
        let builder = Client::builder()
            .bootstrap(nodes.iter().map(Node::grpc).collect::<Vec<_>>().join(","))
            .connector(Arc::new(|address| {
                Box::pin(async move { Ok(Box::new(net::connect(&address)?) as Box<dyn Io>) })
            }));
        let client = builder.clock(Arc::new(wall_clock_ms)).seed(1).build().unwrap();
        let user = User { client, replicas: nodes.len() as i32 };
        eventually(async || user.set(GROUP, NAME, LETTERS).await).await;
        user.set(GROUP, COPY, "true").await.unwrap();
        user.create(JOBS, partitions, &[]).await;
        user
    }

    async fn set(&self, group: &str, key: &str, value: &str) -> strandline_client::Result<()> {
        self.client.admin().alter_group_configs(group, [(key.into(), value.into())].into(), Vec::new()).await
    }

    async fn create(&self, name: &str, partitions: i32, configs: &[(&str, &str)]) {
        let topic = NewTopic::new(name).partitions(partitions).replication_factor(self.replicas);
        let topic = configs.iter().fold(topic, |topic, (key, value)| topic.config(*key, *value));
        self.client.admin().create_topic(topic).await.unwrap();
    }

    async fn alter_letters(&self, (key, value): (&str, &str)) {
        let set = vec![(key.to_owned(), value.to_owned())];
        self.client.admin().alter_topic(LETTERS, set, Vec::<String>::new()).await.unwrap();
    }

    async fn send(&self, records: impl IntoIterator<Item = Record>) {
        let producer = self.client.producer().build().unwrap();
        let mut handles = Vec::new();
        for record in records {
            handles.push(producer.send(record).await.unwrap());
        }
        for handle in handles {
            handle.await.unwrap();
        }
    }

    /// Receives `count` records of a topic, and gives them all this outcome.
    async fn settle(&self, topic: &str, count: usize, outcome: Outcome) {
        let mut outcomes = Vec::new();
        while outcomes.len() < count {
            let options = ReceiveOptions::default().max_records(count - outcomes.len());
            let records =
                self.client.receive(topic, GROUP, options.max_wait(Duration::from_secs(20))).await.unwrap();
            assert!(!records.is_empty(), "only {} of {count} records came", outcomes.len());
            outcomes.extend(records.into_iter().map(|locked| (locked.receipt, outcome.clone())));
        }
        self.client.acknowledge(topic, GROUP, outcomes).await.into_iter().for_each(Result::unwrap);
    }

    async fn reject(&self, count: usize) {
        self.settle(JOBS, count, Outcome::Reject("no such address".into())).await;
    }

    /// Waits until the leader of each partition reports a status that meets the condition.
    async fn await_status(&self, condition: impl Fn(&QueueStatus) -> bool) {
        eventually(async || {
            let partitions = self.client.admin().describe_queue(GROUP).await.unwrap().partitions;
            let holds = partitions.iter().all(|it| it.status.as_ref().is_some_and(&condition));
            (holds && !partitions.is_empty()).then_some(()).ok_or(partitions)
        })
        .await;
    }

    async fn await_problem(&self, says: &str) {
        let says_so = |problem: &String| problem.contains(says);
        self.await_status(|it| it.dead > 0 && it.letters_problem.as_ref().is_some_and(says_so)).await;
    }

    /// Waits until all records are finished, and returns the letters in a partition.
    async fn letters(&self, partition: i32) -> Vec<ConsumerRecord> {
        self.await_status(|status| status.lag == 0 && status.letters_problem.is_none()).await;
        let tp = TopicPartition::new(LETTERS, partition);
        self.client.read(&tp, OffsetSpec::Earliest, ReadOptions::default()).await.unwrap().records
    }

    /// Returns the index of the node that leads a partition.
    async fn leader(&self, topic: &str, partition: usize) -> usize {
        self.client.admin().describe_topic(topic).await.unwrap().partitions[partition].leader.unwrap()
            as usize
            - 1
    }

    async fn finding(&self, kind: &str) -> Option<String> {
        let findings = self.client.admin().diagnose().await.unwrap().findings;
        findings.into_iter().find(|finding| finding.kind.name == kind).map(|finding| finding.what)
    }
}

fn job(value: impl Into<String>) -> Record {
    Record::to(JOBS).key("k").value(value.into())
}

fn header<'a>(letter: &'a ConsumerRecord, name: &str) -> Option<&'a str> {
    let found = letter.headers.iter().find(|header| header.key == format!("__dlq.errors.{name}"))?;
    std::str::from_utf8(found.value.as_deref()?).ok()
}

fn values(letters: &[ConsumerRecord]) -> Vec<&str> {
    letters.iter().map(|letter| letter.value_str().map_or("none", Result::unwrap)).collect()
}

#[test]
fn letters_reach_local_and_remote_leaders_with_headers_and_a_copy() {
    on_nodes(steady_cluster(3, 1), 6, async |user, _| {
        user.create(LETTERS, 1, &[ENABLED, BY_ID]).await;
        let old = |n: i32| job(n.to_string()).partition(n).timestamp_ms(wall_clock_ms() - 60_000);
        // All have the id of an earlier letter, which must not make theirs duplicates.
        user.send((0..6).map(|n| old(n).header("trace", "t").header("__dlq.errors.id", "same"))).await;
        let began_ms = wall_clock_ms();
        user.reject(6).await;
        let letters = user.letters(0).await;
        let mut local = Vec::new();
        assert_eq!(letters.len(), 6);
        for source in 0..6_usize {
            let number = source.to_string();
            let letter = letters.iter().find(|letter| letter.value_str() == Some(Ok(&number))).unwrap();
            let names = ["topic", "partition", "offset", "group", "delivery.count", "message"];
            let expected = [JOBS, &number, "0", GROUP, "1", "no such address"];
            assert_eq!(names.map(|name| header(letter, name)), expected.map(Some));
            assert_eq!((letter.key_str(), letter.headers.len()), (Some(Ok("k")), 8));
            assert!(letter.headers[0].key == "trace" && letter.timestamp_ms >= began_ms, "{letter:?}");
            local.push(user.leader(JOBS, source).await == user.leader(LETTERS, 0).await);
        }
        assert!(local.contains(&true) && local.contains(&false), "{local:?}");
    });
}

#[test]
fn a_letter_goes_to_the_partition_of_its_record_modulo_the_count() {
    on_nodes(steady_cluster(1, 10), 4, async |user, _| {
        user.create(LETTERS, 2, &[ENABLED]).await;
        user.send([job("two").partition(2), job("three").partition(3)]).await;
        user.reject(2).await;
        assert_eq!(values(&user.letters(0).await), ["two"]);
        assert_eq!(values(&user.letters(1).await), ["three"]);
    });
}

#[test]
fn the_last_delivery_ends_in_a_letter_and_a_reset_allows_another_one() {
    on_nodes(steady_cluster(1, 2), 1, async |user, _| {
        user.create(LETTERS, 1, &[ENABLED, BY_ID]).await;
        user.set(GROUP, COPY, "false").await.unwrap();
        user.send([job("secret").header("trace", "t")]).await;
        for _ in 0..5 {
            user.settle(JOBS, 1, Outcome::Release).await;
        }
        let letter = &user.letters(0).await[0];
        assert_eq!((header(letter, "delivery.count"), &letter.key, &letter.value), (Some("5"), &None, &None));
        assert!(letter.headers.iter().all(|header| header.key.starts_with(b"__dlq.errors.")));

        user.client.admin().reset_queue(GROUP, [(TopicPartition::new(JOBS, 0), 0)].into()).await.unwrap();
        user.reject(1).await;
        assert_eq!(user.letters(0).await.len(), 2);
        user.settle(LETTERS, 2, Outcome::Reject("again".into())).await;
        assert_eq!(user.letters(0).await.len(), 2, "a dead letter gets no letter");
    });
}

#[test]
fn letters_wait_for_a_topic_that_keeps_them_and_the_doctor_says_why() {
    on_nodes(steady_cluster(1, 3), 1, async |user, nodes| {
        let refused = user.set(GROUP, NAME, "letters").await.unwrap_err();
        assert_eq!(refused.code(), Some(ErrorCode::InvalidConfig), "{refused}");
        user.send(["a", "b", "c"].map(job)).await;
        user.reject(3).await;
        user.await_problem("topic dlq.workers does not exist").await;
        let what = user.finding("dead-letters-wait").await.unwrap();
        assert!(what.contains("3 dead records") && what.contains("`strandline topic create"), "{what}");

        nodes[0].power_loss();
        nodes[0].start();
        common::client(&nodes[0], 1).await;
        user.client.admin().delete_records(&TopicPartition::new(JOBS, 0), Some(1)).await.unwrap();
        user.create(LETTERS, 1, &[("dedup.key", "key")]).await;
        user.await_problem("takes no dead letters").await;
        user.alter_letters(ENABLED).await;
        user.await_problem("because of its dedup.key").await;
        user.alter_letters(BY_ID).await;
        let letters = user.letters(0).await;
        assert_eq!(values(&letters), ["none", "b", "c"]);
        assert_eq!(header(&letters[0], "no.copy"), Some("the record was deleted"));
        assert_eq!(user.finding("dead-letters-wait").await, None);
    });
}

#[test]
fn only_a_letter_that_exceeds_the_limit_of_its_leader_loses_its_copy() {
    on_nodes(steady_cluster(3, 4), 3, async |user, nodes| {
        let admin = user.client.admin();
        let roomy = vec![("max.message.bytes".to_owned(), "100000".to_owned())];
        admin.alter_topic(JOBS, roomy, Vec::<String>::new()).await.unwrap();
        admin.create_topic(NewTopic::new(LETTERS).partitions(1).replication_factor(1)).await.unwrap();
        user.alter_letters(ENABLED).await;
        // The other nodes do not know this limit.
        let strict = &mut nodes[user.leader(LETTERS, 0).await];
        strict.kill();
        strandline_node::config::key("message.max.bytes").unwrap().set(&mut strict.config, "2000").unwrap();
        strict.start();
        common::client(strict, 3).await;

        let sizes = [1000, 1000, 5000, 1000];
        user.send((0..3).flat_map(|n| sizes.map(|size| job("x".repeat(size)).partition(n)))).await;
        user.reject(12).await;
        let letters = user.letters(0).await;
        assert_eq!(letters.len(), 12);
        for letter in &letters {
            let is_large = header(letter, "offset") == Some("2");
            let says_so = header(letter, "no.copy").is_some_and(|why| why.ends_with("bytes is 2000"));
            assert_eq!((letter.value.is_none(), says_so), (is_large, is_large), "{letter:?}");
        }
    });
}

#[test]
fn letters_skip_the_check_of_schema_ids() {
    on_nodes(steady_cluster(1, 5), 1, async |user, _| {
        user.create(LETTERS, 1, &[ENABLED, ("confluent.value.schema.validation", "true")]).await;
        let producer = user.client.producer().build().unwrap();
        let refused = producer.send(Record::to(LETTERS).value("plain")).await.unwrap().await.unwrap_err();
        assert_eq!(refused.code(), Some(ErrorCode::InvalidRecord));
        user.send([job("plain")]).await;
        user.reject(1).await;
        assert_eq!(values(&user.letters(0).await), ["plain"]);
    });
}

#[test]
fn a_record_stays_open_until_all_replicas_have_its_letter() {
    on_nodes(steady_cluster(3, 6), 1, async |user, nodes| {
        user.create(LETTERS, 1, &[ENABLED, ("min.insync.replicas", "3")]).await;
        user.send([job("a")]).await;
        let down = user.leader(LETTERS, 0).await;
        nodes[down].kill();
        user.reject(1).await;
        user.await_problem("too few replicas are in sync").await;
        nodes[down].start();
        assert_eq!(values(&user.letters(0).await), ["a"]);
    });
}

#[test]
fn a_failover_repeats_a_letter_with_its_id_so_that_dedup_can_drop_it() {
    for (configs, expected) in [(&[ENABLED][..], 2), (&[ENABLED, BY_ID], 1)] {
        on_nodes(steady_cluster(5, 7), 5, async |user, nodes| {
            user.create(LETTERS, 1, configs).await;
            let controller =
                user.client.admin().cluster_status().await.unwrap().raft_leader.unwrap() as usize - 1;
            let needed = [controller, user.leader(LETTERS, 0).await];
            let mut others = Vec::new();
            for partition in 0..5 {
                others.push((partition as i32, user.leader(JOBS, partition).await));
            }
            others.retain(|(_, node)| !needed.contains(node));
            user.send([job("a").partition(others[0].0)]).await;
            let job = user.client.queue(JOBS, GROUP).await.unwrap().next().await.unwrap().unwrap();
            // A follower delays the response for the letter until its sender is dead.
            nodes[others[1].1].hang(Duration::from_millis(800));
            job.reject("broken").await.unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;
            nodes[others[0].1].kill();
            let letters = user.letters(0).await;
            assert_eq!(values(&letters), vec!["a"; expected]);
            assert_eq!(header(&letters[0], "id"), header(&letters[expected - 1], "id"));
        });
    }
}

#[test]
fn letters_for_a_topic_that_is_a_copy_wait_for_the_cutover() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic(LETTERS, 1, &[ENABLED]).await;
        remote.write(LETTERS, 0, &["old"]).await;
        local.start_link(remote.as_source()).await;
        local.await_records(LETTERS, 0, &[(0, "old")]).await;
        let user = User::of(&local.nodes, 1).await;
        user.send([job("new")]).await;
        user.reject(1).await;
        user.await_problem("is a read-only copy").await;
        let cutover = v1::CutoverRequest { quiet_ms: Some(0), ..Default::default() };
        assert_eq!(local.links().await.cutover(cutover).await.unwrap().into_inner().error, None);
        assert_eq!(values(&user.letters(0).await), ["old", "new"]);
    });
}

#[test]
fn the_status_of_a_partition_without_a_leader_is_unknown_and_the_others_are_known() {
    on_nodes(steady_cluster(3, 8), 1, async |user, nodes| {
        let admin = user.client.admin();
        admin.create_topic(NewTopic::new("single").partitions(3).replication_factor(1)).await.unwrap();
        user.send([0, 1, 1, 2].map(|n| Record::to("single").partition(n).value("a"))).await;
        admin
            .reset_queue(GROUP, (0..3).map(|n| (TopicPartition::new("single", n), 0)).collect())
            .await
            .unwrap();
        let lags = async || {
            let partitions = admin.describe_queue(GROUP).await.unwrap().partitions;
            partitions.into_iter().map(|it| Some(it.status?.lag)).collect::<Vec<_>>()
        };
        assert_eq!(lags().await, [Some(1), Some(2), Some(1)]);
        nodes[user.leader("single", 2).await].kill();
        assert_eq!(lags().await, [Some(1), Some(2), None]);
    });
}

#[test]
fn the_doctor_names_the_offset_that_blocks_a_queue() {
    on_nodes(steady_cluster(1, 9), 1, async |user, _| {
        user.set(GROUP, "share.ordering", "key").await.unwrap();
        user.send(vec![job("a"); 10_010]).await;
        user.settle(JOBS, 1, Outcome::Accept).await;
        user.settle(JOBS, 1, Outcome::ReleaseAfter(Duration::from_secs(600))).await;
        user.await_status(|status| status.blocking_offset == Some(1)).await;
        let what = user.finding("queue-blocked").await.unwrap();
        assert!(what.contains("offset 1 of jobs-0"), "{what}");
    });
}

#[test]
fn letters_wait_while_their_topic_is_compacted() {
    on_nodes(steady_cluster(1, 3), 1, async |user, _| {
        user.create(LETTERS, 1, &[ENABLED, ("cleanup.policy", "compact")]).await;
        user.send(["a", "b"].map(job)).await;
        user.reject(2).await;
        user.await_problem("cleanup.policy=delete").await;
        user.alter_letters(("cleanup.policy", "delete")).await;
        assert_eq!(values(&user.letters(0).await), ["a", "b"]);
    });
}
