//! The requests that the judge sends: the rows of `requests.txt`, and one for everything else that the product serves.

use super::model::{CLUSTER_NAME, Rights};
use kafka_protocol::messages::ApiKey;
use serde_json::{Value, json};

const DIRECTORY: &str = env!("CARGO_MANIFEST_DIR");

#[derive(Clone, Debug)]
pub enum Call {
    Kafka(ApiKey),
    /// `is_stream`: the method takes a stream of requests.
    Grpc {
        method: String,
        is_stream: bool,
        body: Value,
    },
    Http {
        method: String,
        path: String,
        body: String,
    },
    Command(Vec<String>),
}

/// The model's verdict on a request.
#[derive(Clone, Debug)]
pub enum Expectation {
    /// The request is served exactly if the person has these permissions.
    Needs(String),
    /// The response lists exactly the objects of this kind that the person may describe.
    Lists(String),
    /// Only the twin's outcome is known.
    LikeTwin,
}

#[derive(Clone, Debug)]
pub struct Request {
    pub text: String,
    pub call: Call,
    pub expectation: Expectation,
    /// Every person sends it at the beginning and at the end of every round.
    pub is_constant: bool,
    /// A session without a role sends it.
    pub checks_login: bool,
}

/// Returns requests for all of these Kafka keys, all routes of this OpenAPI document, and all gRPC methods.
pub fn all(keys: &[ApiKey], api: &Value) -> Vec<Request> {
    let table =
        std::fs::read_to_string(format!("{DIRECTORY}/tests/access/judge/requests.txt")).expect("the table");
    let rows = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut rows: Vec<String> = rows.map(str::to_owned).collect();
    let methods = grpc_methods();

    let mut names: Vec<String> = keys.iter().map(|key| format!("kafka {key:?} ")).collect();
    names.extend(methods.iter().map(|(method, _)| format!("grpc {method} ")));
    for name in names {
        if !rows.iter().any(|row| row.contains(&name)) {
            rows.push(format!("{name}=> twin"));
        }
    }
    for (template, operations) in api["paths"].as_object().expect("paths") {
        for method in operations.as_object().expect("methods").keys() {
            let method = method.to_uppercase();
            if !rows.iter().any(|row| has_route(row, &method, template)) {
                rows.push(default_row(&method, template));
            }
        }
    }
    rows.iter().filter(|row| !row.ends_with("=> never")).map(|row| parse(row, keys, &methods)).collect()
}

/// Evaluates permissions such as `read group a & describe topic b | describe cluster`, in which `|` binds first.
pub fn has(rights: &Rights<'_>, permissions: &str) -> bool {
    permissions.split(" & ").all(|choice| choice.split(" | ").any(|permission| has_one(rights, permission)))
}

fn has_one(rights: &Rights<'_>, permission: &str) -> bool {
    match permission.split(' ').collect::<Vec<_>>()[..] {
        ["nothing"] => true,
        [operation, "cluster"] => rights.allows(operation, "cluster", CLUSTER_NAME),
        [operation, kind, name] => rights.allows(operation, kind, name),
        _ => panic!("{permission:?} is not a permission"),
    }
}

fn parse(row: &str, keys: &[ApiKey], methods: &[(String, bool)]) -> Request {
    let unmarked = row.trim_start_matches(['*', '!', ' ']);
    let marks = row.strip_suffix(unmarked).expect(row);
    let (text, expected) = unmarked.split_once(" => ").expect(row);
    let (protocol, rest) = text.split_once(' ').expect(row);
    let (name, body) = rest.find(" {").map_or((rest, ""), |start| rest.split_at(start));
    let call = match protocol {
        "kafka" => Call::Kafka(*keys.iter().find(|key| format!("{key:?}") == name).expect(row)),
        "grpc" => {
            let (method, is_stream) = methods.iter().find(|(method, _)| method == name).expect(row).clone();
            let body = if body.is_empty() { json!({}) } else { serde_json::from_str(body).expect(row) };
            Call::Grpc { method, is_stream, body }
        }
        "http" => {
            let (method, path) = name.split_once(' ').expect(row);
            Call::Http { method: method.to_owned(), path: path.to_owned(), body: body.trim().to_owned() }
        }
        "command" => Call::Command(rest.split(' ').map(str::to_owned).collect()),
        _ => panic!("unknown protocol in {row}"),
    };
    let expectation = match expected.strip_prefix("lists ") {
        Some(kind) => Expectation::Lists(kind.to_owned()),
        None if expected == "twin" => Expectation::LikeTwin,
        None => Expectation::Needs(expected.to_owned()),
    };
    Request {
        text: text.to_owned(),
        call,
        expectation,
        is_constant: marks.contains('*'),
        checks_login: marks.contains('!'),
    }
}

/// Returns the methods for clients, such as `Strandline/Fetch`, and whether each takes a stream of requests.
fn grpc_methods() -> Vec<(String, bool)> {
    let mut methods = Vec::new();
    for file in std::fs::read_dir(format!("{DIRECTORY}/../../client/wire/proto")).expect("the protocol") {
        let text = std::fs::read_to_string(file.expect("a file").path()).expect("text");
        if !text.contains("package strandline.v1;") {
            continue;
        }
        let mut service = "";
        for line in text.lines() {
            match line.trim().split([' ', '(']).collect::<Vec<_>>()[..] {
                ["service", name, ..] => service = name,
                // Its stream has only one request.
                ["rpc", "Receive", ..] => methods.push((format!("{service}/Receive"), false)),
                ["rpc", name, input, ..] => methods.push((format!("{service}/{name}"), input == "stream")),
                _ => {}
            }
        }
    }
    methods.sort();
    methods
}

fn has_route(row: &str, method: &str, template: &str) -> bool {
    let Some((_, rest)) = row.split_once(&format!("http {method} ")) else { return false };
    let path = rest.split([' ', '?']).next().unwrap_or_default();
    let mut segments = path.split('/').zip(template.split('/'));
    path.split('/').count() == template.split('/').count()
        && segments.all(|(found, wanted)| found == wanted || wanted.starts_with('{'))
}

/// Returns a row for a route. It reads objects that exist, and changes only those that do not.
fn default_row(method: &str, template: &str) -> String {
    let is_read = method == "GET";
    let segments = template.split('/').map(|segment| match segment {
        "{topic}" if is_read => "t",
        "{group}" if is_read => "a-group",
        "{subject}" if is_read => "s",
        "{id}" | "{version}" | "{node}" | "{revision}" => "1",
        _ if segment.starts_with('{') => "gone",
        _ => segment,
    });
    let path = segments.collect::<Vec<_>>().join("/");
    let body = if matches!(method, "POST" | "PUT") { " {}" } else { "" };
    format!("http {method} {path}{body} => twin")
}
