//! The calls that a backup needs beyond those for everyone: topics that a majority has confirmed, batches as
//! they are stored, appending them at their own offsets, and quotas. `strandline cluster backup` and `restore`
//! use them.

use super::Admin;
use crate::call::{Effect, Via};
use crate::error::{Error, Result};
use crate::isolation::{AbortedTransactions, readable_end};
use crate::metadata::TopicDescription;
use crate::read::out_of_range;
use crate::types::{TopicPartition, id_bytes, millis};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_wire::v1;

/// Batches of one partition as they are stored. Returned by [`Admin::read_batches`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBatches {
    /// Whole Kafka record batches (version 2), back to back. The first may begin before the requested offset.
    /// Their checksums have not been verified.
    pub batches: Bytes,
    /// Offset up to which the partition could be read: the stable end or the high watermark, by the
    /// [isolation](crate::Client::with_isolation).
    pub high_watermark: i64,
    /// First offset in the log.
    pub log_start_offset: i64,
}

/// A user or client id in a [`Quota`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuotaName {
    /// Every user or client id without its own quota.
    Default,
    /// The user or client id with this name.
    Named(String),
}

/// Limits of a user, a client id, or both (KIP-13).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quota {
    /// User to which the limits apply.
    pub user: Option<QuotaName>,
    /// Client id to which the limits apply.
    pub client_id: Option<QuotaName>,
    /// `producer_byte_rate` and `consumer_byte_rate`, in bytes per second on each node.
    pub limits: BTreeMap<String, u64>,
}

impl Quota {
    /// Key of the limit for writes.
    pub const PRODUCER_BYTE_RATE: &'static str = "producer_byte_rate";
    /// Key of the limit for reads.
    pub const CONSUMER_BYTE_RATE: &'static str = "consumer_byte_rate";

    /// Names the clients to which the quota applies, such as `user alice with any client id`.
    pub fn owner(&self) -> String {
        let mut parts = Vec::new();
        for (kind, name) in [("user", &self.user), ("client id", &self.client_id)] {
            match name {
                Some(QuotaName::Default) => parts.push(format!("any {kind}")),
                Some(QuotaName::Named(name)) => parts.push(format!("{kind} {name}")),
                None => {}
            }
        }
        parts.join(" with ")
    }

    /// Whether both quotas name the same user and client id.
    pub fn has_same_owner(&self, other: &Quota) -> bool {
        self.user == other.user && self.client_id == other.client_id
    }

    /// Checks for names that the cluster accepts, but that are probably mistakes, such as the patterns of ACLs.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) with the right spelling.
    pub fn check_names(&self) -> Result<()> {
        for (kind, name) in [("user", &self.user), ("client id", &self.client_id)] {
            if let Some(QuotaName::Named(name)) = name
                && (name.is_empty() || name.ends_with('*') || name == "<default>")
            {
                return Err(Error::invalid(format!(
                    "a quota needs the exact name of a {kind}, not {name:?}; the quota of the default {kind} applies to \
                     each one without its own"
                )));
            }
        }
        if let Some(QuotaName::Named(name)) = &self.user
            && let Some(plain) = name.strip_prefix("User:")
        {
            return Err(Error::invalid(format!("a quota names its user without `User:`; write {plain}")));
        }
        Ok(())
    }
}

/// Appends the records of a backup to new topics, at the offsets that they had. Created by
/// [`Admin::begin_restore`].
#[derive(Clone, Debug)]
pub struct Restore {
    admin: Admin,
    /// Shows the brokers which records this restore has written.
    producer_id: i64,
    resumes: bool,
}

impl Admin {
    /// Returns all topics, ordered by name, as a majority of the voters knows them now.
    /// [`list_topics`](Self::list_topics) may return the outdated view of a node that is cut off. Later calls
    /// of this client go to the leaders in this response, or newer ones.
    pub async fn list_confirmed_topics(&self) -> Result<Vec<TopicDescription>> {
        self.all_topics(true).await
    }

    /// Reads about `max_bytes` of batches from `offset` on, as they are stored. Waits for at most `max_wait`
    /// if there is none yet. With [`Isolation::Committed`](crate::Isolation::Committed), a control batch without
    /// records stands in place of each batch of an aborted transaction.
    ///
    /// # Errors
    /// [`ErrorKind::OffsetOutOfRange`](crate::ErrorKind::OffsetOutOfRange) if the offset is not in the log.
    pub async fn read_batches(
        &self,
        partition: &TopicPartition,
        offset: i64,
        max_bytes: u32,
        max_wait: Duration,
    ) -> Result<StoredBatches> {
        let result = self.client.fetch_batches(partition, offset, max_bytes, max_wait).await?;
        match out_of_range(partition, offset, &result) {
            Some(error) => Err(error),
            None => Ok(StoredBatches {
                high_watermark: readable_end(&result),
                batches: AbortedTransactions::new(result.aborted).blank(result.batches),
                log_start_offset: result.log_start_offset,
            }),
        }
    }

    /// Begins a restore, which can write to topics without records. Nothing else may write to them until it
    /// has ended.
    pub async fn begin_restore(&self) -> Result<Restore> {
        let request = v1::InitProducerIdRequest { producer_id: -1, producer_epoch: -1 };
        let response = self
            .client
            .inner
            .call("begin a restore".to_owned(), Via::Any, Effect::Idempotent, |mut wire, _| {
                wire.init_producer_id(request)
            })
            .await?;
        Ok(Restore { admin: self.clone(), producer_id: response.producer_id, resumes: false })
    }

    /// Returns all quotas of the cluster.
    pub async fn quotas(&self) -> Result<Vec<Quota>> {
        let response = self
            .client
            .inner
            .call("list quotas".to_owned(), Via::Any, Effect::ReadOnly, |mut wire, _| {
                wire.describe_quotas(v1::DescribeQuotasRequest {})
            })
            .await?;
        let name = |name: Option<String>, default: bool| match default {
            true => Some(QuotaName::Default),
            false => name.map(QuotaName::Named),
        };
        let quotas = response.quotas.into_iter().map(|quota| Quota {
            user: name(quota.user, quota.default_user),
            client_id: name(quota.client_id, quota.default_client_id),
            limits: quota.limits.into_iter().collect(),
        });
        Ok(quotas.collect())
    }

    /// Sets the limits that a quota names. Others of the same user and client id stay as they are.
    ///
    /// # Errors
    /// `REJECTED` if there is neither a user nor a client id, or if a limit is unknown or 0.
    pub async fn set_quota(&self, quota: &Quota) -> Result<()> {
        self.alter_quota(quota, &[]).await
    }

    /// Sets the limits that a quota names, and removes the others of the same user and client id. Without limits, it
    /// removes the quota.
    ///
    /// # Errors
    /// As for [`set_quota`](Self::set_quota), and `REJECTED` if the node's release cannot remove a limit.
    pub async fn replace_quota(&self, quota: &Quota) -> Result<()> {
        let mut sent = quota.clone();
        let mut remove = Vec::new();
        for key in [Quota::PRODUCER_BYTE_RATE, Quota::CONSUMER_BYTE_RATE] {
            if !quota.limits.contains_key(key) {
                // An older node would ignore the removal and report success. It refuses this limit instead.
                sent.limits.insert(key.to_owned(), 0);
                remove.push(key.to_owned());
            }
        }
        match self.alter_quota(&sent, &remove).await {
            Err(error) if remove.iter().any(|key| error.message().contains(&format!("{key} must be"))) => {
                Err(error.context("the node's release cannot remove a limit; upgrade all nodes first"))
            }
            outcome => outcome,
        }
    }

    async fn alter_quota(&self, quota: &Quota, remove: &[String]) -> Result<()> {
        let split = |name: &Option<QuotaName>| match name {
            None => (None, false),
            Some(QuotaName::Default) => (None, true),
            Some(QuotaName::Named(name)) => (Some(name.clone()), false),
        };
        let (user, default_user) = split(&quota.user);
        let (client_id, default_client_id) = split(&quota.client_id);
        let limits = quota.limits.iter().map(|(key, limit)| (key.clone(), *limit)).collect();
        let quota = v1::Quota { user, default_user, client_id, default_client_id, limits };
        self.client
            .inner
            .call("set a quota".to_owned(), Via::Any, Effect::Idempotent, |mut wire, _| {
                wire.alter_quota(v1::AlterQuotaRequest {
                    quota: Some(quota.clone()),
                    remove: remove.to_vec(),
                })
            })
            .await
            .map(drop)
    }
}

impl Restore {
    /// Returns a restore whose batches carry this producer id, by which a later restore recognizes them. It must be
    /// above 2⁶², which no cluster gives out.
    #[must_use]
    pub fn with_producer_id(&self, producer_id: i64) -> Restore {
        Restore { producer_id, ..self.clone() }
    }

    /// Returns a restore that may also append to the records of an earlier one. The caller must know that nothing
    /// else has written them. Needs `AlterConfigs` on the topic.
    #[must_use]
    pub fn resuming(&self) -> Restore {
        Restore { resumes: true, ..self.clone() }
    }

    /// Appends `batches`, which hold the records between the offsets `from` and `to` (exclusive). The
    /// partition ends at `from` before and at `to` afterwards; offsets without a record remain empty, as
    /// after compaction. Calls for one partition must follow one another. Returns when the records are on all
    /// in-sync replicas.
    ///
    /// # Errors
    /// `INVALID_RECORD` if the partition has records that this restore has not written, or does not end at
    /// `from`.
    pub async fn append(&self, partition: &TopicPartition, from: i64, to: i64, batches: Bytes) -> Result<()> {
        let inner = &self.admin.client.inner;
        let tp = partition;
        let topic = inner.topic(&tp.topic, false).await?;
        inner
            .call(
                format!("restore {tp} from offset {from}"),
                Via::Leader(&tp.topic, tp.partition),
                Effect::Idempotent,
                |mut wire, leader_epoch| {
                    wire.restore_records(v1::RestoreRecordsRequest {
                        topic_id: id_bytes(topic.id),
                        partition: tp.partition,
                        leader_epoch,
                        producer_id: self.producer_id,
                        base_offset: from,
                        end_offset: to,
                        batches: batches.clone(),
                        timeout_ms: millis(inner.options.request_timeout),
                        resumes: self.resumes,
                    })
                },
            )
            .await
            .map(drop)
    }
}
