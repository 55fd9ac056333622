//! The plan of a development cluster: ports, directory and flags of each node, checked before anything is
//! started.

use super::DevArgs;
use super::data_dir::{NodeState, NodeStates};
use super::security::Security;
use crate::exit::{Exit, Failure};
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

/// Settings of one node. They are the same for each of its starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodePlan {
    pub id: u64,
    pub grpc: String,
    pub peer: String,
    pub kafka: String,
    pub http: String,
    pub dir: PathBuf,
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
    pub fn log(&self) -> PathBuf {
        self.dir.join("log.txt")
    }

    pub fn pid_file(&self) -> PathBuf {
        self.dir.join("pid")
    }

    #[cfg(test)]
    pub fn for_tests(id: u64, grpc_port: u16) -> Self {
        let address = |port: u16| format!("127.0.0.1:{port}");
        NodePlan {
            id,
            grpc: address(grpc_port),
            peer: address(grpc_port + 1),
            kafka: address(grpc_port + 2),
            http: address(grpc_port + 3),
            dir: PathBuf::new(),
            entry: Entry::Form,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub nodes: Vec<NodePlan>,
    pub node_flags: Vec<String>,
    /// `None` for a plain cluster.
    pub security: Option<Security>,
    /// Nodes that are not started because they were removed from the cluster.
    pub removed: Vec<u64>,
    /// Nodes with data here whose ids are above `--nodes`. They are not started.
    pub idle: Vec<u64>,
}

impl Plan {
    pub fn new(args: &DevArgs, states: &NodeStates) -> Result<Plan, Failure> {
        let last = args.nodes - 1;
        let ranges = [
            ("--grpc-port", args.grpc_port),
            ("--peer-port", args.peer_port),
            ("--kafka-port", args.kafka_port),
            ("--http-port", args.http_port),
        ];
        for (flag, first) in ranges {
            if first.checked_add(last).is_none() {
                let message = format!("{flag} {first} leaves no room for {} consecutive ports", args.nodes);
                return Err(Failure::usage(message));
            }
        }
        for (i, (flag, port)) in ranges.iter().enumerate() {
            if let Some((other, theirs)) = ranges[..i].iter().find(|(_, p)| p.abs_diff(*port) <= last) {
                return Err(Failure::usage(format_args!(
                    "{other} {theirs} and {flag} {port} overlap: each needs {} consecutive ports",
                    args.nodes
                )));
            }
        }
        let security = Security::of(&args.data_dir, args.secure, args.convert, !states.is_empty())?;
        let state = |id: u64| states.get(&id).copied();
        let exists = states.values().any(|state| matches!(state, NodeState::Member | NodeState::Removed));
        let entry = |id: u64| match state(id) {
            Some(NodeState::Member | NodeState::Forming) => Entry::Form,
            _ if exists => Entry::Join,
            _ => Entry::Form,
        };
        let node = |i: u16| NodePlan {
            id: u64::from(i) + 1,
            grpc: format!("127.0.0.1:{}", args.grpc_port + i),
            peer: format!("127.0.0.1:{}", args.peer_port + i),
            kafka: format!("127.0.0.1:{}", args.kafka_port + i),
            http: format!("127.0.0.1:{}", args.http_port + i),
            dir: args.data_dir.join(format!("node-{}", i + 1)),
            entry: entry(u64::from(i) + 1),
        };
        let last = u64::from(args.nodes);
        let is_removed = |id: u64| state(id) == Some(NodeState::Removed);
        let nodes: Vec<NodePlan> = (0..args.nodes).map(node).filter(|node| !is_removed(node.id)).collect();
        if exists && !nodes.iter().any(|node| state(node.id) == Some(NodeState::Member)) {
            return Err(Failure::usage(format_args!(
                "{} holds a cluster, but none of the nodes 1 to {last} belongs to it",
                args.data_dir.display()
            ))
            .hint("raise --nodes to include its members, or choose another --data-dir"));
        }
        Ok(Plan {
            nodes,
            node_flags: args.node_flags.clone(),
            security,
            removed: (1..=last).filter(|id| is_removed(*id)).collect(),
            idle: states.keys().copied().filter(|id| *id > last && !is_removed(*id)).collect(),
        })
    }

    /// Nodes that join an existing cluster.
    pub fn joining(&self) -> impl Iterator<Item = u64> {
        self.nodes.iter().filter(|node| node.entry == Entry::Join).map(|node| node.id)
    }

    /// Fails if a port is in use. A node that cannot bind its port would be harder to understand.
    pub fn check_ports(&self) -> Result<(), Failure> {
        let mut taken = Vec::new();
        let mut held = Vec::new();
        for node in &self.nodes {
            for (address, flag) in [
                (&node.grpc, "--grpc-port"),
                (&node.peer, "--peer-port"),
                (&node.kafka, "--kafka-port"),
                (&node.http, "--http-port"),
            ] {
                match TcpListener::bind(address) {
                    Ok(listener) => held.push(listener),
                    Err(error) => taken.push((port(address), flag, node.id, error)),
                }
            }
        }
        let Some((first, flag, _, _)) = taken.first() else { return Ok(()) };
        let lines: Vec<String> =
            taken.iter().map(|(port, _, id, error)| format!("port {port} of node {id}: {error}")).collect();
        let free = free_ports_from(first.saturating_add(10), self.nodes.len());
        let advice = free.map_or(String::new(), |port| format!(", such as {flag} {port}"));
        Err(Failure::new(Exit::Failure, lines.join("\n")).hint(format_args!(
            "nothing was started; stop the process that uses the port, such as another cluster, or choose other ports{advice}"
        )))
    }

    /// Arguments of `strandline` that start this node.
    pub fn arguments(&self, node: &NodePlan) -> Vec<String> {
        let members = self.nodes.iter().filter(|node| node.entry == Entry::Form);
        let (flag, others): (&str, Vec<String>) = match node.entry {
            Entry::Form => {
                ("--form-cluster", members.map(|node| format!("{}={}", node.id, node.peer)).collect())
            }
            Entry::Join => ("--join", members.map(|node| node.peer.clone()).collect()),
        };
        let mut arguments: Vec<String> =
            ["serve", "--node-id", &node.id.to_string(), "--data-dir"].map(String::from).into();
        arguments.push(node.dir.display().to_string());
        for (flag, value) in [
            ("--listen-grpc", &node.grpc),
            ("--listen-peer", &node.peer),
            ("--listen-kafka", &node.kafka),
            ("--listen-http", &node.http),
            (flag, &others.join(",")),
        ] {
            arguments.extend([flag.to_owned(), value.clone()]);
        }
        let defaults = DEVELOPMENT_DEFAULTS.map(|(flag, value)| (flag, value.to_owned()));
        let security = self.security.iter().flat_map(|security| security.flags(node.id));
        for (flag, value) in defaults.into_iter().chain(security) {
            let chosen = |given: &String| {
                given.strip_prefix(flag).is_some_and(|rest| rest.is_empty() || rest.starts_with('='))
            };
            if !self.node_flags.iter().any(chosen) {
                arguments.extend([flag.to_owned(), value]);
            }
        }
        arguments.extend(self.node_flags.iter().cloned());
        arguments
    }
}

/// Settings for development, unless the user sets them after `--`: the dashboard's demonstration, topics that
/// are created when a client first writes to them, and automatic upgrades of the metadata version.
const DEVELOPMENT_DEFAULTS: [(&str, &str); 3] = [
    ("--ingest-development", "true"),
    ("--auto-create-topics-enable", "true"),
    ("--upgrade-automatic", "true"),
];

fn port(address: &str) -> u16 {
    address.rsplit(':').next().and_then(|port| port.parse().ok()).expect("the plan made the address")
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

    fn args(nodes: u16, grpc_port: u16, peer_port: u16) -> DevArgs {
        DevArgs {
            nodes,
            data_dir: "d".into(),
            grpc_port,
            peer_port,
            kafka_port: 9092,
            http_port: 8080,
            no_restart: false,
            restart_after: Default::default(),
            secure: false,
            convert: false,
            node_flags: vec!["--log-level".into(), "debug".into()],
        }
    }

    fn fresh(args: &DevArgs) -> Result<Plan, Failure> {
        Plan::new(args, &NodeStates::default())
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
        let plan = |nodes, states: &[_]| {
            Plan::new(&args(nodes, 7070, 7170), &states.iter().copied().collect()).unwrap()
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
            let failure = Plan::new(&args(3, 7070, 7180), &states).unwrap_err();
            assert!(failure.message.contains("none of the nodes 1 to 3 belongs to it"), "{failure:?}");
        }
    }

    #[test]
    fn each_node_gets_consecutive_ports_a_directory_and_the_same_list() {
        let plan = fresh(&args(3, 7070, 7170)).unwrap();
        let grpc: Vec<&str> = plan.nodes.iter().map(|node| node.grpc.as_str()).collect();
        assert_eq!(grpc, ["127.0.0.1:7070", "127.0.0.1:7071", "127.0.0.1:7072"]);
        assert_eq!(
            plan.arguments(&plan.nodes[1]).join(" "),
            "serve --node-id 2 --data-dir d/node-2 --listen-grpc 127.0.0.1:7071 --listen-peer 127.0.0.1:7171 \
             --listen-kafka 127.0.0.1:9093 --listen-http 127.0.0.1:8081 \
             --form-cluster 1=127.0.0.1:7170,2=127.0.0.1:7171,3=127.0.0.1:7172 --ingest-development true --auto-create-topics-enable true \
             --upgrade-automatic true --log-level debug"
        );
    }

    #[test]
    fn flags_after_two_dashes_replace_the_defaults_for_development() {
        let last_arguments = |flags: &[&str]| {
            let node_flags = flags.iter().map(|flag| flag.to_string()).collect();
            let plan = fresh(&DevArgs { node_flags, ..args(1, 7070, 7170) }).unwrap();
            let arguments = plan.arguments(&plan.nodes[0]);
            let at = arguments.iter().position(|flag| flag == "--form-cluster").unwrap();
            arguments[at + 2..].join(" ")
        };
        let off = "--ingest-development true --upgrade-automatic true --auto-create-topics-enable false";
        assert_eq!(last_arguments(&["--auto-create-topics-enable", "false"]), off);
        assert_eq!(
            last_arguments(&["--ingest-development=false", "--auto-create-topics-enable=false"]),
            "--upgrade-automatic true --ingest-development=false --auto-create-topics-enable=false"
        );
    }

    #[test]
    fn ports_that_overlap_or_run_out_are_refused() {
        assert_eq!(fresh(&args(3, 7070, 7072)).unwrap_err().exit, Exit::Usage);
        assert_eq!(fresh(&args(3, 7072, 7070)).unwrap_err().exit, Exit::Usage);
        assert!(fresh(&args(3, 7070, 7073)).is_ok());
        assert_eq!(fresh(&args(3, 65534, 7170)).unwrap_err().exit, Exit::Usage);
        assert!(fresh(&args(2, 65534, 7170)).is_ok());
    }

    #[test]
    fn a_port_in_use_is_named_before_anything_starts() {
        let other = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let taken = other.local_addr().unwrap().port();
        let peer_port = if taken > 30_000 { taken - 20_000 } else { taken + 20_000 };
        let failure = fresh(&args(1, taken, peer_port)).unwrap().check_ports().unwrap_err();
        assert!(failure.message.contains(&format!("port {taken} of node 1")), "{failure:?}");
        assert!(failure.hint.unwrap().contains("nothing was started"));
    }
}
