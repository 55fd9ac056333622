//! The plan of a development cluster: ports, directory and flags of each node, checked before anything is
//! started.

use super::DevArgs;
use super::addresses::{self, Endpoint, Port, Reservations};
use super::data_dir::{NodeState, NodeStates};
use super::security::Security;
use super::user_config::UserConfig;
use crate::exit::{Exit, Failure};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

/// Settings for development, unless the user sets them: the dashboard's demonstration, topics that are created when
/// a client first writes to them, and automatic upgrades of the metadata version.
const DEVELOPMENT_DEFAULTS: [(&str, &str); 3] = [
    ("--ingest-development", "true"),
    ("--auto-create-topics-enable", "true"),
    ("--upgrade-automatic", "true"),
];

/// Settings of one node. They are the same for each of its starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodePlan {
    pub id: u64,
    pub dir: PathBuf,
    /// In the order of [`Port::ALL`].
    endpoints: [Endpoint; 4],
    /// How the node enters its cluster.
    entry: Entry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    /// With `--form-cluster`: the node forms the cluster, or belongs to it already.
    Form,
    /// With `--join`: the node is new to an existing cluster.
    Join,
}

impl NodePlan {
    pub fn endpoint(&self, port: Port) -> &Endpoint {
        &self.endpoints[port as usize]
    }

    /// The address that clients or other nodes connect to.
    pub fn address(&self, port: Port) -> String {
        self.endpoint(port).advertised.to_string()
    }

    pub fn log(&self) -> PathBuf {
        self.dir.join("log.txt")
    }

    pub fn pid_file(&self) -> PathBuf {
        self.dir.join("pid")
    }

    #[cfg(test)]
    pub fn for_tests(id: u64, grpc_port: u16) -> Self {
        let address =
            |port: Port| strandline_node::config::HostPort::new("127.0.0.1", grpc_port + port as u16);
        let endpoints = Port::ALL.map(|port| Endpoint::at(address(port), None));
        NodePlan { id, dir: PathBuf::new(), endpoints, entry: Entry::Form }
    }
}

/// The addresses of these nodes, separated by commas.
pub fn address_list(nodes: &[NodePlan], port: Port) -> String {
    nodes.iter().map(|node| node.address(port)).collect::<Vec<_>>().join(",")
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub data_dir: PathBuf,
    pub nodes: Vec<NodePlan>,
    user_config: UserConfig,
    /// `None` for a plain cluster.
    pub security: Option<Security>,
    /// The route for faults; `None` without `--faults`.
    pub faults: Option<Endpoint>,
    /// Nodes that are not started because they were removed from the cluster.
    pub removed: Vec<u64>,
    /// Nodes with data here whose ids are above `--nodes`. They are not started.
    pub idle: Vec<u64>,
}

impl Plan {
    pub fn new(
        args: &DevArgs,
        data_dir: &Path,
        user_config: UserConfig,
        states: &NodeStates,
        reservations: &mut Reservations,
    ) -> Result<Plan, Failure> {
        user_config.check(args.nodes)?;
        let endpoints = addresses::of_nodes(args, &user_config, reservations)?;
        let security = Security::of(data_dir, args.secure, args.convert, !states.is_empty())?;
        let state = |id: u64| states.get(&id).copied();
        let exists = states.values().any(|state| matches!(state, NodeState::Member | NodeState::Removed));
        let entry = |id: u64| match state(id) {
            Some(NodeState::Member | NodeState::Forming) => Entry::Form,
            _ if exists => Entry::Join,
            _ => Entry::Form,
        };
        let node = |(id, endpoints): (u64, [Endpoint; 4])| NodePlan {
            id,
            dir: data_dir.join(format!("node-{id}")),
            endpoints,
            entry: entry(id),
        };
        let last = u64::from(args.nodes);
        let is_removed = |id: u64| state(id) == Some(NodeState::Removed);
        let nodes: Vec<NodePlan> =
            (1..).zip(endpoints).map(node).filter(|node| !is_removed(node.id)).collect();
        if exists && !nodes.iter().any(|node| state(node.id) == Some(NodeState::Member)) {
            return Err(Failure::usage(format_args!(
                "{} holds a cluster, but none of the nodes 1 to {last} belongs to it",
                data_dir.display()
            ))
            .hint("raise --nodes to include its members, or choose another --data-dir"));
        }
        Ok(Plan {
            data_dir: data_dir.to_owned(),
            nodes,
            user_config,
            security,
            faults: addresses::of_faults(args, reservations)?,
            removed: (1..=last).filter(|id| is_removed(*id)).collect(),
            idle: states.keys().copied().filter(|id| *id > last && !is_removed(*id)).collect(),
        })
    }

    /// Each node's share of the memory in bytes, unless the user has set it or there is only one node.
    pub fn memory_of_node(&self) -> Option<u64> {
        let is_shared = self.nodes.len() > 1 && self.user_config.get("memory.limit.bytes").is_none();
        crate::limits::memory().filter(|_| is_shared).map(|memory| memory / self.nodes.len() as u64)
    }

    /// Nodes that join an existing cluster.
    pub fn joining(&self) -> impl Iterator<Item = u64> {
        self.nodes.iter().filter(|node| node.entry == Entry::Join).map(|node| node.id)
    }

    /// Whether clients of this port use TLS.
    pub fn uses_tls(&self, port: Port) -> bool {
        match self.user_config.get("tls.listeners") {
            Some(listeners) => listeners.text.to_lowercase().contains(port.name()),
            None => self.security.is_some(),
        }
    }

    /// Whether the user has configured encryption, logins or access rules, apart from `--secure`.
    pub fn has_security_of_user(&self) -> bool {
        let keys = ["tls.listeners", "client.authentication", "authorizer.enable", "authorizer.class.name"];
        keys.into_iter().any(|key| self.user_config.get(key).is_some())
    }

    /// Returns a warning if other machines can use the cluster without authentication.
    pub fn warning(&self) -> Option<String> {
        let mut endpoints = self.nodes.iter().flat_map(|node| &node.endpoints).chain(&self.faults);
        let open = endpoints.find(|endpoint| endpoint.is_open_to_network())?;
        let is_guarded = match self.user_config.get("client.authentication") {
            Some(value) => value.text.eq_ignore_ascii_case("required") && self.faults.is_none(),
            None => self.security.is_some(),
        };
        let faults = if self.faults.is_some() { ", and break the nodes" } else { "" };
        (!is_guarded).then(|| {
            format!(
                "this cluster listens on {} without authentication: everybody who reaches its ports can read, write \
                 and delete all data{faults}. In a container, publish the ports on 127.0.0.1; otherwise add --secure",
                open.listen.host
            )
        })
    }

    /// Fails if a port is in use. A node that cannot bind its port would be harder to understand.
    pub fn check_ports(&self) -> Result<(), Failure> {
        let of_nodes = self.nodes.iter().flat_map(|node| {
            Port::ALL.map(|port| (&node.endpoint(port).listen, port.name(), format!("node {}", node.id)))
        });
        let of_faults =
            self.faults.iter().map(|route| (&route.listen, "faults", "the route for faults".to_owned()));
        let mut taken = Vec::new();
        let mut held = Vec::new();
        for (address, name, owner) in of_nodes.chain(of_faults) {
            match TcpListener::bind(address.to_string()) {
                Ok(listener) => held.push(listener),
                Err(error) if matches!(error.kind(), ErrorKind::AddrInUse | ErrorKind::PermissionDenied) => {
                    taken.push((address.port, name, format!("port {} of {owner}: {error}", address.port)));
                }
                Err(error) => {
                    return Err(Failure::usage(format_args!("{owner} cannot listen on {address}: {error}")).hint(
                        "nothing was started; listen on an address of this machine, such as --host 0.0.0.0, and name \
                         the one that clients use with --advertise-host",
                    ));
                }
            }
        }
        let Some((first, name, _)) = taken.first() else { return Ok(()) };
        let lines: Vec<&str> = taken.iter().map(|(_, _, line)| line.as_str()).collect();
        let free = free_ports_from(first.saturating_add(10), self.nodes.len());
        let advice =
            free.map_or(String::new(), |port| format!(", such as --{name}-port {port} or --free-ports"));
        Err(Failure::new(Exit::Failure, lines.join("\n")).hint(format_args!(
            "nothing was started; stop the process that uses the port, such as another cluster, or choose other ports{advice}"
        )))
    }

    /// Arguments of `strandline` that start this node.
    pub fn arguments(&self, node: &NodePlan) -> Vec<String> {
        let mut own = vec![
            ("--node-id".to_owned(), node.id.to_string()),
            ("--data-dir".to_owned(), node.dir.display().to_string()),
        ];
        for port in Port::ALL.into_iter().filter(|port| !node.endpoint(*port).is_named) {
            let endpoint = node.endpoint(port);
            let advertise = format!("--advertise-{}", port.name());
            own.push((format!("--listen-{}", port.name()), endpoint.of_process().to_string()));
            if endpoint.advertised != *endpoint.of_process() || self.user_config.get(&advertise).is_some() {
                own.push((advertise, node.address(port)));
            }
        }
        let members = self.nodes.iter().filter(|node| node.entry == Entry::Form);
        let (flag, others): (&str, Vec<String>) = match node.entry {
            Entry::Form => {
                let member = |node: &NodePlan| format!("{}={}", node.id, node.address(Port::Peer));
                ("--form-cluster", members.map(member).collect())
            }
            Entry::Join => ("--join", members.map(|node| node.address(Port::Peer)).collect()),
        };
        own.push((flag.to_owned(), others.join(",")));
        let defaults = DEVELOPMENT_DEFAULTS.map(|(flag, value)| (flag, value.to_owned()));
        // A location must not contain `..`.
        let bucket = self.data_dir.canonicalize().unwrap_or_else(|_| self.data_dir.clone()).join("bucket");
        let defaults = [("--remote-log-location", bucket.display().to_string())].into_iter().chain(defaults);
        let security = self.security.iter().flat_map(|security| security.flags(node.id));
        // As flags, they would override the user's variables and file.
        let unset = defaults.chain(security).filter(|(flag, _)| self.user_config.get(flag).is_none());
        own.extend(unset.map(|(flag, value)| (flag.to_owned(), value)));
        let of_user = self.user_config.arguments_without(|flag| own.iter().any(|(own, _)| own == flag));
        let own = own.into_iter().flat_map(|(flag, value)| [flag, value]);
        std::iter::once("serve".to_owned()).chain(own).chain(of_user).collect()
    }
}

/// The first of `count` free consecutive ports at or after `from`, if there are some nearby.
fn free_ports_from(from: u16, count: usize) -> Option<u16> {
    (from..from.saturating_add(2000)).step_by(10).find(|first| {
        (0..count).all(|i| {
            let port = u16::try_from(usize::from(*first) + i).ok();
            port.is_some_and(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok())
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, Command};
    use clap::Parser;

    fn planned(line: &str, variables: &[(&str, &str)], states: &NodeStates) -> Result<Plan, Failure> {
        let cli = Cli::try_parse_from(format!("strandline dev {line}").split_whitespace()).unwrap();
        let Command::Dev(args) = cli.command else { unreachable!("the line says dev") };
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let user_config = UserConfig::new(variables, &args.node_flags);
        Plan::new(&args, Path::new("d"), user_config, states, &mut Reservations::default())
    }

    fn fresh(line: &str) -> Result<Plan, Failure> {
        planned(line, &[], &NodeStates::default())
    }

    /// The arguments of the last node.
    fn arguments(line: &str, variables: &[(&str, &str)]) -> String {
        let plan = planned(line, variables, &NodeStates::default()).unwrap();
        plan.arguments(plan.nodes.last().unwrap()).join(" ")
    }

    /// The flag with which each node enters the cluster, and its value.
    fn entries(plan: &Plan) -> Vec<(u64, String)> {
        let entry = |node: &NodePlan| {
            let arguments = plan.arguments(node);
            let at = arguments.iter().position(|flag| flag == "--form-cluster" || flag == "--join").unwrap();
            (node.id, arguments[at..at + 2].join(" "))
        };
        plan.nodes.iter().map(entry).collect()
    }

    #[test]
    fn nodes_that_are_new_to_a_cluster_join_those_that_belong_to_it() {
        use NodeState::{Forming, Joining, Member, Removed};
        let form = |list: &str| format!("--form-cluster {list}");
        let two = form("1=127.0.0.1:7170,2=127.0.0.1:7171");
        let join = |list: &str| format!("--join {list}");
        let both = "127.0.0.1:7170,127.0.0.1:7171";
        let plan = |nodes: u16, states: &[_]| {
            planned(&format!("--nodes {nodes}"), &[], &states.iter().copied().collect()).unwrap()
        };

        let forming = plan(2, &[(1, Forming)]);
        assert_eq!(entries(&forming), [(1, two.clone()), (2, two.clone())], "there is no cluster yet");
        assert_eq!(forming.joining().count(), 0);

        let grown = plan(3, &[(1, Member), (2, Forming)]);
        assert_eq!(entries(&grown), [(1, two.clone()), (2, two.clone()), (3, join(both))]);
        assert_eq!(grown.joining().collect::<Vec<_>>(), [3]);
        let again = plan(3, &[(1, Member), (2, Member), (3, Joining)]);
        assert_eq!(entries(&again)[2], (3, join(both)), "it was stopped before it had joined");

        let shrunk = plan(4, &[(1, Member), (2, Removed), (3, Member), (5, Member)]);
        let rest = form("1=127.0.0.1:7170,3=127.0.0.1:7172");
        assert_eq!(
            entries(&shrunk),
            [(1, rest.clone()), (3, rest), (4, join("127.0.0.1:7170,127.0.0.1:7172"))]
        );
        assert_eq!((shrunk.removed, shrunk.idle), (vec![2], vec![5]));

        for states in [&[(1, Removed)][..], &[(1, Removed), (4, Member)]] {
            let states = states.iter().copied().collect();
            let failure = planned("", &[], &states).unwrap_err();
            assert!(failure.message.contains("none of the nodes 1 to 3 belongs to it"), "{failure:?}");
        }
    }

    #[test]
    fn each_node_gets_consecutive_ports_a_directory_and_the_same_list() {
        let plan = fresh("-- --log-level debug").unwrap();
        assert_eq!(address_list(&plan.nodes, Port::Grpc), "127.0.0.1:7070,127.0.0.1:7071,127.0.0.1:7072");
        assert_eq!(plan.warning(), None);
        assert_eq!(
            plan.arguments(&plan.nodes[1]).join(" "),
            "serve --node-id 2 --data-dir d/node-2 --listen-grpc 127.0.0.1:7071 --listen-peer 127.0.0.1:7171 \
             --listen-kafka 127.0.0.1:9093 --listen-http 127.0.0.1:8081 \
             --form-cluster 1=127.0.0.1:7170,2=127.0.0.1:7171,3=127.0.0.1:7172 \
             --remote-log-location d/bucket --ingest-development true --auto-create-topics-enable true \
             --upgrade-automatic true --log-level debug"
        );
    }

    #[test]
    fn flags_and_variables_replace_the_defaults_for_development() {
        let off = arguments("-- --auto-create-topics-enable false", &[]);
        assert!(off.ends_with(
            "--ingest-development true --upgrade-automatic true --auto-create-topics-enable false"
        ));
        let off =
            arguments("-- --ingest-development=false", &[("STRANDLINE_AUTO_CREATE_TOPICS_ENABLE", "false")]);
        assert!(off.ends_with("d/bucket --upgrade-automatic true --ingest-development=false"), "{off}");
    }

    #[test]
    fn the_host_is_for_clients_and_peers_stay_on_loopback() {
        let all = arguments("--host :: --advertise-host broker", &[]);
        let expected = "--listen-grpc [::]:7072 --advertise-grpc broker:7072 --listen-peer 127.0.0.1:7172 --listen-kafka";
        assert!(all.contains(expected), "{all}");
        let repeated = arguments("--host 0.0.0.0", &[("STRANDLINE_LISTEN_KAFKA", "0.0.0.0:9092")]);
        assert!(
            repeated.contains("--listen-kafka 0.0.0.0:9094 --advertise-kafka localhost:9094"),
            "{repeated}"
        );
        assert!(fresh("--host 0.0.0.0").unwrap().warning().unwrap().contains("listens on 0.0.0.0"));
    }

    #[test]
    fn a_single_node_takes_addresses_from_flags_over_variables_over_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        std::fs::write(&file, "\u{feff}[listen]\r\ngrpc = 'a:1'\r\nkafka = 'a:2'\r\nhttp = 'a:3'\r\n")
            .unwrap();
        let variables = [
            ("STRANDLINE_CONFIG", file.to_str().unwrap()),
            ("STRANDLINE_LISTEN_KAFKA", "b:2"),
            ("STRANDLINE_LISTEN_HTTP", "b:3"),
            ("STRANDLINE_ADVERTISE_KAFKA", "outside:19092"),
        ];
        let all = arguments("--nodes 1 -- --listen-http c:3 --listen-http=d:3", &variables);
        let expected = "--listen-grpc a:1 --listen-peer 127.0.0.1:7170 --listen-kafka b:2 --advertise-kafka outside:19092 \
                        --listen-http d:3 --form-cluster";
        assert!(all.contains(expected) && all.ends_with("--upgrade-automatic true"), "{all}");
    }

    #[test]
    fn a_named_listener_replaces_the_port_whose_number_or_name_it_has() {
        let variables = [
            ("STRANDLINE_LISTENERS", "INSIDE://:9092, OUTSIDE://:19092, CONTROLLER://127.0.0.1:9093"),
            ("STRANDLINE_ADVERTISED_LISTENERS", "INSIDE://broker:9092,OUTSIDE://localhost:19092"),
        ];
        let plan = planned("--nodes 1", &variables, &NodeStates::default()).unwrap();
        assert_eq!(address_list(&plan.nodes, Port::Kafka), "broker:9092");
        let all = plan.arguments(&plan.nodes[0]).join(" ");
        assert!(all.contains(":7070 --listen-http 127.0.0.1:8080 --form-cluster 1=127.0.0.1:9093 "), "{all}");
    }

    #[test]
    fn settings_that_cannot_take_effect_are_refused_with_their_place() {
        for (line, variable, says) in [
            (
                "",
                ("STRANDLINE_LISTEN_KAFKA", "0.0.0.0:9092"),
                "STRANDLINE_LISTEN_KAFKA: listen.kafka is for one node",
            ),
            ("", ("STRANDLINE_LISTENERS", "A://:1"), "STRANDLINE_LISTENERS: listeners is for one node"),
            ("--nodes 1 --faults", ("STRANDLINE_LISTENERS", "A://:1"), "does not work with --faults"),
            ("--nodes 1", ("STRANDLINE_ADVERTISE_KAFKA", "broker"), "`broker` is not HOST:PORT"),
            ("--nodes 1", ("STRANDLINE_NODE_ID", "7"), "STRANDLINE_NODE_ID: node.id cannot be set"),
            ("-- --join a:1", ("A", "b"), "flag --join after --: join cannot be set"),
            ("-- --data-dir=x", ("A", "b"), "flag --data-dir after --"),
        ] {
            let failure = planned(line, &[variable], &NodeStates::default()).unwrap_err();
            assert!(failure.exit == Exit::Usage && failure.message.contains(says), "{failure:?}");
        }
    }

    #[test]
    fn ports_that_overlap_or_run_out_are_refused() {
        assert_eq!(fresh("--nodes 3 --grpc-port 7070 --peer-port 7072").unwrap_err().exit, Exit::Usage);
        assert_eq!(fresh("--nodes 3 --grpc-port 7072 --peer-port 7070").unwrap_err().exit, Exit::Usage);
        assert!(fresh("--nodes 3 --grpc-port 7070 --peer-port 7073").is_ok());
        assert_eq!(fresh("--nodes 3 --grpc-port 65534 --peer-port 7170").unwrap_err().exit, Exit::Usage);
        assert!(fresh("--nodes 2 --grpc-port 65534 --peer-port 7170").is_ok());
    }

    #[test]
    fn a_port_in_use_is_named_before_anything_starts() {
        let other = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let taken = other.local_addr().unwrap().port();
        let peer_port = if taken > 30_000 { taken - 20_000 } else { taken + 20_000 };
        let failure = fresh(&format!("--nodes 1 --grpc-port {taken} --peer-port {peer_port}"))
            .unwrap()
            .check_ports()
            .unwrap_err();
        assert!(failure.message.contains(&format!("port {taken} of node 1")), "{failure:?}");
        assert!(failure.hint.unwrap().contains("nothing was started"));
    }
}
