//! A judge of outcomes for roles, with real processes.
//!
//! For random roles, ACLs and claims, people send every request of Kafka's protocol, gRPC and HTTP, and run commands.
//! Each outcome must equal that of a *twin*: a user without roles, who has the ACLs that a naive model derives for the
//! person. Where `requests.txt` names the permissions of a request, the model also judges the outcome itself. Between
//! rounds, roles change and people lose groups, while their connections stay open. A session of single sign-on that
//! has no role must be refused altogether.
//!
//! The quick tests send a sample of the requests. This sends all of them, in several worlds:
//!
//! ```text
//! TEST_SEED=1 cargo test --workspace --test cli access::judge -- --ignored --nocapture
//! ```

mod caller;
mod grpc;
mod kafka;
mod model;
mod requests;
mod site;
mod trial;
mod world;

use crate::access::REVOKED_WITHIN;
use crate::common::{GUARD, http, wait_within};
use caller::Entrance;
use model::{Acl, Members, Names, Roles};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use site::Site;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Instant;
use trial::{Counts, Rule, Verdict};
use world::{Claim, Login, Person, Round, World};

/// The extent of one world.
#[derive(Clone, Copy)]
struct Size {
    people: usize,
    rounds: usize,
    /// The probability that a person sends a certain request in a round.
    share: f64,
}

const QUICK: Size = Size { people: 4, rounds: 3, share: 0.04 };
const WHOLE: Size = Size { people: 8, rounds: 4, share: 1.0 };

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outcomes_follow_the_model() {
    let counts = judge_world(1, false, QUICK).await;
    assert!(counts.iter().all(|at| at.served > 0 && at.denied > 0), "{counts:?}");
    assert!(counts.iter().filter(|at| at.served_for_a_role > 0).count() >= 5, "{counts:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outcomes_follow_the_model_where_resources_without_acls_are_open() {
    let counts = judge_world(2, true, QUICK).await;
    assert!(counts.iter().all(|at| at.without_login > 0), "{counts:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes; the step `roles` of .ci/steps/verdict runs it"]
async fn outcomes_of_all_requests_follow_the_model() {
    let seed: u64 = std::env::var("TEST_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    judge_world(seed, false, WHOLE).await;
    judge_world(seed.wrapping_add(1), true, WHOLE).await;
}

/// A random world may never allow a certain request. Here each one is allowed, and only because of a group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes a minute; the step `roles` of .ci/steps/verdict runs it"]
async fn a_group_gives_its_permissions_to_every_request() {
    let site = Site::start(false).await;
    let world = World::with_almighty_group();
    let verdict = trial::run(&site, &world, &world, |_| true).await;
    assert_no_findings(&verdict, "a group with every permission");
}

/// Draws a world, and fails on any wrong outcome. Returns the counts of each entrance.
async fn judge_world(seed: u64, is_open: bool, size: Size) -> Vec<Counts> {
    let mut random = StdRng::seed_from_u64(seed);
    let site = Site::start(is_open).await;
    let mut people = world::draw_people(&mut random, size.people);
    site.add_users(&people).await;
    check_groups(&site, &mut people).await;
    let world = World::draw(&mut random, is_open, people, size.rounds);
    let verdict = trial::run(&site, &world, &world, |_| random.random_bool(size.share)).await;
    println!("seed {seed}: {} requests", site.requests.len());
    assert_no_findings(&verdict, &format!("seed {seed}, {world:?}"));
    verdict.counts.into_values().collect()
}

fn assert_no_findings(verdict: &Verdict, world: &str) {
    println!("{:?}", verdict.counts);
    let findings: Vec<&str> = verdict.findings.iter().map(|finding| finding.text.as_str()).collect();
    assert!(findings.is_empty(), "{world}\n{} wrong outcomes:\n{}", findings.len(), findings.join("\n"));
}

/// Checks the groups that the node counts. Where it may choose among those of a faulty claim, its choice is adopted.
async fn check_groups(site: &Site, people: &mut [Person]) {
    let counted = site.counted_groups(people).await;
    for (person, counted) in people.iter_mut().zip(counted) {
        if person.may_count_in_part() {
            assert!(counted.is_subset(&person.mentioned), "{person:?} has the groups {counted:?}");
            person.groups = counted;
        } else {
            assert_eq!(counted, person.groups, "{person:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_faulty_claim_never_adds_a_group() {
    let site = Site::start(false).await;
    check_groups(&site, &mut world::people_with_each_claim()).await;
}

/// Returns the role `pay`, which names one group.
fn payments() -> Roles {
    [("pay", Members { users: Names::new(), groups: ["/eng/pay"].into() })].into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_judge_notices_a_role_that_the_model_does_not_know() {
    let ann = Person::new("ann", Login::Token(Claim::List), ["/eng/pay"].into());
    let real = World {
        is_open: false,
        acls: vec![Acl::allow("Role:pay", "read", "topic", "t*")],
        rounds: vec![Round { roles: payments(), people: vec![ann] }],
    };
    let mut believed = real.clone();
    believed.rounds[0].roles.clear();
    let site = Site::start(false).await;
    let verdict = trial::run(&site, &real, &believed, |request| request.text == "command topic list").await;
    for entrance in Entrance::ALL {
        for rule in [Rule::LikeTwin, Rule::LikeModel] {
            let is_noticed = verdict.findings.iter().any(|it| it.entrance == entrance && it.rule == rule);
            assert!(is_noticed, "no finding of {rule:?} at {entrance:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_http_consumer_has_the_roles_of_each_poll() {
    let site = Site::start(false).await;
    site.change_roles(&Roles::new(), &payments()).await;
    site.add_acls(&[
        Acl::allow("Role:pay", "read", "topic", "t"),
        Acl::allow("User:ann", "read", "group", "*"),
    ]);
    let member = format!("authorization: Bearer {}", site.token("ann", json!({ "groups": ["/eng/pay"] })));
    let outsider = format!("authorization: Bearer {}", site.token("ann", json!({ "groups": [] })));
    let mut polls = Vec::new();
    for (group, address) in [("near", site.cluster.http()), ("far", site.gateway.address.clone())] {
        let consumers = format!("/v1/groups/{group}/consumers");
        let body = r#"{"topics":["t"],"autoOffsetReset":"earliest"}"#;
        let consumer = http::request(&address, "POST", &consumers, &[&member], body).expect(201);
        let path = format!("{}/records", consumer["path"].as_str().expect("a path"));
        http::request(&address, "GET", &path, &[&outsider], "").expect(403);
        let read =
            http::request(&address, "GET", &format!("{path}?wait_ms=30000"), &[&member], "").expect(200);
        assert_eq!(read["events"].as_array().map(Vec::len), Some(1), "{read}");
        http::request(&address, "GET", &path, &[&outsider], "").expect(403);
        polls.push((address, path));
    }
    site.change_roles(&payments(), &Roles::new()).await;
    for (address, path) in polls {
        wait_within("the deleted role to count", REVOKED_WITHIN, || {
            let response = http::request(&address, "GET", &path, &[&member], "");
            // If the node refuses while the gateway still remembers the permission, the consumer is removed.
            let is_removed = response.body.contains("the roles with which it joined have changed");
            response.status == 403 || is_removed
        });
        wait_within("the refusal of a new consumer", REVOKED_WITHIN, || {
            let body = r#"{"topics":["t"]}"#;
            http::request(&address, "POST", "/v1/groups/again/consumers", &[&member], body).status == 403
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_with_the_name_of_a_role_or_group_is_not_a_member() {
    let site = Site::start(false).await;
    site.change_roles(&Roles::new(), &payments()).await;
    site.add_acls(&[Acl::allow("Role:pay", "read", "topic", "t")]);
    for user in ["Role:pay", "pay", "/eng/pay"] {
        let login = format!("authorization: Bearer {}", site.token(user, json!({})));
        for address in [&site.cluster.http(), &site.gateway.address] {
            let response = http::request(address, "GET", "/v1/topics/t", &[&login], "");
            assert!(matches!(response.status, 401 | 403), "{user}: {response:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a stream keeps its permissions for 30 s; the step `roles` of .ci/steps/verdict runs it"]
async fn the_live_stream_of_the_dashboard_ends_with_its_role() {
    let site = Site::start(false).await;
    site.change_roles(&Roles::new(), &payments()).await;
    site.add_acls(&[Acl::allow("Role:pay", "describe", "cluster", model::CLUSTER_NAME)]);
    let token = site.token("ann", json!({ "groups": ["/eng/pay"] }));
    let mut streams = Vec::new();
    for address in [&site.cluster.http(), &site.gateway.address] {
        let mut stream = TcpStream::connect(address).expect("the gateway listens");
        stream.set_read_timeout(Some(GUARD)).expect("it is not zero");
        let headers = format!("host: {address}\r\nconnection: close\r\nauthorization: Bearer {token}");
        write!(stream, "GET /v1/live HTTP/1.1\r\n{headers}\r\n\r\n").expect("it is sent");
        let mut lines = BufReader::new(stream).lines().map(|line| line.expect("a line in time"));
        assert!(lines.any(|line| line.starts_with("data:")), "{address} sends no event");
        streams.push(lines);
    }
    site.change_roles(&payments(), &Roles::new()).await;
    let deleted_at = Instant::now();
    for _line in streams.into_iter().flatten() {
        assert!(deleted_at.elapsed() < GUARD, "a stream outlasts its role");
    }
}
