//! `strandline dev` on free ports in its own directory.

use super::{BIN, Cli, GUARD, capture_errors, free_ports, machine, process_state, signal, time, wait_for};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

/// `strandline dev`, stopped when dropped.
pub struct Dev {
    child: Child,
    pub dir: tempfile::TempDir,
    pub grpc_port: u16,
    nodes: u16,
    restarts: bool,
}

impl Dev {
    pub fn start(nodes: u16) -> Dev {
        Dev::start_with(nodes, &[])
    }

    pub fn start_with(nodes: u16, flags: &[&str]) -> Dev {
        Dev::start_with_env(nodes, flags, &[])
    }

    pub fn start_with_env(nodes: u16, flags: &[&str], env: &[(&str, &str)]) -> Dev {
        let dir = machine::tempdir().expect("a temporary directory");
        let grpc_port = free_ports(nodes * 4);
        Dev::start_in(dir, grpc_port, nodes, flags, env)
    }

    /// Starts on a directory that already contains `data`.
    pub fn start_on(dir: tempfile::TempDir, nodes: u16, flags: &[&str]) -> Dev {
        Dev::start_in(dir, free_ports(nodes * 4), nodes, flags, &[])
    }

    /// Stops with Ctrl-C, then starts on the same directory with this number of nodes and other ports.
    pub fn restart_with(mut self, nodes: u16) -> Dev {
        signal(self.child.id() as i32, libc::SIGINT);
        assert!(self.child.wait().expect("it can be waited for").success());
        let dir = std::mem::replace(&mut self.dir, machine::tempdir().expect("a temporary directory"));
        drop(self);
        Dev::start_in(dir, free_ports(nodes * 4), nodes, &[], &[])
    }

    fn start_in(
        dir: tempfile::TempDir,
        grpc_port: u16,
        nodes: u16,
        flags: &[&str],
        env: &[(&str, &str)],
    ) -> Dev {
        machine::admit_servers(usize::from(nodes));
        let mut child = Command::new(BIN)
            .envs(time::STEADY.iter().chain(env).copied())
            .args(["dev", "--restart-after", "50ms", "--nodes", &nodes.to_string()])
            .args(["--grpc-port", &grpc_port.to_string(), "--peer-port", &(grpc_port + nodes).to_string()])
            .args(["--kafka-port", &(grpc_port + 2 * nodes).to_string()])
            .args(["--http-port", &(grpc_port + 3 * nodes).to_string()])
            .arg("--data-dir")
            .arg(dir.path().join("data"))
            .args(flags)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("strandline dev starts");
        capture_errors(&mut child);
        let mut lines = BufReader::new(child.stdout.take().expect("piped"));
        let mut line = String::new();
        loop {
            line.clear();
            let read = lines.read_line(&mut line).expect("its output can be read");
            assert!(read > 0, "strandline dev ended before it was ready: {:?}", child.wait());
            if line.starts_with("ready") {
                break;
            }
        }
        // Later output (restarts) is read as well, so that the process never blocks.
        std::thread::spawn(move || {
            let mut rest = String::new();
            let _ = lines.read_to_string(&mut rest);
        });
        Dev { child, dir, grpc_port, nodes, restarts: !flags.contains(&"--no-restart") }
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The gRPC addresses of all nodes, for `--bootstrap`.
    pub fn bootstrap(&self) -> String {
        let all: Vec<String> = (0..self.nodes).map(|n| format!("127.0.0.1:{}", self.grpc_port + n)).collect();
        all.join(",")
    }

    /// Peer port of the first node.
    pub fn peer_port(&self) -> u16 {
        self.grpc_port + self.nodes
    }

    /// Address at which a node serves HTTP.
    pub fn http(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.grpc_port + 3 * self.nodes + node - 1)
    }

    /// The value of `--form-cluster` that the nodes were started with.
    pub fn form_cluster(&self) -> String {
        let all: Vec<String> =
            (0..self.nodes).map(|n| format!("{}=127.0.0.1:{}", n + 1, self.peer_port() + n)).collect();
        all.join(",")
    }

    pub fn pid(&self, node: u16) -> Option<i32> {
        let path = self.data_dir().join(format!("node-{node}/pid"));
        std::fs::read_to_string(path).ok()?.trim().parse().ok()
    }

    /// Kills a node with SIGKILL and returns its pid. It stays down until [`wait_restarted`](Self::wait_restarted),
    /// because a supervisor that would start it again is suspended until then.
    pub fn kill(&self, node: u16) -> i32 {
        let pid = self.pid(node).expect("a running node");
        if self.restarts {
            signal(self.child.id() as i32, libc::SIGSTOP);
        }
        signal(pid, libc::SIGKILL);
        // It has its ports until its last thread is gone.
        wait_for("the node to end", || match std::fs::read_to_string(format!("/proc/{pid}/status")) {
            Ok(status) => self.restarts && status.contains("State:\tZ") && status.contains("Threads:\t1\n"),
            Err(_) => process_state(pid).is_none_or(|state| self.restarts && state == 'Z'),
        });
        pid
    }

    /// Waits until the other nodes have taken over from one that was killed.
    pub fn wait_fenced(&self, node: u16) {
        wait_for("the node to be fenced", || {
            let output = self.run(&["--json", "cluster", "status"]);
            let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            status["brokers"][usize::from(node) - 1]["fenced"] == true
        });
    }

    /// Lets the supervisor start the killed nodes, and waits until `node` runs under another pid.
    pub fn wait_restarted(&self, node: u16, old: i32) {
        signal(self.child.id() as i32, libc::SIGCONT);
        wait_for("the node to be started again", || self.pid(node).is_some_and(|pid| pid != old));
    }

    /// Waits until every partition has all its replicas in sync.
    pub fn wait_in_sync(&self) {
        wait_for("all replicas to be in sync", || {
            let output = self.run(&["--json", "cluster", "status"]);
            let Ok(status) = serde_json::from_slice::<Value>(&output.stdout) else {
                return false;
            };
            let brokers = status["brokers"]
                .as_array()
                .map_or(0, |all| all.iter().filter(|broker| broker["fenced"] == false).count());
            status["under_replicated"] == 0 && status["leaderless"] == 0 && brokers == usize::from(self.nodes)
        });
    }

    pub fn cli(&self) -> Cli {
        Cli { bootstrap: self.bootstrap() }
    }

    pub fn command(&self, args: &[&str]) -> Command {
        self.cli().command(args)
    }

    pub fn run(&self, args: &[&str]) -> Output {
        self.cli().run(args)
    }

    pub fn ok(&self, args: &[&str]) -> String {
        self.cli().ok(args)
    }

    pub fn fails(&self, args: &[&str], input: &str) -> (i32, String) {
        self.cli().fails(args, input)
    }

    pub fn produce(&self, args: &[&str], input: &str) -> Output {
        self.cli().produce(args, input)
    }

    /// Prints the last lines of each node's log, for a test that failed.
    fn show_logs(&self) {
        for node in 1..=self.nodes {
            let log = std::fs::read_to_string(self.data_dir().join(format!("node-{node}/log.txt")))
                .unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- node {node}: the last of {} log lines", lines.len());
            lines.iter().skip(lines.len().saturating_sub(30)).for_each(|line| eprintln!("{line}"));
        }
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show_logs();
        }
        if matches!(self.child.try_wait(), Ok(Some(_))) {
            return;
        }
        // A clean stop of the nodes would only take time.
        let nodes: Vec<i32> = (1..=self.nodes).filter_map(|node| self.pid(node)).collect();
        signal(self.child.id() as i32, libc::SIGTERM);
        nodes.into_iter().for_each(|pid| signal(pid, libc::SIGKILL));
        signal(self.child.id() as i32, libc::SIGCONT);
        let deadline = Instant::now() + GUARD;
        while Instant::now() < deadline {
            if matches!(self.child.try_wait(), Ok(Some(_))) {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
