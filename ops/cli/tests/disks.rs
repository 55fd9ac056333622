//! Disks that are full, hang or cannot be written to, and few file descriptors.

use crate::common::{Cli, Node, NodeFlags, Process, free_bytes, free_ports, installed, signal, wait_for};
use serde_json::Value;
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Runs a tool of the system. `false`: it failed or is missing.
fn system(program: &str, args: &[&str]) -> bool {
    let status = Command::new(program).args(args).stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

/// A separate file system, unmounted when dropped.
pub struct MountedFileSystem(PathBuf);

impl MountedFileSystem {
    /// Mounts a file system in memory. `None`, with a note, where this is not possible.
    pub fn in_memory(path: &Path, options: &str) -> Option<MountedFileSystem> {
        std::fs::create_dir_all(path).expect("a directory");
        MountedFileSystem::with(path, &["-t", "tmpfs", "-o", options, "tmpfs"])
    }

    /// Mounts a file that holds an ext4 file system, which can be frozen.
    fn ext4(path: &Path, mib: u64) -> Option<MountedFileSystem> {
        std::fs::create_dir_all(path).expect("a directory");
        let image = path.with_extension("ext4");
        std::fs::File::create(&image).and_then(|file| file.set_len(mib << 20)).expect("an image");
        let image = image.to_str().expect("a path");
        installed(&["mkfs.ext4", "fsfreeze"]).then_some(())?;
        assert!(system("mkfs.ext4", &["-q", image]));
        MountedFileSystem::with(path, &["-o", "loop", image])
    }

    fn with(path: &Path, args: &[&str]) -> Option<MountedFileSystem> {
        installed(&["mount", "umount"]).then_some(())?;
        if !system("mount", &[args, &[path.to_str().expect("a path")]].concat()) {
            crate::skip::note("this process may not mount a file system");
            return None;
        }
        Some(MountedFileSystem(path.to_owned()))
    }

    fn freeze(&self, frozen: bool) -> bool {
        system("fsfreeze", &[if frozen { "-f" } else { "-u" }, self.0.to_str().expect("a path")])
    }
}

impl Drop for MountedFileSystem {
    fn drop(&mut self) {
        self.freeze(false);
        system("umount", &["-l", self.0.to_str().expect("a path")]);
    }
}

/// Three nodes that form a cluster, with the flags of each.
pub fn trio(dir: &Path, more: &[&str]) -> (Vec<NodeFlags>, Cli) {
    let nodes = NodeFlags::cluster::<3>(dir, more);
    (nodes.to_vec(), Cli::of(&nodes))
}

fn create(cli: &Cli, topic: &str, partitions: &str) {
    // A node that is not in service yet gets replicas, but is not their preferred leader.
    wait_for("all nodes to be in service", || {
        let status = cli.run(&["--json", "cluster", "status"]);
        let status: Value = serde_json::from_slice(&status.stdout).unwrap_or_default();
        status["brokers"]
            .as_array()
            .is_some_and(|all| all.iter().filter(|it| it["fenced"] == false).count() == 3)
    });
    let create =
        ["topic", "create", "--if-not-exists", topic, "--partitions", partitions, "--replication", "3"];
    wait_for("the cluster to take a topic", || cli.run(&create).status.success());
}

fn leaders(cli: &Cli, topic: &str) -> Vec<u64> {
    let output = cli.run(&["--json", "topic", "describe", topic]);
    let topic: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let partitions = topic["partitions"].as_array().cloned().unwrap_or_default();
    partitions.iter().map(|partition| partition["leader"].as_u64().unwrap_or_default()).collect()
}

/// Checks that every partition takes a record. The faulty disk stays as it is, so waiting for it would not help.
fn all_take_records(cli: &Cli, topic: &str, partitions: u32) {
    for partition in 0..partitions {
        cli.produce_ok(&[topic, "--partition", &partition.to_string()], "hello\n");
    }
}

#[test]
fn leadership_leaves_a_node_whose_disk_fills_up_and_a_restart_does_not_bring_it_back() {
    let dir = tempfile::tempdir().expect("a directory");
    let Some(disk) = MountedFileSystem::in_memory(&dir.path().join("node-3"), "size=200m") else { return };
    let (nodes, cli) = trio(
        dir.path(),
        &[
            "--disk-reserved-bytes",
            "16MiB",
            "--journal-file-bytes",
            "4MiB",
            "--leader-imbalance-check-interval-seconds",
            "1",
        ],
    );
    let mut running: Vec<Node> = nodes.iter().map(Node::start).collect();
    create(&cli, "t", "3");
    wait_for("each node to lead", || leaders(&cli, "t").contains(&3));
    // Something else uses up the disk, but for a part of the reserve.
    let other = vec![1_u8; free_bytes(&disk.0).saturating_sub(12 << 20) as usize];
    std::fs::write(disk.0.join("other"), other).expect("there is space");
    wait_for("the full node to give up its leadership", || {
        let leaders = leaders(&cli, "t");
        leaders.len() == 3 && !leaders.contains(&3) && !leaders.contains(&0)
    });
    all_take_records(&cli, "t", 3);
    let third = running.pop().expect("it runs");
    // Others lead as soon as the disk is nearly full, which a measurement during the write may have found.
    wait_for("the node to report the full disk", || {
        let log = third.log();
        log.contains("node-3 is full") && log.contains("disk.reserved.bytes")
    });
    let log = third.log();
    assert!(log.matches("out of sync").count() <= 1, "each condition is logged once:\n{log}");
    third.stop();
    running.push(Node::start(&nodes[2]));
    wait_for("node 3 to be back", || {
        let status = cli.json(&["cluster", "status"]);
        status["brokers"].as_array().is_some_and(|all| all.iter().all(|broker| broker["fenced"] == false))
    });
    // Long enough for several checks that preferred replicas lead.
    let until = Instant::now() + Duration::from_secs(3);
    while Instant::now() < until {
        assert!(!leaders(&cli, "t").contains(&3), "a full node leads again");
        std::thread::sleep(Duration::from_millis(200));
    }
    all_take_records(&cli, "t", 3);
}

#[test]
fn a_node_whose_disk_hangs_closes_its_connections_and_ends() {
    let dir = tempfile::tempdir().expect("a directory");
    let Some(disk) = MountedFileSystem::ext4(&dir.path().join("node-3"), 400) else { return };
    let (mut nodes, cli) = trio(dir.path(), &[]);
    nodes[2] = nodes[2].with(&["--disk-stall-ms", "3000", "--disk-hang-timeout-ms", "4000"]);
    let mut running: Vec<Node> = nodes.iter().map(Node::start).collect();
    create(&cli, "t", "3");
    wait_for("each node to lead", || leaders(&cli, "t").contains(&3));
    if !disk.freeze(true) {
        crate::skip::note("this process may not freeze a file system");
        return;
    }
    all_take_records(&cli, "t", 3);
    let connects = |port: u16| TcpStream::connect(("127.0.0.1", port)).is_ok();
    wait_for("the node to close its ports", || !connects(nodes[2].grpc) && !connects(nodes[2].peer));
    assert!(!leaders(&cli, "t").contains(&3));
    // Only now can the threads that wait for the disk end, and the process with them.
    disk.freeze(false);
    let (code, log) = running.pop().expect("it runs").wait();
    assert_eq!(code, Some(70), "{log}");
    for part in ["the disk hangs", "node-3", "has not returned for", "disk.hang.timeout.ms is 4000"] {
        assert!(log.contains(part), "{part} in\n{log}");
    }
    assert!(!log.contains('\0'), "no response is written into the log:\n{log:?}");
    running.push(Node::start(&nodes[2]));
    wait_for("all replicas to be in sync again", || {
        let status = cli.run(&["--json", "cluster", "status"]);
        let status: Value = serde_json::from_slice(&status.stdout).unwrap_or_default();
        status["under_replicated"] == 0 && status["leaderless"] == 0
    });
}

#[test]
fn nodes_that_start_before_the_volume_of_their_logs_is_mounted_lose_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let (nodes, cli) = trio(dir.path(), &[]);
    let running: Vec<Node> = nodes.iter().map(Node::start).collect();
    create(&cli, "t", "3");
    let lines: String = (0..500).map(|line| format!("{line}:{line}\n")).collect();
    cli.produce_ok(&["t", "--key-separator", ":"], &lines);
    running.into_iter().for_each(Node::kill);
    for node in &nodes {
        let logs = node.dir.join("logs");
        let away = node.dir.join("away");
        std::fs::rename(&logs, &away).expect("it moves");
        std::fs::create_dir(&logs).expect("a mount point");
        node.refused(1, &["logs is empty or new", "mount its volume"]);
        std::fs::remove_dir(&logs).expect("nothing was written to it");
        std::fs::rename(&away, &logs).expect("it moves back");
    }
    let _running: Vec<Node> = nodes.iter().map(Node::start).collect();
    wait_for("all partitions to have leaders", || {
        let leaders = leaders(&cli, "t");
        leaders.len() == 3 && !leaders.contains(&0)
    });
    assert_eq!(cli.read("t").lines().count(), 500);
}

#[test]
fn a_disk_that_is_mounted_read_only_is_named_as_the_cause() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("node-1");
    let Some(_disk) = MountedFileSystem::in_memory(&path, "ro,size=1m") else { return };
    let node = NodeFlags::new(1, &path, &[]);
    node.with(&["--form-cluster", &format!("1=127.0.0.1:{}", node.peer)])
        .refused(1, &["mounted read-only", "node-1"]);
}

/// Starts a node that may open only this many files and connections.
fn start_limited(flags: &NodeFlags, descriptors: u64) -> Process {
    let log = std::fs::File::create(flags.dir.with_extension("log")).expect("a log");
    let mut command = flags.command();
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    let limit = libc::rlimit { rlim_cur: descriptors, rlim_max: descriptors };
    // SAFETY: setrlimit may be called between fork and exec.
    unsafe {
        command.pre_exec(move || match libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) {
            0 => Ok(()),
            _ => Err(std::io::Error::last_os_error()),
        });
    }
    Process(command.spawn().expect("strandline serve starts"))
}

#[test]
fn a_node_serves_more_partitions_than_it_may_open_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let http = format!("127.0.0.1:{}", free_ports(1));
    let plain = NodeFlags::new(1, dir.path().join("node-1"), &["--listen-http", &http]);
    let flags = plain.with(&["--form-cluster", &format!("1=127.0.0.1:{}", plain.peer)]);
    let log = || std::fs::read_to_string(flags.dir.with_extension("log")).unwrap_or_default();

    let mut refused = start_limited(&flags, 100);
    assert_eq!(refused.0.wait().expect("it ends").code(), Some(1), "{}", log());
    assert!(log().contains("may open 100 files and connections") && log().contains("ulimit"), "{}", log());

    let cli = Cli { bootstrap: format!("127.0.0.1:{}", flags.grpc) };
    let lines: String = (0..6_000).map(|line| format!("{line}:{line}\n")).collect();
    for start in 1..=2 {
        let mut node = start_limited(&flags, 256);
        if start == 1 {
            #[cfg(target_os = "linux")]
            wait_for("the idle node to reserve its table of descriptors", || {
                let status = std::fs::read_to_string(format!("/proc/{}/status", node.0.id()));
                let size = |line: &str| line.strip_prefix("FDSize:")?.trim().parse::<u32>().ok();
                status.is_ok_and(|status| status.lines().find_map(size) >= Some(256))
            });
            let create =
                ["topic", "create", "--if-not-exists", "t", "--partitions", "300", "--replication", "1"];
            wait_for("the node to take a topic", || cli.run(&create).status.success());
        }
        wait_for("the node to take records", || {
            let produced = cli.produce(&["t", "--key-separator", ":"], &lines);
            produced.status.success() && node.0.try_wait().expect("it can be asked").is_none()
        });
        assert!(cli.read("t").lines().count() >= 6_000 * start);
        assert_eq!(node.0.try_wait().expect("it can be asked"), None, "{}", log());
    }
}

#[test]
fn when_all_nodes_stop_none_waits_for_the_others() {
    let dir = tempfile::tempdir().expect("a directory");
    // A node that waits for this timeout fails the test.
    let (nodes, cli) = trio(dir.path(), &["--shutdown-timeout-ms", "3600000"]);
    let running: Vec<Node> = nodes.iter().map(Node::start).collect();
    create(&cli, "t", "3");
    running.iter().for_each(|node| signal(node.pid(), libc::SIGTERM));
    for node in running {
        let (code, log) = node.wait();
        assert_eq!(code, Some(0), "{log}");
    }
}
