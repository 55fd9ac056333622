//! The processes under test: a node and a separate gateway, with the objects that requests name.

use super::caller::{Secret, cookies_in};
use super::kafka::Wire;
use super::model::{Acl, Members, Names, Roles};
use super::requests::{self, Request};
use super::world::{CLAIM_NAMES, GROUPS, LISTED_GROUPS, LISTED_SUBJECTS, LISTED_TOPICS, Login, Person};
use crate::access::protocols::http_as;
use crate::access::tokens::{self, Provider};
use crate::access::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{Gateway, client_builder, http, provider, wait_for};
use serde_json::{Value, json};
use strandline_client::{Admin, Credentials, Role};

const PASSWORD: &str = "x";
/// The dashboard's public address. No browser goes there.
const DASHBOARD: &str = "http://127.0.0.1";

pub struct Site {
    pub gateway: Gateway,
    pub cluster: SecuredNode,
    admin: Admin,
    /// The id of the topic `t`.
    pub topic_id: [u8; 16],
    pub requests: Vec<Request>,
    issuer: Provider,
    sign_on: provider::Provider,
}

impl Site {
    /// `is_open`: with `allow.everyone.if.no.acl.found`.
    pub async fn start(is_open: bool) -> Site {
        let issuer = Provider::new();
        let sign_on = provider::Provider::start();
        let sign_on_flags = sign_on.flags(&format!("{DASHBOARD}/login/callback"));
        let claim_names = format!("--sasl-oauthbearer-groups-claim-name={CLAIM_NAMES}");
        let open = format!("--allow-everyone-if-no-acl-found={is_open}");
        let mut flags: Vec<&str> =
            sign_on_flags.iter().chain([&claim_names, &open]).map(String::as_str).collect();
        // A Kafka connection idles while the other entrances are judged, however long that takes.
        flags.push("--connections-max-idle-ms=3600000");
        let cluster = tokens::start(&issuer, &flags);
        let gateway = cluster.gateway();
        let admin = cluster.client("admin", ADMIN_PASSWORD).connect().await.expect("it logs in").admin();
        let secret = Secret::Password { user: "admin", password: ADMIN_PASSWORD };
        let login = format!("authorization: {}", secret.authorization());
        for address in [&cluster.http(), &gateway.address] {
            wait_for("the gateway to serve", || {
                http::try_request(address, "GET", "/v1/topics", &[&login], "")
                    .is_ok_and(|it| it.status == 200)
            });
        }
        create_objects(&cluster);
        let mut wire = Wire::connect(&cluster, &secret).await;
        let api = http::get(&cluster.http(), "/openapi.json").expect(200);
        let requests = requests::all(&wire.served_keys().await, &api);
        let topic_id = wire.topic_id("t").await;
        Site { gateway, cluster, admin, topic_id, requests, issuer, sign_on }
    }

    /// Returns a token with more claims.
    pub fn token(&self, user: &str, mut claims: Value) -> String {
        claims["sub"] = json!(user);
        claims["exp"] = json!(tokens::now() + 3_600);
        let object = claims.to_string();
        self.issuer.sign(&object[1..object.len() - 1])
    }

    /// Returns new credentials of a person.
    pub fn secret_of(&self, person: &Person) -> Secret {
        match person.login {
            Login::Password => Secret::Password { user: person.user, password: PASSWORD },
            Login::Token(claim) => Secret::Token(self.token(person.user, person.claims(claim))),
            Login::Session => self.begin_session(person),
        }
    }

    /// Logs a person in as a browser does.
    fn begin_session(&self, person: &Person) -> Secret {
        self.sign_on.log_in_as(person.user, &Vec::from_iter(person.mentioned.clone()));
        let begun = http::get(&self.cluster.http(), "/login/begin");
        let callback = self.sign_on.authorize(begun.header("location").expect("the provider's URL"));
        let path = callback.url.strip_prefix(DASHBOARD).expect("the callback's URL");
        let attempt = format!("cookie: {}", cookies_in(&begun).join("; "));
        let finished = http::request(&self.cluster.http(), "GET", path, &[&attempt], "");
        let cookie = cookies_in(&finished).into_iter().find(|cookie| cookie.contains("=session."));
        let cookie = cookie.unwrap_or_else(|| panic!("{person:?} has no session: {finished:?}"));
        let (_, token) = cookie.split_once('=').expect("a value");
        Secret::Session { user: person.user, token: token.to_owned(), cookie: cookie.to_owned() }
    }

    /// Stores the passwords of the people who log in with one.
    pub async fn add_users(&self, people: &[Person]) {
        for person in people.iter().filter(|person| person.login == Login::Password) {
            self.admin.add_user(person.user, PASSWORD).await.expect("it is new");
        }
    }

    pub fn add_acls(&self, acls: &[Acl]) {
        let rules: Vec<Value> = acls.iter().map(Acl::to_json).collect();
        post(&self.cluster, "/v1/acls", &json!({ "rules": rules }));
    }

    /// Changes the cluster's roles from `old` to `new`. Their ACLs stay.
    ///
    /// Additions come first, because a session that has no role for a moment loses its connections.
    pub async fn change_roles(&self, old: &Roles, new: &Roles) {
        for (name, members) in new {
            match old.get(name).map(|former| without(members, former)) {
                None => self.admin.put_role(&role(name, members)).await.expect(name),
                Some(gained) if gained.is_empty() => {}
                Some(gained) => self.admin.add_to_role(&role(name, &gained)).await.expect(name),
            }
        }
        for (name, former) in old {
            let Some(members) = new.get(name) else {
                self.admin.delete_role(name, true).await.expect(name);
                continue;
            };
            let lost = without(former, members);
            if lost.is_empty() {
                continue;
            }
            if without(members, former).is_empty() {
                self.admin.remove_from_role(&role(name, &lost)).await.expect(name);
            } else {
                self.admin.put_role(&role(name, members)).await.expect(name);
            }
        }
    }

    /// Returns the roles that the node reports to a person.
    async fn reported_roles(&self, person: &Person) -> Vec<String> {
        let credentials = match self.secret_of(person) {
            Secret::Password { user, password } => Credentials::password(user, password),
            Secret::Token(token) | Secret::Session { token, .. } => Credentials::token(token),
        };
        let client = client_builder().bootstrap(self.cluster.bootstrap()).credentials(credentials);
        let admin = client.connect().await.expect("the credentials are right").admin();
        admin.who_am_i().await.expect("everybody may ask").roles
    }

    /// Returns the groups that the node counts for each person. It finds them with a temporary role for each group.
    pub async fn counted_groups(&self, people: &[Person]) -> Vec<Names> {
        let names: [&str; GROUPS.len()] = ["g0", "g1", "g2", "g3", "g4", "g5"];
        let members = GROUPS.map(|group| Members { users: Names::new(), groups: [group].into() });
        let roles: Roles = names.into_iter().zip(members).collect();
        self.change_roles(&Roles::new(), &roles).await;
        let mut counted = Vec::new();
        for person in people {
            let reported = self.reported_roles(person).await;
            counted.push(reported.iter().flat_map(|role| roles[role.as_str()].groups.clone()).collect());
        }
        self.change_roles(&roles, &Roles::new()).await;
        counted
    }
}

fn create_objects(cluster: &SecuredNode) {
    for topic in LISTED_TOPICS.into_iter().chain(["t"]) {
        post(cluster, "/v1/topics", &json!({ "name": topic, "partitions": 1 }));
        post(cluster, &format!("/v1/topics/{topic}/records"), &json!({ "value": 1 }));
        for group in LISTED_GROUPS.into_iter().chain(["a-group"]) {
            post(cluster, &format!("/v1/groups/{group}/reset"), &json!({ "topic": topic, "to": "earliest" }));
        }
    }
    for subject in ["s", "t-value"].into_iter().chain(LISTED_SUBJECTS) {
        post(cluster, &format!("/subjects/{subject}/versions"), &json!({ "schema": "\"int\"" }));
    }
    post(cluster, "/register_event", &json!({}));
}

fn post(cluster: &SecuredNode, path: &str, body: &Value) {
    let response = http_as(cluster, "admin", ADMIN_PASSWORD, "POST", path, &body.to_string());
    assert!(response.status < 300, "{path}: {response:?}");
}

fn without(members: &Members, others: &Members) -> Members {
    Members { users: &members.users - &others.users, groups: &members.groups - &others.groups }
}

fn role(name: &str, members: &Members) -> Role {
    let mut role = Role::new(name);
    role.users.extend(members.users.iter().map(|user| (*user).to_owned()));
    role.provider_groups.extend(members.groups.iter().map(|group| (*group).to_owned()));
    role
}
