//! The addresses of the nodes: from the flags of `dev`, from the system, or from the user's configuration.

use super::DevArgs;
use super::user_config::{UserConfig, Value};
use crate::exit::{Exit, Failure};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use strandline_node::config::HostPort;
use tokio::net::TcpSocket;

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// One of the four ports of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Grpc,
    Peer,
    Kafka,
    Http,
}

impl Port {
    pub const ALL: [Port; 4] = [Port::Grpc, Port::Peer, Port::Kafka, Port::Http];

    /// The name in keys and flags.
    pub fn name(self) -> &'static str {
        match self {
            Port::Grpc => "grpc",
            Port::Peer => "peer",
            Port::Kafka => "kafka",
            Port::Http => "http",
        }
    }

    /// The port of node 1 by the flags.
    fn first(self, args: &DevArgs) -> u16 {
        match self {
            Port::Grpc => args.grpc_port,
            Port::Peer => args.peer_port,
            Port::Kafka => args.kafka_port,
            Port::Http => args.http_port,
        }
    }
}

/// The addresses of one port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Address at which connections arrive.
    pub listen: HostPort,
    /// Address that others are told.
    pub advertised: HostPort,
    /// Address of the node itself, if a proxy has `listen`.
    pub behind_proxy: Option<HostPort>,
    /// Whether an entry of the key `listeners` configures this port, so that it needs no flags.
    pub is_named: bool,
}

impl Endpoint {
    /// An endpoint without a proxy. `advertise_host` replaces the host that others are told.
    pub fn at(listen: HostPort, advertise_host: Option<&str>) -> Endpoint {
        let own = if listen.is_unspecified() { "localhost" } else { &listen.host };
        let advertised = HostPort::new(advertise_host.unwrap_or(own), listen.port);
        Endpoint { listen, advertised, behind_proxy: None, is_named: false }
    }

    /// Address that the node's process binds.
    pub fn of_process(&self) -> &HostPort {
        self.behind_proxy.as_ref().unwrap_or(&self.listen)
    }

    /// Address at which this machine reaches the node's process, past any proxy or port mapping.
    pub fn direct(&self) -> HostPort {
        let bound = self.of_process();
        match bound.host.as_str() {
            "0.0.0.0" => HostPort::new("127.0.0.1", bound.port),
            "[::]" => HostPort::new("[::1]", bound.port),
            _ => bound.clone(),
        }
    }

    /// Whether other machines can connect.
    pub fn is_open_to_network(&self) -> bool {
        !parse_host(&self.listen.host).is_ok_and(|ip| ip.to_canonical().is_loopback())
    }
}

/// Ports that the system has chosen, held until this is dropped.
///
/// Each is a socket that is bound and does not listen. Linux gives its port to no other program that asks for a
/// free one, lets a node or proxy listen on it (`SO_REUSEADDR`), and refuses connections while none does.
#[derive(Debug, Default)]
pub struct Reservations(Vec<TcpSocket>);

impl Reservations {
    fn take(&mut self, ip: IpAddr) -> Result<HostPort, Failure> {
        let mut reserve = || {
            let socket = if ip.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            socket.bind(SocketAddr::new(ip, 0))?;
            // Only after the choice, so that the port is one that nobody shares.
            socket.set_reuseaddr(true)?;
            let port = socket.local_addr()?.port();
            self.0.push(socket);
            std::io::Result::Ok(host_port(ip, port))
        };
        reserve().map_err(|error| {
            Failure::new(Exit::Failure, format_args!("cannot get a free port on {ip}: {error}"))
        })
    }

    /// Lets nodes and proxies bind the ports. Other systems than Linux allow that only after a release.
    pub fn share(&mut self) {
        if !cfg!(target_os = "linux") {
            self.0.clear();
        }
    }
}

/// Returns the endpoints of each node, in the order of [`Port::ALL`].
pub fn of_nodes(
    args: &DevArgs,
    user_config: &UserConfig,
    reservations: &mut Reservations,
) -> Result<Vec<[Endpoint; 4]>, Failure> {
    check_ranges(args)?;
    check_named_listeners(args, user_config)?;
    let mut of_node = |index: u16| {
        let [grpc, peer, kafka, http] =
            Port::ALL.map(|port| endpoint(args, user_config, reservations, port, index));
        Ok([grpc?, peer?, kafka?, http?])
    };
    (0..args.nodes).map(&mut of_node).collect()
}

/// Returns the endpoint of the route for faults, if there is one.
pub fn of_faults(args: &DevArgs, reservations: &mut Reservations) -> Result<Option<Endpoint>, Failure> {
    if !args.faults {
        return Ok(None);
    }
    let listen =
        if args.free_ports { reservations.take(args.host)? } else { host_port(args.host, args.faults_port) };
    Ok(Some(Endpoint::at(listen, args.advertise_host.as_deref())))
}

fn endpoint(
    args: &DevArgs,
    user_config: &UserConfig,
    reservations: &mut Reservations,
    port: Port,
    index: u16,
) -> Result<Endpoint, Failure> {
    let (ip, advertise_host) = match port {
        Port::Peer => (LOOPBACK, None),
        _ => (args.host, args.advertise_host.as_deref()),
    };
    let listen =
        if args.free_ports { reservations.take(ip)? } else { host_port(ip, port.first(args) + index) };
    if let Some(named) = named_listener(user_config, port, listen.port) {
        return Ok(named);
    }
    // A configured address is that of node 1, and may only repeat the plan if there are more nodes.
    let configured = |kind: &str, planned: HostPort| {
        let key = format!("{kind}.{}", port.name());
        let Some(value) = user_config.get(&key).filter(|_| index == 0) else { return Ok(planned) };
        let address: HostPort =
            value.text.parse().map_err(|why| value.refuse(format_args!("{key}: {why}")))?;
        if args.nodes > 1 && address != planned {
            return Err(for_one_node(args, &key, value));
        }
        Ok(address)
    };
    let mut endpoint = Endpoint::at(configured("listen", listen)?, advertise_host);
    endpoint.advertised = configured("advertise", endpoint.advertised.clone())?;
    if args.faults {
        endpoint.behind_proxy = Some(reservations.take(LOOPBACK)?);
    }
    Ok(endpoint)
}

fn for_one_node(args: &DevArgs, key: &str, value: &Value) -> Failure {
    value.refuse(format_args!("{key} is for one node, but {} nodes cannot share an address", args.nodes)).hint(
        "nothing was started; add --nodes 1, or use --host, --advertise-host and ports such as --kafka-port, which \
         count up for each node",
    )
}

fn check_named_listeners(args: &DevArgs, user_config: &UserConfig) -> Result<(), Failure> {
    for key in ["listeners", "advertised.listeners"] {
        match user_config.get(key).filter(|value| !value.text.is_empty()) {
            Some(value) if args.nodes > 1 => return Err(for_one_node(args, key, value)),
            Some(value) if args.faults => {
                let why = format!(
                    "{key} does not work with --faults, whose proxies are for one listener of each protocol"
                );
                return Err(value.refuse(why).hint("nothing was started; use --host and --advertise-host"));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the entry of `listeners` that replaces a port of `dev`, because it has its name or its number. The node
/// itself checks the entries.
fn named_listener(user_config: &UserConfig, port: Port, number: u16) -> Option<Endpoint> {
    let entries = |key: &str| {
        let entry = |entry: &str| {
            let (name, address) = entry.trim().split_once("://")?;
            let host = if address.starts_with(':') { "0.0.0.0" } else { "" };
            Some((name.to_lowercase(), format!("{host}{address}").parse::<HostPort>().ok()?))
        };
        user_config.get(key).map_or(Vec::new(), |value| value.text.split(',').filter_map(entry).collect())
    };
    let own_name = match port {
        Port::Peer => user_config.get("controller.listener.names").map_or("controller", |value| &value.text),
        _ => port.name(),
    };
    let (name, listen) = entries("listeners").into_iter().find(|(name, address)| {
        name.eq_ignore_ascii_case(own_name) || (port != Port::Peer && address.port == number)
    })?;
    let mut endpoint = Endpoint { is_named: true, ..Endpoint::at(listen, None) };
    if let Some((_, address)) = entries("advertised.listeners").into_iter().find(|(other, _)| *other == name)
    {
        endpoint.advertised = Endpoint::at(address, None).advertised;
    }
    Some(endpoint)
}

fn check_ranges(args: &DevArgs) -> Result<(), Failure> {
    let last = args.nodes - 1;
    for (i, port) in Port::ALL.into_iter().enumerate() {
        let name = port.name();
        let first = port.first(args);
        if first.checked_add(last).is_none() {
            let message =
                format!("--{name}-port {first} leaves no room for {} consecutive ports", args.nodes);
            return Err(Failure::usage(message));
        }
        if let Some(other) = Port::ALL[..i].iter().find(|other| other.first(args).abs_diff(first) <= last) {
            return Err(Failure::usage(format_args!(
                "--{}-port {} and --{name}-port {first} overlap: each needs {} consecutive ports",
                other.name(),
                other.first(args),
                args.nodes
            )));
        }
    }
    Ok(())
}

fn host_port(ip: IpAddr, port: u16) -> HostPort {
    HostPort::new(if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() }, port)
}

/// Parses an IP address, with or without brackets, or `localhost`.
pub fn parse_host(text: &str) -> Result<IpAddr, String> {
    if text.eq_ignore_ascii_case("localhost") {
        return Ok(LOOPBACK);
    }
    text.trim_matches(['[', ']']).parse().map_err(|_| {
        "give an IP address of this machine without a port, such as 0.0.0.0; a name belongs to --advertise-host"
            .to_owned()
    })
}

/// Parses a host name or an IP address into the form that it has before `:PORT`.
pub fn parse_advertised_host(text: &str) -> Result<String, String> {
    let bare = text.trim_matches(['[', ']']);
    if bare.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        return Err("clients cannot connect to this address; it belongs to --host".to_owned());
    }
    if let Ok(ip) = bare.parse::<Ipv6Addr>() {
        return Ok(format!("[{ip}]"));
    }
    if text.is_empty() || !text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
        return Err("give a host name or an IP address, without a scheme or a port".to_owned());
    }
    Ok(text.to_owned())
}
