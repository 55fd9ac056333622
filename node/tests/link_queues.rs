//! Share groups across links to Kafka and to a mirror. The tests use the topic `t` and the group `g`.

use crate::common::Node;
use crate::common::linked::{LINK, Side, eventually, on_two_clusters, on_two_clusters_with};
use crate::common::transactional::Transactional;
use crate::link_catalog::{await_setting, wire};
use crate::secured::add_rules;
use bytes::Bytes;
use kafka_protocol::error::ResponseError::InvalidTimestamp;
use kafka_protocol::messages::{GroupId, ShareGroupHeartbeatRequest};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::links::{Cutover, Links, Switch};
use strandline_client::queue::{LockedRecord, Outcome, ReceiveOptions};
use strandline_client::{Admin, Client, Io, TopicPartition};
use strandline_kafka::acl::{ALL, DENY, GROUP, LITERAL, rule};
use strandline_kafka::requests::{text, topic_name};
use strandline_metadata::configs::DEAD_LETTERS_ENABLE;
use strandline_metadata::share::{OpenState, SharePosition};
use strandline_metadata::transactions::TransactionFlow;
use strandline_record::{BatchBuilder, DELIVER_AT, Offset, RecordHeader};
use strandline_testbed::{net, wall_clock_ms};
use strandline_wire::v1::{self, LinkTopicState};
use tokio::time::sleep;

const ROUNDS: Duration = Duration::from_secs(4);
const LIMIT: &str = "share.delivery.count.limit";
const ORDERING: &str = "share.ordering";
const LATEST: (&str, &str) = ("share.auto.offset.reset", "latest");

/// The SDK at one of the clusters.
struct Sdk {
    client: Client,
    admin: Admin,
    links: Links,
}

impl Sdk {
    fn at(side: &Side) -> Sdk {
        let client = Client::builder()
            .bootstrap(side.nodes.iter().map(Node::grpc).collect::<Vec<_>>().join(","))
            .connector(Arc::new(|address| {
                Box::pin(async move { Ok(Box::new(net::connect(&address)?) as Box<dyn Io>) })
            }))
            .clock(Arc::new(wall_clock_ms))
            .seed(1)
            .build()
            .unwrap();
        Sdk { admin: client.admin(), links: client.admin().links(), client }
    }

    async fn receive(&self, max: usize) -> Vec<LockedRecord> {
        let options = ReceiveOptions::default().max_records(max).max_wait(Duration::from_secs(2));
        self.client.receive("t", "g", options).await.unwrap()
    }

    /// Gives the next records these outcomes, and returns their offsets.
    async fn work(&self, outcomes: &[Outcome]) -> Vec<i64> {
        let mut offsets = Vec::new();
        for outcome in outcomes {
            let Some(job) = self.receive(1).await.pop() else { break };
            self.client.acknowledge("t", "g", vec![(job.receipt, outcome.clone())]).await.remove(0).unwrap();
            offsets.push(job.record.offset);
        }
        offsets
    }

    async fn accept(&self, max: usize) -> Vec<i64> {
        self.work(&vec![Outcome::Accept; max]).await
    }

    async fn position(&self) -> Option<SharePosition> {
        let all = self.admin.export_queue("g").await.ok()?;
        Some(SharePosition::decode(all.get(&TopicPartition::new("t", 0))?).unwrap())
    }

    async fn start(&self) -> Option<i64> {
        Some(self.position().await?.start_offset().0)
    }

    async fn reset(&self, offset: i64) {
        self.admin.reset_queue("g", [(TopicPartition::new("t", 0), offset)].into()).await.unwrap();
    }

    async fn set(&self, configs: &[(&str, &str)]) {
        let set = configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        self.admin.alter_group_configs("g", set, Vec::new()).await.unwrap();
    }

    /// The value that is set; empty without one.
    async fn setting(&self, key: &str) -> String {
        let mut all = self.admin.list_group_configs().await.unwrap();
        all.remove("g").unwrap_or_default().remove(key).unwrap_or_default()
    }

    async fn lacks(&self) -> String {
        let lacks = self.links.compare(LINK, &[], Duration::ZERO, |_| true).await.unwrap();
        lacks.into_iter().map(|lack| lack.message).collect()
    }
}

async fn until<T: PartialEq<E> + Debug, E>(expected: E, read: impl AsyncFn() -> T) {
    eventually(async || {
        let found = read().await;
        if found == expected { Ok(()) } else { Err(found) }
    })
    .await;
}

/// Creates the remote topic, with six jobs in its first partition.
async fn jobs(local: &Side, remote: &Side) -> (Sdk, Sdk) {
    remote.create_topic("t", 2, &[("retention.ms", "-1"), ("delivery.delay.max.ms", "3600000")]).await;
    remote.write("t", 0, &["job"; 6]).await;
    (Sdk::at(local), Sdk::at(remote))
}

async fn await_copy(local: &Side) {
    local.await_partitions("t", |it| it.joined && (it.partition > 0 || it.high_watermark >= 6)).await;
}

async fn migrate(local: &Side, remote: &Side) {
    local.start_link(remote.as_source()).await;
    await_copy(local).await;
}

async fn cut_over(local: &Side) {
    let mut options = Cutover::default();
    options.quiet = Some(Duration::ZERO);
    Sdk::at(local).links.cutover(LINK, &options).await.unwrap();
    local.await_state("t", LinkTopicState::Open).await;
}

async fn mirror(local: &Side, remote: &Side) {
    for (side, other, is_primary) in [(remote, local, true), (local, remote, false)] {
        let settings = v1::LinkSettings { kind: v1::LinkKind::Strandline.into(), ..other.as_source() };
        let request = v1::StartLinkRequest { settings: Some(settings), is_primary, ..Default::default() };
        assert_eq!(side.links().await.start_link(request).await.unwrap().into_inner().error, None);
    }
    await_copy(local).await;
}

/// Joins with epoch 0, or leaves with -1. Returns the error code.
async fn heartbeat(side: &Side, epoch: i32) -> i16 {
    let request = ShareGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text("g")))
        .with_member_id(text("worker"))
        .with_member_epoch(epoch)
        .with_subscribed_topic_names(Some(vec![topic_name("t")]));
    wire(side).await.ask(1, &request).await.error_code
}

fn later() -> Outcome {
    Outcome::ReleaseAfter(Duration::from_secs(60))
}

#[test]
fn settings_and_start_offsets_follow_from_kafka_and_back() {
    on_two_clusters(3, 1, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        old.set(&[(LIMIT, "7")]).await;
        new.set(&[(ORDERING, "key")]).await;
        assert_eq!(old.work(&[Outcome::Accept, later(), Outcome::Accept]).await, [0, 1, 2]);
        migrate(local, remote).await;
        until(Some(1), async || new.start().await).await;
        assert_eq!([new.setting(LIMIT).await, new.setting(ORDERING).await], ["7", "key"]);
        old.set(&[(LIMIT, "8")]).await;
        cut_over(local).await;
        assert_eq!(new.setting(LIMIT).await, "8");

        local.write("t", 0, &["job"; 2]).await;
        assert_eq!(
            new.accept(6).await,
            [1, 2, 3, 4, 5, 6],
            "the finished record above the start comes again"
        );
        new.set(&[(LIMIT, "9")]).await;
        until(Some(7), async || old.start().await).await;
        until("9", async || old.setting(LIMIT).await).await;
        assert_eq!(old.setting(ORDERING).await, "");

        local.create_topic("dlq.t", 1, &[(DEAD_LETTERS_ENABLE, "true")]).await;
        local.await_state("dlq.t", LinkTopicState::Open).await;
        await_setting(remote, "dlq.t", DEAD_LETTERS_ENABLE, "true").await;

        new.links.back(LINK, &[]).await.unwrap();
        local.await_state("t", LinkTopicState::Copying).await;
        until("", async || new.lacks().await).await;
        assert_eq!(old.accept(9).await, [7]);
        until(Some(8), async || new.start().await).await;
        old.reset(2).await;
        until(Some(2), async || new.start().await).await;
        old.admin.delete_queue("g").await.unwrap();
        until(None, async || new.start().await).await;
    });
}

#[test]
fn the_first_worker_on_a_copy_fetches_its_progress_and_skips_nothing() {
    for is_member in [false, true] {
        on_two_clusters(1, 1, async |local, remote| {
            let (new, old) = jobs(local, remote).await;
            migrate(local, remote).await;
            new.links.pause(LINK).await.unwrap();
            sleep(ROUNDS).await;
            assert_eq!(old.accept(2).await, [0, 1]);
            old.set(&[LATEST]).await;
            assert!(new.lacks().await.contains("share group 'g'"));
            if is_member {
                assert_eq!([heartbeat(local, 0).await, heartbeat(local, -1).await], [0, 0]);
            }
            assert_eq!(new.accept(2).await, [2, 3]);
            assert!(new.lacks().await.contains("starts at offset 4 in t-0 only on this cluster"));
            new.links.resume(LINK).await.unwrap();
            new.links.return_group(LINK, "g").await.unwrap();
            assert_eq!(old.accept(9).await, [4, 5]);
        });
    }
}

#[test]
fn a_start_offset_that_arrives_after_the_workers_keeps_their_locks_and_results() {
    on_two_clusters(1, 3, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        assert_eq!(old.accept(1).await, [0]);
        migrate(local, remote).await;
        until(Some(1), async || new.start().await).await;
        new.links.pause(LINK).await.unwrap();
        sleep(ROUNDS).await;
        assert_eq!(new.accept(2).await, [1, 2]);

        assert_eq!(old.work(&[later()]).await, [1]);
        let held = old.receive(2).await;
        assert_eq!(Vec::from_iter(held.iter().map(|job| job.record.offset)), [2, 3]);
        assert_eq!(old.accept(1).await, [4]);
        new.links.resume(LINK).await.unwrap();
        until(true, async || old.start().await > Some(1)).await;

        assert_eq!(old.accept(9).await, [5], "neither a locked nor an accepted job comes again");
        assert_eq!(old.start().await, Some(2), "a locked job stays with its worker");
        let decisions: Vec<_> = held.into_iter().map(|job| (job.receipt, Outcome::Accept)).collect();
        for result in old.client.acknowledge("t", "g", decisions).await {
            result.unwrap();
        }
        assert_eq!(old.start().await, Some(6));
    });
}

#[test]
fn after_a_cutover_a_reset_lasts_and_never_makes_kafka_skip_records() {
    on_two_clusters(1, 1, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        old.accept(3).await;
        migrate(local, remote).await;
        cut_over(local).await;
        for offset in [1, 5] {
            new.reset(offset).await;
            sleep(ROUNDS).await;
            assert_eq!([new.start().await, old.start().await], [Some(offset), Some(3)]);
        }
        assert!(new.lacks().await.contains("began at offset 5 in t-0"));
        old.reset(5).await;
        assert_eq!(new.lacks().await, "");
    });
}

#[test]
fn members_in_kafka_keep_start_offsets_out_and_the_link_from_finishing() {
    on_two_clusters(1, 1, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        old.accept(1).await;
        migrate(local, remote).await;
        cut_over(local).await;
        assert_eq!(heartbeat(remote, 0).await, 0);
        let refusal = new.links.finish(LINK, false).await.unwrap_err().to_string();
        assert!(refusal.contains("share group 'g' still has members"), "{refusal}");
        new.accept(2).await;
        local.await_status(|status| format!("{status:?}").contains("stop it on one of them")).await;
        assert_eq!(heartbeat(remote, -1).await, 0);
        until(Some(3), async || old.start().await).await;
        new.links.finish(LINK, false).await.unwrap();
    });
}

#[test]
fn the_check_only_remarks_on_share_groups_unless_they_cannot_be_read() {
    let with_rules = |node: &mut Node| {
        (node.config.authorizer_enable, node.config.allow_everyone_if_no_acl_found) = (true, true);
    };
    on_two_clusters_with(1, 1, with_rules, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        old.accept(1).await;
        let findings = async || {
            let request = v1::CheckLinkRequest { settings: Some(remote.as_source()) };
            local.links().await.check_link(request).await.unwrap().into_inner().check.unwrap().findings
        };
        let found = findings().await;
        assert!(found.iter().all(|one| !one.blocks), "{found:?}");
        assert!(
            found.iter().any(|one| one.message.contains("Kafka ignores delays, order per key and backoff"))
        );
        let mut wire = wire(remote).await;
        let denial = rule("*", GROUP, LITERAL, "g", ALL, DENY);
        add_rules(&mut wire, vec![denial]).await;
        assert!(
            findings()
                .await
                .iter()
                .any(|one| one.blocks && one.message.contains("DescribeConfigs on group g"))
        );
        migrate(local, remote).await;
        assert!(new.lacks().await.contains("share group 'g' cannot be compared"));
        let refusal = new.links.cutover(LINK, &Cutover::default()).await.unwrap_err().to_string();
        assert!(refusal.contains("jobs could be skipped: share group 'g' cannot be compared"), "{refusal}");
    });
}

#[test]
fn a_queue_continues_after_a_switch_with_its_counts_backoff_and_delays() {
    on_two_clusters(3, 1, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        let due_ms = wall_clock_ms() + 60_000;
        for (time, outcome) in [(due_ms / 1000, Err(InvalidTimestamp)), (due_ms, Ok(6))] {
            let mut delayed = BatchBuilder::default();
            let header = RecordHeader::new(DELIVER_AT, Some(time.to_string().into()));
            delayed.append(wall_clock_ms(), None, None, &[header]);
            assert_eq!(remote.try_produce("t", 0, &delayed.build()).await, outcome);
        }
        remote.write("t", 0, &["job"; 2]).await;
        mirror(local, remote).await;
        assert_eq!(old.work(&[later()]).await, [0]);
        assert_eq!(old.accept(6).await, [1, 2, 3, 4, 5, 7]);
        old.set(&[(LIMIT, "7")]).await;
        new.links.switch(&old.links, LINK, &Switch::default()).await.unwrap();

        assert_eq!(new.setting(LIMIT).await, "7");
        assert_eq!(new.accept(9).await, [8]);
        sleep(Duration::from_secs(60)).await;
        let rest = new.receive(9).await;
        assert_eq!(
            Vec::from_iter(rest.iter().map(|job| (job.record.offset, job.deliveries))),
            [(0, 2), (6, 1)]
        );
        // The former primary follows now, also backwards.
        new.reset(3).await;
        let keys = new.admin.list_group_configs().await.unwrap()["g"].keys().cloned().collect();
        new.admin.alter_group_configs("g", BTreeMap::new(), keys).await.unwrap();
        until(new.position().await, async || old.position().await).await;
        until("", async || old.setting(LIMIT).await).await;
    });
}

#[test]
fn a_mirror_gets_progress_only_after_the_records_that_were_written_before() {
    on_two_clusters(1, 1, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        mirror(local, remote).await;
        let mut holder = Transactional::new(remote.node(), "holder", TransactionFlow::Implicit).await;
        holder.write(1, "result").await;
        assert_eq!(old.accept(4).await, [0, 1, 2, 3]);
        local
            .await_status(|status| format!("{status:?}").contains("until the copy of t-1 has the records"))
            .await;
        assert_eq!(new.start().await, Some(0));
        assert!(new.lacks().await.contains("share group 'g' has other progress in t-0"));
        holder.end(true).await;
        until(Some(4), async || new.start().await).await;
        until("", async || new.lacks().await).await;
    });
}

#[test]
fn a_rejoining_primary_loses_the_progress_of_its_lost_records() {
    on_two_clusters(1, 1, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        mirror(local, remote).await;
        new.links.promote(LINK, &[]).await.unwrap();
        remote.write("t", 0, &["lost"; 2]).await;
        assert_eq!(old.accept(9).await.len(), 8);
        local.write("t", 0, &["new"; 3]).await;
        old.links.rejoin(&new.links, LINK, &[]).await.unwrap();
        until(local.records("t", 0).await, async || remote.records("t", 0).await).await;
        assert_eq!(old.accept(9).await, [6, 7, 8]);
    });
}

#[test]
fn a_copy_can_be_consumed_and_its_letters_wait_until_their_topic_opens() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic("dlq.t", 1, &[(DEAD_LETTERS_ENABLE, "true")]).await;
        let (new, old) = jobs(local, remote).await;
        old.set(&[("errors.deadletterqueue.topic.name", "dlq.t")]).await;
        old.accept(1).await;
        mirror(local, remote).await;
        until(Some(1), async || new.start().await).await;
        assert_eq!(new.work(&[Outcome::Reject("bad".into()), Outcome::Accept]).await, [1, 2]);
        sleep(ROUNDS).await;
        assert_eq!((new.start().await, local.records("dlq.t", 0).await.len()), (Some(1), 0));
        new.links.switch(&old.links, LINK, &Switch::default()).await.unwrap();
        until(Some(3), async || new.start().await).await;
        assert_eq!(local.records("dlq.t", 0).await.len(), 1);
    });
}

#[test]
fn a_busy_queue_does_not_hold_up_a_switch() {
    on_two_clusters(1, 1, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        remote.write("t", 0, &["job"; 2000]).await;
        mirror(local, remote).await;
        let mut accepted = 0;
        let options = Switch::default();
        let working = async {
            while !old.accept(1).await.is_empty() {
                accepted += 1;
                sleep(Duration::from_millis(20)).await;
            }
        };
        let switching = async {
            sleep(ROUNDS).await;
            new.links.switch(&old.links, LINK, &options).await
        };
        tokio::select! {
            biased;
            () = working => panic!("the switch has waited for the last job"),
            switched = switching => drop(switched.unwrap()),
        }
        let start = new.start().await.unwrap();
        assert!((accepted / 2..=accepted + 1).contains(&start), "{start} of {accepted}");
    });
}

#[test]
fn a_mirror_reads_large_progress_in_pages() {
    on_two_clusters(1, 1, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        remote.write("t", 0, &vec![""; 12_000]).await;
        let mut position = SharePosition::at(Offset(0));
        position.cursor.next = Offset(12_000);
        position.open = (0..6000).map(|n| (Offset(2 * n)..Offset(2 * n + 1), OpenState::default())).collect();
        let progress = BTreeMap::from([(TopicPartition::new("t", 0), Bytes::from(position.encode()))]);
        for group in ["e", "f", "g"] {
            old.admin.import_queue(group, progress.clone()).await.unwrap();
        }
        mirror(local, remote).await;
        for group in ["e", "f", "g"] {
            until(true, async || new.admin.export_queue(group).await.is_ok_and(|found| found == progress))
                .await;
        }
    });
}

#[test]
fn a_dead_member_in_the_mirror_holds_up_a_switch_that_would_repeat_jobs() {
    on_two_clusters(1, 1, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        old.accept(2).await;
        mirror(local, remote).await;
        until(Some(2), async || new.start().await).await;
        assert_eq!(heartbeat(local, 0).await, 0);
        assert_eq!(old.accept(2).await, [2, 3]);
        let mut options = Switch::default();
        options.timeout = Duration::from_secs(10);
        let refusal = new.links.switch(&old.links, LINK, &options).await.unwrap_err().to_string();
        assert!(refusal.contains("share group 'g'"), "{refusal}");
        assert_eq!(heartbeat(local, -1).await, 0);
        new.links.switch(&old.links, LINK, &Switch::default()).await.unwrap();
        assert_eq!(new.accept(9).await, [4, 5]);
    });
}

#[test]
fn a_mirror_that_has_read_further_gets_the_results_of_the_primary() {
    on_two_clusters(1, 1, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        old.accept(1).await;
        mirror(local, remote).await;
        until(Some(1), async || new.start().await).await;
        assert_eq!(new.work(&[later(), later(), Outcome::Accept]).await, [1, 2, 3]);
        assert_eq!(old.work(&[later(), Outcome::Accept]).await, [1, 2]);
        new.links.switch(&old.links, LINK, &Switch::default()).await.unwrap();
        sleep(Duration::from_secs(61)).await;
        let rest = new.accept(9).await;
        assert!(rest.contains(&1) && !rest.contains(&2), "{rest:?}");
    });
}

#[test]
fn a_reset_in_the_primary_replaces_the_work_in_a_mirror_and_is_reported_until_then() {
    on_two_clusters(1, 1, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        old.accept(2).await;
        mirror(local, remote).await;
        until(Some(2), async || new.start().await).await;
        assert_eq!(new.accept(2).await, [2, 3]);
        assert_eq!((new.lacks().await, new.start().await), (String::new(), Some(4)));
        old.reset(0).await;
        until(Some(0), async || new.start().await).await;

        // This reset leaves the primary's position as it is.
        assert_eq!(new.accept(3).await, [0, 1, 2]);
        assert_eq!(heartbeat(local, 0).await, 0);
        old.reset(0).await;
        assert!(new.lacks().await.contains("does not get the primary's progress in t-0"));
        new.links.pause(LINK).await.unwrap();
        sleep(ROUNDS).await;
        assert_eq!(heartbeat(local, -1).await, 0);
        assert!(new.lacks().await.contains("has other progress in t-0"));
        new.links.resume(LINK).await.unwrap();
        new.links.switch(&old.links, LINK, &Switch::default()).await.unwrap();
        assert_eq!(new.accept(9).await, [0, 1, 2, 3, 4, 5]);
    });
}

#[test]
fn a_cutover_neither_begins_nor_ends_while_a_group_could_skip_jobs() {
    on_two_clusters(1, 1, async |local, remote| {
        let (new, old) = jobs(local, remote).await;
        old.accept(1).await;
        migrate(local, remote).await;
        until(Some(1), async || new.start().await).await;
        new.reset(4).await;
        let refusal = new.links.cutover(LINK, &Cutover::default()).await.unwrap_err().to_string();
        assert!(refusal.contains("share group 'g' began at offset 4 in t-0"), "{refusal}");
        local.await_state("t", LinkTopicState::Copying).await;

        new.reset(1).await;
        new.links.cutover(LINK, &Cutover::default()).await.unwrap();
        new.reset(4).await;
        local
            .await_status(|status| format!("{status:?}").contains("cannot open: jobs could be skipped"))
            .await;
        local.await_state("t", LinkTopicState::Closing).await;
        new.reset(1).await;
        local.await_state("t", LinkTopicState::Open).await;
        assert_eq!(new.accept(9).await, [1, 2, 3, 4, 5]);
    });
}
