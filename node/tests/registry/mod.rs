//! The schema registry through its gRPC service. Results have the registry's code as their error.

mod cluster;
mod permissions;
mod requests;

use crate::common::{self, Node};
use base64::Engine;
use get_schema_request::By;
use list_registry_request::Of;
use registry_scope_request::Change;
use std::time::Duration;
use strandline_wire::v1::registry_client::RegistryClient;
use strandline_wire::v1::*;
use tokio::time::Instant;
use tonic::transport::Channel;

/// Calls a method of the service, and returns its response or the registry's code.
macro_rules! call {
    ($client:expr, $method:ident, $request:expr) => {{
        let mut request = $request;
        request.caller = $client.behind.clone();
        let response = RegistryClient::new($client.channel.clone()).$method($client.request(request)).await;
        let response = response.unwrap().into_inner();
        if response.error.is_some() { Err(response.registry_code) } else { Ok(response) }
    }};
}

#[derive(Clone)]
struct Client {
    channel: Channel,
    authorization: Option<String>,
    /// The caller whose gateway this client is.
    behind: Option<RegistryCaller>,
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}")))
}

/// An Avro record with a field of type `int` for each word. Those that end in `?` have a default.
fn record(fields: &str) -> SchemaContent {
    let field = |word: &str| match word.strip_suffix('?') {
        Some(name) => format!(r#"{{"name":"{name}","type":"int","default":0}}"#),
        None => format!(r#"{{"name":"{word}","type":"int"}}"#),
    };
    let fields: Vec<String> = fields.split_whitespace().map(field).collect();
    text(&format!(r#"{{"type":"record","name":"R","fields":[{}]}}"#, fields.join(",")))
}

fn text(text: &str) -> SchemaContent {
    SchemaContent { text: text.to_owned(), ..Default::default() }
}

/// A record `name` whose field has the type `of`, which is in this version of `subject`.
fn referring(name: &str, of: &str, subject: &str, version: i32) -> SchemaContent {
    let text = format!(r#"{{"type":"record","name":"{name}","fields":[{{"name":"f","type":"{of}"}}]}}"#);
    let references = vec![SchemaReference { name: of.to_owned(), subject: subject.to_owned(), version }];
    SchemaContent { text, references, ..Default::default() }
}

fn level(level: &str) -> Change {
    Change::SetSettings(RegistrySettings { compatibility: Some(level.to_owned()), ..Default::default() })
}

impl Client {
    fn of(node: &Node) -> Self {
        let channel = common::channel(&node.grpc());
        Client { channel, authorization: None, behind: None }
    }

    /// A client of a node, once a majority responds to it.
    async fn ready(node: &Node, brokers: usize) -> Self {
        common::client(node, brokers).await;
        let client = Client::of(node);
        let until = Instant::now() + Duration::from_secs(60);
        while let Err(code) = client.scope("", None).await {
            assert!(Instant::now() < until, "{code}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        client
    }

    fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if let Some(authorization) = &self.authorization {
            request.metadata_mut().insert("authorization", authorization.parse().unwrap());
        }
        request
    }

    async fn register_with(&self, request: RegisterSchemaRequest) -> Result<RegisterSchemaResponse, u32> {
        call!(self, register_schema, request)
    }

    /// Returns the version.
    async fn register(&self, subject: &str, content: SchemaContent) -> Result<i32, u32> {
        self.import(subject, content, 0, 0).await.map(|entry| entry.version)
    }

    async fn import(
        &self,
        subject: &str,
        content: SchemaContent,
        id: u32,
        version: i32,
    ) -> Result<SchemaEntry, u32> {
        let subject = subject.to_owned();
        let content = Some(content);
        let request = RegisterSchemaRequest { subject, content, id, version, ..Default::default() };
        Ok(self.register_with(request).await?.schema.unwrap())
    }

    async fn get_with(&self, request: GetSchemaRequest) -> Result<GetSchemaResponse, u32> {
        call!(self, get_schema, request)
    }

    async fn get(&self, subject: &str, by: By) -> Result<SchemaEntry, u32> {
        let request = GetSchemaRequest { subject: subject.to_owned(), by: Some(by), ..Default::default() };
        Ok(self.get_with(request).await?.schema.unwrap())
    }

    /// Returns the version.
    async fn find(&self, subject: &str, by: By) -> Result<i32, u32> {
        self.get(subject, by).await.map(|entry| entry.version)
    }

    async fn is_compatible(&self, subject: &str, content: SchemaContent, version: i32) -> Result<bool, u32> {
        let subject = subject.to_owned();
        let content = Some(content);
        let request = CheckSchemaRequest { subject, content, version, ..Default::default() };
        call!(self, check_schema, request).map(|response| response.problems.is_empty())
    }

    /// All rows of a list, as names or as `subject/version`, from pages of `request.limit` rows.
    async fn list_with(&self, mut request: ListRegistryRequest) -> Result<Vec<String>, u32> {
        let mut rows = Vec::new();
        loop {
            let page = call!(self, list_registry, request.clone())?;
            rows.extend(page.schemas.iter().map(|entry| format!("{}/{}", entry.subject, entry.version)));
            rows.extend(page.scopes.into_iter().map(|scope| scope.name).chain(page.names));
            if page.next.is_empty() {
                return Ok(rows);
            }
            (request.after, request.offset) = (page.next, 0);
        }
    }

    async fn list(&self, rows: RegistryRows, subject: &str, of: Option<Of>) -> Result<Vec<String>, u32> {
        let rows = rows as i32;
        let subject = subject.to_owned();
        self.list_with(ListRegistryRequest { rows, subject, of, limit: 2, ..Default::default() }).await
    }

    async fn delete(&self, subject: &str, version: i32, permanent: bool) -> Result<Vec<i32>, u32> {
        let request = DeleteSchemasRequest { subject: subject.to_owned(), version, permanent, caller: None };
        call!(self, delete_schemas, request).map(|response| response.versions)
    }

    async fn scope_with(&self, request: RegistryScopeRequest) -> Result<RegistryScope, u32> {
        call!(self, scope, request).map(|response| response.scope.unwrap())
    }

    async fn scope(&self, name: &str, change: Option<Change>) -> Result<RegistryScope, u32> {
        self.scope_with(RegistryScopeRequest { name: name.to_owned(), change, ..Default::default() }).await
    }

    async fn alter(&self, name: &str, change: Change) -> Result<(), u32> {
        self.scope(name, Some(change)).await.map(drop)
    }
}
