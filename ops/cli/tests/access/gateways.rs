//! Gateways ask the cluster what it demands of their callers.

use super::protocols::http_as;
use super::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{Cli, Gateway, Node, NodeFlags, free_ports, http, wait_for};
use strandline_client::{NewTopic, OffsetSpec, ReadOptions, Reason, TopicPartition};

const DEMANDS: [&str; 4] = ["--client-authentication", "required", "--authorizer-enable", "true"];

#[test]
fn a_gateway_does_not_lend_its_own_permissions_whatever_its_flags_say() {
    let cluster = SecuredNode::start();
    cluster.admin(&["topic", "create", "secret"]);
    let gateway = cluster.gateway();
    for path in ["/v1/topics", "/v1/topics/secret/records", "/v1/cluster"] {
        assert_eq!(http::get(&gateway.address, path).expect(401)["type"], "/docs#not-logged-in", "{path}");
    }
    let deleted = http::request(&gateway.address, "DELETE", "/v1/topics/secret", &[], "");
    assert_eq!(deleted.status, 401, "{deleted:?}");
    assert!(cluster.admin(&["topic", "list"]).contains("secret"));

    // Without its own login it cannot check anybody, and says so to everybody who asks.
    let nobody = Gateway::start_with(&cluster.bootstrap(), &["--client-authentication", "none"]);
    let problem = http::get(&nobody.address, "/v1/topics").expect(503);
    assert_eq!(problem["type"], "/docs#gateway-not-allowed", "{problem}");
    assert!(problem["hint"].as_str().is_some_and(|hint| hint.contains("--client-config")), "{problem}");
    let problem = http::get(&nobody.address, "/readyz").expect(503);
    assert!(problem["hint"].as_str().is_some_and(|hint| hint.contains("--client-config")), "{problem}");
    let form = http::request(&nobody.address, "POST", "/login", &[], "user=a&password=b");
    assert!(form.body.contains("not allowed to check credentials"), "{form:?}");

    let wrong = cluster.directory.path().join("wrong.password");
    std::fs::write(&wrong, "wrong").expect("it is written");
    let wrong = ["--user", "admin", "--password-file", wrong.to_str().expect("text")];
    let wrong = Gateway::start_with(&cluster.bootstrap(), &wrong);
    wait_for("a gateway to learn that its password is wrong", || {
        http::get(&wrong.address, "/v1/topics").expect(503)["type"] == "/docs#gateway-not-allowed"
    });

    let unreachable = Gateway::start(&format!("127.0.0.1:{}", free_ports(1)));
    let problem = http::get(&unreachable.address, "/v1/topics").expect(503);
    assert_eq!(problem["type"], "/docs#cluster-unreachable", "{problem}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_for_a_caller_may_do_only_what_both_the_caller_and_the_gateway_may() {
    let cluster = SecuredNode::start();
    let admin = cluster.client("admin", ADMIN_PASSWORD).connect().await.unwrap().admin();
    for topic in ["both", "of-web", "of-ann"] {
        admin.create_topic(NewTopic::new(topic).partitions(1)).await.unwrap();
    }
    cluster.add_user("web", "x");
    for user in ["web", "ann"] {
        let own = format!("of-{user}");
        cluster.admin(&["acl", "add", "--user", user, "--topic", "both", "--topic", &own, "--allow", "all"]);
    }
    let web = cluster.client("web", "x").connect().await.unwrap();
    let ann = web.on_behalf_of("User:ann", "127.0.0.1", "POST /test", true);
    let refused = ann.admin().topic_configs("both").await.unwrap_err();
    assert!(refused.message().contains("web may not cluster-action"), "{refused}");
    cluster.admin(&["acl", "add", "--user", "web", "--cluster", "--allow", "cluster-action,describe"]);

    let listed = ann.admin().list_topics().await.unwrap();
    assert_eq!(listed.iter().map(|topic| &*topic.name).collect::<Vec<_>>(), ["both"]);
    let partition = TopicPartition::new("of-web", 0);
    let read = ann.read(&partition, OffsetSpec::Offset(0), ReadOptions::default()).await;
    assert_eq!(read.unwrap_err().reason(), Some(Reason::CallerDenied));
    assert_eq!(ann.admin().cluster_status().await.unwrap_err().reason(), Some(Reason::CallerDenied));
    for principal in ["User:ann", "User:admin", "Node:1"] {
        let deleted = web.on_behalf_of(principal, "", "", true).admin().delete_topic("of-ann").await;
        assert!(deleted.unwrap_err().is_access_denied(), "{principal}");
    }

    let body = r#"{"set":{"retention.ms":"86400000"}}"#;
    assert_eq!(http_as(&cluster, "web", "x", "POST", "/v1/topics/both/configs", body).status, 204);
    let says =
        ["principal=User:web", "POST /v1/topics/{topic}/configs", "set retention.ms=86400000", "Node:1"];
    wait_for("the audit line", || {
        cluster.log().lines().any(|line| says.iter().all(|part| line.contains(part)))
    });
}

#[test]
fn a_gateway_creates_the_default_topic_only_for_those_who_may_create_it() {
    let cluster = SecuredNode::start();
    cluster.add_user("bob", "x");
    cluster.admin(&["acl", "add", "--user", "bob", "--topic", "events", "--allow", "write"]);
    let write = || http_as(&cluster, "bob", "x", "POST", "/produce", r#"{"value":1}"#);
    let refused = write().expect(403);
    assert!(refused["detail"].as_str().is_some_and(|why| why.contains("may not create")), "{refused}");
    cluster.admin(&["acl", "add", "--user", "bob", "--topic", "events", "--allow", "create"]);
    wait_for("the new rule to count", || write().status == 200);

    // The topic exists, so a gateway that cannot see it must not tell its caller to create it.
    cluster.add_user("ann", "x");
    cluster.admin(&["acl", "add", "--user", "ann", "--topic", "events", "--allow", "write"]);
    cluster.add_user("web", "x");
    cluster.admin(&["acl", "add", "--user", "web", "--cluster", "--allow", "cluster-action"]);
    let password = cluster.directory.path().join("new.password").display().to_string();
    let gateway = Gateway::start_with(&cluster.bootstrap(), &["--user", "web", "--password-file", &password]);
    let ann = ["authorization: Basic YW5uOng="];
    wait_for("the gateway to name its own missing right", || {
        let response = http::request(&gateway.address, "POST", "/produce", &ann, r#"{"value":1}"#);
        response.expect(503)["type"] == "/docs#gateway-not-allowed"
    });
}

#[test]
fn a_session_writes_only_from_the_gateways_pages_and_other_callers_from_anywhere() {
    let cluster = SecuredNode::start();
    let address = cluster.http();
    let form = format!("user=admin&password={}", ADMIN_PASSWORD.replace(' ', "+"));
    let mut cookie = None;
    wait_for("the login", || {
        let response = http::request(&address, "POST", "/login", &[], &form);
        cookie = response.header("set-cookie").and_then(|line| line.split(';').next()).map(str::to_owned);
        cookie.is_some()
    });
    let cookie = format!("cookie: {}", cookie.expect("it is there"));
    let create = |headers: &[&str]| http::request(&address, "POST", "/v1/topics", headers, r#"{"name":"t"}"#);
    for foreign in ["sec-fetch-site: same-site", "origin: http://127.0.0.1:1"] {
        assert_eq!(create(&[&cookie, foreign]).expect(403)["type"], "/docs#cross-site");
        assert_eq!(create(&[foreign]).expect(401)["type"], "/docs#not-logged-in", "it has no session");
    }
    create(&[&cookie, &format!("origin: http://{address}")]).expect(201);
}

#[test]
fn a_new_gateway_asks_all_nodes_before_it_serves_and_opens_when_none_demands_logins() {
    let directory = crate::common::tempdir().expect("a directory");
    let password = directory.path().join("password").display().to_string();
    std::fs::write(&password, ADMIN_PASSWORD).expect("it is written");
    let admin = ["--super-users", "User:admin", "--super-user-password-file", &password];
    let flags = NodeFlags::cluster::<2>(directory.path(), &admin);
    let _open = Node::start(&flags[0]);
    let secured = Node::start(&flags[1].with(&DEMANDS));
    let cli = Cli { bootstrap: format!("127.0.0.1:{}", flags[0].grpc) };
    let login = ["--user", "admin", "--password-file", &password];
    let create = [&["topic", "create", "t", "--replication", "2", "--if-not-exists"], &login[..]].concat();
    wait_for("both nodes to serve", || cli.run(&create).status.success());

    // It knows only the address of the node without the keys.
    let start = || Gateway::start_with(&cli.bootstrap, &[&login[..], &["--ingest-store", "none"]].concat());
    let status = |gateway: &Gateway| http::get(&gateway.address, "/v1/topics").status;
    wait_for("a new gateway to refuse its first caller", || status(&start()) == 401);

    let gateway = start();
    wait_for("the gateway to demand a login", || status(&gateway) == 401);
    secured.stop();
    let _opened = Node::start(&flags[1]);
    wait_for("the gateway to serve everybody", || status(&gateway) == 200);
}

#[test]
fn the_gateway_of_an_open_cluster_serves_without_a_majority() {
    let directory = crate::common::tempdir().expect("a directory");
    let flags = NodeFlags::cluster::<2>(directory.path(), &[]);
    let address = format!("127.0.0.1:{}", free_ports(1));
    let first = flags[0].with(&["--listen-http", &address]);
    let serves = |path: &str| {
        let probe = || http::try_request(&address, "GET", path, &[], "");
        wait_for(path, || probe().is_ok_and(|response| response.status == 200));
    };
    let node = Node::start(&first);
    serves("/metrics");
    let other = Node::start(&flags[1]);
    serves("/readyz");
    other.kill();
    node.kill();
    let _node = Node::start(&first);
    serves("/metrics");
}

#[test]
fn gateways_demand_logins_as_soon_as_one_node_of_the_cluster_does() {
    let directory = crate::common::tempdir().expect("a directory");
    let flags = NodeFlags::cluster::<2>(directory.path(), &[]);
    let address = format!("127.0.0.1:{}", free_ports(1));
    let first = flags[0].with(&["--listen-http", &address]);
    let node = Node::start(&first);
    let other = Node::start(&flags[1]);
    let alone = Gateway::start(&format!("127.0.0.1:{}", first.grpc));
    let status = |gateway: &str| {
        http::try_request(gateway, "GET", "/v1/topics", &[], "").map_or(0, |response| response.status)
    };
    for gateway in [&address, &alone.address] {
        wait_for("the open cluster to answer", || status(gateway) == 200);
    }

    // The second node still serves unauthenticated clients, and would allow everything to everybody.
    node.stop();
    let _node = Node::start(&first.with(&DEMANDS));
    wait_for("the node's gateway to demand a login", || status(&address) == 401);
    assert!((0..30).all(|_| status(&address) == 401), "it also asks the second node");

    other.stop();
    let _other = Node::start(&flags[1].with(&DEMANDS));
    wait_for("the other gateway to notice that it needs a login", || status(&alone.address) == 503);
}
