//! The header `deliver-at`: the time before which share groups do not deliver a record.
//!
//! It has one form, the 13 decimal digits of the milliseconds since 1970 (the years 2001 to 2286). Seconds, a
//! duration or a date such as 202601311200 would otherwise be a time long past, and the job would run at
//! once.

use crate::{DecodedBatch, INVALID_RECORDS_MAX, InvalidRecord, Record, ScannedRecord, TimestampType};
use std::fmt;

/// Name of the header that delays a record in a topic with `delivery.delay.max.ms`.
pub const DELIVER_AT: &str = "deliver-at";
/// Digits of a delivery time.
const DIGITS: usize = 13;
/// Bytes of a wrong value that an error shows.
const SHOWN_BYTES: usize = 40;

/// The reason why a record's `deliver-at` is not a time. The text continues "record 3 …".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliverAtError(String);

impl fmt::Display for DeliverAtError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for DeliverAtError {}

/// Returns the delivery time of a record, in ms since the Unix epoch; `None` without the header.
///
/// # Errors
/// If the header is malformed, misspelled, or repeated with another time. Such a record reaches a log only
/// through a link or a restore, and has no delivery time there.
pub fn deliver_at(record: &Record) -> Result<Option<i64>, DeliverAtError> {
    find(record.headers.iter().map(|header| (&*header.key, header.value.as_deref())))
}

impl ScannedRecord<'_> {
    /// Like [`deliver_at`], with the same errors.
    pub fn deliver_at(&self) -> Result<Option<i64>, DeliverAtError> {
        find(self.headers())
    }
}

fn find<'a>(
    headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
) -> Result<Option<i64>, DeliverAtError> {
    let mut found = None;
    let mut similar = None;
    for (name, value) in headers {
        if name == DELIVER_AT.as_bytes() {
            let time_ms = parse(value.unwrap_or_default())?;
            if let Some(other_ms) = found.replace(time_ms).filter(|other_ms| *other_ms != time_ms) {
                return Err(DeliverAtError(format!(
                    "has the header {DELIVER_AT} twice, with {other_ms} and {time_ms}; remove one"
                )));
            }
        } else if is_similar(name) {
            similar = Some(name);
        }
    }
    match (found, similar) {
        (None, Some(name)) => Err(DeliverAtError(format!(
            "has the header '{}', which would not delay it; name it {DELIVER_AT}",
            name.escape_ascii()
        ))),
        _ => Ok(found),
    }
}

/// Whether a name differs from ours only by case and punctuation, as `Deliver-At` and `deliverAt` do.
fn is_similar(name: &[u8]) -> bool {
    let letters = name.iter().filter(|byte| byte.is_ascii_alphanumeric()).map(u8::to_ascii_lowercase);
    name.len() <= DELIVER_AT.len() + 1 && letters.eq(*b"deliverat")
}

fn parse(value: &[u8]) -> Result<i64, DeliverAtError> {
    let is_number = value.iter().all(u8::is_ascii_digit);
    if is_number && value.len() == DIGITS && value[0] != b'0' {
        return Ok(value.iter().fold(0, |number, digit| number * 10 + i64::from(digit - b'0')));
    }
    let cause = match value {
        [] => "is empty",
        _ if is_number => match value.len() {
            ..10 => "looks like a duration",
            10 => "looks like seconds",
            16 => "looks like microseconds",
            19 => "looks like nanoseconds",
            _ => "is not in the years 2001 to 2286",
        },
        _ if value.iter().any(|byte| !byte.is_ascii_graphic() && !byte.is_ascii_whitespace()) => "is binary",
        [b'"' | b'\'', ..] => "has quotes",
        [_, _, _, _, b'-', _, _, b'-', ..] => "is a date",
        _ if value.trim_ascii() != value => "has white space around it",
        _ if value.iter().all(|byte| byte.is_ascii_digit() || *byte == b'.') => "has a fraction",
        _ => "has characters other than digits",
    };
    Err(DeliverAtError(format!(
        "has {DELIVER_AT} '{}{}', which {cause}; write the milliseconds since 1970 as text of \
         {DIGITS} digits",
        value[..value.len().min(SHOWN_BYTES)].escape_ascii(),
        if value.len() > SHOWN_BYTES { "..." } else { "" },
    )))
}

/// Checks the delivery times of a producer's records: first by themselves, then against the leader's clock.
#[derive(Clone, Debug)]
pub struct DelayCheck {
    delay_max_ms: i64,
    timestamp_type: TimestampType,
    refused: Vec<InvalidRecord>,
    /// The latest delivery time, and the position of its record in the batch.
    latest: Option<(i64, usize)>,
}

impl DelayCheck {
    /// Begins a check for a topic with this `delivery.delay.max.ms` and `message.timestamp.type`.
    pub fn new(delay_max_ms: i64, timestamp_type: TimestampType) -> Self {
        DelayCheck { delay_max_ms, timestamp_type, refused: Vec::new(), latest: None }
    }

    /// Reads the records of a batch that [`crate::check_records`] has accepted.
    pub fn read(&mut self, batch: &DecodedBatch) {
        let header = batch.header();
        let mut records = batch.scan();
        for index in 0..header.count() as usize {
            if self.refused.len() == INVALID_RECORDS_MAX {
                return;
            }
            let Some(record) = records.next() else {
                return self.refused.push(InvalidRecord { index, reason: "cannot be read".into() });
            };
            let timestamp_ms = match header.timestamp_type() {
                TimestampType::CreateTime => header.base_timestamp().wrapping_add(record.timestamp_delta),
                TimestampType::LogAppendTime => header.max_timestamp(),
            };
            match record.deliver_at() {
                Ok(None) => {}
                Ok(Some(time_ms)) => {
                    self.latest = self.latest.max(Some((time_ms, index)));
                    // Retention counts from the timestamp, and must not delete a record that still waits.
                    if self.timestamp_type == TimestampType::CreateTime {
                        self.check_limit(index, time_ms, "its timestamp", timestamp_ms);
                    }
                }
                Err(error) => self.refused.push(InvalidRecord { index, reason: error.0.into() }),
            }
        }
    }

    /// Returns the records that cannot be appended at `wall_ms`, in order. Of those that are only too far from
    /// the present, it names the latest.
    pub fn refused(mut self, wall_ms: i64) -> Vec<InvalidRecord> {
        if let Some((time_ms, index)) = self.latest.filter(|_| self.refused.is_empty()) {
            self.check_limit(index, time_ms, "the broker's time", wall_ms);
        }
        self.refused
    }

    fn check_limit(&mut self, index: usize, time_ms: i64, origin: &str, origin_ms: i64) {
        let delay_ms = time_ms.saturating_sub(origin_ms);
        let max_ms = self.delay_max_ms;
        if delay_ms > max_ms {
            let reason = format!(
                "has {DELIVER_AT} {time_ms}, {delay_ms} ms after {origin} ({origin_ms}), but \
                 delivery.delay.max.ms is {max_ms}; choose an earlier time or raise the topic's limit"
            );
            self.refused.push(InvalidRecord { index, reason: reason.into() });
        }
    }
}
