//! Applies a topic's `compression.type` and limits of records to new batches, outside the partition's lock.

use super::Partition;
use crate::env::pool::{Pool, Threads};
use strandline_metadata::configs::INTAKE_SINCE;
use strandline_storage::{AppendError, CheckedBatches};

/// A high level takes a second for one batch, which must delay neither other connections nor reads.
const COMPRESSORS: Threads = Threads { name: "compressor", count: 4, stack_bytes: 2 << 20 };

impl Partition {
    pub(super) async fn apply_intake_rules(
        &self,
        mut checked: CheckedBatches,
        has_limits: bool,
    ) -> Result<CheckedBatches, AppendError> {
        let context = &self.context;
        if context.image().metadata_version < INTAKE_SINCE {
            return Ok(checked);
        }
        let (rules, max_bytes) = {
            let state = self.state.lock();
            (state.settings.intake, state.settings.log.max_message_bytes)
        };
        if has_limits {
            checked.limit_record_bytes(&rules);
            checked.limit_timestamps(&rules, context.clock.wall_ms())?;
        }
        if !checked.needs_recoding(&rules) {
            return Ok(checked);
        }
        let pool = context.compressors.get_or_init(|| Pool::new(&*context.env.workers(), COMPRESSORS));
        let sent = checked.clone();
        // Without a result the node is stopping, and the batch is still valid as it was sent.
        pool.run(move || checked.recoded(&rules, max_bytes)).await.unwrap_or(Ok(sent))
    }
}
