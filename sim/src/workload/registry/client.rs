//! Sends requests to the registry through the SDK, each to one node, and records them with their responses.

use crate::history::registry::{
    DEFAULT_CONTEXT, Entry, Lookup, PARTS, RegistryResponse, Request, Subject, TinySchema,
};
use crate::history::{EventKind, Outcome, Session};
use crate::workload::{access, outcome_of};
use crate::world::ClientWorld;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::Error;
use strandline_client::schemas::{
    Mode, RegisterOptions, RegisteredSchema, SchemaContent, SchemaQuery, SchemaReference, SchemaType,
    Schemas, ScopeSettings, Version, code,
};

/// Time for one request. It is short, so that a client soon tries a node that is not cut off.
const DEADLINE: Duration = Duration::from_millis(1_500);
/// Number of registrations that clients remember.
const RECENT: usize = 12;

/// The last acknowledged registrations of all clients. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct RecentRegistrations(Arc<Mutex<VecDeque<Entry>>>);

impl RecentRegistrations {
    fn add(&self, entry: Entry) {
        let mut entries = self.0.lock();
        entries.push_front(entry);
        entries.truncate(RECENT);
    }

    pub fn choose(&self, rng: &mut StdRng) -> Option<Entry> {
        let entries = self.0.lock();
        entries.get(rng.random_range(0..entries.len().max(1))).cloned()
    }
}

pub struct RegistryClient {
    pub world: ClientWorld,
    pub session: Session,
    pub recent: RecentRegistrations,
    /// A client for each node. It never asks for metadata, so it knows no other node.
    nodes: Vec<Schemas>,
    rng: RefCell<StdRng>,
}

impl RegistryClient {
    pub fn new(world: ClientWorld, bootstrap: &str, recent: RecentRegistrations) -> RegistryClient {
        let world = if world.login.is_some() { world.logged_in_as(access::administrator()) } else { world };
        let nodes = bootstrap.split(',').map(|address| {
            let client = world.sdk(address).request_timeout(DEADLINE).operation_timeout(DEADLINE);
            client.build().expect("the options are usable").schemas()
        });
        let nodes = nodes.collect();
        let rng = RefCell::new(world.seed.fork("caller").rng());
        RegistryClient { session: world.recorder.new_session(), world, recent, nodes, rng }
    }

    /// Records the start of a request, and returns its number.
    pub fn begin(&self, request: Request) -> u64 {
        let call = self.world.recorder.new_call();
        self.record(EventKind::RegistryRequest { session: self.session, call, request });
        call
    }

    pub fn record(&self, kind: EventKind) {
        self.world.recorder.record(&self.world.name, kind);
    }

    pub fn leave(&self) {
        self.record(EventKind::Gone { session: self.session });
    }

    /// Sends a request to any node. Returns the reply if it was acknowledged.
    pub async fn call(&self, request: Request) -> Option<RegistryResponse> {
        let (node, indented) = {
            let mut rng = self.rng.borrow_mut();
            (&self.nodes[rng.random_range(0..self.nodes.len())], rng.random_bool(0.5))
        };
        let call = self.begin(request.clone());
        let response = send(node, &request, indented).await;
        let outcome =
            response.as_ref().map_or_else(outcome_of, |response| Outcome::Acknowledged(response.clone()));
        self.record(EventKind::RegistryAnswer { session: self.session, call, outcome });
        if let Ok(RegistryResponse::Registered(entry)) = &response {
            self.recent.add(entry.clone());
        }
        response.ok()
    }

    /// Registers a schema at any node. Returns its version if that was acknowledged.
    pub async fn register(&self, subject: &Subject, schema: TinySchema) -> Option<Entry> {
        match self.call(Request::Register { subject: subject.clone(), schema, import: None }).await? {
            RegistryResponse::Registered(entry) => Some(entry),
            _ => None,
        }
    }
}

async fn send(node: &Schemas, request: &Request, indented: bool) -> Result<RegistryResponse, Error> {
    match request {
        Request::Register { subject, schema, import } => {
            let mut options = RegisterOptions::default();
            (options.id, options.version) = import.map(|import| (import.id, import.version)).unzip();
            let registered =
                node.register_with(&subject.qualified(), &content(schema, indented), &options).await?;
            Ok(RegistryResponse::Registered(entry(&registered.schema)))
        }
        Request::Delete { subject, version, permanent } => node
            .delete(&subject.qualified(), version.map(Version::Number), *permanent)
            .await
            .map(RegistryResponse::Deleted),
        Request::SetLevel { scope, level } => {
            let mut settings = ScopeSettings::default();
            settings.compatibility = Some(level.parse()?);
            node.set_settings(&scope.qualified(), &settings, &[]).await.map(|_| RegistryResponse::Done)
        }
        Request::SetMode { subject, imports } => {
            let mode = if *imports { Mode::Import } else { Mode::ReadWrite };
            node.set_mode(&subject.qualified(), mode, true).await.map(|_| RegistryResponse::Done)
        }
        Request::Read { subject, by } => {
            let subject = subject.qualified();
            let query = match by {
                Lookup::Id(id) => SchemaQuery::id_in(&subject, *id),
                Lookup::Version(version) => SchemaQuery::version(&subject, *version),
                Lookup::Latest => SchemaQuery::version(&subject, Version::Latest),
                Lookup::Schema(schema) => SchemaQuery::content(&subject, &content(schema, indented)),
            };
            match node.get(query).await {
                Ok(found) => Ok(RegistryResponse::Found(entry(&found.schema))),
                Err(error) => match error.registry_code() {
                    Some(code @ code::SUBJECT_NOT_FOUND..=code::SCHEMA_NOT_FOUND) => {
                        Ok(RegistryResponse::NotFound(code))
                    }
                    _ => Err(error),
                },
            }
        }
        Request::Write { .. } => unreachable!("a producer sends records"),
    }
}

fn content(schema: &TinySchema, indented: bool) -> SchemaContent {
    let content = SchemaContent::new(SchemaType::Avro, schema.text(indented));
    schema
        .part
        .into_iter()
        .fold(content, |content, part| content.reference(SchemaReference::new("Part", PARTS, part)))
}

fn entry(found: &RegisteredSchema) -> Entry {
    let part = found.content.references.first().and_then(|reference| reference.version.number());
    Entry {
        subject: Subject::parse_in(DEFAULT_CONTEXT, &found.subject),
        version: found.version,
        id: found.id,
        schema: TinySchema::parse(&found.content.text, part),
    }
}
