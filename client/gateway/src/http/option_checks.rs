//! Compares each request with its entry in the OpenAPI document, so that no option is ignored in silence.
//!
//! | Query parameter that the entry lacks | Result |
//! |---|---|
//! | asks for a dry run of a change | 400 |
//! | on a route that deletes or skips records, which is one with `dryRun` other than a commit | 400, unless it is [known to be harmless](is_harmless) |
//! | has the name of an optional member of the body | 400 |
//! | any other | the handler decides; a success names it in `Strandline-Ignored-Parameters` |

use super::docs::Documentation;
use super::extract::WriteRequest;
use super::problem::Problem;
use super::registry;
use crate::extension::GatewayExtension;
use axum::extract::{MatchedPath, Query, Request, State};
use axum::http::HeaderValue;
use axum::middleware::Next;
use axum::response::Response;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use utoipa::IntoParams;

const IGNORED: &str = "strandline-ignored-parameters";
/// Proxies refuse responses with large headers.
const IGNORED_MAX_BYTES: usize = 256;
/// Largest body that a deletion searches for options.
const IGNORED_BODY_MAX_BYTES: usize = 16 << 10;
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
/// Names that label a request for caches and logs, as [`letters`] writes them. The empty one is `_`.
const LABELS: [&str; 7] = ["", "comment", "correlationid", "reason", "requestid", "trace", "traceid"];
/// Names that are meant for a proxy or a web framework.
const FOR_PROXIES: [&str; 12] = [
    "accesstoken",
    "apikey",
    "apitoken",
    "apiversion",
    "authtoken",
    "cachebuster",
    "csrf",
    "csrftoken",
    "nocache",
    "subscriptionkey",
    "token",
    "xapikey",
];
/// Switches that ask for no less than the whole change when they are on.
const SWITCHES: [&str; 7] = ["cascade", "force", "permanent", "pretty", "recursive", "wait", "yes"];

/// The query of a route whose only option is a dry run.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DryRunParams {
    /// Only show the consequences, and change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// Refuses the body of a deletion, which reads only its query, unless it is known to be harmless.
pub fn no_body(request: &WriteRequest) -> Result<(), Problem> {
    if !is_harmless_body(request.body.trim_ascii()) {
        return Err(Problem::invalid("this request takes no body")
            .hint("nothing was done; put options into the query, as in ?dryRun=true"));
    }
    Ok(())
}

fn is_harmless_body(body: &[u8]) -> bool {
    if body.len() > IGNORED_BODY_MAX_BYTES {
        return false;
    }
    let Ok(Value::Object(members)) = serde_json::from_slice::<Value>(body) else {
        return matches!(body, b"" | b"null" | b"\"\"");
    };
    members
        .iter()
        .all(|(name, value)| !value.is_object() && !value.is_array() && is_harmless(name, &value.to_string()))
}

/// Whether a deletion may ignore an option. Any name that is not listed may be a mistyped dry run or a filter.
fn is_harmless(name: &str, value: &str) -> bool {
    let word = letters(name);
    if SWITCHES.contains(&word.as_str()) {
        return matches!(letters(value).as_str(), "" | "true" | "1" | "yes");
    }
    if FOR_PROXIES.contains(&word.as_str()) {
        // A wrong separator hides an option in the value, as in `?token=t?dryRun=true`. Base64 ends with `=`.
        return !value.trim_end_matches(['=', '"']).contains(['=', '?', ';']);
    }
    LABELS.contains(&word.as_str())
}

fn is_false(value: &str) -> bool {
    matches!(letters(value).as_str(), "false" | "0" | "no")
}

/// The inputs of one operation.
#[derive(Debug, Default)]
struct Inputs {
    parameters: Vec<String>,
    /// Members of the body that a caller may put into the query by mistake.
    members: Vec<String>,
    is_strict: bool,
}

/// The declared inputs of all operations by path and method, collected for the first request with a query.
pub(super) struct DeclaredInputs {
    extensions: Vec<Arc<dyn GatewayExtension>>,
    inputs: OnceLock<BTreeMap<String, BTreeMap<String, Inputs>>>,
}

impl DeclaredInputs {
    pub fn new(extensions: Vec<Arc<dyn GatewayExtension>>) -> Arc<DeclaredInputs> {
        Arc::new(DeclaredInputs { extensions, inputs: OnceLock::new() })
    }

    fn find(&self, path: &str, method: &str) -> Option<&Inputs> {
        let all = self.inputs.get_or_init(|| {
            let documentation = Documentation::new(self.extensions.clone());
            let api: Value = serde_json::from_slice(documentation.json()).unwrap_or_default();
            let mut all = BTreeMap::<String, BTreeMap<String, Inputs>>::new();
            for (path, operations) in api["paths"].as_object().into_iter().flatten() {
                for (method, operation) in operations.as_object().into_iter().flatten() {
                    let inputs = Inputs::of(&api, path, operation);
                    all.entry(path.clone()).or_default().insert(method.to_uppercase(), inputs);
                }
            }
            all
        });
        all.get(path)?.get(method)
    }

    /// Returns the names of the harmless parameters that the route does not read.
    fn check(&self, request: &Request) -> Result<Vec<String>, Problem> {
        let route = request.uri().query().and_then(|_| request.extensions().get::<MatchedPath>());
        let Some(route) = route else { return Ok(Vec::new()) };
        let route = route.as_str();
        let method = request.method();
        let Query(mut pairs) = Query::<Vec<(String, String)>>::try_from_uri(request.uri())
            .map_err(|rejection| Problem::invalid(rejection.body_text()))?;
        let found = self.find(route, method.as_str());
        let none = Inputs::default();
        let inputs = found.unwrap_or(&none);
        pairs.retain(|(name, _)| !inputs.parameters.contains(name));
        for (name, value) in pairs.iter().filter(|_| !method.is_safe()) {
            let word = letters(name);
            let is_dry_run = matches!(word.as_str(), "dry" | "dryrun" | "validateonly");
            let hint = if is_dry_run && is_false(value) {
                continue;
            } else if (is_dry_run || word.starts_with("dry"))
                && inputs.parameters.iter().any(|name| name == "dryRun")
            {
                "write dryRun=true".to_owned()
            } else if let Some(member) = inputs.members.iter().find(|it| letters(it) == word) {
                format!("put {member} into the body")
            } else if is_dry_run {
                "this request has no dry run".to_owned()
            } else if inputs.is_strict && !is_harmless(name, value) {
                format!("the parameters are: {}", inputs.parameters.join(", "))
            } else {
                continue;
            };
            let detail = format!("{method} {route} has no parameter `{name:.60}`");
            return Err(Problem::invalid(detail).hint(format!("nothing was done; {hint}")));
        }
        Ok(pairs.into_iter().filter(|_| found.is_some()).map(|(name, _)| name).collect())
    }
}

impl Inputs {
    fn of(api: &Value, path: &str, operation: &Value) -> Inputs {
        let in_query =
            operation["parameters"].as_array().into_iter().flatten().filter(|it| it["in"] == "query");
        let parameters: Vec<String> =
            in_query.filter_map(|it| Some(it["name"].as_str()?.to_owned())).collect();
        // The handlers of the ingest pipeline check their own parameters, and the registry follows Confluent's API.
        if !path.starts_with("/v1/") {
            return Inputs { parameters, ..Inputs::default() };
        }
        let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
        let shape =
            schema["$ref"].as_str().and_then(|to| api.pointer(to.strip_prefix('#')?)).unwrap_or(schema);
        let mut members: Vec<String> =
            shape["properties"].as_object().into_iter().flat_map(|it| it.keys().cloned()).collect();
        // Applications commit offsets as a part of reading.
        let is_strict = parameters.iter().any(|name| name == "dryRun") && !path.ends_with("/offsets");
        if path.ends_with("/records") {
            // The handler knows whether the events have these members too.
            members.clear();
        } else if !is_strict && let Some(required) = shape["required"].as_array() {
            // The handler refuses a body without them.
            members.retain(|member| !required.iter().any(|name| name.as_str() == Some(member.as_str())));
        }
        Inputs { parameters, members, is_strict }
    }
}

/// Writes a name in lower case and without punctuation.
fn letters(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).map(|c| c.to_ascii_lowercase()).collect()
}

pub(super) async fn checked(
    State(declared): State<Arc<DeclaredInputs>>,
    request: Request,
    next: Next,
) -> Response {
    let ignored = match declared.check(&request) {
        Ok(ignored) => ignored,
        Err(problem) => return registry::refusal(problem, request.uri().path(), request.headers()),
    };
    let mut response = next.run(request).await;
    if !ignored.is_empty() && response.status().is_success() {
        let mut names = utf8_percent_encode(&ignored.join(", "), ESCAPED).to_string();
        names.truncate(IGNORED_MAX_BYTES);
        if let Ok(names) = HeaderValue::try_from(names) {
            response.headers_mut().insert(IGNORED, names);
        }
    }
    response
}
