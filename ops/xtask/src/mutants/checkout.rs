//! The scratch checkout in which mutants are built: a worktree with its own target directory, both below
//! `target/mutants` and kept for the next run. It contains only what is committed.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

#[derive(Debug)]
pub struct Checkout {
    dir: PathBuf,
    target: PathBuf,
    profile: String,
    commit: String,
}

impl Checkout {
    /// Creates or reuses the checkout, and resets it to `HEAD` of the repository at `root`.
    ///
    /// # Errors
    /// Git is missing, or fails.
    pub fn make(root: &Path, profile: &str) -> io::Result<Checkout> {
        let scratch = root.join("target/mutants");
        let checkout = Checkout {
            dir: scratch.join("checkout"),
            target: scratch.join("target"),
            profile: profile.to_owned(),
            commit: git(root, ["rev-parse", "--short=8", "HEAD"])?,
        };
        let head = checkout.commit.as_str();
        if !checkout.dir.join(".git").exists() {
            // If the directory was deleted by hand, git still lists the worktree.
            git(root, ["worktree", "prune"])?;
            let dir = checkout.dir.as_os_str();
            git(root, [OsStr::new("worktree"), "add".as_ref(), "--detach".as_ref(), dir, head.as_ref()])?;
        }
        checkout.revert()?;
        git(&checkout.dir, ["checkout", "--quiet", "--detach", head])?;
        Ok(checkout)
    }

    /// The abbreviated hash of the commit that is checked out.
    pub fn commit(&self) -> &str {
        &self.commit
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// # Errors
    /// The patch does not apply. The error has git's message.
    pub fn apply(&self, patch: &Path) -> io::Result<()> {
        apply(&self.dir, patch, &[])
    }

    /// Reverts everything that was applied.
    ///
    /// # Errors
    /// Git fails.
    pub fn revert(&self) -> io::Result<()> {
        git(&self.dir, ["reset", "--quiet", "--hard"]).map(drop)
    }

    /// Builds the simulator from the current state of the checkout. Copies it to `name`, so that the next
    /// build does not overwrite it.
    ///
    /// # Errors
    /// Cargo cannot be started, or the build fails.
    pub fn build(&self, name: &str) -> io::Result<PathBuf> {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo
            .args(["build", "--quiet", "--locked", "--bin", "strandline-sim"])
            .args(["--profile", &self.profile])
            .current_dir(&self.dir)
            .env("CARGO_TARGET_DIR", &self.target)
            // Each build differs from the last one in a few lines.
            .env("CARGO_INCREMENTAL", "1")
            .env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "4")
            .stdin(Stdio::null());
        let status = cargo.status()?;
        if !status.success() {
            return Err(io::Error::other(format!("the build of {name} failed ({status})")));
        }
        let built = match self.profile.as_str() {
            "dev" => self.target.join("debug"),
            profile => self.target.join(profile),
        };
        let kept = self.target.join(name);
        std::fs::copy(built.join("strandline-sim"), &kept)?;
        Ok(kept)
    }

    /// Path for a file that is needed only during a run.
    pub fn scratch_file(&self, name: &str) -> PathBuf {
        self.target.join(name)
    }
}

/// Applies a patch to the tree at `dir`; with the option `--check` only tests whether it applies. Two lines
/// of context must match, not all three.
///
/// # Errors
/// The patch does not apply, or git cannot be run.
pub fn apply(dir: &Path, patch: &Path, options: &[&str]) -> io::Result<()> {
    let mut arguments: Vec<&OsStr> = vec!["apply".as_ref(), "-C2".as_ref()];
    arguments.extend(options.iter().map(OsStr::new));
    arguments.push(patch.as_os_str());
    git(dir, arguments).map(drop)
}

fn git<A: AsRef<OsStr>>(dir: &Path, arguments: impl IntoIterator<Item = A>) -> io::Result<String> {
    let mut command = Command::new("git");
    command.arg("-C").arg(dir).args(arguments).stdin(Stdio::null());
    let output =
        command.output().map_err(|error| io::Error::other(format!("git cannot be started: {error}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(io::Error::other(format!("{command:?}: {said}")))
}
