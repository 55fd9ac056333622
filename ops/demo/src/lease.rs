//! A lease that limits a cluster to one demonstration. Its holder is the member of group [`NAME`] that owns
//! the only partition of the topic with the same name. Other members own nothing. The holder describes itself
//! in the metadata of the offset that it commits there.
//!
//! ```text
//!  take:  describe group ─► a member owns the partition: held, by whom
//!                        └► join ─► assigned: acquired ─► commit (by, rate, end)
//!                                └► another member owns it: leave, held
//!  hold:  the consumer sends heartbeats; without the partition for LOSS_TIMEOUT: the lease is lost
//! ```
//!
//! A process that dies remains a member until its session expires, and nobody else can start meanwhile. A
//! process that was suspended for longer may continue for up to [`LOSS_TIMEOUT`] alongside its successor: then two
//! streams of payments run for a moment, which is harmless.

use super::DemoContext;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{
    AutoOffsetReset, Client, Consumer, Error, ErrorCode, OffsetAndMetadata, TopicPartition,
};
use tokio::time::Instant;
use utoipa::ToSchema;

/// Name of the topic and of the group.
pub(super) const NAME: &str = "demo.lease";
/// Session timeout: how long a dead holder blocks others.
const SESSION: Duration = Duration::from_secs(10);
/// How long a holder continues without its partition. Covers a rebalance, and the failover of the
/// coordinator.
const LOSS_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for joining the group and learning the owner.
const JOIN: Duration = Duration::from_secs(20);
const LEAVE: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(200);
/// Maximum length of a holder's name in characters, because offset metadata is limited.
const MAX_BY: usize = 200;

/// Description of a running demonstration for others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = DemoHolder)]
pub struct Holder {
    /// Where it runs.
    pub by: String,
    /// Requested payments per minute; 0 if unknown.
    pub rate_per_minute: u32,
    /// Start time in milliseconds since 1970; 0 if unknown.
    pub started_at: i64,
    /// Time at which it stops automatically, in milliseconds since 1970.
    #[schema(required = true)]
    pub ends_at: Option<i64>,
}

/// Offset metadata. It is valid only for the member that committed it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Announcement {
    member: String,
    holder: Holder,
}

/// Why the lease was not acquired.
#[derive(Debug)]
pub(super) enum LeaseError {
    Held(Holder),
    Cluster(Error),
}

impl From<Error> for LeaseError {
    fn from(error: Error) -> LeaseError {
        LeaseError::Cluster(error)
    }
}

fn partition() -> TopicPartition {
    TopicPartition::new(NAME, 0)
}

/// Describes the current holder.
///
/// # Errors
/// If the cluster does not respond.
pub(super) async fn holder(client: &Client) -> Result<Option<Holder>, Error> {
    Ok(owner(client).await?.map(|(_, holder)| holder))
}

/// Member id and description of the current holder.
async fn owner(client: &Client) -> Result<Option<(String, Holder)>, Error> {
    let admin = client.admin();
    let group = match admin.describe_group(NAME).await {
        Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => return Ok(None),
        described => described?,
    };
    let lease = partition();
    let Some(member) = group.members.into_iter().find(|member| member.partitions.contains(&lease)) else {
        return Ok(None);
    };
    let committed = admin.group_offsets(NAME).await?;
    let announcement = committed.get(&lease).map_or("", |committed| &committed.position.metadata);
    Ok(Some((member.member_id.clone(), announced_holder(announcement, &member.member_id, &member.client_id))))
}

/// The holder's description of itself. A new holder may not have committed one yet, in which case that of its
/// predecessor is ignored.
fn announced_holder(announcement: &str, member: &str, client: &str) -> Holder {
    match serde_json::from_str::<Announcement>(announcement) {
        Ok(announcement) if announcement.member == member => announcement.holder,
        _ => Holder { by: client.to_owned(), rate_per_minute: 0, started_at: 0, ends_at: None },
    }
}

/// The lease of this process.
pub(super) struct Lease {
    consumer: Consumer,
    announced: Option<Announcement>,
}

impl Lease {
    pub(super) async fn take(client: &Client) -> Result<Lease, LeaseError> {
        // Do not join while the lease is held: that would cause a rebalance.
        if let Some(holder) = holder(client).await? {
            return Err(LeaseError::Held(holder));
        }
        let consumer = client
            .consumer()
            .group(NAME)
            .auto_commit(false)
            .auto_offset_reset(AutoOffsetReset::Earliest)
            .session_timeout(SESSION)
            .build()?;
        consumer.subscribe([NAME])?;
        let mut lease = Lease { consumer, announced: None };
        let deadline = Instant::now() + JOIN;
        loop {
            lease.poll().await;
            if lease.is_held() {
                return Ok(lease);
            }
            let over = Instant::now() >= deadline;
            let failed = match lease.consumer.membership() {
                Some((mine, _)) => match owner(client).await {
                    Ok(Some((other, holder))) if other != mine => Some(LeaseError::Held(holder)),
                    Err(error) if over => Some(LeaseError::Cluster(error)),
                    _ => None,
                },
                None => None,
            };
            let failed = failed.or_else(|| over.then(|| LeaseError::Held(unknown_holder())));
            if let Some(failed) = failed {
                lease.give_back().await;
                return Err(failed);
            }
        }
    }

    /// Polls the empty topic, so that the consumer takes part in rebalances.
    async fn poll(&mut self) {
        if self.consumer.poll(1, POLL).await.is_err() {
            // The consumer recovers automatically; the pause avoids a busy loop.
            tokio::time::sleep(POLL).await;
        }
    }

    fn is_held(&self) -> bool {
        !self.consumer.assignment().is_empty()
    }

    /// Holds the lease and keeps the description up to date. Returns when the lease is lost.
    pub(super) async fn hold(&mut self, context: &DemoContext) {
        let mut held = Instant::now();
        while held.elapsed() < LOSS_TIMEOUT {
            self.poll().await;
            if self.is_held() {
                held = Instant::now();
                self.announce(context.holder()).await;
            }
        }
    }

    /// Commits the description, if it has changed.
    async fn announce(&mut self, mut holder: Holder) {
        let Some((member, _)) = self.consumer.membership() else { return };
        holder.by = holder.by.chars().take(MAX_BY).collect();
        let announcement = Announcement { member, holder };
        if self.announced.as_ref() == Some(&announcement) {
            return;
        }
        let metadata = serde_json::to_string(&announcement).expect("text and numbers are JSON");
        let at = OffsetAndMetadata { metadata, ..OffsetAndMetadata::new(0) };
        match self.consumer.commit_offsets(&BTreeMap::from([(partition(), at)])).await {
            Ok(()) => self.announced = Some(announcement),
            Err(error) => tracing::debug!(%error, "could not commit the description of the demonstration"),
        }
    }

    /// Releases the lease.
    pub(super) async fn give_back(self) {
        if tokio::time::timeout(LEAVE, self.consumer.close()).await.is_err() {
            tracing::debug!("the demonstration did not release its lease in time; the session will expire");
        }
    }
}

fn unknown_holder() -> Holder {
    announced_holder("", "", "another gateway that started at the same time")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_is_valid_only_for_the_member_that_committed_it() {
        let holder =
            Holder { by: "127.0.0.1:8080".into(), rate_per_minute: 10_000, started_at: 5, ends_at: Some(9) };
        let announcement = Announcement { member: "m-1".into(), holder: holder.clone() };
        let text = serde_json::to_string(&announcement).unwrap();
        assert_eq!(announced_holder(&text, "m-1", "strandline-gateway"), holder);
        for (text, member) in [(text.as_str(), "m-2"), ("", "m-1"), ("{", "m-1")] {
            let unknown = announced_holder(text, member, "strandline-gateway");
            assert_eq!((unknown.by.as_str(), unknown.rate_per_minute), ("strandline-gateway", 0));
        }
    }

    #[test]
    fn the_longest_description_fits_into_offset_metadata() {
        let holder = Holder {
            by: "\u{1}".repeat(MAX_BY),
            rate_per_minute: u32::MAX,
            started_at: i64::MIN,
            ends_at: Some(i64::MIN),
        };
        let announcement = Announcement { member: "x".repeat(300), holder };
        assert!(serde_json::to_string(&announcement).unwrap().len() < 4096);
    }
}
