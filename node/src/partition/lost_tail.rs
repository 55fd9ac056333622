//! Records that were visible, and that the partition's leader lacks: after an unclean election, or when the only replica
//! that returned from a crash had lost its tail.
//!
//! ```text
//!   follower: told to cut below its high watermark ──► idle ──► copy to orphaned/, sync ──► follow, and cut
//!   leader: its log ends below its saved high watermark ──► a problem names the offsets
//! ```

use super::cut::LogCut;
use super::{DeferredActions, Partition, State};
use strandline_record::{LeaderEpoch, Offset};

impl Partition {
    /// Stops following in `epoch` until the records from `from` on are in `orphaned/`.
    pub(super) fn keep_tail(
        &self,
        state: &mut State,
        from: Offset,
        epoch: LeaderEpoch,
        deferred: &mut DeferredActions,
    ) {
        let Some(cut) = LogCut::begin(self, &mut state.cut) else { return };
        let (_, learnt_in) = state.known_high_watermark();
        let agreed = self.context.image().partition(self.tp).cloned();
        let is_accepted = agreed.is_some_and(|agreed| agreed.unclean_epoch > learnt_in);
        self.end_role(state, deferred);
        crate::env::spawn(async move {
            let partition = cut.partition().clone();
            let topic = &partition.topic;
            let number = partition.tp.partition;
            let last = partition.log.log_end().plus(-1);
            let lacks =
                format!("the leader of topic {topic}, partition {number} lacks offsets {from} to {last}");
            let text = format!(
                "{lacks}, of which some were acknowledged; this node keeps them in orphaned/, and `strandline migrate \
                 lost {topic} --records` prints them"
            );
            match partition.on_reader(move |log| log.keep_lost(from, epoch)).await {
                Ok(()) if is_accepted => tracing::warn!("{text}"),
                Ok(()) => partition.report_loss(text),
                // The election has given them up, so a full disk must not keep the replica out of sync.
                Err(error) if is_accepted => {
                    tracing::warn!(%error, "{lacks}, and this node cannot keep them")
                }
                Err(error) => return cut.finish(from, Err(partition.read_error(error))),
            }
            partition.event(|state, _| state.replica.lower_high_watermark(from));
            cut.finish(from, Ok(()));
        });
    }

    /// Whether this replica has records, and has not followed since the unclean election of `unclean_epoch`. It may then
    /// have the only copy of records that the election has given up.
    pub(super) fn has_only_history_before(&self, unclean_epoch: LeaderEpoch) -> bool {
        let (_, learnt_in) = self.state.view().known_high_watermark();
        learnt_in < unclean_epoch && self.log.last_epoch().is_some_and(|last| last < unclean_epoch)
    }

    /// Reports it if this replica is about to lead with less than it has shown before its restart.
    pub(super) fn report_short_log(&self, state: &State) {
        let ((visible, _), end) = (state.replica.known_high_watermark(), self.log.log_end());
        if end < visible {
            self.report_loss(format!(
                "topic {}, partition {} has lost the acknowledged offsets {end} to {} in a crash; \
                 new records get these offsets, so reset the groups that had read beyond {end}",
                self.topic,
                self.tp.partition,
                visible.plus(-1)
            ));
        }
    }

    /// Reports it if this log, which has lost its end at `end`, is about to begin a new history.
    pub(super) fn report_lost_end(&self, end: Offset) {
        if self
            .context
            .image()
            .partition(self.tp)
            .is_some_and(|agreed| agreed.unclean_epoch == agreed.leader_epoch)
        {
            self.report_loss(format!(
                "topic {}, partition {} may have lost acknowledged records from offset {end} on: the end of its log was \
                 damaged, and no running replica had more; reset the groups that had read beyond {end}",
                self.topic, self.tp.partition
            ));
        }
    }

    fn report_loss(&self, text: String) {
        self.context.report_lost_records(format!("partition:lost-tail-{}", self.tp), text);
    }
}
