//! Real processes for tests: clusters, nodes, gateways and commands.
//!
//! These tests mostly wait, so each core gets up to four of them, with about six nodes among them.
//! `-- --test-threads N` chooses another number of tests. Their data is in `/dev/shm` if that has 4 GiB free, except in
//! the tests of disks and recovery.

mod dev;
pub mod http;
mod machine;
mod network;
pub mod provider;
mod time;

pub use dev::Dev;
pub use machine::tempdir;
pub use network::PrivateNetwork;
pub use time::{GUARD, wait_for, wait_within};

use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use strandline_client::{Client, ClientBuilder};

pub const BIN: &str = env!("CARGO_BIN_EXE_strandline");

/// The program, with the tests' time limit for a command.
pub fn program() -> Command {
    let mut command = Command::new(BIN);
    command.envs(time::PATIENT.iter().copied());
    // The developer's own `strandline login` must not choose the cluster of a test.
    command.env("XDG_CONFIG_HOME", env!("CARGO_TARGET_TMPDIR"));
    command
}

/// The builder of an SDK client, with the tests' time limit for a call.
pub fn client_builder() -> ClientBuilder {
    Client::builder().operation_timeout(time::OPERATION_TIMEOUT)
}

/// Returns the first of `count` consecutive free ports. No other test gets them, in this process or another. They are
/// below the range from which the system takes the local ports of outgoing connections.
pub fn free_ports(count: u16) -> u16 {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock().unwrap();
    loop {
        let ports = unused.start..unused.start + count;
        if ports.end > unused.end {
            *unused = claim_ports();
            continue;
        }
        unused.start = ports.end;
        if ports.clone().all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
            return ports.start;
        }
    }
}

/// Claims a block of TCP ports until this process ends. The claim is a UDP socket with the block's first number.
fn claim_ports() -> Range<u16> {
    const BLOCKS: u16 = 220;
    const PORTS: u16 = 100;
    let own = (std::process::id() % u32::from(BLOCKS)) as u16;
    for block in (own..BLOCKS).chain(0..own) {
        let first = 10_000 + block * PORTS;
        if let Ok(claim) = UdpSocket::bind(("127.0.0.1", first)) {
            std::mem::forget(claim);
            return first..first + PORTS;
        }
    }
    panic!("all blocks of ports are claimed; run fewer tests at once");
}

/// The command line, connected to one cluster.
#[derive(Clone, Debug)]
pub struct Cli {
    pub bootstrap: String,
}

impl Cli {
    pub fn of(nodes: &[NodeFlags]) -> Cli {
        let all: Vec<String> = nodes.iter().map(|node| format!("127.0.0.1:{}", node.grpc)).collect();
        Cli { bootstrap: all.join(",") }
    }

    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = program();
        command.args(args).env("STRANDLINE_BOOTSTRAP", &self.bootstrap);
        command
    }

    pub fn run(&self, args: &[&str]) -> Output {
        self.command(args).stdin(Stdio::null()).output().expect("strandline runs")
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub fn ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(
            output.status.success(),
            "strandline {} failed with {}:\n{}",
            args.join(" "),
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).expect("text")
    }

    /// Runs a command that must succeed with `--json`, and returns the document.
    pub fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.ok(&[&["--json"], args].concat())).expect("a JSON document")
    }

    /// Runs a command that must fail, and returns its exit code and standard error.
    pub fn fails(&self, args: &[&str], input: &str) -> (i32, String) {
        let output = run_with_input(self.command(args), input);
        assert!(!output.status.success(), "strandline {} should have failed", args.join(" "));
        (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Runs a command that must fail with this exit code and a message that contains all of `says`.
    pub fn refuses(&self, args: &[&str], input: &str, code: i32, says: &[&str]) {
        let (found, message) = self.fails(args, input);
        assert_eq!(found, code, "strandline {}: {message}", args.join(" "));
        for part in says {
            assert!(message.contains(part), "strandline {} should say {part:?}:\n{message}", args.join(" "));
        }
    }

    /// As [`Cli::refuses`], for a command with a short timeout. It is repeated while that timeout passes before the
    /// node's refusal arrives, as it may on a busy machine.
    pub fn refuses_in_time(&self, args: &[&str], input: &str, code: i32, says: &[&str]) {
        wait_for(&format!("strandline {} to exit with {code} and say {says:?}", args.join(" ")), || {
            let (found, message) = self.fails(args, input);
            found == code && says.iter().all(|part| message.contains(part))
        });
    }

    /// Sends text through `strandline produce`.
    pub fn produce(&self, args: &[&str], input: &str) -> Output {
        run_with_input(self.command(&[&["produce"], args].concat()), input)
    }

    /// Sends text through `strandline produce`, which must acknowledge all of it.
    pub fn produce_ok(&self, args: &[&str], input: &str) {
        let output = self.produce(args, input);
        assert!(output.status.success(), "produce: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Returns all values of a topic, in the order of offsets within each partition.
    pub fn read(&self, topic: &str) -> String {
        self.ok(&["consume", topic, "--from", "earliest", "--exit-at-end"])
    }
}

/// Runs a command with `input` on its standard input, which it need not read to the end.
pub fn run_with_input(mut command: Command, input: &str) -> Output {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("strandline runs");
    let _ = child.stdin.take().expect("piped").write_all(input.as_bytes());
    child.wait_with_output().expect("it ends")
}

/// Adds a process's standard error to the output of the test, which shows only if it fails.
fn capture_errors(child: &mut Child) {
    let lines = BufReader::new(child.stderr.take().expect("piped")).lines();
    std::thread::spawn(move || lines.map_while(Result::ok).for_each(|line| eprintln!("{line}")));
}

/// A process that is killed when dropped.
pub struct Process(pub Child);

impl Process {
    /// Stops the process with SIGTERM and returns its exit code.
    fn stop(&mut self) -> Option<i32> {
        signal(self.0.id() as i32, libc::SIGTERM);
        self.0.wait().expect("it can be waited for").code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// One `strandline serve`, killed when dropped.
pub struct Node {
    process: Process,
    log: PathBuf,
}

impl Node {
    /// Starts a node with its log next to its data directory.
    pub fn start(flags: &NodeFlags) -> Node {
        let log = flags.dir.with_extension("log");
        let file = std::fs::OpenOptions::new().create(true).append(true).open(&log).expect("a log");
        let mut command = flags.command();
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(file).spawn();
        Node { process: Process(child.expect("strandline serve starts")), log }
    }

    /// Stops the node with SIGTERM and returns its exit code.
    pub fn stop(mut self) -> Option<i32> {
        self.process.stop()
    }

    /// Waits for the node to end on its own, and returns its exit code and its log.
    pub fn wait(mut self) -> (Option<i32>, String) {
        let mut status = None;
        wait_for("the node to end on its own", || {
            status = self.process.0.try_wait().expect("it can be waited for");
            status.is_some()
        });
        (status.and_then(|status| status.code()), self.log())
    }

    pub fn pid(&self) -> i32 {
        self.process.0.id() as i32
    }

    pub fn kill(mut self) {
        self.process.0.kill().expect("it can be killed");
        self.process.0.wait().expect("it can be waited for");
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.log.display(), self.log());
        }
    }
}

/// The flags of a node.
#[derive(Clone, Debug)]
pub struct NodeFlags {
    pub id: u64,
    pub dir: PathBuf,
    pub grpc: u16,
    pub peer: u16,
    pub more: Vec<String>,
}

impl NodeFlags {
    /// Flags of a node on free ports.
    pub fn new(id: u64, dir: impl Into<PathBuf>, more: &[&str]) -> NodeFlags {
        machine::admit_servers(1);
        NodeFlags::admitted(id, dir, more)
    }

    fn admitted(id: u64, dir: impl Into<PathBuf>, more: &[&str]) -> NodeFlags {
        let grpc = free_ports(2);
        let more = more.iter().map(|flag| (*flag).to_owned()).collect();
        NodeFlags { id, dir: dir.into(), grpc, peer: grpc + 1, more }
    }

    /// Flags of `N` nodes that form a cluster, with their data in `dir`.
    pub fn cluster<const N: usize>(dir: &Path, more: &[&str]) -> [NodeFlags; N] {
        machine::admit_servers(N);
        let nodes: [NodeFlags; N] = std::array::from_fn(|n| {
            NodeFlags::admitted(n as u64 + 1, dir.join(format!("node-{}", n + 1)), more)
        });
        let form = nodes.each_ref().map(|node| format!("{}=127.0.0.1:{}", node.id, node.peer)).join(",");
        nodes.map(|node| node.with(&["--form-cluster", &form]))
    }

    pub fn with(&self, more: &[&str]) -> NodeFlags {
        let mut flags = self.clone();
        flags.more.extend(more.iter().map(|flag| (*flag).to_owned()));
        flags
    }

    /// Waits for the gRPC listener, which is cheaper than commands that fail and back off.
    pub fn wait_listening(&self) {
        wait_for("the node to listen", || TcpStream::connect(("127.0.0.1", self.grpc)).is_ok());
    }

    pub fn command(&self) -> Command {
        let mut command = Command::new(BIN);
        command
            .envs(time::STEADY.iter().copied())
            .args(["serve", "--node-id", &self.id.to_string()])
            .arg("--data-dir")
            .arg(&self.dir)
            .args(["--listen-grpc", &format!("127.0.0.1:{}", self.grpc)])
            .args(["--listen-peer", &format!("127.0.0.1:{}", self.peer)])
            .args(&self.more);
        command
    }

    /// Starts a node that must end on its own, with this exit code and a message that contains all of `says`.
    pub fn refused(&self, code: i32, says: &[&str]) {
        let mut command = self.command();
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("strandline serve starts");
        let deadline = Instant::now() + GUARD;
        while child.try_wait().expect("it can be waited for").is_none() {
            if Instant::now() > deadline {
                let _ = child.kill();
                let output = child.wait_with_output().expect("it ends");
                panic!("the node should have been refused:\n{}", String::from_utf8_lossy(&output.stderr));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        let output = child.wait_with_output().expect("it ends");
        let message = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{message}");
        assert_says(&message, says);
    }
}

/// One `strandline gateway`, killed when dropped.
pub struct Gateway {
    process: Process,
    /// Working directory of the gateway, which holds its ingest store.
    _directory: tempfile::TempDir,
    pub address: String,
}

impl Gateway {
    pub fn start(bootstrap: &str) -> Gateway {
        Gateway::start_with(bootstrap, &[])
    }

    pub fn start_with(bootstrap: &str, flags: &[&str]) -> Gateway {
        machine::admit_servers(1);
        let address = format!("127.0.0.1:{}", free_ports(1));
        let directory = tempdir().expect("a directory");
        let mut child = Command::new(BIN)
            .envs(time::STEADY.iter().copied())
            .current_dir(directory.path())
            .args(["gateway", "--bootstrap", bootstrap, "--listen-http", &address])
            .args(flags)
            .stderr(Stdio::piped())
            .spawn()
            .expect("strandline gateway starts");
        capture_errors(&mut child);
        let gateway = Gateway { process: Process(child), _directory: directory, address };
        wait_for("the gateway to answer", || {
            http::try_request(&gateway.address, "GET", "/healthz", &[], "").is_ok()
        });
        gateway
    }

    /// Stops the gateway with SIGTERM and returns its exit code.
    pub fn stop(mut self) -> Option<i32> {
        self.process.stop()
    }
}

/// A cluster of one node.
pub struct SingleNode {
    node: Option<Node>,
    pub flags: NodeFlags,
    pub cli: Cli,
    pub dir: tempfile::TempDir,
}

impl SingleNode {
    pub fn start(flags: &[&str]) -> SingleNode {
        SingleNode::start_in(tempdir().expect("a temporary directory"), flags)
    }

    pub fn start_in(dir: tempfile::TempDir, flags: &[&str]) -> SingleNode {
        let [flags] = NodeFlags::cluster(dir.path(), flags);
        let cli = Cli { bootstrap: format!("127.0.0.1:{}", flags.grpc) };
        let mut single = SingleNode { node: None, flags, cli, dir };
        single.start_again();
        single
    }

    pub fn start_again(&mut self) {
        self.node = Some(Node::start(&self.flags));
        self.flags.wait_listening();
        wait_for("the node to serve", || {
            let status = self.cli.run(&["--json", "cluster", "status"]);
            serde_json::from_slice::<Value>(&status.stdout)
                .is_ok_and(|status| status["brokers"][0]["fenced"] == false)
        });
    }

    pub fn pid(&self) -> i32 {
        self.node.as_ref().expect("it runs").pid()
    }

    pub fn stop(&mut self) {
        assert_eq!(self.node.take().expect("it runs").stop(), Some(0), "a clean end");
    }

    pub fn kill(&mut self) {
        self.node.take().expect("it runs").kill();
    }
}

pub fn signal(pid: i32, signal: i32) {
    // SAFETY: kill has no memory effects; the pid is one that this test started.
    unsafe { libc::kill(pid, signal) };
}

/// The state of a process as `ps` prints it, such as `T` if it is stopped or `Z` for a zombie. `None` if it is gone.
pub fn process_state(pid: i32) -> Option<char> {
    if cfg!(target_os = "linux") {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        return status.split_once("State:\t")?.1.chars().next();
    }
    let listed = Command::new("ps").args(["-o", "state=", "-p", &pid.to_string()]).output().expect("ps runs");
    String::from_utf8_lossy(&listed.stdout).trim().chars().next()
}

/// Whether these programs are installed. Otherwise the test is reported as skipped.
pub fn installed(programs: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut missing =
        programs.iter().filter(|name| !std::env::split_paths(&path).any(|dir| dir.join(name).is_file()));
    missing.next().inspect(|name| crate::skip::missing(name)).is_none()
}

#[allow(clippy::unnecessary_cast, reason = "the widths of the fields differ between systems")]
pub fn free_bytes(path: &Path) -> u64 {
    let path = std::ffi::CString::new(path.to_str().unwrap()).unwrap();
    // SAFETY: all zeros is a valid statvfs; the call gets a terminated path and a struct to write.
    unsafe {
        let mut stat: libc::statvfs = std::mem::zeroed();
        assert_eq!(libc::statvfs(path.as_ptr(), &raw mut stat), 0);
        stat.f_bavail as u64 * stat.f_frsize as u64
    }
}

pub fn partitions(cli: &Cli, topic: &str) -> Vec<Value> {
    cli.json(&["topic", "describe", topic])["partitions"].as_array().cloned().unwrap_or_default()
}

pub fn ids(list: &Value) -> BTreeSet<u64> {
    list.as_array().into_iter().flatten().filter_map(Value::as_u64).collect()
}

pub fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}

pub fn assert_says(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}
