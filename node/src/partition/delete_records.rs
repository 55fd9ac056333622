//! Moving the log start offset, for a client (DeleteRecords) or after retention. Each deletion leaves a line in the
//! node's log.

use super::{Partition, RoleState, ServeError, State};
use strandline_record::Offset;
use strandline_storage::{Deletion, RecordSpan, RetentionRule};

/// Times that are plausible as seconds since the Unix epoch: the years 2001 to 5138. As milliseconds they are before
/// 1974.
const LIKE_SECONDS: std::ops::Range<i64> = 1_000_000_000..100_000_000_000;

impl Partition {
    /// Deletes the records below `before` (`None`: below the high watermark) and returns the new log start
    /// offset.
    pub async fn delete_records(&self, before: Option<Offset>) -> Result<Offset, ServeError> {
        let high_watermark = self.leading(&self.state.view(), None)?.core.high_watermark();
        let to = before.unwrap_or(high_watermark);
        let records = self.on_reader(move |log| Ok(log.records_before(to))).await;
        let Some(log_start) = self.raise_log_start(to)? else {
            return Box::pin(self.delete_tiered_records(to)).await;
        };
        if let Ok(Some(records)) = records {
            self.report_deletion(&records, "a client's request (DeleteRecords)", false);
        }
        Ok(log_start)
    }

    /// Returns `None` for a tiered partition, whose log start must be agreed first.
    fn raise_log_start(&self, to: Offset) -> Result<Option<Offset>, ServeError> {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            if state.link.pulls() {
                self.check_open(state, None)?;
            }
            let high_watermark = self.leading(state, None)?.core.high_watermark();
            if to > high_watermark || to < Offset::ZERO {
                return Err(ServeError::OffsetOutOfRange {
                    log_start: state.log_start(self.log.log_start()),
                    end: high_watermark,
                });
            }
            if state.tier.is_tiered() {
                return Ok(None);
            }
            self.move_local_start(state, to).map(Some)
        })
    }

    /// Raises the log start to `to`, which is at most the high watermark, and returns it. That of a tiered partition
    /// rises later, once it is agreed.
    pub(super) fn move_log_start(&self, state: &mut State, to: Offset) -> Result<Offset, ServeError> {
        if !state.tier.is_tiered() {
            return self.move_local_start(state, to);
        }
        self.request_trim(state, to);
        Ok(state.log_start(self.log.log_start()))
    }

    /// Raises the start of the local log to `to`, which is at most the high watermark, and tells the followers and
    /// consumers.
    pub(super) fn move_local_start(&self, state: &mut State, to: Offset) -> Result<Offset, ServeError> {
        self.leading(state, None)?;
        self.log.advance_log_start(to).map_err(|error| ServeError::Storage(error.to_string()))?;
        self.announce_log_start(state);
        Ok(self.log.log_start())
    }

    /// Logs what retention has deleted.
    pub fn report_retention(&self, Deletion { records, rule, .. }: &Deletion) {
        match rule {
            RetentionRule::Age(ms) => {
                let in_seconds = records.last_ms.is_some_and(|at_ms| LIKE_SECONDS.contains(&at_ms));
                self.report_deletion(records, &format!("retention.ms={ms}"), in_seconds);
            }
            RetentionRule::Size(bytes) => {
                self.report_deletion(records, &format!("retention.bytes={bytes}"), false)
            }
        }
    }

    pub(super) fn report_deletion(&self, span: &RecordSpan, rule: &str, in_seconds: bool) {
        let topic = &*self.topic;
        let partition = self.tp.partition.get();
        let log_start = span.offsets.end.get();
        let first = time(span.first_ms);
        let last = time(span.last_ms);
        let records = log_start - span.offsets.start.get();
        if in_seconds {
            tracing::warn!(%topic, partition, records, %first, %last, log_start, rule,
                "deleted records whose timestamps look like seconds; producers must send milliseconds");
        } else {
            tracing::info!(%topic, partition, records, %first, %last, log_start, rule, "deleted records");
        }
    }

    /// Tells the leader state about a log start offset that retention has moved.
    pub fn log_start_may_have_moved(&self) {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            self.announce_log_start(state);
        });
    }

    fn announce_log_start(&self, state: &mut State) {
        let RoleState::Leader(leading) = &mut state.role else { return };
        let log_start = self.log.log_start();
        if log_start > leading.core.log_start() {
            leading.core.log_start_moved(log_start);
            state.wake_readers(self.tp);
        }
    }
}

/// Formats a timestamp. Producers may send any number, also one beyond the calendar.
fn time(at_ms: Option<i64>) -> String {
    let Some(at_ms) = at_ms else { return "unknown".to_owned() };
    jiff::Timestamp::from_millisecond(at_ms).map_or_else(|_| at_ms.to_string(), |at| at.to_string())
}
