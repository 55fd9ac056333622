//! Converts the broker's id and the controllers' addresses into `node.id`, `form.cluster` and the peer listener.

use super::conversion::{Conversion, Outcome, list};
use super::listeners::{Listener, Listeners, PLAINTEXT};
use super::security::TLS_DIRECTORY;
use std::net::IpAddr;
use strandline_node::env::{Env, RealEnv};

const VOTERS: &str = "controller.quorum.voters";
const BOOTSTRAP: &str = "controller.quorum.bootstrap.servers";
const FORM: &str = "form.cluster";
/// The id for Kafka's broker 0. All others keep theirs, and ZooKeeper generates ids from 1001 on.
const ID_FOR_ZERO: &str = "1000";

pub(super) fn convert(conversion: &mut Conversion, listeners: &Listeners) {
    for key in ["node.id", "broker.id"] {
        if let Some(line) = conversion.line(key).filter(|line| line.value == "0") {
            ID_FOR_ZERO.clone_into(&mut line.value);
            line.note = format!("node ids begin at 1, so broker 0 is node {ID_FOR_ZERO}");
        }
    }
    let members = members(conversion, listeners.controller.as_ref());
    let is_given = conversion.value(FORM).is_some() || conversion.value("join").is_some();
    let mut is_local = false;
    match members.filter(|_| !is_given) {
        Some((key, members)) => {
            let entries: Vec<String> = members.iter().map(|(id, address)| format!("{id}={address}")).collect();
            conversion.write(key, FORM, &entries.join(","), "the broker seems to be the only one of its cluster");
            is_local = matches!(&members[..], [(_, address)] if is_loopback(address));
            if members.len() > 1 && conversion.value("listen.grpc").is_none() {
                let task = "set listen.grpc and advertise.grpc, so that the command line reaches every node";
                conversion.to_do.push(task.to_owned());
            }
        }
        None if is_given => {}
        None => conversion.to_do.push(
            "the file does not name the other brokers; give every node the same form.cluster, and set listen.peer, \
             listen.grpc and advertise.grpc"
                .to_owned(),
        ),
    }
    let why =
        if is_given { "form.cluster or join is given" } else { "form.cluster names the nodes themselves" };
    for line in conversion.undecided().filter(|line| line.key == VOTERS || line.key == BOOTSTRAP) {
        line.decide(Outcome::NotNeeded, why);
    }
    if conversion.value("process.roles").is_some_and(|roles| roles == "controller") {
        let what =
            "every node stores records too; import the files of the brokers, and run no separate controllers";
        conversion.decide("process.roles", Outcome::NotSupported, what);
    }
    peer_listener(conversion, listeners, is_local);
}

/// Returns the ids and peer addresses of all nodes if the file has them, with the key that does.
fn members(
    conversion: &mut Conversion,
    controller: Option<&Listener>,
) -> Option<(&'static str, Vec<(String, String)>)> {
    let id = conversion.value("node.id").or_else(|| conversion.value("broker.id"))?;
    if let Some(voters) = conversion.value(VOTERS) {
        let member = |voter: &str| {
            let (id, address) = voter.split_once('@')?;
            Some((if id == "0" { ID_FOR_ZERO } else { id }.to_owned(), address.to_owned()))
        };
        let members: Option<Vec<_>> = list(&voters).map(member).collect();
        if members.is_none() {
            conversion.decide(VOTERS, Outcome::Invalid, "each voter is ID@HOST:PORT");
        }
        // Controllers that are not brokers do not become nodes.
        return Some((VOTERS, members.filter(|members| members.iter().any(|(voter, _)| *voter == id))?));
    }
    if let Some(address) = conversion.value(BOOTSTRAP) {
        let controller = controller.filter(|_| !address.contains(','))?;
        let is_own = address == controller.address
            || controller.advertised.as_ref() == Some(&address)
            || is_loopback(&address) && port(&address) == port(&controller.address);
        return is_own.then(|| (BOOTSTRAP, vec![(id, address)]));
    }
    // Kafka's default for the offsets topic is 3 replicas, which a single broker must lower.
    let is_alone =
        conversion.value("offsets.topic.replication.factor").is_none_or(|replicas| replicas == "1")
            && conversion.value("default.replication.factor").is_none_or(|replicas| replicas == "1")
            && conversion.value("zookeeper.connect").is_some_and(|at| !at.contains(',') && is_loopback(&at));
    let address = conversion.value("listen.peer").unwrap_or_else(|| "127.0.0.1:7170".to_owned());
    is_alone.then(|| (FORM, vec![(id, address)]))
}

/// Writes the peer listener. It has TLS if Kafka's brokers or controllers did not talk to each other in the open.
/// `is_local` says that the node is alone, at a loopback address.
fn peer_listener(conversion: &mut Conversion, listeners: &Listeners, is_local: bool) {
    let between_brokers = conversion.value("inter.broker.listener.name").unwrap_or_default().to_uppercase();
    let mut internal =
        listeners.clients.iter().filter(|it| it.name == between_brokers).chain(&listeners.controller);
    let is_secured = internal.any(|listener| listener.protocol != PLAINTEXT)
        || conversion
            .value("security.inter.broker.protocol")
            .is_some_and(|it| !it.eq_ignore_ascii_case(PLAINTEXT));
    if let Some(controller) = &listeners.controller {
        let address = match &*controller.address {
            address if is_secured && is_local => format!("127.0.0.1:{}", port(address)),
            address if address.starts_with(':') => format!("0.0.0.0{address}"),
            address => address.to_owned(),
        };
        let why = format!("the listener {}", controller.name);
        conversion.add("listen.peer", &address, &why);
        let is_formed = conversion.lines.iter().flat_map(|line| &line.settings).any(|(key, _)| key == FORM);
        if !is_formed && conversion.value(FORM).is_none() {
            let own = controller.advertised.clone().filter(|address| !address.starts_with(':'));
            match own {
                Some(address) => conversion.add("advertise.peer", &address, &why),
                None if address.starts_with("0.0.0.0:") => {
                    let address = format!("{}:{}", RealEnv::new().host(), port(&address));
                    conversion.add("advertise.peer", &address, "this machine's name, as in Kafka");
                }
                None => {}
            }
        }
    }
    if is_secured && !is_local && conversion.value("tls.listeners").is_none() {
        let why = "the brokers authenticated each other, and nodes do that with certificates";
        conversion.add("tls.listeners", "peer", why);
        for (key, file) in [("certificate", "peer.pem"), ("key", "peer.key"), ("ca", "peer-ca.pem")] {
            conversion.add(&format!("tls.peer.{key}.file"), &format!("{TLS_DIRECTORY}/{file}"), "");
        }
        let task = "issue the files of the tls.peer keys with `strandline cert authority` and `strandline cert node`";
        conversion.to_do.push(task.to_owned());
    }
}

fn port(address: &str) -> &str {
    address.rsplit(':').next().unwrap_or_default()
}

fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
