//! `/openapi.json` describes the HTTP API for programs. `/docs` is a page made from it, which loads nothing
//! from other servers.

use super::declaration::{Route, Rule, Usage};
use super::{document, live, problem, typed};
use crate::extension::GatewayExtension;
use axum::Extension;
use axum::http::header::CONTENT_TYPE;
use axum::response::{Html, IntoResponse};
use axum::routing::get;
use bytes::Bytes;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Arc, OnceLock};
use strandline_operations::event;
use utoipa::OpenApi;
use utoipa::openapi::{Content, Ref, ResponseBuilder};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Strandline HTTP API",
        description = "Write and read events of a Strandline cluster. A write gets the response 200 once it is on \
                       disk on every in-sync replica. Errors are problem documents (RFC 9457): `hint` tells what to \
                       do, and with 429 and 5xx `may_have_happened` tells whether the request may have taken effect. \
                       The paths of the schema registry follow Confluent's API: their errors have `error_code` and \
                       `message`."
    ),
    components(schemas(
        event::Event,
        document::RecordDocument,
        typed::UsedSchema,
        live::PartitionState,
        problem::Problem
    ))
)]
struct Api;

/// The documentation of one gateway, each form made with the first request for it.
#[derive(Debug)]
pub(super) struct Documentation {
    extensions: Vec<Arc<dyn GatewayExtension>>,
    json: OnceLock<Bytes>,
    page: OnceLock<Bytes>,
}

impl Documentation {
    pub(super) fn new(extensions: Vec<Arc<dyn GatewayExtension>>) -> Documentation {
        Documentation { extensions, json: OnceLock::new(), page: OnceLock::new() }
    }

    pub(super) fn json(&self) -> &Bytes {
        self.json.get_or_init(|| api(&self.extensions).to_json().unwrap_or_default().into())
    }

    fn page(&self) -> &Bytes {
        self.page.get_or_init(|| {
            let api = serde_json::from_slice(self.json()).unwrap_or_default();
            let problems = self.extensions.iter().flat_map(|extension| extension.problems());
            page(&api, problem::KINDS.iter().chain(problems)).into()
        })
    }
}

/// Describes all routes of a gateway with these extensions.
pub(super) fn api(extensions: &[Arc<dyn GatewayExtension>]) -> utoipa::openapi::OpenApi {
    let mut api = Api::openapi();
    for description in super::table(extensions).into_iter().filter_map(|route| route.description) {
        api.merge(description);
    }
    api.merge(crate::live::Messages::openapi());
    super::registry::document(&mut api);
    add_problem_responses(&mut api);
    api
}

/// Documents a problem as the default response of every operation that names no other.
fn add_problem_responses(api: &mut utoipa::openapi::OpenApi) {
    let content = Content::new(Some(Ref::from_schema_name("Problem")));
    let problem =
        ResponseBuilder::new().description("A problem").content("application/problem+json", content).build();
    for path in api.paths.paths.values_mut() {
        let operations = [&mut path.get, &mut path.put, &mut path.post, &mut path.delete, &mut path.patch];
        for operation in operations.into_iter().flatten() {
            operation
                .responses
                .responses
                .entry("default".to_owned())
                .or_insert_with(|| problem.clone().into());
        }
    }
}

/// `/openapi.json` and `/docs` of the gateway with these extensions.
pub(super) fn routes(extensions: Vec<Arc<dyn GatewayExtension>>) -> [Route; 2] {
    let documentation = Extension(Arc::new(Documentation::new(extensions)));
    [
        Route::plain("/openapi.json", get(openapi), Rule::Open, Usage::Administration),
        Route::plain("/docs", get(docs), Rule::Open, Usage::Administration),
    ]
    .map(|route| route.wrapped(|handler| handler.route_layer(documentation.clone())))
}

async fn openapi(Extension(documentation): Extension<Arc<Documentation>>) -> impl IntoResponse {
    ([(CONTENT_TYPE, "application/json")], documentation.json().clone())
}

async fn docs(Extension(documentation): Extension<Arc<Documentation>>) -> Html<Bytes> {
    Html(documentation.page().clone())
}

const STYLE: &str = "\
:root{color-scheme:light dark}body{font:16px/1.5 system-ui,sans-serif;max-width:60rem;margin:2rem auto;padding:0 1rem}\
h2{margin:2.5rem 0 .5rem}code,pre{font:14px/1.45 ui-monospace,monospace}\
pre{background:#8881;padding:.75rem;overflow:auto}table{border-collapse:collapse}\
td,th{text-align:left;vertical-align:top;padding:.2rem .8rem .2rem 0}.m{font-weight:700}\
html{scroll-padding-top:5rem}nav{position:sticky;top:0;display:flex;gap:1rem;padding:.6rem 0;overflow-x:auto;\
font-size:14px;white-space:nowrap;background:Canvas;border-bottom:1px solid #8886}a{color:light-dark(#0b7285,#3bb7cc)}\
nav a{text-decoration:none}details{border-bottom:1px solid #8883}details>div{padding:0 1rem 1rem;overflow-x:auto}\
summary{padding:.3rem 0;cursor:pointer;overflow-wrap:anywhere}summary code{margin-right:.6rem}\
.m{display:inline-block;min-width:3.3rem}h2+table{overflow-wrap:anywhere}h2+table td:first-child{width:30%}";

/// The tags of the first sections, in the order in which a new user needs them. The others follow by name.
const FIRST_TAGS: [&str; 8] =
    ["events", "topics", "groups", "queues", "schemas", "ingest", "cluster", "access"];

const EXAMPLES: &str = r#"curl -d '{"key":"user1","value":{"action":"login"}}' localhost:8080/produce
curl 'localhost:8080/consume?partition=0&offset=0'
curl -d '[{"value":1},{"value":2}]' localhost:8080/v1/topics/events/records
curl -H 'Idempotency-Key: order-17' -d '{"value":"once"}' localhost:8080/produce"#;

/// Renders the page. All text comes from `api`, a document of this program.
fn page<'a>(api: &Value, problems: impl Iterator<Item = &'a (&'a str, &'a str)>) -> String {
    let mut html = String::new();
    let title = escaped(text(&api["info"]["title"]));
    let about = prose(text(&api["info"]["description"]));
    let sections = sections(api);
    // Writing to a string does not fail.
    let _ = write!(
        html,
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width'>\
         <title>{title}</title><style>{STYLE}</style><nav aria-label=Index><a href=./>← Dashboard</a>"
    );
    for (tag, _) in &sections {
        let _ = write!(html, "<a href='#section-{tag}'>{}</a>", heading(tag));
    }
    let _ = write!(
        html,
        "<a href=#problem-types>Problems</a></nav><h1>{title}</h1><p>{about}</p>\
         <p>OpenAPI document: <a href=openapi.json>openapi.json</a></p><pre>{}</pre>",
        escaped(EXAMPLES)
    );
    for (tag, operations) in &sections {
        let _ = write!(html, "<h2 id='section-{tag}'>{}</h2>{operations}", heading(tag));
    }
    html.push_str("<h2 id=problem-types>Problem types</h2><table>");
    for (kind, what) in problems {
        let _ = write!(html, "<tr id='{kind}'><td><code>{kind}</code><td>{}", prose(what));
    }
    html.push_str("</table></html>");
    html
}

/// Returns each tag with its rendered operations, in the order of the page.
fn sections(api: &Value) -> Vec<(&str, String)> {
    let mut by_tag: BTreeMap<&str, String> = BTreeMap::new();
    for (path, operations) in members(&api["paths"]) {
        for (method, operation) in members(operations) {
            let tag = operation["tags"][0].as_str().unwrap_or("other");
            operation_html(by_tag.entry(tag).or_default(), api, path, method, operation);
        }
    }
    let mut sections: Vec<_> = by_tag.into_iter().collect();
    sections
        .sort_by_key(|(tag, _)| FIRST_TAGS.iter().position(|first| first == tag).unwrap_or(FIRST_TAGS.len()));
    sections
}

fn heading(tag: &str) -> String {
    let (first, rest) = tag.split_at_checked(1).unwrap_or(("", tag));
    format!("{}{rest}", first.to_uppercase())
}

/// Renders one line of the index, which opens to the description of the operation.
fn operation_html(html: &mut String, api: &Value, path: &str, method: &str, operation: &Value) {
    let _ = write!(
        html,
        "<details><summary><code><span class=m>{}</span> {}</code> {}</summary><div><p>{}</p>",
        method.to_uppercase(),
        escaped(path),
        prose(text(&operation["summary"])),
        prose(text(&operation["description"]))
    );
    if let Some(parameters) = operation["parameters"].as_array() {
        html.push_str("<table>");
        for parameter in parameters {
            let _ = write!(
                html,
                "<tr><td><code>{}</code><td>{}<td>{}",
                escaped(text(&parameter["name"])),
                escaped(text(&parameter["in"])),
                prose(text(&parameter["description"]))
            );
        }
        html.push_str("</table>");
    }
    let body = &operation["requestBody"];
    if body.is_object() {
        let kinds: Vec<&str> = members(&body["content"]).map(|(kind, _)| kind.as_str()).collect();
        let _ = write!(
            html,
            "<p>Request body: <code>{}</code>. {}</p>",
            kinds.join(", "),
            prose(text(&body["description"]))
        );
        shape_html(html, api, &body["content"]["application/json"]["schema"]);
    }
    html.push_str("<table>");
    for (status, response) in members(&operation["responses"]) {
        let _ = write!(html, "<tr><td><code>{status}</code><td>{}", prose(text(&response["description"])));
    }
    html.push_str("</table>");
    shape_html(html, api, &operation["responses"]["200"]["content"]["application/json"]["schema"]);
    html.push_str("</div></details>");
}

/// Renders a table of an object's members; nothing for other types.
fn shape_html(html: &mut String, api: &Value, schema: &Value) {
    let shape = resolved(api, schema);
    let needed: Vec<&str> = shape["required"].as_array().into_iter().flatten().map(text).collect();
    let mut members = members(&shape["properties"]).peekable();
    if members.peek().is_none() {
        return;
    }
    html.push_str("<table>");
    for (name, member) in members {
        let about = prose(text(&member["description"]));
        let optional = if needed.contains(&name.as_str()) { "" } else { ", optional" };
        let _ = write!(
            html,
            "<tr><td><code>{}</code><td>{}{optional}<td>{about}",
            escaped(name),
            escaped(&kind_of(api, member, 0))
        );
    }
    html.push_str("</table>");
}

fn resolved<'a>(api: &'a Value, schema: &'a Value) -> &'a Value {
    let pointer = schema["$ref"].as_str().and_then(|reference| reference.strip_prefix('#'));
    pointer.and_then(|pointer| api.pointer(pointer)).unwrap_or(schema)
}

/// Short description of a type, such as `string`, `one of "text", "base64"` or `array of {offset, key}`.
fn kind_of(api: &Value, schema: &Value, depth: usize) -> String {
    let shape = resolved(api, schema);
    if let Some(values) = shape["enum"].as_array() {
        let values: Vec<String> = values.iter().map(Value::to_string).collect();
        return format!("one of {}", values.join(", "));
    }
    if let Some(some) = shape["oneOf"].as_array() {
        let some: Vec<String> = some.iter().map(|schema| kind_of(api, schema, depth)).collect();
        return some.join(" or ");
    }
    let names = members(&shape["properties"]).map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    let one = |kind: &str| match kind {
        "array" if depth < 3 => format!("array of {}", kind_of(api, &shape["items"], depth + 1)),
        "object" if !names.is_empty() => format!("{{{names}}}"),
        kind => kind.to_owned(),
    };
    match &shape["type"] {
        Value::String(kind) => one(kind),
        Value::Array(kinds) => kinds.iter().map(|kind| one(text(kind))).collect::<Vec<_>>().join(" or "),
        _ => "any JSON".to_owned(),
    }
}

/// Escapes text and renders passages in backticks as code.
fn prose(text: &str) -> String {
    let pieces = text.split('`').enumerate().map(|(i, piece)| match i % 2 {
        0 => escaped(piece),
        _ => format!("<code>{}</code>", escaped(piece)),
    });
    pieces.collect()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_is_documented_with_its_responses() {
        let documentation = Documentation::new(Vec::new());
        let api: Value = serde_json::from_slice(documentation.json()).unwrap();
        let page = String::from_utf8(documentation.page().to_vec()).unwrap();
        let mut operations = 0;
        for (path, methods) in members(&api["paths"]) {
            for (method, operation) in members(methods) {
                operations += 1;
                let summary = text(&operation["summary"]);
                assert!(summary.len() > 5, "{method} {path} has no summary");
                assert!(page.contains(&prose(summary)), "{method} {path} is not on the page");
                assert!(operation["responses"].as_object().is_some_and(|r| r.len() > 1), "{method} {path}");
                assert!(operation["responses"]["default"]["content"].is_object(), "{method} {path}");
            }
        }
        assert!(operations >= 66, "{operations}");
        assert_eq!(page.matches("<summary>").count(), operations, "each has a line in the index");
        assert!(page.contains("<a href=./>← Dashboard</a><a href='#section-events'>Events</a>"));
        for said in [
            r#"<code>valueEncoding</code><td>one of "json", "text", "base64", optional"#,
            "<code>replicationFactor</code>",
            "<code>compatibilityPolicy</code>",
            "<code>nextOffset</code><td>integer<td>",
        ] {
            assert!(page.contains(said), "the page does not contain {said}");
        }
        assert!(!page.contains('`'));
        assert!(
            !page.contains("src=") && !page.contains("http://") && !page.contains("https://"),
            "self-contained"
        );
    }

    #[test]
    fn every_referenced_schema_exists_and_schema_names_are_unique() {
        let documentation = Documentation::new(Vec::new());
        let json = std::str::from_utf8(documentation.json()).unwrap();
        let api: Value = serde_json::from_str(json).unwrap();
        let referred: Vec<&str> =
            json.split("\"$ref\":\"#").skip(1).map(|rest| rest.split('"').next().unwrap()).collect();
        assert!(referred.len() > 50, "{}", referred.len());
        for pointer in referred {
            assert!(api.pointer(pointer).is_some(), "{pointer}");
        }
        // If two types had the same schema name, one would overwrite the other.
        assert!(api["components"]["schemas"]["Group"]["properties"]["coordinator"].is_object());
    }
}
