//! Logins and access rules of a run, and the clients that test them.
//!
//! ```text
//!   administrator ── changes users and rules ──► cluster ◄── reads and writes as a guest ── visitors
//!         └───────────────────► directory of guests ─────────────────────────────────────────┘
//! ```
//!
//! In such a run every client logs in. The ordinary clients are one user with fixed permissions. The *guests* are
//! users that an administrator creates, changes and removes during the run. Visitors act as guests, sometimes
//! with an old password or as a removed user, and record which requests were served. In some runs a *person* also
//! logs in and out through single sign-on.

mod administrator;
mod directory;
mod person;
pub(crate) mod provider;
mod revocation;
mod visitor;

pub use revocation::revoke;

use super::Signal;
use crate::seeds::Seed;
use crate::world::{ClientSoftware, Login, software};
use directory::Directory;
use rand::RngExt;
use std::sync::Arc;
use std::time::Duration;
use strandline_node::config::{ClientAuthentication, HostPort, NodeConfig, Principals};

/// Prefix of the host names of the administrator and the visitors.
pub const NAME: &str = "access-";
/// Prefix of the names of guests.
const GUEST: &str = "guest-";
/// Share of the explorations in which clients log in.
const SHARE: f64 = 0.2;
/// Share of those explorations that have single sign-on.
const SIGN_ON_SHARE: f64 = 0.3;
/// File with the first password of the administrator, on every machine.
pub const PASSWORD_FILE: &str = "/etc/strandline/admin.password";
const VISITORS: usize = 2;

/// Access control of a run, drawn from the seed.
#[derive(Clone, Copy, Debug)]
pub struct AccessPlan {
    seed: Seed,
    has_sign_on: bool,
}

/// `None` if clients of this seed need no login.
pub fn draw(seed: Seed, clients: usize) -> Option<AccessPlan> {
    let has_sign_on = seed.fork("sign-on").rng().random_bool(SIGN_ON_SHARE);
    (seed.rng().random_bool(SHARE) && clients > 0).then_some(AccessPlan { seed, has_sign_on })
}

/// The super user.
pub fn administrator() -> Login {
    Login { user: "admin".into(), password: "admin-secret".into() }
}

/// The user of all ordinary clients.
pub fn ordinary_client() -> Login {
    Login { user: "client".into(), password: "client-secret".into() }
}

impl AccessPlan {
    pub fn new(seed: Seed) -> AccessPlan {
        AccessPlan { seed, has_sign_on: false }
    }

    /// Adds single sign-on, and a person who uses it.
    #[must_use]
    pub fn with_sign_on(self) -> AccessPlan {
        AccessPlan { has_sign_on: true, ..self }
    }

    pub fn configure(self, config: &mut NodeConfig) {
        if self.has_sign_on {
            provider::configure(config);
        }
        config.client_authentication = ClientAuthentication::Required;
        config.authorizer_enable = true;
        config.super_users = Principals(vec![format!("User:{}", administrator().user).into()]);
        config.super_user_password_file = Some(PASSWORD_FILE.to_owned());
        config.listen_kafka = Some(HostPort::new("0.0.0.0", crate::world::KAFKA_PORT));
    }

    /// All clients by host name: the administrator, the visitors and the person. Guests get permissions on `topic`.
    pub fn clients(&self, bootstrap: Addresses, topic: &str) -> Vec<(String, AccessClient)> {
        let mut rng = self.seed.fork("clients").rng();
        let mut pause = |range| Duration::from_millis(rng.random_range(range));
        let directory = Directory::default();
        let client_settings =
            ClientSettings { bootstrap, topic: topic.into(), directory, pause: pause(300..1_200) };
        let administrator = AccessClient::Administrator(client_settings.clone());
        let visitors = (0..VISITORS).map(|number| {
            let client_settings = ClientSettings { pause: pause(100..600), ..client_settings.clone() };
            (format!("{NAME}visitor-{number}"), AccessClient::Visitor(client_settings))
        });
        let mut clients = vec![(format!("{NAME}administrator"), administrator)];
        clients.extend(visitors);
        if self.has_sign_on {
            let client_settings = ClientSettings { pause: pause(50..300), ..client_settings };
            clients.push((format!("{NAME}person"), AccessClient::Person(client_settings)));
        }
        clients
    }
}

/// Addresses of all nodes.
#[derive(Clone, Debug)]
pub struct Addresses {
    pub grpc: String,
    pub kafka: String,
}

#[derive(Clone, Debug)]
pub struct ClientSettings {
    bootstrap: Addresses,
    topic: Arc<str>,
    directory: Directory,
    /// Mean pause between two changes or requests.
    pause: Duration,
}

#[derive(Clone, Debug)]
pub enum AccessClient {
    Administrator(ClientSettings),
    Visitor(ClientSettings),
    Person(ClientSettings),
}

impl AccessClient {
    /// Code that its process runs.
    pub fn software(self, stop: Signal) -> ClientSoftware {
        software(async move |world| match self.clone() {
            AccessClient::Administrator(client_settings) => {
                administrator::administer(world, client_settings, stop.clone()).await
            }
            AccessClient::Visitor(client_settings) => {
                visitor::visit(world, client_settings, stop.clone()).await
            }
            AccessClient::Person(client_settings) => {
                person::sign_on_and_off(world, client_settings, stop.clone()).await
            }
        })
    }
}

/// Creates the administrator and the user of the ordinary clients, then sets `done`. `transactions`: whether that user
/// may use transactional ids.
pub fn setup(kafka_bootstrap: String, transactions: bool, done: Signal) -> ClientSoftware {
    software(async move |world| {
        // A fault may restart this client.
        if !done.is_set() {
            administrator::add_fixed_users(world, &kafka_bootstrap, transactions).await;
            done.set();
        }
    })
}
