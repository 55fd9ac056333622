//! A temporary PostgreSQL server for tests, with its own directory, a free loopback port and an unprivileged
//! user. It ends with the test process, even if that is killed.
#![allow(clippy::disallowed_methods, reason = "tests choose free ports, write files and wait")]

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub struct Postgres {
    server: Child,
    port: u16,
    user: &'static str,
    _directory: tempfile::TempDir,
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

/// Directory of the server's programs: the newest Debian package, or else from `PATH`.
fn programs() -> Option<PathBuf> {
    let mut found: Vec<PathBuf> = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .filter_map(|entry| Some(entry.ok()?.path().join("bin")))
        .chain(std::env::var_os("PATH").iter().flat_map(std::env::split_paths))
        .filter(|bin| bin.join("initdb").exists() && bin.join("postgres").exists())
        .collect();
    found.sort_by_key(|bin| !bin.starts_with("/usr/lib/postgresql"));
    found.into_iter().next()
}

/// The user to run the server as, because it refuses to run as root.
fn unprivileged() -> Option<(u32, u32)> {
    // SAFETY: `geteuid` has no arguments and cannot fail.
    if unsafe { libc::geteuid() } != 0 {
        return None;
    }
    let users = std::fs::read_to_string("/etc/passwd").expect("a list of users");
    ["postgres", "nobody"].iter().find_map(|name| {
        let line = users.lines().find(|line| line.split(':').next() == Some(name))?;
        let mut ids = line.split(':').skip(2).map(|id| id.parse().ok());
        Some((ids.next()??, ids.next()??))
    })
}

impl Postgres {
    /// A new, empty server. `None` where its programs are not installed: the test is skipped then.
    ///
    /// # Panics
    /// If they are missing although the variable `TEST_TOOLS_REQUIRED` is set, as in CI.
    pub fn start() -> Option<Postgres> {
        Postgres::start_with(|_| Vec::new())
    }

    /// Like [`Postgres::start`]. `prepare` may add files to the data directory, and returns settings of the
    /// server.
    pub fn start_with(prepare: impl FnOnce(&Path) -> Vec<String>) -> Option<Postgres> {
        let Some(bin) = programs() else {
            crate::skip::missing(
                "PostgreSQL's programs (Debian: apt-get install postgresql; none has to run)",
            );
            return None;
        };
        let as_user = unprivileged();
        let directory = tempfile::Builder::new().prefix("strandline-pg").tempdir().unwrap();
        let user = "strandline";
        if let Some((uid, gid)) = as_user {
            std::os::unix::fs::chown(directory.path(), Some(uid), Some(gid)).unwrap();
        }
        let data = directory.path().join("data");
        let command = |program: &str| {
            let mut command = Command::new(bin.join(program));
            command.current_dir(directory.path()).stdin(Stdio::null()).stdout(Stdio::null());
            if let Some((uid, gid)) = as_user {
                command.uid(uid).gid(gid);
            }
            command
        };
        let made = command("initdb")
            .args(["--no-sync", "--auth=trust", "--encoding=UTF8", "--locale=C", "--username", user, "-D"])
            .arg(&data)
            .output()
            .unwrap();
        assert!(made.status.success(), "initdb: {}", String::from_utf8_lossy(&made.stderr));
        let settings = prepare(&data);
        if let Some((uid, gid)) = as_user {
            for file in std::fs::read_dir(&data).unwrap() {
                std::os::unix::fs::chown(file.unwrap().path(), Some(uid), Some(gid)).unwrap();
            }
        }
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let mut server = command("postgres");
        server
            .args(["-h", "127.0.0.1", "-c", "unix_socket_directories=", "-c", "fsync=off", "-p"])
            .arg(port.to_string())
            .arg("-D")
            .arg(&data)
            .args(settings.iter().flat_map(|setting| ["-c", setting]))
            .stderr(std::fs::File::create(directory.path().join("log")).unwrap());
        // SAFETY: only one system call is made between fork and exec. It makes the server end when the test
        // is killed.
        #[cfg(target_os = "linux")]
        unsafe {
            server.pre_exec(|| match libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGTERM) {
                0 => Ok(()),
                _ => Err(std::io::Error::last_os_error()),
            });
        }
        let server = server.spawn().unwrap();
        let mut postgres = Postgres { server, port, user, _directory: directory };
        postgres.wait();
        Some(postgres)
    }

    fn wait(&mut self) {
        let until = Instant::now() + Duration::from_secs(120);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let url = self.url("postgres");
        let log = self._directory.path().join("log");
        while runtime.block_on(tokio_postgres::connect(&url, tokio_postgres::NoTls)).is_err() {
            let log = || std::fs::read_to_string::<&Path>(log.as_ref()).unwrap_or_default();
            if let Ok(Some(status)) = self.server.try_wait() {
                panic!("the server ended with {status}: {}", log());
            }
            assert!(Instant::now() < until, "the server did not answer in time: {}", log());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub fn url(&self, database: &str) -> String {
        format!("postgres://{}@127.0.0.1:{}/{database}", self.user, self.port)
    }

    /// Runs statements in the default database.
    pub async fn run(&self, statements: &str) {
        self.run_in("postgres", statements).await;
    }

    /// Runs statements in a database.
    pub async fn run_in(&self, database: &str, statements: &str) {
        let (client, connection) =
            tokio_postgres::connect(&self.url(database), tokio_postgres::NoTls).await.unwrap();
        let connection = tokio::spawn(connection);
        client.batch_execute(statements).await.unwrap();
        drop(client);
        connection.await.unwrap().unwrap();
    }

    /// The URL of a new, empty database.
    pub async fn database(&self, name: &str) -> String {
        self.run(&format!("CREATE DATABASE \"{name}\"")).await;
        self.url(name)
    }
}
