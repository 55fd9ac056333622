//! A node or gateway under supervisors, terminals and log collectors.

use crate::common::{BIN, Cli, NodeFlags, Process, free_ports, http, signal, wait_for};
use std::io::{PipeReader, PipeWriter, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
#[cfg(target_os = "linux")]
use {crate::common::assert_says, std::fs::File, std::os::fd::FromRawFd};

/// A cluster of one node with HTTP, not yet started.
struct Setup {
    flags: NodeFlags,
    http: String,
    dir: tempfile::TempDir,
}

impl Setup {
    fn new(more: &[&str]) -> Setup {
        let dir = crate::common::tempdir().expect("a directory");
        let http = format!("127.0.0.1:{}", free_ports(1));
        let [flags] = NodeFlags::cluster(dir.path(), more);
        Setup { flags: flags.with(&["--listen-http", &http]), http, dir }
    }

    fn cli(&self) -> Cli {
        Cli::of(std::slice::from_ref(&self.flags))
    }

    fn wait_ready(&self) {
        wait_for("the node to be ready", || {
            http::try_request(&self.http, "GET", "/readyz", &[], "")
                .is_ok_and(|response| response.status == 200)
        });
    }
}

/// Takes the command, so that its ends of pipes are closed.
fn start(mut command: Command, errors: impl Into<Stdio>) -> Process {
    Process(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(errors).spawn().expect("it starts"))
}

fn send(process: &Process, number: i32) {
    signal(process.0.id() as i32, number);
}

fn exit_code(process: &mut Process) -> Option<i32> {
    wait_for("the process to end", || process.0.try_wait().expect("it can be waited for").is_some());
    process.0.wait().expect("it has ended").code()
}

/// Returns a pipe without room. `flags`: those of its writing end.
fn full_pipe(flags: i32) -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    // SAFETY: a plain system call on an open descriptor.
    let set =
        |writer: &PipeWriter, flags: i32| unsafe { libc::fcntl(writer.as_raw_fd(), libc::F_SETFL, flags) };
    set(&writer, libc::O_NONBLOCK);
    while writer.write(&[b'\n'; 512]).is_ok() {}
    set(&writer, flags);
    (reader, writer)
}

/// Reads on another thread, and returns a function that gives the text so far.
fn collect(mut reader: impl Read + Send + 'static) -> impl Fn() -> String {
    let all = Arc::new(Mutex::new(Vec::new()));
    let filled = all.clone();
    std::thread::spawn(move || {
        let mut piece = [0; 1 << 16];
        while let Ok(count @ 1..) = reader.read(&mut piece) {
            filled.lock().unwrap().extend_from_slice(&piece[..count]);
        }
    });
    move || String::from_utf8_lossy(&all.lock().unwrap()).into_owned()
}

#[test]
fn a_node_and_a_gateway_serve_and_stop_while_nobody_reads_their_log() {
    let setup = Setup::new(&[]);
    let (_unread, pipe) = full_pipe(0);
    let shared = || pipe.try_clone().expect("a descriptor");
    let mut node = start(setup.flags.command(), shared());
    setup.wait_ready();
    setup.cli().ok(&["topic", "create", "orders"]);
    setup.cli().ok(&["cluster", "settings", "set", "replica.copy.bytes.per.second=50MiB"]);
    setup.cli().produce_ok(&["orders"], "one\n");

    let mut second = start(setup.flags.command(), shared());
    assert_eq!(exit_code(&mut second), Some(1), "a node that fails ends as well");

    let mut command = Command::new(BIN);
    let address = format!("127.0.0.1:{}", free_ports(1));
    command.args(["gateway", "--ingest-store", "none", "--listen-http", &address]);
    command.args(["--bootstrap", &setup.cli().bootstrap]).current_dir(setup.dir.path());
    let mut gateway = start(command, shared());
    wait_for("the gateway to serve", || {
        http::try_request(&address, "GET", "/v1/topics", &[], "").is_ok_and(|response| response.status == 200)
    });
    for process in [&mut gateway, &mut node] {
        send(process, libc::SIGTERM);
        assert_eq!(exit_code(process), Some(0));
    }
}

#[test]
fn dropped_log_lines_are_counted_and_reported_and_audit_lines_are_kept() {
    let audited = ["--authorizer-enable", "true", "--allow-everyone-if-no-acl-found", "true"];
    let setup = Setup::new(&[&["--log-level", "trace", "--log-format", "json"], &audited[..]].concat());
    let (reader, pipe) = full_pipe(libc::O_NONBLOCK);
    let _node = start(setup.flags.command(), pipe);
    setup.wait_ready();
    let dropped = |kind: &str| {
        let name = format!("strandline_log_dropped_lines_total{{kind=\"{kind}\"}} ");
        let page = http::get(&setup.http, "/metrics").body;
        page.lines().find_map(|line| line.strip_prefix(&name)?.parse::<f64>().ok()).expect("the metric")
    };
    wait_for("lines to be dropped", || dropped("other") > 0.0);
    setup.cli().ok(&["cluster", "settings", "set", "replica.copy.bytes.per.second=50MiB"]);
    let log = collect(reader);
    wait_for("the report", || log().contains("log lines, 0 of them audit lines"));
    wait_for("the audit line", || log().contains(r#""target":"audit""#));
    assert_eq!(dropped("audit"), 0.0);
    let log = log();
    for line in log.rsplit_once('\n').expect("a line").0.lines().filter(|line| !line.is_empty()) {
        assert!(serde_json::from_str::<serde_json::Value>(line).is_ok(), "{line}");
    }
}

#[test]
fn other_users_cannot_change_the_data_of_a_node_with_the_umask_0() {
    let setup = Setup::new(&[]);
    let mut command = setup.flags.command();
    // SAFETY: umask may be called between fork and exec.
    unsafe {
        command.pre_exec(|| {
            libc::umask(0);
            Ok(())
        });
    }
    let _node = start(command, Stdio::null());
    setup.wait_ready();
    let mode = |name: &str| std::fs::metadata(setup.flags.dir.join(name)).expect("it exists").mode() & 0o777;
    assert_eq!((mode("."), mode("meta") & 0o002), (0o700, 0));
}

#[cfg(target_os = "linux")]
#[test]
fn the_signals_of_log_rotation_reopen_the_log_file_and_do_not_end_a_node() {
    let setup = Setup::new(&[]);
    let path = setup.dir.path().join("node.log");
    let log = || std::fs::read_to_string(&path).unwrap_or_default();
    let mut node = start(setup.flags.command(), File::create(&path).expect("a file"));
    setup.wait_ready();
    for (number, name) in [(libc::SIGHUP, "SIGHUP"), (libc::SIGUSR1, "SIGUSR1"), (libc::SIGUSR2, "SIGUSR2")] {
        std::fs::rename(&path, path.with_extension(name)).expect("the file exists");
        send(&node, number);
        wait_for("a line in the new file", || log().contains(name) || node.0.try_wait().unwrap().is_some());
        assert_eq!(node.0.try_wait().unwrap(), None, "{name}");
    }
    send(&node, libc::SIGTERM);
    assert_eq!(exit_code(&mut node), Some(0));
    assert_says(&log(), &["stopping"]);
}

/// Starts a node in a session of its own, with a new terminal as standard error. Returns the terminal's other end.
#[cfg(target_os = "linux")]
fn on_terminal(mut command: Command, on_hangup: libc::sighandler_t) -> (Process, File) {
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: plain system calls, which may also be made between fork and exec. Each descriptor gets one owner.
    unsafe {
        let window = libc::posix_openpt(flags);
        assert!(window >= 0 && libc::unlockpt(window) == 0);
        let terminal = libc::ioctl(window, libc::TIOCGPTPEER, flags);
        assert!(terminal >= 0);
        command.pre_exec(move || {
            libc::signal(libc::SIGHUP, on_hangup);
            libc::setsid();
            libc::ioctl(libc::STDERR_FILENO, libc::TIOCSCTTY, 0);
            Ok(())
        });
        (start(command, File::from_raw_fd(terminal)), File::from_raw_fd(window))
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_closed_terminal_stops_a_node_cleanly_unless_it_runs_under_nohup() {
    let setup = Setup::new(&[]);
    let (mut node, window) = on_terminal(setup.flags.command(), libc::SIG_DFL);
    setup.wait_ready();
    drop(window);
    assert_eq!(exit_code(&mut node), Some(0));

    let (mut node, window) = on_terminal(setup.flags.command(), libc::SIG_IGN);
    setup.wait_ready();
    drop(window);
    setup.cli().ok(&["topic", "create", "orders"]);
    setup.cli().produce_ok(&["orders"], "one\n");
    assert_eq!(node.0.try_wait().unwrap(), None);
}

#[cfg(target_os = "linux")]
#[test]
fn the_log_on_a_terminal_has_colours_unless_the_environment_says_otherwise() {
    for (no_color, terminal, coloured) in [("", "xterm", true), ("1", "xterm", false), ("", "dumb", false)] {
        let setup = Setup::new(&[]);
        let mut command = setup.flags.command();
        command.env("NO_COLOR", no_color).env("TERM", terminal);
        let (_node, window) = on_terminal(command, libc::SIG_DFL);
        let log = collect(window);
        wait_for("a line", || log().contains("opened the data directory"));
        assert_eq!(log().contains('\x1b'), coloured, "NO_COLOR={no_color} TERM={terminal}");
    }
}
