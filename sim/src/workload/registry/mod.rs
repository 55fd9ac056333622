//! Clients of the schema registry. *Registrars* register, delete, import, change settings and read, each request at
//! a node of their choice. A *writer* registers schemas and at once writes their ids to a topic that checks them.

mod client;
mod registrar;
mod writer;

use super::Signal;
use crate::history::TopicSettings;
use crate::pace::Pace;
use crate::run::WorkCounters;
use crate::run_plan::TopicPlan;
use crate::seeds::Seed;
use crate::world::{ClientSoftware, software};
use client::{RecentRegistrations, RegistryClient};
use rand::RngExt;
use std::time::Duration;

/// Prefix of the host names of these clients.
pub const NAME: &str = "registry-";
/// The topic that checks the ids of its keys. Its values are those of any other topic, so all invariants about
/// records apply.
pub const TOPIC: &str = "typed";
const PARTITIONS: i32 = 2;
const REGISTRARS: usize = 2;
/// Share of the explorations that use the registry.
const SHARE: f64 = 0.2;

/// The use of the registry in a run, drawn from the seed.
#[derive(Clone, Copy, Debug)]
pub struct RegistryPlan {
    seed: Seed,
}

/// `None` if this seed does not use the registry.
pub fn draw(seed: Seed, clients: usize) -> Option<RegistryPlan> {
    (seed.rng().random_bool(SHARE) && clients > 0).then_some(RegistryPlan { seed })
}

/// Checks that the clients were served between two counts of their work (I19).
///
/// # Errors
/// Names what is missing.
pub fn served(before: &WorkCounters, now: &WorkCounters) -> Result<(), String> {
    let missing = match () {
        () if now.schemas_registered == before.schemas_registered => "no schema was registered",
        () if now.schemas_read == before.schemas_read => "no schema was read",
        () if now.schema_ids_refused == before.schema_ids_refused => {
            "no record with a wrong schema id was refused"
        }
        () => return Ok(()),
    };
    Err(missing.to_owned())
}

impl RegistryPlan {
    pub fn new(seed: Seed) -> RegistryPlan {
        RegistryPlan { seed }
    }

    /// The topic of the writer, with as many replicas as `like`. No other client writes to it.
    pub fn topic(like: TopicSettings) -> TopicPlan {
        let configs = [("confluent.key.schema.validation", "true"), ("segment.bytes", "65536")];
        TopicPlan {
            name: TOPIC.to_owned(),
            settings: TopicSettings::durable(PARTITIONS, like.replication),
            configs: configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            own_producer: None,
        }
    }

    /// The code of all clients by host name. `bootstrap`: the addresses of all nodes.
    pub fn clients(&self, bootstrap: &str, pace: Pace, stop: &Signal) -> Vec<(String, ClientSoftware)> {
        let mut rng = self.seed.fork("clients").rng();
        let recent = RecentRegistrations::default();
        let mut client = |writes: bool| -> ClientSoftware {
            let pause = pace.pause(Duration::from_millis(rng.random_range(150..450)));
            let bootstrap = bootstrap.to_owned();
            let recent = recent.clone();
            let stop = stop.clone();
            software(async move |world| {
                let registry_client = RegistryClient::new(world, &bootstrap, recent.clone());
                match writes {
                    true => writer::write(&registry_client, &bootstrap, pause, &stop).await,
                    false => registrar::work(&registry_client, pause, &stop).await,
                }
                registry_client.leave();
            })
        };
        let mut clients = vec![(format!("{NAME}writer"), client(true))];
        clients.extend((0..REGISTRARS).map(|number| (format!("{NAME}registrar-{number}"), client(false))));
        clients
    }
}
