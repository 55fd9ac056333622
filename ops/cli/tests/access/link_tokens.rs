//! Links that log in to the other cluster's Kafka listener with OAUTHBEARER.

use super::tokens::{self, Provider};
use super::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{Dev, run_with_input, wait_for};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use strandline_client::links::{LinkSasl, LinkSettings};

const SECRET: &str = "the-client-secret";

/// Starts a cluster with one record in `orders`. Returns it with its Kafka address and a token that it accepts.
fn old_cluster() -> (SecuredNode, String, String) {
    let provider = Provider::new();
    let old = tokens::start(&provider, &[]);
    old.admin(&["topic", "create", "orders", "--partitions", "1"]);
    let mut produce = old.cli().command(&["produce", "orders"]);
    produce.env("STRANDLINE_USER", "admin").env("STRANDLINE_PASSWORD", ADMIN_PASSWORD);
    assert!(run_with_input(produce, "first\n").status.success());
    let from = format!("127.0.0.1:{}", old.kafka);
    (old, from, provider.token("admin", 3600))
}

fn wait_for_copy(new: &Dev) {
    wait_for("the copy", || {
        new.run(&["consume", "orders", "--from", "earliest", "--exit-at-end"]).stdout == b"first\n"
    });
}

/// Starts an endpoint that gives out `token`, writes its certificate to `ca_file`, and returns its URL.
fn token_endpoint(token: String, ca_file: &Path) -> String {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    std::fs::write(ca_file, made.cert.pem()).expect("it is written");
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).expect("a key");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("versions").with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![made.cert.der().clone()], key).expect("they match"));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("https://{}/token", listener.local_addr().expect("an address"));
    // The thread and its port stay until the tests end, so that no other server gets a late call.
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let tls = ServerConnection::new(config.clone()).expect("TLS");
            let token = token.clone();
            std::thread::spawn(move || respond(BufReader::new(StreamOwned::new(tls, stream)), &token));
        }
    });
    url
}

/// Responds to one request, with the token only if it is the client credentials grant of the client `mover`.
fn respond(mut stream: BufReader<impl Read + Write>, token: &str) -> io::Result<()> {
    let mut head = String::new();
    while stream.read_line(&mut head)? > "\r\n".len() {}
    let header = |name: &str| {
        let mut headers = head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value).to_owned()
    };
    let mut form = vec![0; header("content-length").parse().unwrap_or(0)];
    stream.read_exact(&mut form)?;
    let is_granted = head.starts_with("POST /token ")
        && header("authorization") == format!("Basic {}", STANDARD.encode(format!("mover:{SECRET}")))
        && header("content-type") == "application/x-www-form-urlencoded"
        && form == b"grant_type=client_credentials&scope=read%20write";
    let (status, body) = match is_granted {
        true => ("200 OK", format!(r#"{{"access_token":"{token}","expires_in":600}}"#)),
        false => ("401 Unauthorized", "{}".to_owned()),
    };
    let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.get_mut().write_all(response.as_bytes())?;
    stream.get_mut().flush()?;
    // The client closes first.
    stream.read_to_end(&mut Vec::new()).map(drop)
}

#[test]
fn a_link_logs_in_with_a_token_that_it_fetches_and_shows_no_secret() {
    let (old, from, token) = old_cluster();
    let ca_file = old.directory.path().join("endpoint.pem");
    let url = token_endpoint(token.clone(), &ca_file);
    let trust = format!("--tls-ca-file={}", ca_file.display());
    let new = Dev::start_with(1, &["--", &trust, "--link-hosts=127.0.0.1"]);
    let login = |secret: &str| {
        let path = new.dir.path().join("client.properties");
        let properties = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n\
             sasl.oauthbearer.token.endpoint.url={url}\n\
             sasl.jaas.config=Module required clientId=\"mover\" clientSecret=\"{secret}\" scope=\"read write\";\n"
        );
        std::fs::write(&path, properties).expect("it is written");
        path.display().to_string()
    };
    let check = ["migrate", "check", "--from", &from, "--from-config", &login("wrong")];
    new.cli().refuses(&check, "", 4, &["no OAuth token", "401"]);

    let mut shown = new.ok(&["migrate", "start", "--from", &from, "--from-config", &login(SECRET)]);
    wait_for_copy(&new);
    shown += &new.ok(&["--json", "migrate", "status"]);
    shown += &std::fs::read_to_string(new.data_dir().join("node-1/log.txt")).expect("a log");
    assert!(!shown.contains(SECRET) && !shown.contains(&token), "{shown}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_logs_in_with_a_fixed_token_unless_a_stranger_has_signed_it() {
    let (_old, from, token) = old_cluster();
    let new = Dev::start(1);
    let client = crate::common::client_builder()
        .bootstrap(new.bootstrap().as_str())
        .connect()
        .await
        .expect("it answers");
    let links = client.admin().links();
    let mut settings = LinkSettings::new("old", [from]);
    settings.login.sasl = Some(LinkSasl::token(&Provider::new().token("admin", 3600)));
    let refusal = links.check(&settings).await.expect("the node answers").unreachable;
    assert!(refusal.as_ref().is_some_and(|why| why.contains("authentication failed")), "{refusal:?}");

    settings.login.sasl = Some(LinkSasl::token(&token));
    links.start(&settings).await.expect("the token is valid");
    tokio::task::block_in_place(|| wait_for_copy(&new));
}
