//! The requests of a transactional producer, other than its batches. Each one is a command to the metadata, so any
//! node serves any transactional id. [`operator`] has the requests that list and abort transactions.

mod operator;

pub use operator::{TransactionDescription, TransactionSummary};

use super::groups::{OffsetChange, OffsetToCommit};
use super::{Caller, Service};
use crate::access::Resource;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use crate::group;
use aws_lc_rs::digest;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::group::GroupError;
use strandline_metadata::AclOperation::{Describe, Write};
use strandline_metadata::transactions::{
    ProducerIdentity, TransactionFlow, TransactionRejection, TransactionReply, check_transactional_id,
};
use strandline_metadata::version::{TRANSACTION_OWNERS_SINCE, TRANSACTIONS_SINCE};
use strandline_metadata::{Broker, Command, CommitMember, Image, Rejection, Response};
use strandline_record::{Generation, TopicPartition, TransactionOutcome};
use tokio::time::Instant;

/// Longest wait of a request for the markers of earlier transactions. Their confirmation usually takes
/// less than 100 ms.
const MARKER_WAIT: Duration = Duration::from_secs(5);
/// Most partitions that one request adds to a transaction, so that its command fits into a Raft entry.
const MAX_ADDED_PARTITIONS: usize = 20_000;

/// The producer that a request names.
#[derive(Clone, Copy, Debug)]
pub struct TransactionSender<'a> {
    pub id: &'a str,
    pub identity: ProducerIdentity,
    pub flow: TransactionFlow,
    /// In the explicit flow, the Raft index up to which the request's connection knows the changes of the id. If there
    /// is a later one, the request is rejected as late. The implicit flow ignores it.
    pub seen: u64,
}

/// The consumer for which a transaction commits offsets (KIP-447).
#[derive(Clone, Copy, Debug)]
pub struct OffsetOwner<'a> {
    /// Empty for a consumer without membership.
    pub member: &'a str,
    pub instance: Option<&'a str>,
    /// The generation or member epoch; negative for none.
    pub generation: i32,
}

impl Caller {
    /// Returns the node to which the producer of `id` should send its requests, or `None` if no broker is ready.
    pub async fn transaction_coordinator(&self, id: &str) -> Result<Option<Arc<Broker>>, ServeError> {
        self.may(Describe, Resource::TransactionalId(id))?;
        check_transactional_id(id).map_err(ServeError::InvalidRequest)?;
        let image = self.service.image_with_transactions().await?;
        Ok(self.service.groups.coordinator_in(&image, id).and_then(|node| image.broker(node).cloned()))
    }

    /// Checks the permission that every request of a transactional producer needs, also one with batches, and the id.
    pub fn may_transact(&self, id: &str) -> Result<(), ServeError> {
        self.may(Write, Resource::TransactionalId(id))?;
        check_transactional_id(id).map_err(ServeError::InvalidRequest)
    }

    /// Gives the caller a transactional id: fences its earlier producers, and aborts their open transaction. `current`
    /// is the identity that the caller has had so far (KIP-360).
    ///
    /// Returns when all markers of the id are confirmed, so that the caller can read all that its predecessors
    /// committed. After [`ServeError::ConcurrentTransactions`] the caller repeats the request.
    pub async fn begin_producer(
        &self,
        id: &str,
        timeout_ms: i64,
        current: Option<ProducerIdentity>,
    ) -> Result<TransactionReply, ServeError> {
        self.may_transact(id)?;
        let max_ms = self.context().config.transaction_max_timeout.as_millis() as u64;
        let timeout_ms = u32::try_from(timeout_ms)
            .ok()
            .filter(|ms| (1..=max_ms).contains(&u64::from(*ms)))
            .ok_or(ServeError::InvalidTransactionTimeout { asked_ms: timeout_ms, max_ms })?;
        let service = &self.service;
        let id = &Arc::<str>::from(id);
        let image = service.image_with_transactions().await?;
        // No transactional id gets producer id 0, which some Kafka clients name when they have none.
        if image.next_producer_id == 0 {
            service.controller.allocate_producer_ids(1).await?;
        }
        let deadline = Instant::now() + MARKER_WAIT;
        if current.is_none() {
            // Otherwise each repetition of the request would use up an epoch.
            let is_open =
                |image: &Image| image.transactions.get(id).is_some_and(|known| known.open.is_some());
            service
                .await_markers(0, deadline, |image| is_open(image) || !image.transactions.is_closing(id))
                .await?;
        }
        let owner = if image.metadata_version >= TRANSACTION_OWNERS_SINCE { self.owner() } else { 0 };
        // The image from before the waits, so that a producer that has begun during them is not fenced.
        let begin = Command::BeginProducer { id: id.clone(), timeout_ms, current, seen: image.index, owner };
        let reply = service.propose_unless_outdated(begin).await?;
        // A successor's markers must not delay the response.
        let is_replaced = |image: &Image| image.transactions.held_by(id, reply.identity).is_err();
        let is_settled = |image: &Image| !image.transactions.is_closing(id) || is_replaced(image);
        service.await_markers(reply.index, deadline, is_settled).await?;
        Ok(reply)
    }

    /// Identifies the caller's user, with the same value on all nodes.
    fn owner(&self) -> u64 {
        let hash = digest::digest(&digest::SHA256, self.identity().principal.as_bytes());
        u64::from_le_bytes(*hash.as_ref().first_chunk().expect("the hash has 32 bytes"))
    }

    /// Opens a transaction if none is open, and adds all of the partitions or none. The front has checked the
    /// permission to write to their topics.
    ///
    /// Waits while one of the partitions lacks the marker of the sender's last transaction.
    pub async fn add_to_transaction(
        &self,
        sender: TransactionSender<'_>,
        partitions: &BTreeSet<TopicPartition>,
    ) -> Result<TransactionReply, ServeError> {
        let TransactionSender { id, identity, flow, seen } = sender;
        self.may_transact(id)?;
        if partitions.len() > MAX_ADDED_PARTITIONS {
            let why = format!("one request adds at most {MAX_ADDED_PARTITIONS} partitions to a transaction");
            return Err(ServeError::InvalidRequest(why));
        }
        self.service.image_with_transactions().await?;
        let can_decide = |image: &Image| {
            let transactions = &image.transactions;
            !partitions.iter().any(|tp| transactions.awaits_marker(*tp, identity))
                || transactions.held_by(id, identity).is_err()
        };
        let deadline = Instant::now() + MARKER_WAIT;
        let mut index = if partitions.is_empty() { 0 } else { seen };
        loop {
            self.service.await_markers(index, deadline, can_decide).await?;
            let partitions = partitions.iter().copied().collect();
            let wall_ms = self.context().clock.wall_ms();
            let add = Command::AddToTransaction {
                id: id.into(),
                identity,
                flow,
                partitions,
                seen,
                now_ms: wall_ms,
            };
            index = match self.service.propose_for_transaction(add).await {
                Err(ServeError::Rejected(Rejection::Transaction(TransactionRejection::MarkersPending {
                    index,
                }))) => index,
                added => return added,
            };
            if Instant::now() >= deadline {
                return Err(ServeError::ConcurrentTransactions);
            }
        }
    }

    /// Adds offsets of the group of `change` to the sender's transaction, all or none. They become the group's
    /// committed offsets if the transaction commits. The group's coordinator takes no part in it.
    pub async fn add_transaction_offsets(
        &self,
        sender: TransactionSender<'_>,
        change: &OffsetChange<'_>,
        owner: OffsetOwner<'_>,
        offsets: Vec<OffsetToCommit<'_>>,
    ) -> Result<TransactionReply, ServeError> {
        let TransactionSender { id, identity, flow, .. } = sender;
        self.may_transact(id)?;
        let group = change.group;
        let offsets = change.stamped(offsets);
        group::check_commit_size(&offsets)?;
        let image = self.service.image_with_transactions().await?;
        self.service.links.take_group(&image, group).await?;
        self.service.groups.admit_offsets(&self.name(), group, &offsets)?;
        let member = owner.member_in(&image, group);
        let wall_ms = self.context().clock.wall_ms();
        let add = Command::AddTransactionOffsets {
            id: id.into(),
            identity,
            flow,
            group: group.into(),
            member,
            offsets,
            now_ms: wall_ms,
        };
        let error = match self.service.propose_unless_outdated(add).await {
            Err(ServeError::Rejected(Rejection::UnknownMember)) => match owner.instance {
                Some(instance) if has_instance(&*self.service.newest_image().await?, group, instance) => {
                    GroupError::FencedInstanceId
                }
                _ => GroupError::UnknownMemberId,
            },
            // A producer does not know the errors of the consumer protocol.
            Err(ServeError::Rejected(
                Rejection::IllegalGeneration { .. }
                | Rejection::StaleMemberEpoch { .. }
                | Rejection::UnknownGroup,
            )) => GroupError::IllegalGeneration,
            added => return added,
        };
        Err(ServeError::Group(error))
    }

    /// Commits or aborts the sender's transaction. On success the outcome is final and the offsets are valid; the
    /// leaders write the markers afterwards. The reply has the identity for the next transaction.
    pub async fn end_transaction(
        &self,
        sender: TransactionSender<'_>,
        outcome: TransactionOutcome,
    ) -> Result<TransactionReply, ServeError> {
        let TransactionSender { id, identity, flow, seen } = sender;
        self.may_transact(id)?;
        self.service.image_with_transactions().await?;
        let end = Command::EndTransaction { id: id.into(), identity, flow, outcome, seen };
        self.service.propose_for_transaction(end).await
    }

    /// Returns the partitions for which an open transaction holds offsets of the group, so that its committed ones may
    /// be about to change (KIP-447). `image` is the one that [`Caller::committed_offsets`] has returned.
    pub fn unstable_offsets(&self, image: &Image, group: &str) -> BTreeSet<TopicPartition> {
        if image.transactions.open_count() == 0 {
            return BTreeSet::new();
        }
        let pending = image.transactions.pending_offsets(&group.into()).map(|(tp, _)| tp);
        pending.filter(|tp| self.visible_name(image, *tp).is_some()).collect()
    }

    /// The name of a partition's topic, if the client may describe it.
    fn visible_name<'i>(&self, image: &'i Image, tp: TopicPartition) -> Option<&'i Arc<str>> {
        image.topics.get(&tp.topic).map(|topic| &topic.name).filter(|name| self.sees_topic(name))
    }
}

impl OffsetOwner<'_> {
    /// The member that the command checks. As in Kafka, a producer that names none may commit for any group, and one
    /// without a generation for a group without members.
    fn member_in(&self, image: &Image, group: &str) -> Option<CommitMember> {
        let has_members = image.groups.get(group).is_some_and(|group| !group.members.is_empty())
            || image.consumer_groups.get(group).is_some_and(|group| !group.members.is_empty());
        let is_named = !self.member.is_empty() || self.instance.is_some();
        (self.generation >= 0 || (is_named && has_members))
            .then(|| CommitMember { generation: Generation(self.generation), member_id: self.member.into() })
    }
}

/// Whether a classic group has a static member with this instance id.
fn has_instance(image: &Image, group: &str, instance: &str) -> bool {
    let mut members = image.groups.get(group).into_iter().flat_map(|group| group.members.values());
    members.any(|member| member.instance_id.as_deref() == Some(instance))
}

impl Service {
    /// Returns an image of a cluster that has transactions. Clients treat the refusal as final, so it is not based on
    /// an old image.
    async fn image_with_transactions(&self) -> Result<Arc<Image>, ServeError> {
        let has_them = |image: &Arc<Image>| image.metadata_version >= TRANSACTIONS_SINCE;
        match Some(self.context().image()).filter(has_them) {
            Some(image) => Ok(image),
            None => {
                Some(self.newest_image().await?).filter(has_them).ok_or(ServeError::TransactionsUnavailable)
            }
        }
    }

    async fn propose_for_transaction(&self, command: Command) -> Result<TransactionReply, ServeError> {
        let began = tokio::time::Instant::now();
        match self.context().metadata.propose(command, PROPOSE_DEADLINE).await? {
            Response::Transaction(reply) => {
                self.context().meters.transactions.count(&reply, began.elapsed());
                Ok(reply)
            }
            other => {
                Err(ServeError::ProposalUnknown(format!("the metadata leader responded with {other:?}")))
            }
        }
    }

    /// Proposes a command that is rejected if this node's image was behind. The node then catches up, but only the
    /// client repeats the request: a node that was cut off cannot tell whether its client has gone on elsewhere.
    async fn propose_unless_outdated(&self, command: Command) -> Result<TransactionReply, ServeError> {
        let proposed = self.propose_for_transaction(command).await;
        if let Err(ServeError::Rejected(Rejection::Outdated { changed, .. })) = &proposed {
            self.context().metadata.image_at(*changed, PROPOSE_DEADLINE).await?;
        }
        proposed
    }

    /// Waits for an image from Raft index `index` on in which the markers that a request needs are confirmed.
    async fn await_markers(
        &self,
        index: u64,
        deadline: Instant,
        are_confirmed: impl Fn(&Image) -> bool,
    ) -> Result<(), ServeError> {
        let context = self.context();
        let images = context.metadata.images();
        let confirmed = async {
            let mut image = images.wait_applied(index).await;
            while !are_confirmed(&image) {
                image = images.wait_applied(image.index + 1).await;
            }
        };
        let waited = context.unless_stopping(tokio::time::timeout_at(deadline, confirmed)).await;
        if waited.ok_or(ServeError::ShuttingDown)?.is_ok() {
            return Ok(());
        }
        // This fails on a node that is cut off, and so sends the client to another one.
        let image = self.newest_image().await?;
        if are_confirmed(&image) { Ok(()) } else { Err(ServeError::ConcurrentTransactions) }
    }
}
