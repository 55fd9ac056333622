//! Details of the status that cost a read: the age of a copy that has not caught up yet, and the producer whose open
//! transaction holds a copy up.

use super::partition::PartitionCopy;
use super::{Puller, survey};
use crate::env::clock::every;
use crate::link::remote::{Isolation, Remote};
use std::sync::Arc;
use std::time::Duration;
use strandline_record::{BatchHeader, Offset};

const INTERVAL: Duration = Duration::from_millis(500);
/// Time after which an open remote transaction is worth a remark.
const BLOCKED_MS: u64 = 3_000;

pub async fn run(puller: Arc<Puller>) {
    let mut ticks = every(INTERVAL);
    loop {
        ticks.tick().await;
        let copies = puller.copies();
        for copy in &copies {
            date(copy).await;
        }
        let now_ms = puller.links.context.now_ms();
        for copy in &copies {
            let unexplained = copy.inspect(|state| {
                let (offset, since_ms) = state.pull.blocked()?;
                let is_known = state.blocker.as_ref().is_some_and(|(known, _)| *known == offset);
                (!is_known && now_ms >= since_ms + BLOCKED_MS).then_some(offset)
            });
            if let Some((offset, link)) = unexplained.and_then(|offset| Some((offset, puller.link()?))) {
                let text = describe_blocker(&puller.links.remotes.get(&link), copy, offset).await;
                copy.inspect(|state| state.blocker = Some((offset, text)));
            }
        }
    }
}

/// Takes the timestamp of the newest acknowledged record for the time up to which the copy is complete, as long as no
/// response from the remote cluster has proved one: the records that are missing were written after it.
async fn date(copy: &PartitionCopy) -> Option<()> {
    let dated_at = copy.inspect(|state| state.pull.complete_at_ms().is_none().then_some(state.dated_at))?;
    let ends = copy.partition.copy_ends().ok().filter(|ends| Some(ends.high_watermark) != dated_at)?;
    let tail =
        survey::tail(&copy.partition, copy.epoch, ends.log_start..ends.high_watermark, 1).await.ok()?;
    let context = &copy.links.context;
    let wall_ms = context.clock.wall_ms();
    let now_ms = context.now_ms() as i64;
    // A timestamp in the future says nothing.
    let written_ms = tail.newest_ms.filter(|at_ms| (0..=wall_ms).contains(at_ms));
    copy.inspect(|state| {
        state.dated_at = Some(ends.high_watermark);
        state.dated_ms = state.dated_ms.max(written_ms.map(|at_ms| now_ms - (wall_ms - at_ms)));
    });
    Some(())
}

/// Reads the producer from the transaction's first batch, which works with brokers of every version.
async fn describe_blocker(remote: &Remote, copy: &PartitionCopy, offset: Offset) -> String {
    let (topic, number) = copy.key();
    let data = remote.fetch(&topic, number, offset.get(), 1, Isolation::Uncommitted).await.ok();
    let stamp = data.and_then(|data| BatchHeader::parse(&data.records?).ok()?.producer());
    let producer = stamp.map(|stamp| format!(" of producer {}", stamp.id)).unwrap_or_default();
    format!(
        "a transaction{producer} has been open on the other cluster since offset {offset}; the copy goes on when it \
         commits or is aborted"
    )
}
