//! An operator's decisions about single jobs, and the explanations of held-back ones.

use super::*;
use strandline_client::queue::JobAction::{self, Accept, Reject, Run};
use strandline_metadata::MetadataVersion;

const LETTERS: (&str, &str) = ("errors.deadletterqueue.topic.name", "dlq.t");
const TAKES_LETTERS: (&str, &str) = ("errors.deadletterqueue.group.enable", "true");

impl QueueFixture {
    /// Returns the job's earlier state.
    async fn settle(&self, offset: i64, action: JobAction) -> Result<String> {
        Ok(self.client.admin().settle_job("g", &first_partition(), offset, action).await?.state)
    }

    async fn holds(&self) -> Vec<String> {
        self.status()
            .await
            .holds
            .iter()
            .map(|it| format!("{} {} at {}", it.records, it.cause, it.offset))
            .collect()
    }
}

#[test]
fn each_state_of_an_open_job_has_an_exit() {
    let fixture = QueueFixture::new(3, 1, &[], &[ORDERED, LETTERS]);
    block_on(async {
        fixture.send(["a1", "b1", "a2", "c1", "d1", "e1"].map(|value| record(value).key(&value[..1]))).await;
        let held = fixture.receive(2, SECOND).await;
        fixture.acknowledge(&held[0], Outcome::ReleaseAfter(900 * SECOND)).await.unwrap();
        assert_eq!(fixture.holds().await, ["1 key at 0"]);
        let listed: Vec<_> = fixture.status().await.jobs.into_iter().map(|job| job.state).collect();
        assert_eq!(listed, ["backoff", "locked"]);
        refused(fixture.settle(2, Run).await, Reason::StaleReceipt, "waits for offset 0");
        refused(fixture.settle(6, Accept).await, Reason::StaleReceipt, "below 6");
        refused(fixture.settle(-1, Accept).await, Reason::StaleReceipt, "no job");
        fixture.client.admin().preview_settle_job("g", &first_partition(), 3, Accept).await.unwrap();

        assert_eq!(fixture.settle(0, Run).await.unwrap(), "backoff");
        assert_eq!(fixture.settle(1, Run).await.unwrap(), "locked");
        refused(fixture.acknowledge(&held[1], Outcome::Renew).await, Reason::StaleReceipt, "lock has ended");
        assert_eq!(fixture.settle(5, Reject("no".into())).await.unwrap(), "available");
        assert_eq!(fixture.settle(5, Accept).await.unwrap(), "dead", "the topic for its letter is missing");
        refused(fixture.settle(5, Run).await, Reason::StaleReceipt, "finished");
        assert_eq!(values(&fixture.drain().await), ["a1", "b1", "c1", "d1", "a2"]);
        assert_eq!(fixture.describe().await.start_offset, 6);
    });
}

#[test]
fn a_delayed_job_that_is_settled_early_does_not_come_at_its_time_even_after_a_failover_or_an_import() {
    let mut fixture = QueueFixture::new(3, 1, &[DELAYS], &[]);
    block_on(async {
        let admin = fixture.client.admin();
        let due_ms = wall_clock_ms() + 9000;
        fixture
            .send(["run", "cancelled", "run too", "left"].map(|value| record(value).deliver_at_ms(due_ms)))
            .await;
        fixture.queue().await;
        for (offset, action) in [(0, Run), (1, Accept), (2, Run)] {
            assert_eq!(fixture.settle(offset, action).await.unwrap(), "delayed");
        }
        fixture.kill_leader().await;
        let early = fixture.receive(9, 5 * SECOND).await;
        assert_eq!((values(&early), early[0].deliveries), (vec!["run", "run too"], 1));
        fixture.acknowledge_all(&early, Outcome::Accept).await;
        refused(fixture.settle(1, Run).await, Reason::StaleReceipt, "finished");
        assert_eq!(fixture.status().await.lag, 1);
        admin.import_queue("g", admin.export_queue("g").await.unwrap()).await.unwrap();
        sleep(9 * SECOND).await;
        assert_eq!(values(&fixture.drain().await), ["left"]);
        assert_eq!(fixture.describe().await.start_offset, 4);
    });
}

#[test]
fn open_transactions_and_the_limit_of_locks_are_explained_and_aborted_jobs_are_not_counted() {
    let fixture = QueueFixture::new(1, 1, &[], &[("share.partition.max.record.locks", "100")]);
    block_on(async {
        fixture.queue().await;
        let producer = fixture.client.producer().transactional_id("p").build().unwrap();
        let transaction = producer.begin().await.unwrap();
        transaction.send_with_handle(record("aborted")).await.unwrap().await.unwrap();
        fixture.send((0..110).map(record)).await;
        assert_eq!(fixture.holds().await, ["111 transaction at 0"]);
        transaction.send_with_handle(record("aborted")).await.unwrap().await.unwrap();
        transaction.abort().await.unwrap();
        sleep(SECOND).await;
        assert_eq!(fixture.status().await.available, 110);
        assert_eq!(fixture.receive(200, SECOND).await.len(), 100);
        assert!(fixture.holds().await[0].ends_with("lock-limit at 1"));
    });
}

#[test]
fn a_backoff_beyond_retention_is_reported_and_ends_with_a_letter() {
    let fixture = QueueFixture::new(1, 1, &[("retention.ms", "2000"), ("segment.ms", "500")], &[LETTERS]);
    block_on(async {
        fixture.create("dlq.t", 1, &[TAKES_LETTERS]).await;
        fixture.send([record("a")]).await;
        fixture.acknowledge(&fixture.one().await, Outcome::ReleaseAfter(60 * SECOND)).await.unwrap();
        assert_eq!(fixture.holds().await, ["1 retention at 0"]);
        sleep(6 * SECOND).await;
        assert_eq!((fixture.read("dlq.t").await.len(), fixture.status().await.lag), (1, 0));
    });
}

#[test]
fn a_backlog_without_workers_does_not_expire_even_before_the_upgrade() {
    for version in [MetadataVersion::V12, MetadataVersion::LATEST] {
        let mut nodes = cluster(1, 62);
        nodes[0].metadata_version_max = version;
        nodes[0].config.offsets_retention_minutes = std::num::NonZeroU32::new(1);
        nodes[0].config.offsets_retention_check_interval = SECOND;
        let fixture = QueueFixture::on(nodes, 1, &[], &[]);
        block_on(async {
            fixture.send([record("done")]).await;
            fixture.drain().await;
            fixture.send([record("new")]).await;
            sleep(80 * SECOND).await;
            assert_eq!(values(&fixture.drain().await), ["new"]);
        });
    }
}
