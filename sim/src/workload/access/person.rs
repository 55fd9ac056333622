//! A person who logs in through single sign-on, uses the session at each node, logs out, and keeps using it.
//!
//! The person also keeps Kafka connections from before the logout, and returns to sessions that ended long ago.

use super::{ClientSettings, administrator, provider};
use crate::history::{AccessDecision, EventKind, Session};
use crate::workload::Signal;
use crate::world::ClientWorld;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Admin, Connector, Credentials, ErrorKind, LoginOutcome, Role, SignOnAttempt};
use strandline_kafka::requests::metadata_of;
use strandline_kafka::sasl::Login;
use strandline_kafka::{Connection, RequestError};

/// Time limit of each step of a use.
const DEADLINE: Duration = Duration::from_secs(2);
/// Time limit of a login or a logout.
const LOGIN_DEADLINE: Duration = Duration::from_secs(5);

/// A session of single sign-on.
#[derive(Clone)]
struct SignOn {
    /// Its number in the history.
    number: u64,
    token: String,
}

struct Person {
    world: ClientWorld,
    session: Session,
    settings: ClientSettings,
    rng: StdRng,
    /// Reaches only the node whose name it is given.
    connector: Connector,
    /// The open connections of the newest session, by address.
    connections: BTreeMap<String, Connection>,
}

pub async fn sign_on_and_off(world: ClientWorld, settings: ClientSettings, stop: Signal) {
    let admin =
        world.logged_in_as(administrator()).sdk(&settings.bootstrap.grpc).operation_timeout(LOGIN_DEADLINE);
    let admin = admin.build().expect("the options are usable").admin();
    let mut person = Person::new(world, settings);
    let mut has_role = false;
    let mut ended: Vec<SignOn> = Vec::new();
    while !stop.is_set() {
        person.pause().await;
        // A cluster refuses it until its upgrade is finished.
        has_role =
            has_role || admin.add_to_role(&Role::new("people").provider_group(provider::GROUP)).await.is_ok();
        let Some(sign_on) = person.log_in(&admin).await else { continue };
        person.connections.clear();
        person.use_everywhere(&sign_on, &stop).await;
        if person.log_out(&admin, &sign_on).await {
            ended.push(sign_on.clone());
        }
        person.use_everywhere(&sign_on, &stop).await;
        person.connections.clear();
        if let Some(earlier) = ended.choose(&mut person.rng) {
            person.use_everywhere(earlier, &stop).await;
        }
    }
    person.record(EventKind::Gone { session: person.session });
}

impl Person {
    fn new(world: ClientWorld, settings: ClientSettings) -> Person {
        let net = world.net.clone();
        let connector: Connector = Arc::new(move |address| {
            let net = net.clone();
            Box::pin(async move {
                if net.has_stale_names() {
                    return Err(io::Error::other("the name may lead to another node"));
                }
                Ok(Box::new(net.connect(address).await?) as Box<dyn strandline_client::Io>)
            })
        });
        Person {
            session: world.recorder.new_session(),
            rng: world.seed.fork("person").rng(),
            connections: BTreeMap::new(),
            connector,
            settings,
            world,
        }
    }

    fn record(&self, kind: EventKind) {
        self.world.recorder.record(&self.world.name, kind);
    }

    async fn pause(&mut self) {
        tokio::time::sleep(self.settings.pause.mul_f64(self.rng.random_range(0.0..2.0))).await;
    }

    async fn log_in(&mut self, admin: &Admin) -> Option<SignOn> {
        let verifier = format!("{:048x}", self.rng.random::<u128>());
        let attempt = SignOnAttempt::from_verifier(&verifier).expect("it has the form of a verifier");
        let login = async {
            let start = admin.begin_login(&attempt, "state").await?;
            admin.finish_login(&attempt, provider::code_for(&start.provider_url), None).await
        };
        match login.await {
            Ok(LoginOutcome::Accepted(session)) => {
                Some(SignOn { number: self.world.recorder.new_call(), token: session.token })
            }
            other => {
                self.world.recorder.note(&self.world.name, format_args!("login: {other:?}"));
                None
            }
        }
    }

    /// Returns whether the logout was acknowledged.
    async fn log_out(&mut self, admin: &Admin, sign_on: &SignOn) -> bool {
        let outcome = if self.rng.random_bool(0.7) {
            admin.end_login(&sign_on.token).await
        } else {
            admin.end_logins_of(provider::USER).await.map(drop)
        };
        match &outcome {
            Ok(()) => self.record(EventKind::LoggedOut { session: self.session, login: sign_on.number }),
            Err(error) => self.world.recorder.note(&self.world.name, format_args!("logout: {error}")),
        }
        outcome.is_ok()
    }

    /// Sends one request to each node.
    async fn use_everywhere(&mut self, sign_on: &SignOn, stop: &Signal) {
        let addresses = self.settings.bootstrap.clone();
        for (grpc, kafka) in addresses.grpc.split(',').zip(addresses.kafka.split(',')) {
            if stop.is_set() {
                return;
            }
            self.pause().await;
            let asked_us = self.world.recorder.now_us();
            let response = if self.connections.contains_key(kafka) || self.rng.random_bool(0.6) {
                self.ask_kafka(kafka, &sign_on.token).await
            } else {
                self.ask_grpc(grpc, &sign_on.token).await
            };
            let session = self.session;
            self.record(EventKind::LoginUsed {
                session,
                login: sign_on.number,
                node: node_of(grpc),
                asked_us,
                response,
            });
        }
    }

    async fn ask_grpc(&self, address: &str, token: &str) -> AccessDecision {
        // A new client knows no other node.
        let builder = self.world.sdk(address).connector(self.connector.clone()).operation_timeout(DEADLINE);
        let client = builder.credentials(Credentials::token(token)).build().expect("the options are usable");
        match client.admin().who_am_i().await {
            Ok(_) => AccessDecision::Served,
            Err(error) if *error.kind() == ErrorKind::Authentication => {
                AccessDecision::LoginRefused(error.to_string())
            }
            Err(error) => AccessDecision::Unknown(error.to_string()),
        }
    }

    async fn ask_kafka(&mut self, address: &str, token: &str) -> AccessDecision {
        let open = self.connections.remove(address).filter(|connection| !connection.is_dead());
        let asked = async {
            let connection = match open {
                Some(connection) => connection,
                None => self.open(address, token).await?,
            };
            connection.call(12, &metadata_of(&self.settings.topic), DEADLINE).await?;
            Ok(connection)
        };
        match asked.await {
            Ok(connection) => {
                self.connections.insert(address.to_owned(), connection);
                AccessDecision::Served
            }
            Err(RequestError::LoginRefused(why)) => AccessDecision::LoginRefused(why),
            Err(error) => AccessDecision::Unknown(error.to_string()),
        }
    }

    async fn open(&mut self, address: &str, token: &str) -> Result<Connection, RequestError> {
        let Ok(Ok(io)) = tokio::time::timeout(DEADLINE, (self.connector)(address.to_owned())).await else {
            return Err(RequestError::NotSent(format!("no connection to {address}")));
        };
        let connection = Connection::new(io, &self.world.name, tokio::task::spawn_local);
        let login = if self.rng.random_bool(0.5) {
            Login::Token(token)
        } else {
            Login::Plain { user: provider::USER, password: token }
        };
        connection.log_in(&login, DEADLINE).await?;
        Ok(connection)
    }
}

/// Returns the id of the node at an address such as `node-3:7070`.
fn node_of(address: &str) -> u64 {
    let id = address.strip_prefix("node-").and_then(|rest| rest.split(':').next()?.parse().ok());
    id.expect("the address of a node")
}
