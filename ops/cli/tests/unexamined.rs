//! Commands and the dashboard claim no health, balance or size that they could not examine.

use crate::common::{
    self, Cli, Dev, GUARD, Node, NodeFlags, Process, assert_says, free_ports, signal, wait_for,
};
use futures::future::BoxFuture;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::{Channel, Server};
use tonic::{Code, Status};

/// One of the questions behind a verdict.
const INTENDED_REPLICAS: &str = "DescribeReplication";
const ALL_CALLS: &str = "";

/// Passes gRPC calls on to a node.
#[derive(Clone)]
struct Proxy {
    node: Channel,
    /// The end of the names of the calls that fail instead, and their code.
    refusal: Arc<Mutex<Option<(&'static str, Code)>>>,
}

impl Service<http::Request<Body>> for Proxy {
    type Response = http::Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.node.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if let Some((name, code)) = *self.refusal.lock().unwrap()
            && request.uri().path().ends_with(name)
        {
            return Box::pin(std::future::ready(Ok(Status::new(code, "refused by the test").into_http())));
        }
        Box::pin(self.node.call(request))
    }
}

/// A cluster of one node that advertises the address of a proxy.
struct ProxiedNode {
    cli: Cli,
    proxy: Proxy,
    _runtime: tokio::runtime::Runtime,
    _node: Node,
    _directory: tempfile::TempDir,
}

impl ProxiedNode {
    fn start() -> ProxiedNode {
        let address = format!("127.0.0.1:{}", free_ports(1));
        let directory = common::tempdir().unwrap();
        let [flags] = NodeFlags::cluster(directory.path(), &["--advertise-grpc", &address]);
        let node = Node::start(&flags);

        let runtime = tokio::runtime::Runtime::new().unwrap();
        let endpoint = Channel::from_shared(format!("http://127.0.0.1:{}", flags.grpc)).unwrap();
        let proxy =
            Proxy { node: runtime.block_on(async { endpoint.connect_lazy() }), refusal: Arc::default() };
        runtime.spawn(Server::builder().serve(address.parse().unwrap(), proxy.clone()));

        let cli = Cli { bootstrap: address };
        cli.ok(&["cluster", "status", "--wait=2m"]);
        ProxiedNode { cli, proxy, _runtime: runtime, _node: node, _directory: directory }
    }

    fn refuse(&self, name: &'static str, code: Code) {
        *self.proxy.refusal.lock().unwrap() = Some((name, code));
    }
}

#[test]
fn the_doctor_warns_if_a_question_has_failed_but_not_if_the_release_lacks_it() {
    let cluster = ProxiedNode::start();
    cluster.refuse(INTENDED_REPLICAS, Code::Unimplemented);
    // A machine that is short of something gives a warning of its own.
    wait_for("the doctor to find nothing", || cluster.cli.run(&["cluster", "doctor"]).status.success());

    // The SDK does not retry after this code.
    cluster.refuse(INTENDED_REPLICAS, Code::Unauthenticated);
    cluster.cli.refuses(&["cluster", "doctor"], "", 8, &["could not be examined"]);
}

#[test]
fn a_wait_for_health_shows_the_last_status_although_no_node_responds_at_its_end() {
    let cluster = ProxiedNode::start();
    // On a busy machine, the time can be over before the command has had its first status.
    wait_for("a wait that has had a status", || {
        cluster.refuse(INTENDED_REPLICAS, Code::Unauthenticated);
        let mut command = cluster.cli.command(&["cluster", "status", "--wait=1s", "--timeout", "1s"]);
        let mut waits = Process(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
        let mut remarks = BufReader::new(waits.0.stderr.take().unwrap()).lines().map(Result::unwrap);
        if !remarks.any(|line| line.contains("waiting: not examined")) {
            return false;
        }

        cluster.refuse(ALL_CALLS, Code::Unavailable);
        let mut page = String::new();
        waits.0.stdout.take().unwrap().read_to_string(&mut page).unwrap();
        assert_says(&page, &["under-replicated", "not examined"]);
        assert!(remarks.any(|line| line.contains("not healthy after 1 s: not examined")));
        assert_eq!(waits.0.wait().unwrap().code(), Some(1));
        true
    });
}

#[test]
fn a_rebalance_counts_the_moves_that_automatic_balancing_has_begun() {
    let flags = [
        ["--auto-balance-delay-ms", "1000"],
        ["--leader-imbalance-check-interval-seconds", "1"],
        // No move ends during the test.
        ["--replica-copy-bytes-per-second", "1"],
    ];
    let directory = common::tempdir().unwrap();
    let first = NodeFlags::cluster::<1>(directory.path(), flags.as_flattened());
    let _first = Node::start(&first[0]);
    let cli = Cli::of(&first);
    cli.ok(&["cluster", "status", "--wait=2m"]);
    cli.ok(&["topic", "create", "t", "--partitions", "4", "--replication", "1"]);
    let records = format!("{}\n", "x".repeat(600_000)).repeat(3);
    for partition in ["0", "1", "2", "3"] {
        cli.produce_ok(&["t", "--partition", partition, "--compression", "none"], &records);
    }

    let second = NodeFlags::new(2, directory.path().join("second"), flags.as_flattened());
    let _second = Node::start(&second.with(&["--join", &format!("127.0.0.1:{}", first[0].peer)]));
    wait_for("two moves", || cli.json(&["cluster", "moves"]).as_array().unwrap().len() == 2);
    assert_says(&cli.ok(&["cluster", "rebalance", "--dry-run"]), &["would make 2 moves"]);
    // Without the flag, the command waits for the moves that it names here.
    assert_says(&cli.ok(&["cluster", "rebalance", "--no-wait"]), &["2 moves ordered"]);
}

#[test]
fn a_topic_whose_nodes_report_no_size_is_not_shown_as_empty() {
    let dev = Dev::start_with(3, &["--no-restart"]);
    let cli = dev.cli();
    cli.ok(&["topic", "create", "t", "--partitions", "1", "--replication", "1"]);
    cli.ok(&["topic", "reassign", "t", "--to", "3"]);
    dev.kill(3);
    let sizes = cli.json(&["topic", "list", "--sizes"]);
    assert_eq!(sizes, json!([{ "name": "t", "disk_bytes": null, "nodes": { "3": null } }]));
}

/// Returns each state of the cluster that the dashboard receives from a gateway.
fn dashboard_states(address: &str) -> impl Iterator<Item = Value> + use<> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(GUARD)).unwrap();
    stream.write_all(b"GET /v1/live HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    let began = std::time::Instant::now();
    BufReader::new(stream).lines().filter_map(move |line| {
        assert!(began.elapsed() < GUARD, "the awaited state has not come");
        let message: Value = serde_json::from_str(line.unwrap().strip_prefix("data: ")?).unwrap();
        message.get("cluster").cloned()
    })
}

/// Suspends a process until it is dropped.
struct FrozenProcess(i32);

impl FrozenProcess {
    fn new(pid: i32) -> FrozenProcess {
        signal(pid, libc::SIGSTOP);
        FrozenProcess(pid)
    }
}

impl Drop for FrozenProcess {
    fn drop(&mut self) {
        signal(self.0, libc::SIGCONT);
    }
}

/// The next verdict takes half a minute then. `ops/tests/browser/dashboard.mjs` waits for it.
#[test]
fn the_dashboard_no_longer_calls_a_cluster_healthy_once_its_majority_is_silent() {
    let dev = Dev::start(3);
    let mut states = dashboard_states(&dev.http(1));
    states.find(|state| state["reasons"] == json!([])).unwrap();

    let _frozen = [2, 3].map(|node| FrozenProcess::new(dev.pid(node).unwrap()));
    let is_majority_silent = |state: &Value| [1, 2].iter().all(|at| state["nodes"][at]["answers"] == false);
    let state = states.find(is_majority_silent).unwrap();
    assert_ne!(state["reasons"], json!([]), "{state}");
}
