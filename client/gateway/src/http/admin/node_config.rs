//! `GET /v1/cluster/nodes/{node}/configs`: the configuration with which a node runs. Nodes hide their secrets
//! themselves.

use crate::app::AppState;
use crate::http::extract::{PathParams, ReadRequest};
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct NodeConfiguration {
    node: u64,
    version: String,
    /// Whether keys with their default value are listed. Only the gateway of a node with the same version knows them.
    has_defaults: bool,
    configs: Vec<NodeConfigValue>,
}

#[derive(Serialize, ToSchema)]
struct NodeConfigValue {
    name: String,
    value: String,
    /// `default`; `static` for a file, variable or flag; `cluster` or `node` for a value that was set at run time.
    #[schema(value_type = String)]
    source: &'static str,
    /// Empty if the gateway does not know the key.
    #[schema(value_type = String)]
    documentation: &'static str,
}

/// Show the configuration of a node, without secrets
#[utoipa::path(
    get,
    path = "/v1/cluster/nodes/{node}/configs",
    operation_id = "show_node_configs",
    tag = "cluster",
    params(("node" = u64, Path, description = "Id of the node")),
    responses((status = 200, description = "The values, ordered by key", body = NodeConfiguration))
)]
pub(super) async fn show(
    State(app): State<AppState>,
    PathParams(node): PathParams<u64>,
    _request: ReadRequest,
) -> Result<Json<NodeConfiguration>, Problem> {
    // The nodes' reports need Describe, which the caller may lack. It gets only the configuration from them.
    let own = app.own_client.admin();
    let admin = app.client().admin();
    let (nodes, settings) = tokio::try_join!(own.describe_nodes(), admin.node_settings())?;
    let found = nodes.into_iter().find(|status| status.id == node).ok_or_else(|| {
        Problem::new(StatusCode::NOT_FOUND, "unknown-node", format!("the cluster has no node {node}"))
    })?;
    let report = found.report.ok_or_else(|| {
        let detail = format!("node {node} does not respond, and only it knows its configuration");
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "cluster-not-ready", detail)
    })?;
    // The commit may follow the number.
    let is_same_release = report.version.split(' ').next() == Some(env!("CARGO_PKG_VERSION"));
    let own = app.host.node.as_ref().filter(|_| is_same_release);
    let keys = own.map(|own| own.config_keys()).unwrap_or_default();
    let documentation: BTreeMap<_, _> = keys.iter().map(|key| (key.name, key.documentation)).collect();

    // Later values replace earlier ones. The settings for all nodes come before those for one.
    let mut values: BTreeMap<String, (String, &'static str)> = BTreeMap::new();
    values.extend(keys.into_iter().map(|key| (key.name.to_owned(), (key.default, "default"))));
    values.extend(report.config.into_iter().map(|(name, value)| (name, (value, "static"))));
    for setting in settings.into_iter().filter(|setting| setting.node.is_none_or(|id| id == node)) {
        values.insert(setting.key, (setting.value, if setting.node.is_some() { "node" } else { "cluster" }));
    }
    let configs = values.into_iter().map(|(name, (value, source))| NodeConfigValue {
        documentation: documentation.get(name.as_str()).copied().unwrap_or_default(),
        name,
        value,
        source,
    });
    let has_defaults = !documentation.is_empty();
    Ok(Json(NodeConfiguration { node, version: report.version, has_defaults, configs: configs.collect() }))
}
