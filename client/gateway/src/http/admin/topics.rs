//! Settings and partitions of a topic.

use crate::app::{AppState, check_topic_name};
use crate::http::access;
use crate::http::extract::{PathParams, QueryParams, ReadRequest, WriteRequest};
use crate::http::option_checks::DryRunParams;
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{Admin, ErrorCode};
use strandline_operations::preview::{Preview, change_settings};
use utoipa::ToSchema;

/// Time after which a request for settings checks whether its topic exists.
const UNKNOWN_TOPIC_WAIT: Duration = Duration::from_millis(500);

#[derive(Serialize, ToSchema)]
pub(super) struct TopicSettings {
    configs: Vec<TopicSetting>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct TopicSetting {
    name: String,
    value: String,
    /// Whether the value is the cluster's default, because the topic sets none.
    is_default: bool,
    documentation: String,
}

/// Request body for changing the settings of a topic. All changes are made, or none.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AlterTopic {
    /// New values by key.
    #[serde(default)]
    set: BTreeMap<String, String>,
    /// Keys that return to the cluster's default.
    #[serde(default)]
    unset: Vec<String>,
    /// Only shows the consequences, as the parameter does.
    #[serde(default, rename = "dryRun")]
    dry_run: bool,
}

/// Request body for adding partitions.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AddPartitions {
    /// The new total, which must be larger than the present one.
    partitions: i32,
}

/// Show every setting of a topic, including defaults
#[utoipa::path(
    get,
    path = "/v1/topics/{topic}/configs",
    operation_id = "show_topic_configs",
    tag = "topics",
    params(("topic" = String, Path, description = "Name of the topic")),
    responses((status = 200, description = "The settings", body = TopicSettings))
)]
pub(super) async fn configs(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    _request: ReadRequest,
) -> Result<Json<TopicSettings>, Problem> {
    check_topic_name(&name)?;
    let admin = app.client().admin();
    // The SDK waits for an unknown topic until its deadline, because a node may not have heard of it yet.
    let absence = async {
        tokio::time::sleep(UNKNOWN_TOPIC_WAIT).await;
        let error = admin.describe_topic(&name).await.err();
        error.filter(|error| error.code() == Some(ErrorCode::UnknownTopicOrPartition))
    };
    let configs = tokio::select! {
        biased;
        configs = admin.topic_configs(&name) => configs?,
        Some(error) = absence => return Err(error.into()),
    };
    let configs = configs.into_iter().map(|config| TopicSetting {
        name: config.name,
        value: config.value,
        is_default: config.is_default,
        documentation: config.documentation,
    });
    Ok(Json(TopicSettings { configs: configs.collect() }))
}

/// Change settings of a topic
///
/// Settings that the request does not name keep their values.
#[utoipa::path(
    post,
    path = "/v1/topics/{topic}/configs",
    operation_id = "alter_topic_configs",
    tag = "topics",
    params(("topic" = String, Path, description = "Name of the topic"), DryRunParams),
    request_body(content = AlterTopic),
    responses(
        (status = 204, description = "Changed"),
        (status = 200, description = "The result of a dry run", body = Preview)
    )
)]
pub(super) async fn alter(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    QueryParams(params): QueryParams<DryRunParams>,
    request: WriteRequest,
) -> Result<Response, Problem> {
    check_topic_name(&name)?;
    let AlterTopic { set, unset, dry_run } = request.json()?;
    if set.is_empty() && unset.is_empty() {
        return Err(Problem::invalid("the body changes nothing").hint("name settings in set or unset"));
    }
    if let Some(key) = unset.iter().find(|key| set.contains_key(*key)) {
        return Err(Problem::invalid(format!("{key} is in both set and unset")));
    }
    let admin = app.client().admin();
    if dry_run || params.dry_run {
        let named: Vec<String> = set.keys().cloned().collect();
        let change = admin.preview_alter_topic(&name, set, unset).await?;
        let preview = change_settings(&app.client(), access::PREVIEW_CHECKS, &change, &named).await;
        return Ok(Json(preview).into_response());
    }
    admin.alter_topic(&name, set, unset).await?;
    refresh(&app.own_client.admin(), &name).await;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Add partitions to a topic
///
/// Records with the same key may go to another partition afterwards. Partitions cannot be removed.
#[utoipa::path(
    post,
    path = "/v1/topics/{topic}/partitions",
    tag = "topics",
    params(("topic" = String, Path, description = "Name of the topic")),
    request_body(content = AddPartitions),
    responses((status = 204, description = "Added"))
)]
pub(super) async fn add_partitions(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    request: WriteRequest,
) -> Result<StatusCode, Problem> {
    check_topic_name(&name)?;
    let AddPartitions { partitions } = request.json()?;
    let admin = app.client().admin();
    admin.add_partitions(&name, partitions).await?;
    refresh(&app.own_client.admin(), &name).await;
    Ok(StatusCode::NO_CONTENT)
}

/// Refreshes the gateway's own view of a topic, so that a change applies to the next record.
async fn refresh(admin: &Admin, name: &str) {
    if let Err(error) = admin.describe_topic(name).await {
        tracing::debug!(%error, topic = %name, "the change of the topic is not known yet");
    }
}
