//! Searches by timestamp. The largest timestamp of a run, an object or a block is only an upper bound: its
//! record may lie below the log start or beyond a cut.

use super::cache::Need;
use super::{Miss, RemotePart, until_loaded};
use crate::env::disk_reads::DiskReads;
use bytes::Bytes;
use strandline_bucket::{Block, ObjectName};
use strandline_metadata::tier::Run;
use strandline_record::{BatchHeader, Offset, SharedBatchIter};
use strandline_storage::{first_at_least, largest_from};

impl RemotePart<'_> {
    /// Returns offset and timestamp of the first record whose timestamp is at least `time_ms`.
    pub async fn find_time(&self, time_ms: i64, threads: &DiskReads) -> Result<Option<(Offset, i64)>, Miss> {
        for run in self.runs().into_iter().filter(|run| run.max_timestamp_ms >= time_ms) {
            let mut at = self.log.log_start.max(run.name.base);
            while let Some(name) = self.next_object(&run, &mut at).await? {
                if name.max_timestamp_ms < time_ms {
                    continue;
                }
                let mut blocks = self.blocks(&run, name).await?;
                blocks.retain(|block| block.max_timestamp_ms >= time_ms);
                for block in blocks {
                    let (batches, start) = self.batches(&run, name, block).await?;
                    let search = move || {
                        let mut late = batches.into_iter().filter(|(it, _)| it.max_timestamp() >= time_ms);
                        late.find_map(|(header, batch)| first_at_least(header, batch, time_ms, start))
                    };
                    if let Some(found) =
                        threads.run_for(self.dir.tp.topic, search).await.ok_or_else(cancelled)?
                    {
                        return Ok(Some(found));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Returns the largest timestamp, or `largest` if none is above it.
    pub async fn largest_time(&self, mut largest: i64, threads: &DiskReads) -> Result<i64, Miss> {
        let mut runs = self.runs();
        runs.sort_by_key(|run| run.max_timestamp_ms);
        while let Some(run) = runs.pop_if(|run| run.max_timestamp_ms > largest) {
            let mut at = self.log.log_start.max(run.name.base);
            let mut names = Vec::new();
            while let Some(name) = self.next_object(&run, &mut at).await? {
                names.push(name);
            }
            names.sort_by_key(|name| name.max_timestamp_ms);
            while let Some(name) = names.pop_if(|name| name.max_timestamp_ms > largest) {
                let mut blocks = self.blocks(&run, name).await?;
                blocks.sort_by_key(|block| block.max_timestamp_ms);
                while let Some(block) = blocks.pop_if(|block| block.max_timestamp_ms > largest) {
                    let (batches, start) = self.batches(&run, name, block).await?;
                    let of_batch = move |(header, batch): (BatchHeader, Bytes)| match header.base_offset() {
                        base if base < start => largest_from(header, batch, start),
                        _ => header.max_timestamp(),
                    };
                    let search = move || batches.into_iter().map(of_batch).fold(largest, i64::max);
                    largest = threads.run_for(self.dir.tp.topic, search).await.ok_or_else(cancelled)?;
                }
            }
        }
        Ok(largest)
    }

    fn runs(&self) -> Vec<Run> {
        self.log.runs.iter().copied().take_while(|run| run.name.base < self.local_start).collect()
    }

    /// Returns the object at `at`, and moves past it. A missing one is an error: it may have the answer.
    async fn next_object(&self, run: &Run, at: &mut Offset) -> Result<Option<ObjectName>, Miss> {
        if *at >= run.end.min(self.local_start) {
            return Ok(None);
        }
        let (name, _) = until_loaded(|| self.object(run, *at, Need::Now)).await?;
        *at = name.end;
        Ok(Some(name))
    }

    async fn blocks(&self, run: &Run, name: ObjectName) -> Result<Vec<Block>, Miss> {
        let mut blocks = until_loaded(|| self.header(run, name, Need::Now)).await?.blocks.clone();
        blocks.retain(|block| block.end > self.log.log_start && block.base < run.end.min(self.local_start));
        Ok(blocks)
    }

    /// Returns a block's batches with records of the log, and the offset from which these count.
    async fn batches(
        &self,
        run: &Run,
        name: ObjectName,
        block: Block,
    ) -> Result<(Vec<(BatchHeader, Bytes)>, Offset), Miss> {
        let bytes = until_loaded(|| self.block(run, name, block, Need::Now)).await?;
        self.remote.blocks.release(self.key(run, block.base, block.end));
        let start = self.log.log_start.max(block.base);
        let counts = |it: &BatchHeader| it.count() > 0 && (start..run.end).contains(&it.last_offset());
        Ok((SharedBatchIter::new(bytes).flatten().filter(|(header, _)| counts(header)).collect(), start))
    }
}

fn cancelled() -> Miss {
    Miss::Failed("the search was cancelled".to_owned())
}
