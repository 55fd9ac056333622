//! The records of transactions that a reader sees (KIP-98).
//!
//! A broker sends a reader of committed records the stored batches below the stable end, and names the aborted
//! transactions among them. The reader skips those.

use crate::client::Client;
use bytes::{Bytes, BytesMut};
use strandline_record::{
    BatchBuilder, BatchHeader, BatchIter, BatchLimits, batch_without_records, validate_batch,
};
use strandline_wire::v1;

/// The records of transactions that a reader sees. For a topic without transactions it makes no difference.
///
/// A transaction ends with a marker in each of its partitions. Markers and aborted records take offsets, so the
/// offsets of the records that are read have gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Isolation {
    /// Records of committed transactions, and records outside of transactions. A partition ends at its *stable
    /// end*, where its oldest open transaction begins; later records wait until that transaction has ended.
    #[default]
    Committed,
    /// All records below the high watermark, also those of open and aborted transactions.
    Uncommitted,
}

impl Isolation {
    pub(crate) fn wire(self) -> i32 {
        match self {
            Isolation::Committed => v1::Isolation::ReadCommitted.into(),
            Isolation::Uncommitted => v1::Isolation::ReadUncommitted.into(),
        }
    }
}

impl Client {
    /// Returns a copy of the client that reads with this isolation: in [`read`](Self::read), in its consumers, and
    /// when [`Admin`](crate::Admin) looks up offsets. The copy shares the connections. A new client has
    /// [`Isolation::Committed`].
    ///
    /// ```no_run
    /// use strandline_client::{Client, Isolation, OffsetSpec, TopicPartition};
    /// # async fn run(client: Client) -> strandline_client::Result<()> {
    /// let latest = [(TopicPartition::new("orders", 0), OffsetSpec::Latest)];
    /// let stable_ends = client.admin().list_offsets(latest.clone()).await?;
    /// let high_watermarks = client.with_isolation(Isolation::Uncommitted).admin().list_offsets(latest).await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_isolation(&self, isolation: Isolation) -> Client {
        Client { isolation, ..self.clone() }
    }
}

impl crate::Admin {
    /// Returns a copy that looks up offsets and reads batches with this isolation, as
    /// [`Client::with_isolation`] does.
    #[must_use]
    pub fn with_isolation(&self, isolation: Isolation) -> crate::Admin {
        crate::Admin { client: self.client.with_isolation(isolation) }
    }
}

/// Returns the offset at which the partition ends for the reader that got this result.
pub(crate) fn readable_end(result: &v1::FetchPartitionResult) -> i64 {
    result.stable_end.unwrap_or(result.high_watermark)
}

/// The aborted transactions of one fetch result, ordered by producer and first offset.
#[derive(Clone, Debug, Default)]
pub(crate) struct AbortedTransactions(Vec<v1::AbortedTransaction>);

impl AbortedTransactions {
    pub(crate) fn new(mut transactions: Vec<v1::AbortedTransaction>) -> Self {
        transactions.sort_unstable_by_key(|aborted| (aborted.producer_id, aborted.first_offset));
        AbortedTransactions(transactions)
    }

    /// Whether the batch is a marker or belongs to an aborted transaction.
    pub(crate) fn hides(&self, header: &BatchHeader) -> bool {
        header.is_control() || self.contains(header)
    }

    fn contains(&self, header: &BatchHeader) -> bool {
        let Some(producer) = header.producer().filter(|_| header.is_transactional()) else { return false };
        let id = producer.id.get();
        let offset = header.base_offset().get();
        // The transactions of one producer do not overlap, so only the last that began before can hold the batch.
        let begun = self.0.partition_point(|it| (it.producer_id, it.first_offset) <= (id, offset));
        self.0[..begun].last().is_some_and(|it| it.producer_id == id && offset < it.marker_offset)
    }

    /// Replaces each aborted batch by a control batch without records at the same offsets. Damaged bytes stay, for
    /// the caller to notice.
    pub(crate) fn blank(&self, stored: Bytes) -> Bytes {
        if self.0.is_empty() {
            return stored;
        }
        let mut kept = BytesMut::with_capacity(stored.len());
        let mut end = 0;
        for (header, batch) in BatchIter::new(&stored).map_while(Result::ok) {
            end += batch.len();
            if self.contains(&header) && validate_batch(batch, BatchLimits::log(usize::MAX)).is_ok() {
                let empty = BatchHeader::parse(&batch_without_records(&header)).expect("it was just built");
                let mut builder = BatchBuilder::rewrite(&empty);
                builder.set_producer(None).set_transactional(false).set_control(true);
                kept.extend_from_slice(&builder.build());
            } else {
                kept.extend_from_slice(batch);
            }
        }
        kept.extend_from_slice(&stored[end..]);
        kept.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::testing::interleaved;

    #[test]
    fn only_the_batches_of_the_aborted_transactions_are_hidden() {
        let (batches, mut transactions) = interleaved();
        transactions.reverse();
        let shown = |aborted: AbortedTransactions| {
            let shown = BatchIter::new(&batches).flatten().filter(|(header, _)| !aborted.hides(header));
            shown.map(|(header, _)| header.base_offset().get()).collect::<Vec<_>>()
        };
        assert_eq!(shown(AbortedTransactions::new(transactions)), [1, 2, 6]);
        assert_eq!(shown(AbortedTransactions::default()), [0, 1, 2, 3, 6, 8]);
    }

    #[test]
    fn blanked_batches_keep_their_offsets_and_damage_stays_visible() {
        let (batches, transactions) = interleaved();
        let aborted = AbortedTransactions::new(transactions);
        let blanked = aborted.blank(batches.clone());
        let headers: Vec<_> = BatchIter::new(&blanked)
            .map(|batch| validate_batch(batch.unwrap().1, BatchLimits::log(usize::MAX)).unwrap())
            .collect();
        assert_eq!(
            headers.iter().map(|it| it.next_offset().get()).collect::<Vec<_>>(),
            Vec::from_iter(1..=10)
        );
        let data = headers.iter().filter(|header| !header.is_control());
        assert_eq!(data.map(|header| header.base_offset().get()).collect::<Vec<_>>(), [1, 2, 6]);

        let first = BatchHeader::parse(&batches).unwrap().size_in_bytes();
        let mut damaged = batches[..first + 7].to_vec();
        damaged[first - 1] ^= 1;
        assert_eq!(aborted.blank(damaged.clone().into()), damaged);
    }
}
