//! `GET /v1/queues/{topic}/{group}/dead-letters`: the letters that wait for a redrive.

use super::QueueName;
use super::redrive::letter_topic;
use crate::app::AppState;
use crate::http::access;
use crate::http::consume::at_most;
use crate::http::decompression;
use crate::http::extract::{PathParams, QueryParams, ReadRequest};
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use strandline_client::AclOperation::Describe;
use strandline_client::letters::redrive_group;
use strandline_client::{AclResource, ConsumerRecord, OffsetSpec, ReadOptions};
use strandline_operations::queues::redrive::{WaitingLetters, header, is_of_queue, source};
use tokio::time::Instant;
use utoipa::{IntoParams, ToSchema};

const DEFAULT_LETTERS: usize = 50;
const MAX_LETTERS: usize = 1_000;
/// Time after which a request begins no further read. The topic may have many letters of other queues.
const READ_TIME: Duration = Duration::from_secs(2);
const READ_OPTIONS: ReadOptions =
    ReadOptions { max_records: 500, max_bytes: 256 << 10, max_wait: Duration::ZERO };
/// Bytes of a key or value in the list.
const EXCERPT_BYTES: usize = 200;
/// Bytes of a reason. Nodes write no more, but other writers of the topic may.
const REASON_BYTES: usize = 256;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct LetterParams {
    /// Partition of the dead-letter topic in which the list begins.
    #[serde(default)]
    #[param(minimum = 0)]
    partition: i32,
    /// Offset in that partition at which the list begins.
    #[serde(default)]
    #[param(minimum = 0)]
    offset: i64,
    /// Maximum number of letters; 50 by default.
    #[param(minimum = 1, maximum = 1000)]
    max: Option<usize>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct QueueLetters {
    /// The dead-letter topic.
    topic: String,
    /// Ordered by partition and offset.
    letters: Vec<QueueLetter>,
    /// The parameters with which to continue; null at the end.
    #[schema(required = true)]
    next: Option<RecordPosition>,
}

#[derive(Serialize, ToSchema)]
struct RecordPosition {
    partition: i32,
    offset: i64,
}

#[derive(Serialize, ToSchema)]
struct QueueLetter {
    /// Partition of the dead-letter topic.
    partition: i32,
    offset: i64,
    /// Time of the letter, in milliseconds since 1970.
    timestamp: i64,
    #[schema(required = true)]
    reason: Option<String>,
    #[schema(required = true)]
    deliveries: Option<u32>,
    /// The dead record in the queue's topic; null if the headers name none.
    #[schema(required = true)]
    job: Option<RecordPosition>,
    /// The first 200 bytes of the key; null unless they are text.
    #[schema(required = true)]
    key: Option<String>,
    /// The first 200 bytes of the value; null unless they are text.
    #[schema(required = true)]
    value: Option<String>,
}

impl From<&ConsumerRecord> for QueueLetter {
    fn from(letter: &ConsumerRecord) -> Self {
        let is_text = |text: &String| !text.contains(|it: char| it.is_control() && !it.is_whitespace());
        let shown = |bytes: Option<&[u8]>| excerpt(bytes?, EXCERPT_BYTES).filter(is_text);
        QueueLetter {
            partition: letter.partition,
            offset: letter.offset,
            timestamp: letter.timestamp_ms,
            reason: header(letter, "message").and_then(|reason| excerpt(reason.as_bytes(), REASON_BYTES)),
            deliveries: header(letter, "delivery.count").and_then(|count| count.parse().ok()),
            job: source(letter).map(|(tp, offset)| RecordPosition { partition: tp.partition, offset }),
            key: shown(letter.key.as_deref()),
            value: shown(letter.value.as_deref()),
        }
    }
}

/// Returns the beginning of UTF-8 text, with `…` if there is more.
fn excerpt(bytes: &[u8], most: usize) -> Option<String> {
    if bytes.len() <= most {
        return String::from_utf8(bytes.to_vec()).ok();
    }
    // The cut may be within a character, which has up to four bytes.
    let text = (most - 3..=most).rev().find_map(|end| std::str::from_utf8(&bytes[..end]).ok())?;
    Some(format!("{text}…"))
}

/// List the dead letters of a queue that are neither redriven nor discarded
///
/// A request stops reading after about 2 seconds. Repeat it with the members of `next` until that is null.
#[utoipa::path(
    get,
    path = "/v1/queues/{topic}/{group}/dead-letters",
    operation_id = "list_queue_dead_letters",
    tag = "queues",
    params(QueueName, LetterParams),
    responses((status = 200, description = "The letters that wait", body = QueueLetters))
)]
pub(super) async fn list(
    State(app): State<AppState>,
    PathParams(queue): PathParams<QueueName>,
    QueryParams(params): QueryParams<LetterParams>,
    _request: ReadRequest,
) -> Result<Json<QueueLetters>, Problem> {
    let max = at_most("max", params.max.unwrap_or(DEFAULT_LETTERS), MAX_LETTERS)?;
    if params.partition < 0 || params.offset < 0 {
        return Err(Problem::invalid("partition and offset must not be negative"));
    }
    let topic = letter_topic(&app, &queue).await?;
    access::may(&[Describe], AclResource::Group, &redrive_group(&queue.group)).await?;
    let client = app.client();
    let waiting = WaitingLetters::fetch(&client.admin(), &queue.group, &topic).await?;
    let reader = app.decompression.reader(&client);
    let deadline = Instant::now() + READ_TIME;
    let mut letters = Vec::new();
    let mut next = waiting.first_from((params.partition, params.offset));
    while let Some((partition, offset)) = next
        && letters.len() < max
        && Instant::now() < deadline
    {
        let tp = &strandline_client::TopicPartition::new(topic.as_str(), partition);
        let from = OffsetSpec::Offset(offset);
        let read = reader.read(move |client| async move { client.read(tp, from, READ_OPTIONS).await });
        let page = read.await.map_err(decompression::problem)?;
        let mut unread = page.next_offset;
        for letter in &page.records {
            if letters.len() == max {
                unread = letter.offset;
                break;
            }
            if waiting.contains((partition, letter.offset)) && is_of_queue(letter, &queue.topic, &queue.group)
            {
                letters.push(QueueLetter::from(letter));
            }
        }
        next = waiting.first_from((partition, unread));
    }
    let next = next.map(|(partition, offset)| RecordPosition { partition, offset });
    Ok(Json(QueueLetters { topic, letters, next }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_ends_between_characters_and_replaces_no_byte() {
        assert_eq!(excerpt("aéé".as_bytes(), 5).as_deref(), Some("aéé"));
        assert_eq!(excerpt("aéé".as_bytes(), 4).as_deref(), Some("aé…"));
        assert_eq!(excerpt(b"\xffabcdef", 4), None);
    }
}
