//! The schema registry, with the HTTP API of Confluent's. It only translates: the nodes decide, also about the caller's
//! permissions.
//!
//! ```text
//! request ─▶ row of ROUTES ─▶ admission ─▶ Call ─▶ schemas, lists or scopes ─▶ client.schemas() ─▶ a node
//! ```
//!
//! All routes share one handler, since each handler of axum costs build time.

mod documents;
mod error;
mod id_cache;
mod lists;
mod media;
mod parameters;
mod routes;
mod schemas;
mod scopes;

pub(crate) use id_cache::SchemaIdCache;
pub(super) use routes::document;

use super::access;
use super::declaration::{Route, Rule, Usage};
use super::extract::{QueryParams, ReadRequest, WriteRequest};
use super::problem::Problem;
use crate::app::AppState;
use axum::RequestExt;
use axum::extract::{FromRequest, FromRequestParts, RawPathParams, Request, State};
use axum::http::header::{ALLOW, VARY};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use documents::Audience;
use error::{RegistryError, Result};
use id_cache::CacheKey;
use media::MediaType;
use parameters::Parameters;
use routes::{Operation, ROUTES};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use strandline_client::schemas::{Schemas, code};

/// The prefix with which every path also exists.
const IN_CONTEXT: &str = "/contexts/{context}";
/// Beginnings of the paths of Confluent's API, also of those that this registry lacks.
const ROOTS: [&str; 10] = [
    "/subjects",
    "/schemas",
    "/compatibility",
    "/config",
    "/mode",
    "/contexts",
    "/associations",
    "/v1/metadata",
    "/exporters",
    "/dek-registry",
];

/// An admitted request.
struct Call {
    /// The registry, with the caller's permissions.
    registry: Schemas,
    parameters: Parameters,
    /// Members of the body.
    body: Map<String, Value>,
    audience: Audience,
    /// For a request by id at a node's gateway: the index of the node's metadata before it is asked, and the cache key.
    repeatable: Option<(u64, CacheKey)>,
}

/// Every path of [`ROUTES`], also within a context, and also with a slash at its end, which Java's client sends.
pub(super) fn routes() -> Vec<Route> {
    let paths: BTreeSet<&'static str> = ROUTES.iter().map(|route| route.path).collect();
    let mut all = Vec::new();
    for path in paths {
        let handler = any(move |State(app): State<AppState>, request: Request| handle(app, path, request));
        let prefixes = if path == IN_CONTEXT { &[""][..] } else { &["", IN_CONTEXT] };
        for prefix in prefixes {
            for path in [format!("{prefix}{path}"), format!("{prefix}{path}/")] {
                all.push(Route::plain(&path, handler.clone(), Rule::LoggedIn, Usage::Application));
            }
        }
    }
    all
}

/// Whether the sender of a request expects the registry's documents.
pub(crate) fn is_addressed(path: &str, headers: &HeaderMap) -> bool {
    let is_below =
        |root| path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', ':']));
    ROOTS.into_iter().any(is_below) || (path == "/" && media::is_of_registry_client(headers))
}

/// Responds with a problem of the gateway: as an error of the registry on its paths, as a problem document elsewhere.
pub(crate) fn refusal(problem: Problem, path: &str, headers: &HeaderMap) -> Response {
    match is_addressed(path, headers) {
        true => MediaType::wanted(headers).refusal(&problem.into()),
        false => problem.into_response(),
    }
}

/// `GET /`: an empty document for clients of the registry, which test their address with it, else the dashboard.
pub(super) async fn root(headers: HeaderMap) -> Response {
    let mut response = match media::is_of_registry_client(&headers) {
        true => MediaType::wanted(&headers).respond("{}".to_owned()),
        false => super::dashboard::page(headers).await.into_response(),
    };
    response.headers_mut().append(VARY, HeaderValue::from_static("accept"));
    response
}

async fn handle(app: AppState, path: &'static str, request: Request) -> Response {
    let media = MediaType::wanted(request.headers());
    let method = if request.method() == Method::HEAD { "GET" } else { request.method().as_str() };
    let Some(route) = ROUTES.iter().find(|route| route.path == path && route.method == method) else {
        return unsupported(media, method, path);
    };
    match Box::pin(admit_and_run(&app, route.operation, request)).await {
        Ok(_) if route.operation == Operation::DeleteContext => StatusCode::NO_CONTENT.into_response(),
        Ok(body) => media.respond(body),
        Err(error) => media.refusal(&error),
    }
}

fn unsupported(media: MediaType, method: &str, path: &str) -> Response {
    if path.starts_with("/associations") {
        return media.refusal(&RegistryError::new(404, "this registry has no associations"));
    }
    let methods: Vec<&str> =
        ROUTES.iter().filter(|route| route.path == path).map(|route| route.method).collect();
    let methods = methods.join(", ");
    let error = RegistryError::new(405, format!("{path} does not support {method}; use {methods}"));
    let mut response = media.refusal(&error);
    response.headers_mut().extend(methods.parse().ok().map(|methods| (ALLOW, methods)));
    response
}

/// Returns the body of the response.
async fn admit_and_run(app: &AppState, operation: Operation, mut request: Request) -> Result<String> {
    let path = request.extract_parts::<RawPathParams>().await;
    let path = path.map_err(|rejection| RegistryError::invalid(rejection.body_text()))?;
    let path = path.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let (mut parts, body) = request.into_parts();
    let QueryParams(query) = QueryParams::from_request_parts(&mut parts, app).await?;
    let parameters = Parameters::new(path, query)?;
    let audience = Audience::of(&parts.headers, operation, &parameters);
    let repeatable = if operation == Operation::ById { repeatable(app, &parts.uri, audience) } else { None };
    let (body, _permit) = if parts.method.is_safe() {
        (Map::new(), ReadRequest::from_request_parts(&mut parts, app).await?.0)
    } else {
        let write = WriteRequest::from_request(Request::from_parts(parts, body), app).await?;
        (write.json()?, write.permit)
    };
    if let Some(cached) =
        repeatable.as_ref().and_then(|(index, cache_key)| app.id_cache.get(*index, cache_key))
    {
        return Ok(cached);
    }
    let call = Call { registry: access::schemas(app), parameters, body, audience, repeatable };
    // The SDK has the same limit for each of its calls, and its error names the cause.
    let limit = app.config.request_timeout + Duration::from_secs(1);
    tokio::time::timeout(limit, run(app, operation, call)).await.unwrap_or_else(|_| {
        let message = format!("the cluster did not respond within {limit:?}; a change may still take effect");
        Err(RegistryError::new(code::TIMED_OUT, message))
    })
}

fn repeatable(app: &AppState, uri: &Uri, audience: Audience) -> Option<(u64, CacheKey)> {
    let index = app.host.node.as_ref()?.metadata_index()?;
    let request = access::fingerprint_with_caller(uri.path_and_query()?.as_str());
    Some((index, CacheKey { request, audience }))
}

async fn run(app: &AppState, operation: Operation, call: Call) -> Result<String> {
    use Operation as O;
    let document = match operation {
        O::Register => schemas::register(call).await?,
        O::Check => schemas::check(call).await?,
        O::ById => return schemas::read_id(call, &app.id_cache).await,
        O::Find | O::Version | O::WithMetadata | O::ByGuid => schemas::read(call, operation).await?,
        O::VersionText | O::TextById => return schemas::read_text(call, operation).await,
        O::Delete => schemas::delete(call).await?,
        O::Subjects => lists::subjects(call).await?,
        O::Versions => lists::versions(call).await?,
        O::Referrers => lists::referrers(call).await?,
        O::Schemas => {
            let _alone = app.listing_schemas.lock().await;
            return lists::schemas(call).await;
        }
        O::SubjectsOfId => lists::subjects_of_id(call).await?,
        O::VersionsOfId => lists::versions_of_id(call).await?,
        O::IdsOfGuid => lists::ids_of_guid(call).await?,
        O::Contexts => lists::contexts(call).await?,
        O::DeleteContext => json!(call.registry.delete_context(call.parameters.context()).await?),
        O::Settings => scopes::settings(call).await?,
        O::SetSettings => scopes::set_settings(call).await?,
        O::RemoveSettings => scopes::remove_settings(call).await?,
        O::Mode => scopes::mode(call).await?,
        O::SetMode => scopes::set_mode(call).await?,
        O::RemoveMode => scopes::remove_mode(call).await?,
        O::Types => json!(["JSON", "PROTOBUF", "AVRO"]),
        O::Associations => json!([]),
        O::Deployment => json!({"attributes": []}),
        O::ClusterId => cluster_id(app).await?,
        O::ProgramVersion => json!({"version": env!("CARGO_PKG_VERSION"), "commitId": "unknown"}),
    };
    Ok(document.to_string())
}

async fn cluster_id(app: &AppState) -> Result<Value> {
    if app.own_client.cluster_id().is_empty() {
        app.own_client.refresh().await?;
    }
    // Confluent's default name of a registry.
    let clusters =
        json!({"kafka-cluster": app.own_client.cluster_id(), "schema-registry-cluster": "schema-registry"});
    Ok(json!({"id": "", "scope": {"path": [], "clusters": clusters}}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_the_shape_of_the_registry_on_its_paths_only() {
        let headers = HeaderMap::new();
        for route in ROUTES {
            assert!(is_addressed(route.path, &headers), "{}", route.path);
        }
        for path in ["/", "/consume", "/models", "/v1/topics", "/v1/demo"] {
            assert!(!is_addressed(path, &headers), "{path}");
        }
    }
}
