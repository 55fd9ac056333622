//! Searches by timestamp. The largest timestamp of a run, an object or a block is only an upper bound: its
//! record may lie below the log start or beyond a cut.

use super::cache::Priority;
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
        for run in self.runs() {
            if run.max_timestamp_ms < time_ms {
                continue;
            }
            let mut at = self.log.log_start.max(run.name.base);
            while let Some(name) = self.next_object(&run, &mut at).await? {
                if name.max_timestamp_ms < time_ms {
                    continue;
                }
                let mut blocks = self.blocks(&run, name).await?;
                blocks.retain(|block| block.max_timestamp_ms >= time_ms);
                for block in blocks {
                    let batches = self.batches(&run, name, block).await?;
                    let search = threads.run_for(self.dir.tp.topic, move || batches.find_time(time_ms));
                    let found = search.await.ok_or_else(cancelled)?;
                    if found.is_some() {
                        return Ok(found);
                    }
                }
            }
        }
        Ok(None)
    }

    /// Returns the largest timestamp, or `largest` if none is above it. Runs, objects and blocks are searched from the
    /// highest upper bound down, until a bound is not above the result so far.
    pub async fn largest_time(&self, mut largest: i64, threads: &DiskReads) -> Result<i64, Miss> {
        let mut runs = self.runs();
        runs.sort_by_key(|run| run.max_timestamp_ms);
        while let Some(run) = runs.pop()
            && run.max_timestamp_ms > largest
        {
            let mut names = self.object_names(&run).await?;
            names.sort_by_key(|name| name.max_timestamp_ms);
            while let Some(name) = names.pop()
                && name.max_timestamp_ms > largest
            {
                let mut blocks = self.blocks(&run, name).await?;
                blocks.sort_by_key(|block| block.max_timestamp_ms);
                while let Some(block) = blocks.pop()
                    && block.max_timestamp_ms > largest
                {
                    let batches = self.batches(&run, name, block).await?;
                    let search = threads.run_for(self.dir.tp.topic, move || batches.largest_time());
                    largest = largest.max(search.await.ok_or_else(cancelled)?);
                }
            }
        }
        Ok(largest)
    }

    fn runs(&self) -> Vec<Run> {
        self.log.runs.iter().copied().take_while(|run| run.name.base < self.local_start).collect()
    }

    async fn object_names(&self, run: &Run) -> Result<Vec<ObjectName>, Miss> {
        let mut names = Vec::new();
        let mut at = self.log.log_start.max(run.name.base);
        while let Some(name) = self.next_object(run, &mut at).await? {
            names.push(name);
        }
        Ok(names)
    }

    /// Returns the object at `at`, and moves past it. A missing object is an error, because it may hold the result.
    async fn next_object(&self, run: &Run, at: &mut Offset) -> Result<Option<ObjectName>, Miss> {
        if *at >= run.end.min(self.local_start) {
            return Ok(None);
        }
        let (name, _) = until_loaded(|| self.object(run, *at, Priority::Now)).await?;
        *at = name.end;
        Ok(Some(name))
    }

    async fn blocks(&self, run: &Run, name: ObjectName) -> Result<Vec<Block>, Miss> {
        let mut blocks = until_loaded(|| self.header(run, name, Priority::Now)).await?.blocks.clone();
        blocks.retain(|block| block.end > self.log.log_start && block.base < run.end.min(self.local_start));
        Ok(blocks)
    }

    async fn batches(&self, run: &Run, name: ObjectName, block: Block) -> Result<BlockBatches, Miss> {
        let bytes = until_loaded(|| self.block(run, name, block, Priority::Now)).await?;
        self.remote.blocks.release(self.key(run, block.base, block.end));
        let start = self.log.log_start.max(block.base);
        let mut batches = Vec::new();
        for (header, batch) in SharedBatchIter::new(bytes).flatten() {
            if header.count() > 0 && (start..run.end).contains(&header.last_offset()) {
                batches.push((header, batch));
            }
        }
        Ok(BlockBatches { batches, start })
    }
}

/// The batches of one block that hold records of the log.
struct BlockBatches {
    batches: Vec<(BatchHeader, Bytes)>,
    /// Records below this offset are not part of the log.
    start: Offset,
}

impl BlockBatches {
    fn find_time(self, time_ms: i64) -> Option<(Offset, i64)> {
        for (header, batch) in self.batches {
            if header.max_timestamp() >= time_ms
                && let Some(found) = first_at_least(header, batch, time_ms, self.start)
            {
                return Some(found);
            }
        }
        None
    }

    /// Returns `i64::MIN` if there is no batch.
    fn largest_time(self) -> i64 {
        let mut largest = i64::MIN;
        for (header, batch) in self.batches {
            if header.base_offset() < self.start {
                largest = largest.max(largest_from(header, batch, self.start));
            } else {
                largest = largest.max(header.max_timestamp());
            }
        }
        largest
    }
}

fn cancelled() -> Miss {
    Miss::Failed("the search was cancelled".to_owned())
}
