//! Applies a topic's `compression.type` and limits of records to new batches, outside the partition's lock.

use super::{BatchCheck, ProduceScope, Verdict};
use crate::env::pool::{Pool, Threads};
use strandline_limits::{AffectedClients, Bottleneck, Limit, Owner};
use strandline_metadata::configs::INTAKE_SINCE;
use strandline_storage::{AppendError, CheckedBatches};

/// A high level takes a second for one batch, which must delay neither other connections nor reads.
const COMPRESSORS: Threads = Threads { name: "compressor", count: 4, stack_bytes: 2 << 20 };

impl BatchCheck<'_> {
    pub(super) async fn apply_intake_rules(&self, verdict: Verdict, scope: &ProduceScope) -> Verdict {
        match verdict {
            Verdict::Checked(batches) => Verdict::of(self.limit_and_recode(batches, scope).await),
            Verdict::Doubtful(batches, retry) => match self.limit_and_recode(batches, scope).await {
                Ok(batches) => Verdict::Doubtful(batches, retry),
                Err(error) => Verdict::Refused(error),
            },
            Verdict::Postponed(_) | Verdict::Refused(_) => verdict,
        }
    }

    async fn limit_and_recode(
        &self,
        mut batches: CheckedBatches,
        scope: &ProduceScope,
    ) -> Result<CheckedBatches, AppendError> {
        let context = &self.partition.context;
        if context.image().metadata_version < INTAKE_SINCE {
            return Ok(batches);
        }
        let (rules, max_bytes) = self.partition.intake_rules();
        if !scope.was_accepted {
            batches.limit_record_bytes(&rules);
            batches.limit_timestamps(&rules, context.clock.wall_ms())?;
        }
        if !batches.needs_recoding(&rules) {
            return Ok(batches);
        }
        let pool = context.compressors.get_or_init(|| Pool::new(&*context.env.workers(), COMPRESSORS));
        let sent = batches.clone();
        let writer = scope.client.clone().map_or(Owner::Node(context.id.0), Owner::Client);
        let describe = |largest: Option<Owner>| Bottleneck {
            limit: Limit::Compression,
            owner: largest.unwrap_or(Owner::Unknown),
            affected: AffectedClients::Topic(self.partition.topic.clone()),
        };
        let recode = move || batches.recoded(&rules, max_bytes);
        let recoded = pool.run_recorded(&writer, &context.bottlenecks, describe, recode).await;
        // Without a result the node is stopping, and the batch is still valid as it was sent.
        recoded.unwrap_or(Ok(sent))
    }
}
