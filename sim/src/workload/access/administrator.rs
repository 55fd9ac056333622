//! The administrator: creates, changes and removes guests and their access rules, and lists them.
//!
//! Each change is one request, sent once. A request that was repeated could take effect a second time after a
//! later change, and the oracle could not tell that from a lost one. Passwords and rules are therefore set
//! with Kafka's requests; the SDK repeats its own.

use super::directory::{GuestChange, password};
use super::{ClientSettings, GUEST, administrator, ordinary_client};
use crate::history::{AccessRule, AccessSetting, EventKind, Outcome, Permission, Session};
use crate::seeds::Seed;
use crate::workload::kafka::open;
use crate::workload::{Signal, outcome_of};
use crate::world::{ClientWorld, Login};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, CreateAclsRequest, DeleteAclsRequest};
use kafka_protocol::protocol::Request;
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;
use strandline_client::{AclFilter, AclOperation, AclResource, AclRule, Client};
use strandline_kafka::acl::{
    ALL, ALLOW, CLUSTER, CLUSTER_ACTION, DENY, GROUP, LITERAL, PREFIXED, READ, TOPIC, TRANSACTIONAL_ID,
    WRITE, rule,
};
use strandline_kafka::sasl::{ScramMechanism, upsertion};
use strandline_kafka::{Connection, RequestError};

/// Deadline of a change. A node waits a shorter time for the cluster to agree.
const DEADLINE: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_millis(200);

/// Sends Kafka's administrative requests.
pub struct KafkaAdmin {
    world: ClientWorld,
    addresses: Vec<String>,
    connection: Option<Connection>,
    rng: StdRng,
}

impl KafkaAdmin {
    pub fn new(world: &ClientWorld, bootstrap: &str) -> KafkaAdmin {
        KafkaAdmin {
            world: world.logged_in_as(administrator()),
            addresses: bootstrap.split(',').map(str::to_owned).collect(),
            connection: None,
            rng: world.seed.fork("kafka admin").rng(),
        }
    }

    /// Sends a request once, to any node. `code`: extracts the first error code of the response.
    async fn change<Q: Request>(
        &mut self,
        version: i16,
        request: &Q,
        code: impl Fn(&Q::Response) -> i16,
    ) -> Outcome<()> {
        let connection = self.connection.take().filter(|open| !open.is_dead() && self.rng.random_bool(0.7));
        let connection = match connection {
            Some(connection) => connection,
            None => {
                let address = &self.addresses[self.rng.random_range(0..self.addresses.len())];
                match open(&self.world, address).await {
                    Ok(connection) => connection,
                    Err(error) => return Outcome::Failed(error.to_string()),
                }
            }
        };
        let response = connection.call(version, request, DEADLINE).await;
        self.connection = Some(connection);
        match response {
            Ok(response) => match code(&response) {
                0 => Outcome::Acknowledged(()),
                code => Outcome::Unknown(format!("code {code}")),
            },
            Err(error @ (RequestError::NotSent(_) | RequestError::LoginRefused(_))) => {
                Outcome::Failed(error.to_string())
            }
            Err(error) => Outcome::Unknown(error.to_string()),
        }
    }

    async fn set_password(&mut self, login: &Login) -> Outcome<()> {
        // The same password always gets the same credential, so setting it again changes nothing.
        let salt: [u8; 16] = Seed::new(0).fork(&login.user).fork(&login.password).rng().random();
        let credential = upsertion(ScramMechanism::ScramSha256, &login.user, &login.password, &salt);
        let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![credential]);
        self.change(0, &request, |response| response.results.first().map_or(-1, |user| user.error_code)).await
    }

    async fn add_rule(&mut self, rule: AclCreation) -> Outcome<()> {
        let request = CreateAclsRequest::default().with_creations(vec![rule]);
        self.change(3, &request, |response| response.results.first().map_or(-1, |rule| rule.error_code)).await
    }

    /// Removes exactly this rule.
    async fn remove_rule(&mut self, rule: AclCreation) -> Outcome<()> {
        let filter = DeleteAclsFilter::default()
            .with_resource_type_filter(rule.resource_type)
            .with_resource_name_filter(Some(rule.resource_name))
            .with_pattern_type_filter(rule.resource_pattern_type)
            .with_principal_filter(Some(rule.principal))
            .with_host_filter(Some(rule.host))
            .with_operation(rule.operation)
            .with_permission_type(rule.permission_type);
        let request = DeleteAclsRequest::default().with_filters(vec![filter]);
        self.change(3, &request, |response| {
            let result = response.filter_results.first();
            result.map_or(-1, |result| match (result.error_code, result.matching_acls.first()) {
                (0, Some(removed)) => removed.error_code,
                // The node did not know the rule.
                (0, None) => -1,
                (code, _) => code,
            })
        })
        .await
    }
}

/// The rule as Kafka's request has it. A guest's number decides how its rules name the topic.
fn guest_rule(user: &str, topic: &str, AccessRule { right: permission, allows }: AccessRule) -> AclCreation {
    let number: usize = user.strip_prefix(GUEST).and_then(|number| number.parse().ok()).unwrap_or(0);
    let (name, pattern) = match number % 3 {
        0 => ("*", LITERAL),
        1 => (topic, LITERAL),
        _ => (&topic[..2], PREFIXED),
    };
    let operation = if permission == Permission::Read { READ } else { WRITE };
    rule(user, TOPIC, pattern, name, operation, if allows { ALLOW } else { DENY })
}

/// Adds the administrator and the user of the ordinary clients.
pub async fn add_fixed_users(world: ClientWorld, kafka_bootstrap: &str, transactions: bool) {
    let mut admin = KafkaAdmin::new(&world, kafka_bootstrap);
    for login in [administrator(), ordinary_client()] {
        until_done(&world, async || admin.set_password(&login).await).await;
    }
    let user = ordinary_client().user;
    // A gateway with its own login asks the cluster about the permissions of its callers.
    let permissions = [(TOPIC, "*", ALL), (GROUP, "*", ALL), (CLUSTER, "kafka-cluster", CLUSTER_ACTION)];
    for (resource, name, operation) in
        permissions.into_iter().chain(transactions.then_some((TRANSACTIONAL_ID, "*", ALL)))
    {
        let rule = rule(&user, resource, LITERAL, name, operation, ALLOW);
        until_done(&world, async || admin.add_rule(rule.clone()).await).await;
    }
}

async fn until_done(world: &ClientWorld, mut change: impl AsyncFnMut() -> Outcome<()>) {
    loop {
        match change().await {
            Outcome::Acknowledged(()) => return,
            // At the start of a cluster, nodes read the first password only now.
            outcome => world.recorder.note(&world.name, format_args!("{outcome:?}")),
        }
        tokio::time::sleep(RETRY).await;
    }
}

pub async fn administer(world: ClientWorld, client_settings: ClientSettings, stop: Signal) {
    let ClientSettings { bootstrap, topic, directory, pause } = client_settings;
    let mut rng = world.seed.fork("administrator").rng();
    let session = world.recorder.new_session();
    let sdk = world.logged_in_as(administrator()).sdk(&bootstrap.grpc).build();
    let sdk = sdk.expect("the options are usable");
    let mut kafka = KafkaAdmin::new(&world, &bootstrap.kafka);
    while !stop.is_set() {
        let next = directory.next_change(&mut rng);
        let outcome = change_guest(&world, session, &sdk, &mut kafka, &topic, next.clone()).await;
        directory.changed(&next, &outcome);
        if rng.random_bool(0.2) {
            list(&world, session, &sdk).await;
        }
        tokio::time::sleep(pause.mul_f64(rng.random_range(0.0..2.0))).await;
    }
    while !list(&world, session, &sdk).await {
        tokio::time::sleep(RETRY).await;
    }
    world.recorder.record(&world.name, EventKind::Gone { session });
}

/// Sends a change once, and records it and its outcome.
pub async fn change_guest(
    world: &ClientWorld,
    session: Session,
    sdk: &Client,
    kafka: &mut KafkaAdmin,
    topic: &str,
    GuestChange { user, settings }: GuestChange,
) -> Outcome<()> {
    let change = world.recorder.new_call();
    let kind = EventKind::AccessChange { session, change, user: user.clone(), settings: settings.clone() };
    world.recorder.record(&world.name, kind);
    let outcome = match settings[0] {
        AccessSetting::Password(Some(number)) => {
            let password = password(&user, number);
            kafka.set_password(&Login { user, password }).await
        }
        // Also removes the user's rules that allow something. Those that deny stay.
        AccessSetting::Password(None) => match sdk.admin().remove_user(&user, false).await {
            Ok(_) => Outcome::Acknowledged(()),
            Err(error) => outcome_of(&error),
        },
        AccessSetting::Rule(rule, true) => kafka.add_rule(guest_rule(&user, topic, rule)).await,
        AccessSetting::Rule(rule, false) => kafka.remove_rule(guest_rule(&user, topic, rule)).await,
    };
    world
        .recorder
        .record(&world.name, EventKind::AccessChanged { session, change, outcome: outcome.clone() });
    outcome
}

/// Lists all guests and their rules. Returns `false` if the cluster does not respond.
async fn list(world: &ClientWorld, session: Session, sdk: &Client) -> bool {
    let asked_us = world.recorder.now_us();
    let admin = sdk.admin();
    let listed = async { Ok((admin.list_users().await?, admin.list_acls(&AclFilter::default()).await?)) };
    let (users, rules) = match listed.await {
        Ok(listed) => listed,
        Err(error) => {
            let error: strandline_client::Error = error;
            world.recorder.note(&world.name, format_args!("users and rules: {error}"));
            return false;
        }
    };
    let users = users.into_iter().map(|user| user.name.into());
    let kind = EventKind::AccessListed {
        session,
        users: users.filter(|name: &std::sync::Arc<str>| name.starts_with(GUEST)).collect(),
        rules: rules.iter().filter_map(of_guest).collect(),
        asked_us,
    };
    world.recorder.record(&world.name, kind);
    true
}

fn of_guest(rule: &AclRule) -> Option<(std::sync::Arc<str>, AccessRule)> {
    let user = rule.principal.strip_prefix("User:").filter(|user| user.starts_with(GUEST))?;
    let permission = match (rule.resource, rule.operation) {
        (AclResource::Topic, AclOperation::Read) => Permission::Read,
        (AclResource::Topic, AclOperation::Write) => Permission::Write,
        _ => return None,
    };
    Some((user.into(), AccessRule { right: permission, allows: rule.allow }))
}
