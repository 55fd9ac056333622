//! `POST /v1/queues`: creates a queue, as `strandline queue create` does.

use crate::app::{AppState, check_topic_name};
use crate::http::access;
use crate::http::extract::WriteRequest;
use crate::http::groups::check_group;
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::AclOperation::{AlterConfigs, DescribeConfigs, Read};
use strandline_client::{AclResource, Admin};
use strandline_operations::queues::{self, NewQueue};
use utoipa::ToSchema;

/// Time for all partitions to serve the new queue.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const ORDERING: &str = "share.ordering";

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct CreateQueue {
    /// It is created if it is missing.
    topic: String,
    group: String,
    /// Number of partitions of new topics.
    partitions: Option<i32>,
    /// Replicas of each partition of new topics.
    replication_factor: Option<i32>,
    /// Delivers the jobs of one key one after the other.
    #[serde(default)]
    ordered: bool,
    /// Allows jobs with a delay of up to this time. Only a new topic can get delays.
    max_delay_ms: Option<u64>,
    /// Settings of the group, such as `share.delivery.count.limit`.
    #[serde(default)]
    configs: BTreeMap<String, String>,
}

impl CreateQueue {
    fn checked(mut self) -> Result<NewQueue, Problem> {
        check_topic_name(&self.topic)?;
        check_group(&self.group)?;
        if self.partitions.into_iter().chain(self.replication_factor).any(|number| number < 1) {
            return Err(Problem::invalid("partitions and replicationFactor must be at least 1"));
        }
        if self.ordered && self.configs.insert(ORDERING.to_owned(), "key".to_owned()).is_some() {
            return Err(Problem::invalid(format!("ordered and configs both set {ORDERING}; leave one out")));
        }
        Ok(NewQueue {
            topic: self.topic,
            group: self.group,
            partitions: self.partitions,
            replication: self.replication_factor,
            max_delay: self.max_delay_ms.map(Duration::from_millis),
            configs: Vec::from_iter(self.configs),
            if_not_exists: false,
        })
    }
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct CreatedQueue {
    topic: String,
    group: String,
    #[schema(required = true)]
    dead_letter_topic: Option<String>,
    created_topics: Vec<String>,
    /// Ways in which an existing topic does not suit the request.
    warnings: Vec<String>,
}

/// Create a work queue with a dead-letter topic
///
/// A new group begins with the oldest record, and copies its dead jobs to the topic `dlq.GROUP`.
#[utoipa::path(
    post,
    path = "/v1/queues",
    operation_id = "create_queue",
    tag = "queues",
    request_body(content = CreateQueue),
    responses((status = 201, description = "All partitions serve the queue", body = CreatedQueue))
)]
pub(super) async fn create(
    State(app): State<AppState>,
    request: WriteRequest,
) -> Result<(StatusCode, Json<CreatedQueue>), Problem> {
    let queue = request.json::<CreateQueue>()?.checked()?;
    let client = app.client();
    check_permissions(&client.admin(), &queue).await?;
    let creation = queues::create(&client, &queue, START_TIMEOUT).await.map_err(|error| {
        let problem = Problem::from(error);
        // Earlier steps may have succeeded.
        if problem.status().is_server_error() { problem.may_have_happened(true) } else { problem }
    })?;
    let created = CreatedQueue {
        topic: queue.topic,
        group: queue.group,
        dead_letter_topic: creation.dead_letter_topic,
        created_topics: creation.created_topics,
        warnings: creation.warnings,
    };
    Ok((StatusCode::CREATED, Json(created)))
}

/// Stands in for nodes that ignore the caller.
async fn check_permissions(admin: &Admin, queue: &NewQueue) -> Result<(), Problem> {
    access::may(&[Read, AlterConfigs], AclResource::Group, &queue.group).await?;
    access::may(&[Read, DescribeConfigs], AclResource::Topic, &queue.topic).await?;
    access::may_create(&queue.topic).await?;
    let mut settings = queues::default_settings(&queue.group);
    settings.extend(queues::own_settings(admin, &queue.group).await?);
    settings.extend(queue.configs.clone());
    if let Some(topic) = queues::dead_letter_topic(&settings) {
        access::may_create(&topic).await?;
    }
    Ok(())
}
