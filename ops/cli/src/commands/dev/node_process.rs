//! The process of one node: starts it, waits for its end and sends it signals.

use super::demonstration::{DemoServer, URL_VARIABLE};
use super::plan::{NodePlan, Plan};
use crate::exit::{Exit, Failure};
use std::fs::OpenOptions;
use std::os::unix::fs::DirBuilderExt;
use std::process::{ExitStatus, Stdio};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;

/// A signal for a node.
#[derive(Clone, Copy, Debug)]
pub enum NodeSignal {
    /// SIGTERM: stop cleanly.
    Terminate,
    /// SIGKILL.
    Kill,
    /// SIGSTOP.
    Freeze,
    /// SIGCONT.
    Continue,
}

/// The process of a node whose end has not been reported yet.
pub struct NodeProcess {
    pub pid: u32,
    /// Length of the log when the process started. Earlier runs have written to it as well.
    pub log_from: u64,
    signals: mpsc::UnboundedSender<NodeSignal>,
}

impl NodeProcess {
    /// Starts the node with its output in its log, writes its pid file, and calls `died` once when it ends.
    pub fn spawn(
        node: &NodePlan,
        plan: &Plan,
        demo: Option<&DemoServer>,
        died: impl FnOnce(u32, ExitStatus) + Send + 'static,
    ) -> Result<NodeProcess, Failure> {
        let fail = |what: &str, error: std::io::Error| {
            Failure::new(Exit::Failure, format_args!("cannot start node {}: {what}: {error}", node.id))
        };
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&node.dir)
            .map_err(|e| fail(&node.dir.display().to_string(), e))?;
        let log = OpenOptions::new().create(true).append(true).open(node.log());
        let log = log.map_err(|e| fail(&node.log().display().to_string(), e))?;
        let log_from = log.metadata().map_err(|e| fail("reading the size of its log", e))?.len();
        let second = log.try_clone().map_err(|e| fail("sharing its log", e))?;
        let mut command = Command::new(this_program().map_err(|e| fail("finding this program", e))?);
        command.arg0("strandline").args(plan.arguments(node)).stdin(Stdio::null()).stdout(log).stderr(second);
        command.envs(plan.memory_of_node().map(|bytes| ("STRANDLINE_MEMORY_LIMIT_BYTES", bytes.to_string())));
        if let Some(demo) = demo {
            command.env(URL_VARIABLE, demo.url());
        }
        // Ctrl-C on the terminal must reach only the supervisor, which then stops the nodes.
        command.process_group(0);
        die_with_supervisor(&mut command);
        let child = command.spawn().map_err(|e| fail("starting the process", e))?;
        let pid = child.id().expect("it has not been waited for");
        write_pid(node, pid).map_err(|e| fail("writing its pid", e))?;
        let (signals, inbox) = mpsc::unbounded_channel();
        crate::spawn(async move { died(pid, wait_and_signal(child, inbox).await) });
        Ok(NodeProcess { pid, log_from, signals })
    }

    /// Sends a signal, unless the process has ended.
    pub fn signal(&self, signal: NodeSignal) {
        let _ = self.signals.send(signal);
    }
}

/// Waits for the end of the process and passes signals on. Only a child that has not been reaped is
/// signalled, so that a signal can never reach another process that got its pid.
async fn wait_and_signal(mut child: Child, mut signals: mpsc::UnboundedReceiver<NodeSignal>) -> ExitStatus {
    // `wait` would close it, which ends the node.
    let _input = child.stdin.take();
    loop {
        let signal = tokio::select! {
            biased;
            status = child.wait() => return status.expect("waiting for our own child"),
            Some(signal) = signals.recv() => signal,
        };
        let signal = match signal {
            NodeSignal::Terminate => libc::SIGTERM,
            NodeSignal::Kill => libc::SIGKILL,
            NodeSignal::Freeze => libc::SIGSTOP,
            NodeSignal::Continue => libc::SIGCONT,
        };
        if let Some(pid) = child.id().and_then(|pid| libc::pid_t::try_from(pid).ok()) {
            // SAFETY: a plain system call; the pid is our child's, which has not been reaped.
            unsafe { libc::kill(pid, signal) };
        }
    }
}

/// Whether all threads of this child process have stopped.
pub fn is_frozen(pid: u32) -> bool {
    // SAFETY: all zeros is a valid siginfo_t, which the call only writes. WNOWAIT leaves the child as it is.
    unsafe {
        let mut info: libc::siginfo_t = std::mem::zeroed();
        libc::waitid(libc::P_PID, pid, &raw mut info, libc::WSTOPPED | libc::WNOHANG | libc::WNOWAIT);
        info.si_signo == libc::SIGCHLD
    }
}

/// Writes the pid file atomically, so that readers never see part of a number.
fn write_pid(node: &NodePlan, pid: u32) -> std::io::Result<()> {
    let temporary = node.dir.join("pid.tmp");
    std::fs::write(&temporary, format!("{pid}\n"))?;
    std::fs::rename(temporary, node.pid_file())
}

/// Ends the node when the supervisor dies, because a supervisor that was killed cannot do it. On Linux the kernel
/// does so, even if the node is frozen. Elsewhere the node watches a pipe.
fn die_with_supervisor(command: &mut Command) {
    if !cfg!(target_os = "linux") {
        command.arg("--end-with-stdin").stdin(Stdio::piped());
    }
    #[cfg(target_os = "linux")]
    {
        let supervisor = std::process::id();
        // SAFETY: only calls that are safe between fork and exec (prctl, getppid, and making an error without
        // allocating).
        unsafe {
            command.pre_exec(move || {
                if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) != 0 {
                    return Err(std::io::Error::last_os_error());
                }
                // The supervisor may have died before the kernel was asked to watch it.
                if u32::try_from(libc::getppid()) != Ok(supervisor) {
                    return Err(std::io::Error::from_raw_os_error(libc::ESRCH));
                }
                Ok(())
            });
        }
    }
}

/// Path of the running program, even if a new build has replaced its file meanwhile, so that all nodes run
/// the same version.
fn this_program() -> std::io::Result<std::path::PathBuf> {
    match cfg!(target_os = "linux") {
        true => Ok("/proc/self/exe".into()),
        false => std::env::current_exe(),
    }
}

impl NodePlan {
    /// Removes the `pid` file if it still names this process.
    pub fn remove_pid(&self, pid: u32) {
        if std::fs::read_to_string(self.pid_file()).is_ok_and(|text| text.trim() == pid.to_string()) {
            // If it cannot be removed, it names a dead process, as after a crash.
            let _ = std::fs::remove_file(self.pid_file());
        }
    }

    /// Returns the last lines of the log after byte `from`, indented.
    pub fn log_tail(&self, from: u64, lines: usize) -> String {
        let text = std::fs::read(self.log()).unwrap_or_default();
        let new = usize::try_from(from).ok().and_then(|from| text.get(from..)).unwrap_or_default();
        let text = String::from_utf8_lossy(new);
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].iter().map(|line| format!("  {line}\n")).collect()
    }
}
