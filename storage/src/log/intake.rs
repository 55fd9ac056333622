//! Applies a topic's [`IntakeRules`] to batches between their check and their append.

use super::append::{CheckedBatches, rejected};
use crate::error::AppendError;
use bytes::Bytes;
use strandline_record::{BatchHeader, Compression, IntakeRules, InvalidRecord};

/// Most headers of a new record. One may have two bytes in a batch, and takes 64 in each reader.
const HEADERS_MAX: usize = 100_000;

impl CheckedBatches {
    /// Bytes of all records after decompression.
    pub fn records_bytes(&self) -> usize {
        self.sizes.iter().map(|sizes| sizes.total).sum()
    }

    /// Notes a record with too many headers. The append refuses it, unless its batch is a retry.
    pub fn limit_headers(&mut self) {
        if let Some((count, index)) = self.sizes.iter().map(|sizes| sizes.most_headers).max()
            && count > HEADERS_MAX
        {
            let reason = format!("has {count} headers, and a record may have {HEADERS_MAX}").into();
            self.refused = vec![InvalidRecord { index, reason }];
        }
    }

    /// Likewise for a record that is too large. As in Kafka, this applies only to compressed batches.
    pub fn limit_record_bytes(&mut self, rules: &IntakeRules) {
        let compressed = self
            .headers
            .iter()
            .zip(&self.sizes)
            .filter(|(header, _)| header.compression() != Compression::None);
        if let Some((bytes, index)) = compressed.map(|(_, sizes)| sizes.largest).max()
            && let Some(max) = rules.record_bytes_max.filter(|max| bytes > *max)
        {
            let reason = format!("has {bytes} bytes, but max.decompressed.message.bytes is {max}").into();
            self.refused = vec![InvalidRecord { index, reason }];
        }
    }

    /// Notes the records whose timestamps are too far from `wall_ms`. The append refuses them, unless their batch is
    /// a retry of one that was accepted in time.
    pub fn limit_timestamps(&mut self, rules: &IntakeRules, wall_ms: i64) -> Result<(), AppendError> {
        for batch in self.split() {
            self.mistimed =
                rules.mistimed(&batch, wall_ms).map_err(|error| AppendError::Invalid(error.to_string()))?;
            if !self.mistimed.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Whether [`CheckedBatches::recoded`] has work to do.
    pub fn needs_recoding(&self, rules: &IntakeRules) -> bool {
        self.headers.iter().any(|header| rules.recodes(header))
    }

    /// Gives the batches the topic's codec, as far as each stays within `max_bytes`.
    pub fn recoded(mut self, rules: &IntakeRules, max_bytes: usize) -> Result<Self, AppendError> {
        let mut batches = self.split();
        for (batch, header) in batches.iter_mut().zip(&mut self.headers) {
            if let Some(recoded) = rules.recode(batch, max_bytes) {
                *header = BatchHeader::parse(&recoded).map_err(rejected)?;
                *batch = recoded;
            }
        }
        self.bytes = batches.concat().into();
        Ok(self)
    }

    fn split(&self) -> Vec<Bytes> {
        let mut rest = self.bytes.clone();
        self.headers.iter().map(|header| rest.split_to(header.size_in_bytes())).collect()
    }
}
