//! A node on which clients must log in, its users and their permissions.

use crate::common::wire::Wire;
use crate::common::{Node, cluster};
use bytes::Bytes;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::*;
use std::path::Path;
use std::time::Duration;
use strandline_kafka::requests::text;
use strandline_kafka::sasl::ScramMechanism::{ScramSha256, ScramSha512};
use strandline_kafka::sasl::upsertion;
use strandline_node::config::{ClientAuthentication, NodeConfig, Principals};
use strandline_storage::disk::Disk;
use strandline_testbed::block_on;
use tokio::time::Instant;

pub const ADMIN: &str = "the administrator's password";

pub fn on_a_secured_node(change: impl FnOnce(&mut NodeConfig), test: impl AsyncFnOnce(&Node)) {
    let mut nodes = cluster(1, 77);
    let config = &mut nodes[0].config;
    config.client_authentication = ClientAuthentication::Required;
    config.authorizer_enable = true;
    config.super_users = Principals(vec!["User:admin".into()]);
    config.super_user_password_file = Some("/admin.password".to_owned());
    change(config);
    let password = format!("{ADMIN}\n");
    nodes[0].disk.write_file_atomically(Path::new("/admin.password"), password.as_bytes()).unwrap();
    nodes[0].start();
    block_on(test(&nodes[0]));
}

pub async fn begin(wire: &mut Wire, mechanism: &str) {
    let handshake = SaslHandshakeRequest::default().with_mechanism(text(mechanism));
    let response = wire.ask(1, &handshake).await;
    assert_eq!(response.error_code, 0, "{mechanism} is one of {:?}", response.mechanisms);
}

/// Sends a message of a login. Returns `None` if the connection ends without a response: the node cannot verify the login yet,
/// and clients try again.
pub async fn try_send(wire: &mut Wire, message: &[u8]) -> Option<SaslAuthenticateResponse> {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(Bytes::copy_from_slice(message));
    wire.try_ask(2, &request).await
}

/// Connects as the administrator, as soon as the node has read the password.
pub async fn admin(node: &Node) -> Wire {
    log_in(node, "admin", ADMIN).await
}

pub async fn log_in(node: &Node, user: &str, password: &str) -> Wire {
    let until = Instant::now() + Duration::from_secs(20);
    loop {
        let mut wire = Wire::introduced(node).await;
        begin(&mut wire, "PLAIN").await;
        let response = try_send(&mut wire, format!("\0{user}\0{password}").as_bytes()).await;
        if response.as_ref().is_some_and(|response| response.error_code == 0) {
            return wire;
        }
        assert!(Instant::now() < until, "{response:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub async fn set_password(admin: &mut Wire, user: &str, password: &str) {
    let upsertions = [ScramSha256, ScramSha512].map(|hash| upsertion(hash, user, password, b"some salt"));
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(upsertions.into());
    let response = admin.ask(0, &request).await;
    assert_eq!(response.results[0].error_code, 0, "{:?}", response.results);
}

pub async fn add_rules(admin: &mut Wire, rules: Vec<AclCreation>) {
    let response = admin.ask(3, &CreateAclsRequest::default().with_creations(rules)).await;
    assert!(response.results.iter().all(|result| result.error_code == 0), "{:?}", response.results);
}
