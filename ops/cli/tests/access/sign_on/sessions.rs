//! The life of a session: its uses, and each way in which it ends.

use super::{Company, REDIRECT_URL, TOPIC, accepted, admit_payments, assert_refused, client, eventually};
use crate::access::ADMIN_PASSWORD;
use crate::common::provider::{Fault, Provider};
use crate::common::{GUARD, Node, NodeFlags, assert_says, client_builder, free_ports, tempdir};
use futures::StreamExt;
use std::time::Duration;
use strandline_client::{Credentials, ErrorKind, Record, Role, SignOnAttempt};
use strandline_kafka::requests::{fetch, metadata_of};
use strandline_kafka::sasl::Login;
use strandline_kafka::{Connection, RequestError};

const ENDED: &str = "the session has ended";

/// Opens a Kafka connection, and checks that it is served.
async fn kafka(port: u16, login: &Login<'_>) -> Result<Connection, RequestError> {
    let io = strandline_client::tcp_connector()(format!("127.0.0.1:{port}")).await.expect("the node listens");
    let connection = Connection::new(io, "a-test", tokio::spawn);
    connection.log_in(login, GUARD).await?;
    let response = connection.call(12, &metadata_of(TOPIC), GUARD).await?;
    assert_eq!(response.topics[0].error_code, 0);
    Ok(connection)
}

/// Opens a stream of fetches that sends no request, and waits until the node ends it. The returned future has its status.
async fn idle_stream(port: u16, token: &str) -> impl Future<Output = tonic::Status> + use<> {
    let channel = tonic::transport::Channel::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
    let mut channel = channel.connect().await.unwrap();
    let frames = futures::stream::pending::<Result<hyper::body::Frame<bytes::Bytes>, tonic::Status>>();
    let request = hyper::Request::post(format!("http://127.0.0.1:{port}/strandline.v1.Strandline/Fetch"))
        .header("content-type", "application/grpc")
        .header("authorization", format!("Bearer {token}"))
        .body(tonic::body::Body::new(http_body_util::StreamBody::new(frames)))
        .unwrap();
    std::future::poll_fn(|context| tonic::codegen::Service::poll_ready(&mut channel, context)).await.unwrap();
    let response = tonic::codegen::Service::call(&mut channel, request).await.unwrap();
    assert!(!response.headers().contains_key("grpc-status"), "{:?}", response.headers());
    async move {
        let _channel = channel;
        let mut frames = http_body_util::BodyStream::new(response.into_body());
        let frame = tokio::time::timeout(GUARD, frames.next()).await.expect("the stream ends");
        let trailers = frame.unwrap().unwrap().into_trailers().unwrap();
        tonic::Status::from_header_map(&trailers).unwrap()
    }
}

async fn assert_closes(connection: &Connection) {
    eventually("the node to close the connection", async || connection.is_dead()).await;
}

#[tokio::test]
async fn a_session_works_as_token_and_as_its_users_password_until_its_logout() {
    let company = Company::start(&[]).await;
    let Company { cluster, admin, nobody, .. } = &company;
    let session = company.session().await;
    assert_eq!((&*session.user, &*session.roles), ("alice", &["payments".to_owned()][..]));
    company.assert_logs(&["audit", "User:alice", "FinishLogin", "began a session with the roles payments"]);

    let with_token = company.client_of(&session);
    let with_password = client(&cluster.bootstrap(), Credentials::password("alice", &session.token));
    for client in [&with_token, &with_password] {
        let me = client.admin().who_am_i().await.unwrap();
        assert_eq!((&*me.principal, me.expires_at_ms), ("User:alice", Some(session.expires_at_ms)));
        assert_eq!(me.email.as_deref(), Some("alice@corp.example"));
        assert_eq!(me.sign_on_url.as_deref(), Some(REDIRECT_URL));
        assert_eq!(me.unmatched_groups, ["/chess"]);
    }
    let as_admin = client(&cluster.bootstrap(), Credentials::password("admin", &session.token));
    assert_refused(&as_admin, "belongs to another user").await;
    assert!(with_token.admin().end_logins_of("bob").await.unwrap_err().is_access_denied());
    admin.put_role(&Role::new("players").provider_group("/chess")).await.unwrap();
    assert_eq!(with_token.admin().who_am_i().await.unwrap().roles, ["payments", "players"]);

    let producer = with_token.producer().build().unwrap();
    producer.send_and_wait(Record::to(TOPIC).value("before")).await.unwrap();
    let plain = Login::Plain { user: "alice", password: &session.token };
    let idle = kafka(cluster.kafka, &plain).await.unwrap();
    let polling = kafka(cluster.kafka, &Login::Token(&session.token)).await.unwrap();
    let poll = polling.begin(12, &fetch(TOPIC, 0, 1).with_max_wait_ms(600_000), GUARD);
    let stream = idle_stream(cluster.grpc, &session.token).await;
    let other = company.session().await;
    let of_other = kafka(cluster.kafka, &Login::Token(&other.token)).await.unwrap();
    let version = admin.check_access("", "10.0.0.1", &[]).await.unwrap().version;

    // The ended token, which this client still sends, hinders neither a second logout nor the next login.
    for _ in 0..2 {
        with_token.admin().end_login(&session.token).await.unwrap();
    }
    accepted(company.provider.sign_on(&with_token.admin()).await);
    nobody.end_login("no token").await.unwrap();
    company.assert_logs(&["audit", "User:alice", "EndLogin", "ended a session"]);

    assert_ne!(admin.check_access("", "10.0.0.1", &[]).await.unwrap().version, version);
    assert_closes(&idle).await;
    assert_closes(&polling).await;
    assert!(poll.await.is_err());
    assert_eq!(stream.await.code(), tonic::Code::Unavailable);
    let error = producer.send_and_wait(Record::to(TOPIC).value("after")).await.unwrap_err();
    assert_eq!(*error.kind(), ErrorKind::Authentication, "{error}");
    assert_refused(&with_token, ENDED).await;
    assert_refused(&with_password, ENDED).await;
    assert!(matches!(kafka(cluster.kafka, &plain).await, Err(RequestError::LoginRefused(_))));
    of_other.call(12, &metadata_of(TOPIC), GUARD).await.unwrap();
}

#[tokio::test]
async fn a_connection_that_logs_in_again_follows_its_new_session() {
    let company = Company::start(&[]).await;
    let first = company.session().await;
    let second = company.session().await;
    let connection = kafka(company.cluster.kafka, &Login::Token(&first.token)).await.unwrap();
    connection.log_in(&Login::Token(&second.token), GUARD).await.unwrap();
    company.nobody.end_login(&first.token).await.unwrap();
    connection.call(12, &metadata_of(TOPIC), GUARD).await.unwrap();
    company.nobody.end_login(&second.token).await.unwrap();
    assert_closes(&connection).await;
}

#[tokio::test]
async fn an_expired_session_ends_its_idle_connections() {
    let company = Company::start(&["--oidc-session-max-ms=5s"]).await;
    let session = company.session().await;
    let connection = kafka(company.cluster.kafka, &Login::Token(&session.token)).await.unwrap();
    let stream = idle_stream(company.cluster.grpc, &session.token).await;
    assert_eq!(stream.await.code(), tonic::Code::Unavailable);
    assert!(company.client_of(&session).now_ms() >= session.expires_at_ms);
    assert_closes(&connection).await;
    assert_refused(&company.client_of(&session), ENDED).await;
    assert_eq!(company.admin.end_logins_of("alice").await.unwrap(), 0);
}

#[tokio::test]
async fn a_session_stops_with_its_last_role_and_ends_when_its_name_gets_a_password() {
    let company = Company::start(&[]).await;
    let Company { cluster, admin, .. } = &company;
    let session = company.session().await;
    let person = company.client_of(&session);
    let connection = kafka(cluster.kafka, &Login::Token(&session.token)).await.unwrap();
    admin.put_role(&Role::new("payments")).await.unwrap();
    assert_closes(&connection).await;
    assert_refused(&person, "alice has no role").await;

    admin.put_role(&Role::new("payments").user("alice")).await.unwrap();
    let connection = kafka(cluster.kafka, &Login::Token(&session.token)).await.unwrap();
    // A password may have the form of a token.
    let password = format!("session.{}", "x".repeat(43));
    admin.add_user("alice", &password).await.unwrap();
    assert_closes(&connection).await;
    kafka(cluster.kafka, &Login::Plain { user: "alice", password: &password }).await.unwrap();
    admin.remove_user("alice", true).await.unwrap();
    assert_refused(&person, ENDED).await;
}

#[tokio::test]
async fn a_flood_of_made_up_codes_through_a_gateway_locks_nobody_else_out() {
    let company = Company::start(&[]).await;
    let gateway = client(&company.cluster.bootstrap(), Credentials::password("admin", ADMIN_PASSWORD));
    let caller = |host| gateway.on_behalf_of("User:ANONYMOUS", host, "GET /login/callback", false).admin();
    let greedy = caller("10.0.0.1");
    let attempt = SignOnAttempt::new().unwrap();
    let calls = (0..400).map(|_| greedy.finish_login(&attempt, "made-up", None));
    let mut flood: futures::stream::FuturesUnordered<_> = calls.collect();
    flood.next().await;
    let modest = caller("10.0.0.2");
    tokio::select! {
        outcome = company.provider.sign_on(&modest) => drop(accepted(outcome)),
        _ = flood.count() => panic!("the login has waited for the whole flood"),
    }
}

#[tokio::test]
async fn all_nodes_accept_a_session_at_once_and_keep_its_state_over_a_restart_without_the_provider() {
    let provider = Provider::start();
    let directory = tempdir().unwrap();
    let password = directory.path().join("admin.password");
    std::fs::write(&password, ADMIN_PASSWORD).unwrap();
    let mut common = provider.flags(REDIRECT_URL);
    common.push(format!("--super-user-password-file={}", password.display()));
    common.extend(["--client-authentication=required", "--authorizer-enable=true"].map(String::from));
    let common: Vec<&str> = common.iter().map(String::as_str).collect();
    let kafka_port = free_ports(3);
    let flags = NodeFlags::cluster::<3>(directory.path(), &common);
    let kafka_of = |node: &NodeFlags| kafka_port + node.id as u16 - 1;
    let flags = flags.map(|node| node.with(&[&format!("--listen-kafka=127.0.0.1:{}", kafka_of(&node))]));
    let start = |super_users: &str| {
        let nodes = flags.each_ref().map(|node| Node::start(&node.with(&["--super-users", super_users])));
        flags.iter().for_each(NodeFlags::wait_listening);
        nodes
    };
    let address = |node: &NodeFlags| format!("127.0.0.1:{}", node.grpc);
    let nodes = start("User:admin");
    let admin = client(&address(&flags[0]), Credentials::password("admin", ADMIN_PASSWORD)).admin();
    eventually("all nodes to serve", async || {
        admin
            .cluster_status()
            .await
            .is_ok_and(|status| status.brokers.iter().filter(|it| !it.fenced).count() == 3)
    })
    .await;
    admit_payments(&admin).await;
    let nobody = client_builder().bootstrap(address(&flags[1])).build().unwrap().admin();

    let mut tokens = Vec::new();
    let mut connections = Vec::new();
    for name in ["alice", "alice", "bob", "carol"] {
        provider.log_in_as(name, &["/pay"]);
        let token = accepted(provider.sign_on(&nobody).await).token;
        for node in &flags {
            connections.push(kafka(kafka_of(node), &Login::Token(&token)).await.unwrap());
        }
        tokens.push(token);
    }
    assert_eq!(admin.end_logins_of("alice").await.unwrap(), 2);
    for connection in &connections[..6] {
        assert_closes(connection).await;
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!connections[6..].iter().any(Connection::is_dead));
    let logs: String = nodes.iter().map(Node::log).collect();
    assert_says(&logs, &["ended the sessions of user alice: 2"]);

    nodes.into_iter().for_each(Node::kill);
    provider.set_fault(Fault::Down);
    let nodes = start("User:admin;User:carol");
    for node in &flags {
        let with = |token: &str| client(&address(node), Credentials::token(token));
        assert_refused(&with(&tokens[0]), ENDED).await;
        assert_eq!(with(&tokens[2]).admin().who_am_i().await.unwrap().principal, "User:bob");
        assert_refused(&with(&tokens[3]), "carol is in super.users").await;
    }
    nodes.into_iter().for_each(Node::kill);
    let secrets = provider.secrets();
    for_each_file(directory.path(), &mut |path, bytes| {
        for secret in &secrets {
            assert!(
                memchr::memmem::find(bytes, secret.as_bytes()).is_none(),
                "{secret} in {}",
                path.display()
            );
        }
    });
}

/// Visits the logs and the data of all nodes.
fn for_each_file(directory: &std::path::Path, visit: &mut dyn FnMut(&std::path::Path, &[u8])) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            for_each_file(&path, visit);
        } else {
            visit(&path, &std::fs::read(&path).unwrap());
        }
    }
}
