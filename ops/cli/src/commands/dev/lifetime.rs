//! Ties `dev` to the test run or container around it, so that nothing is left behind.

use crate::exit::Failure;
use futures::FutureExt;
use futures::future::{BoxFuture, pending, select_all};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Interval between checks for the parent. `PR_SET_PDEATHSIG` would also fire when only the thread ends that
/// started this process, which happens in Go, Java and Rust.
const PARENT_CHECK: Duration = Duration::from_millis(100);
/// Removes the directory `$0` if its input ends without a line. The nodes are gone after the pause.
const JANITOR: &str = r#"trap '' HUP INT TERM; read -r _ || { sleep 1; rm -rf -- "$0"; }"#;

/// An event that stops the cluster as a signal does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum StopWith {
    /// The process that started this one ends
    Parent,
    /// Standard input is closed, as a pipe is when the process at its other end ends
    Stdin,
}

/// Returns a future that completes at the first of these events, and never without any.
pub fn abandoned(events: &[StopWith]) -> BoxFuture<'static, ()> {
    let mut waits = vec![pending().boxed()];
    if events.contains(&StopWith::Parent) {
        let parent = parent_id();
        waits.push(Box::pin(async move {
            while parent_id() == parent {
                tokio::time::sleep(PARENT_CHECK).await;
            }
        }));
    }
    if events.contains(&StopWith::Stdin) {
        waits.push(Box::pin(async {
            // An input that cannot be read counts as closed.
            let _ = tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await;
        }));
    }
    select_all(waits).map(drop).boxed()
}

/// Reaps the ended processes that process 1 of a container inherits, such as those of `docker exec`. Stops at a
/// node, which its own task reaps; the caller tries again after that.
pub fn reap_orphans(is_node: impl Fn(u32) -> bool) {
    #[cfg(target_os = "linux")]
    while std::process::id() == 1 {
        // SAFETY: all zeros is a valid siginfo_t, which the call only writes. The pid stays 0 if no child has ended.
        let pid = unsafe {
            let mut info: libc::siginfo_t = std::mem::zeroed();
            libc::waitid(libc::P_ALL, 0, &raw mut info, libc::WEXITED | libc::WNOHANG | libc::WNOWAIT);
            info.si_pid()
        };
        if pid <= 0 || is_node(pid.unsigned_abs()) {
            return;
        }
        // SAFETY: a plain system call, which accepts a null pointer for the status.
        unsafe { libc::waitpid(pid, std::ptr::null_mut(), libc::WNOHANG) };
    }
    #[cfg(not(target_os = "linux"))]
    let _ = is_node;
}

/// A new directory that is removed when this is dropped, or by a shell if this process is killed.
#[derive(Debug)]
pub struct TemporaryDir {
    path: PathBuf,
    /// `None` on a system without a shell.
    janitor: Option<Child>,
}

impl TemporaryDir {
    pub fn create() -> Result<TemporaryDir, Failure> {
        let path = std::env::temp_dir().join(format!("strandline-dev-{:016x}", rand::random::<u64>()));
        std::fs::DirBuilder::new().mode(0o700).create(&path).map_err(|error| {
            Failure::file("create", &path, &error)
                .hint("set TMPDIR to a writable directory, or use --data-dir")
        })?;
        let mut janitor = Command::new("/bin/sh");
        janitor
            .args(["-c", JANITOR])
            .arg(&path)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        // Test runners kill whole process groups.
        janitor.process_group(0);
        Ok(TemporaryDir { path, janitor: janitor.spawn().ok() })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        // If this fails, the janitor tries again.
        if std::fs::remove_dir_all(&self.path).is_ok()
            && let Some(janitor) = &mut self.janitor
            && janitor.stdin.as_mut().is_some_and(|input| input.write_all(b"\n").is_ok())
        {
            let _ = janitor.wait();
        }
    }
}
