//! An operator's decision about one record, in whatever state it is.

use super::{JobState, JobStatus, KeyIndex, Now, Outcome, RecordFacts, SharePartition, Stage};
use std::sync::Arc;
use strandline_metadata::share::{Due, OpenState};
use strandline_record::Offset;

/// Most records that are opened before their time. Each takes a place in the open list until then.
pub(super) const EARLY_MAX: usize = 5_000;
/// Most records that are remembered as taken from a member.
const OVERRULED_MAX: usize = 1_000;

/// An operator's decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobAction {
    /// The record is finished without a letter.
    Accept,
    /// The record is dead, with this reason.
    Reject(Arc<str>),
    /// The record is available now.
    Run,
}

/// Reason why a decision changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JobRefusal {
    #[error("it is finished already, or the offset has no job")]
    Finished,
    #[error("it waits for offset {0}, which has the same key; accept, reject or run that one")]
    BehindKey(Offset),
    #[error("too many unfinished jobs are in front of it; finish some, or use `strandline queue reset`")]
    NoRoom,
    #[error(
        "{} delayed jobs of the partition were settled early, which is the limit until they are due",
        EARLY_MAX
    )]
    TooManyEarly,
}

impl SharePartition {
    /// Returns the state of a record if an action is possible. `facts` are needed if
    /// [`SharePartition::has_admitted`] depends on the record's time.
    pub fn check_action(
        &self,
        offset: Offset,
        facts: Option<RecordFacts>,
        action: &JobAction,
        now: Now,
    ) -> Result<JobStatus, JobRefusal> {
        let (job, key) = match self.has_admitted(offset) {
            Some(false) => return Err(JobRefusal::NoRoom),
            Some(true) => (self.job(offset, now).ok_or(JobRefusal::Finished)?, self.entries[&offset].key()),
            None => {
                let time_ms = facts.and_then(|facts| facts.deliver_at_ms);
                let time_ms = time_ms.filter(|&time_ms| Due { time_ms, offset } > self.cursor.due);
                let time_ms = time_ms.ok_or(JobRefusal::Finished)?;
                if self.early.len() >= EARLY_MAX {
                    return Err(JobRefusal::TooManyEarly);
                }
                if self.room() == 0 {
                    return Err(JobRefusal::NoRoom);
                }
                (JobStatus::delayed(Due { time_ms, offset }, now), facts.and_then(|facts| facts.key))
            }
        };
        let of_key = key.into_iter().flat_map(|key| KeyIndex::of_key(&self.order.open, key));
        match of_key.take_while(|it| *it < offset).find(|it| self.entries[it].stage != Stage::Finished) {
            Some(first) if *action == JobAction::Run => Err(JobRefusal::BehindKey(first)),
            _ => Ok(job),
        }
    }

    /// Carries out an action that [`SharePartition::check_action`] allows, and returns the earlier state.
    pub fn act(
        &mut self,
        offset: Offset,
        facts: Option<RecordFacts>,
        action: &JobAction,
        now: Now,
    ) -> Result<JobStatus, JobRefusal> {
        let job = self.check_action(offset, facts, action, now)?;
        if !self.entries.contains_key(&offset) {
            self.insert(offset, &OpenState { deliveries: OpenState::EARLY, ..OpenState::default() }, facts);
        }
        let serial = self.lease(offset).map(|lease| lease.lock.serial);
        self.overruled.extend(job.member.clone().map(|member| (offset, member)));
        if self.overruled.len() > OVERRULED_MAX {
            self.overruled.pop_first();
        }
        match action {
            JobAction::Accept => self.end_delivery(offset, job.deliveries, &Outcome::Accept, now),
            JobAction::Reject(_) if job.state == JobState::Dead => {}
            JobAction::Reject(reason) => {
                self.end_delivery(offset, job.deliveries, &Outcome::Reject { reason: reason.clone() }, now);
            }
            JobAction::Run => {
                self.save_stage(offset, Stage::Idle, None);
                let entry = self.entries.get_mut(&offset).expect("it was found or inserted above");
                entry.not_before_ms = None;
                entry.deliveries = entry.deliveries.min(self.rules.delivery_limit.saturating_sub(1));
                // The holder's next renewal must not take the record back.
                entry.ended_serial = serial.or(entry.ended_serial);
            }
        }
        Ok(job)
    }
}
