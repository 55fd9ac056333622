//! Records that are copied from another cluster, or compared with it.
//!
//! ```text
//!   a fetch response ── FetchedBatches::committed ──► CommittedBatches ──► appended to a log
//!   a log's batches ─── committed_in_log ───────────► CommittedBatches ──► compare_records with the other side's
//! ```
//!
//! A copy keeps offsets, timestamps, keys, values, headers and the codec. It has no producers and no transactions:
//! markers, aborted records and offsets that compaction has emptied become fillers ([`crate::filler_batch`]).
//!
//! So a copy never has an open transaction, or a producer id that collides with a local one. Records keep their bytes,
//! except in formats 0 and 1, and in a first batch that begins before the log end.
//!
//! The copy stops before a batch that is damaged, above 60 MiB, or above 256 MiB decompressed, because replicas and
//! consumers could not read it. A batch that an operator skips becomes a filler only if it is unreadable: the skip
//! stays in the metadata, and another replica there may have the batch intact. A response without a whole batch covers
//! no offset, since a quota or a size limit looks the same as a gap.
//!
//! No checksum covers the first offset of a batch. If it is damaged there, the copy has the records that a consumer
//! there would get, and a comparison finds no difference.

mod committed;
mod compare;
mod convert;
mod legacy;
#[cfg(test)]
mod tests;

pub use committed::{CommittedBatches, GAP_MAX};
pub use compare::{Comparison, ComparisonRules, Difference, DifferenceKind, compare_records};
pub(crate) use convert::Entry;
pub use convert::{Conversion, FetchedBatches, UnreadableBatch, committed_in_log};
pub(crate) use legacy::legacy_crc;

/// Largest copied batch in bytes: the largest `max.message.bytes`. Replicas and consumers could not fetch a larger one.
pub const COPIED_BATCH_BYTES_MAX: usize = 60 << 20;
/// Largest size of a copied batch after decompression, in bytes. The SDK's consumers read no larger one.
pub const COPIED_RECORDS_BYTES_MAX: usize = 256 << 20;

const LIMITS: crate::DecodeLimits = crate::DecodeLimits { max_decompressed_bytes: COPIED_RECORDS_BYTES_MAX };
