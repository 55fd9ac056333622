//! Detects listeners that other machines can reach without authentication.

use crate::config::{HostPort, NodeConfig, TlsListener};

/// Whether unauthenticated clients can read or change something on this node.
pub fn is_open(config: &NodeConfig) -> bool {
    !open_listeners(config).is_empty()
}

/// Returns the keys or names of the listeners that other machines can reach and that require no authentication, with
/// their addresses.
fn open_listeners(config: &NodeConfig) -> Vec<(String, HostPort)> {
    // Without a login, a client has the permissions that the ACLs grant to all users.
    let has_rules = config.authorizer_enable && !config.allow_everyone_if_no_acl_found;
    let mut open = Vec::new();
    for listener in
        config.client_listeners().into_iter().filter(|listener| !has_rules && !listener.authenticates())
    {
        let key = format!("listen.{}", listener.protocol.name());
        open.push((
            if listener.is_named() { format!("the listener {}", listener.name) } else { key },
            listener.bound,
        ));
    }
    if !config.demands_tls(TlsListener::Peer) {
        open.push(("listen.peer".to_owned(), config.bound_peer()));
    }
    open.retain(|(_, address)| !address.is_loopback());
    open
}

/// Logs a warning if unauthenticated clients can use this node.
pub fn warn_if_open(config: &NodeConfig) {
    let open = open_listeners(config);
    if open.is_empty() {
        return;
    }
    let names: Vec<String> = open.iter().map(|(key, address)| format!("{key} ({address})")).collect();
    tracing::warn!(
        "this node is open to strangers: everybody who can reach {} can read and change everything, without authentication. \
         Set client.authentication=required and tls.listeners, or let only trusted machines reach these ports",
        names.join(", ")
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ClientAuthentication;

    #[test]
    fn a_listener_is_open_if_others_can_reach_it_and_nobody_must_log_in() {
        let open = |change: fn(&mut NodeConfig)| {
            let mut config = NodeConfig::default();
            change(&mut config);
            open_listeners(&config).into_iter().map(|(key, _)| key).collect::<Vec<_>>()
        };
        let address = |text: &str| text.parse::<HostPort>().unwrap();
        assert_eq!(open(|_| {}), [""; 0], "the defaults serve this machine only");
        assert!(address("[::1]:1").is_loopback() && address("127.8.0.1:1").is_loopback());
        assert!(!address("0.0.0.0:1").is_loopback() && !address("node-1:1").is_loopback());
        let everywhere = |config: &mut NodeConfig| {
            config.listen_grpc = "0.0.0.0:7070".parse().unwrap();
            config.listen_peer = "10.0.0.1:7170".parse().unwrap();
        };
        let mut config = NodeConfig::default();
        everywhere(&mut config);
        assert_eq!(open_listeners(&config).len(), 2);
        config.client_authentication = ClientAuthentication::Required;
        assert_eq!(open_listeners(&config)[0].0, "listen.peer", "nodes do not log in");
        config.client_authentication = ClientAuthentication::None;
        config.authorizer_enable = true;
        assert_eq!(open_listeners(&config).len(), 1, "the rules decide what strangers may do");
        config.allow_everyone_if_no_acl_found = true;
        assert_eq!(open_listeners(&config).len(), 2);
        config.client_authentication = ClientAuthentication::Required;
        config.tls_listeners = vec![TlsListener::Peer];
        assert!(!is_open(&config));
        config.tls_optional_listeners = vec![TlsListener::Peer];
        assert!(is_open(&config));
    }
}
