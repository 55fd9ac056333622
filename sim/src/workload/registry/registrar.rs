//! A client that changes and reads the registry, often with two requests at once.

use super::client::RegistryClient;
use crate::history::registry::{
    DEFAULT_CONTEXT, Entry, Field, GLOBAL_CONTEXT, Import, Lookup, PARTS, RecordName, Request, Subject,
    TinySchema,
};
use crate::seeds::Seed;
use crate::workload::Signal;
use futures::future::join;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::time::Duration;

const OTHER_CONTEXT: &str = ".other";
/// Time after which all registrars move to a new subject. They meet in one subject, and a deletion without a response
/// does not excuse the rest of the run.
const SUBJECT_US: u64 = 8_000_000;
/// Number of versions in the registry from which schemas are imported.
const SOURCE_VERSIONS: u32 = 8;
const LEVELS: [&str; 7] =
    ["NONE", "BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE"];

struct Registrar<'a> {
    registry_client: &'a RegistryClient,
    rng: StdRng,
}

/// Works until the run stops. `pause`: mean time between two actions.
pub async fn work(registry_client: &RegistryClient, pause: Duration, stop: &Signal) {
    let mut registrar =
        Registrar { registry_client, rng: registry_client.world.seed.fork("registrar").rng() };
    while !stop.is_set() {
        registrar.act().await;
        tokio::time::sleep(pause.mul_f64(registrar.rng.random_range(0.0..2.0))).await;
    }
}

/// Draws a schema. There are few enough that clients register equal ones.
fn draw_schema(rng: &mut StdRng, name: RecordName) -> TinySchema {
    let kinds: &[Field] = match name {
        RecordName::Part => &[Field::Absent, Field::Optional],
        _ => &[Field::Absent, Field::Optional, Field::Required],
    };
    let fields = std::array::from_fn(|_| *kinds.choose(rng).expect("it is not empty"));
    TinySchema { name, fields, tag: rng.random_range(0..3), part: None }
}

impl Registrar<'_> {
    /// Returns `None` where a step failed that later ones need.
    async fn act(&mut self) -> Option<()> {
        let registry_client = self.registry_client;
        let context = if self.rng.random_bool(0.8) { DEFAULT_CONTEXT } else { OTHER_CONTEXT };
        let subject = Subject::new(
            context,
            &format!("orders-{}", registry_client.world.recorder.now_us() / SUBJECT_US),
        );
        let schema = draw_schema(&mut self.rng, RecordName::Order);
        match self.rng.random_range(0..20) {
            0..4 => self.read(registry_client.register(&subject, schema).await?).await,
            4..8 => {
                let other = draw_schema(&mut self.rng, RecordName::Order);
                join(registry_client.register(&subject, schema), registry_client.register(&subject, other))
                    .await;
            }
            8..10 => {
                let level = self.level_change(&subject);
                join(registry_client.call(level), registry_client.register(&subject, schema)).await;
            }
            // The largest id ceases to exist.
            10..12 => self.delete(registry_client.register(&subject, schema).await?, true).await,
            12 => {
                let known = registry_client.recent.choose(&mut self.rng)?;
                let permanent = self.rng.random_bool(0.5);
                self.delete(known, permanent).await;
            }
            13..15 => self.refer(&subject, schema).await?,
            15..17 => self.import(context).await,
            _ => {
                let known = registry_client.recent.choose(&mut self.rng)?;
                self.read(known).await;
            }
        }
        Some(())
    }

    /// Looks for a version in two ways at once.
    async fn read(&mut self, known: Entry) {
        let by_id = Subject::new(
            &known.subject.context,
            if self.rng.random_bool(0.5) { "" } else { &known.subject.name },
        );
        let by = match (self.rng.random_range(0..3), known.schema) {
            (0, Some(schema)) => Lookup::Schema(schema),
            (1, _) => Lookup::Latest,
            _ => Lookup::Version(known.version),
        };
        let by_id = self.registry_client.call(Request::Read { subject: by_id, by: Lookup::Id(known.id) });
        join(by_id, self.registry_client.call(Request::Read { subject: known.subject, by })).await;
    }

    fn level_change(&mut self, subject: &Subject) -> Request {
        let scope = match self.rng.random_range(0..8) {
            0 => Subject::new(GLOBAL_CONTEXT, ""),
            1 => Subject::new(&subject.context, ""),
            _ => subject.clone(),
        };
        Request::SetLevel { scope, level: LEVELS[self.rng.random_range(0..LEVELS.len())] }
    }

    /// Marks a version or, now and then, its whole subject as deleted, and may then remove it.
    async fn delete(&mut self, known: Entry, permanent: bool) {
        // The writer's ids must stay registered.
        if known.schema.is_none_or(|schema| schema.name == RecordName::Key) {
            return;
        }
        let version = self.rng.random_bool(0.85).then_some(known.version);
        let request = |permanent| Request::Delete { subject: known.subject.clone(), version, permanent };
        self.registry_client.call(request(false)).await;
        if permanent {
            self.registry_client.call(request(true)).await;
        }
    }

    /// Registers a part and a schema that refers to it. Half of the time the part is deleted meanwhile.
    async fn refer(&mut self, subject: &Subject, schema: TinySchema) -> Option<()> {
        let registry_client = self.registry_client;
        let parts = Subject::new(&subject.context, PARTS);
        let part = registry_client.register(&parts, draw_schema(&mut self.rng, RecordName::Part)).await?;
        let whole = registry_client.register(subject, TinySchema { part: Some(part.version), ..schema });
        match self.rng.random_bool(0.5) {
            true => drop(join(whole, self.delete(part, true)).await),
            false => self.read(whole.await?).await,
        }
        Some(())
    }

    /// Imports one version of a registry that never changes. Its ids are among those that this one gives.
    async fn import(&mut self, context: &str) {
        let subject = Subject::new(context, "imported");
        let version = self.rng.random_range(1..=SOURCE_VERSIONS);
        let drawn = draw_schema(&mut Seed::new(version.into()).rng(), RecordName::Imported);
        let schema = TinySchema { tag: version as u16, ..drawn };
        let import = Some(Import { id: 3 * version * version, version });
        let imports = self.rng.random_bool(0.9);
        self.registry_client.call(Request::SetMode { subject: subject.clone(), imports }).await;
        self.registry_client.call(Request::Register { subject, schema, import }).await;
    }
}
