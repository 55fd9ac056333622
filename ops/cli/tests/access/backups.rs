//! A backup that could not read something says that it is incomplete.

use super::{LIMIT, SecuredNode};
use std::io::{self, Read};
use std::path::Path;
use strandline_backup::{Directory, Failure, MemoryDirectory, NewFile, Options};

const PASSWORD: &str = "a-long-password";

/// Starts a cluster whose user `saver` may read everything except groups.
fn start() -> SecuredNode {
    let cluster = SecuredNode::start();
    cluster.add_user("saver", PASSWORD);
    cluster.admin(&[
        "acl",
        "add",
        "--user",
        "saver",
        "--cluster",
        "--topic",
        "*",
        "--subject",
        "*",
        "--allow",
        "all",
    ]);
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_without_the_settings_of_a_hidden_group_is_incomplete() {
    let cluster = start();
    let path = |name: &str| cluster.directory.path().join(name).display().to_string();
    cluster.ok_as("saver", PASSWORD, &["cluster", "backup", &path("whole")]);

    let admin = cluster.client("admin", super::ADMIN_PASSWORD).build().unwrap().admin();
    let settings = [("share.ordering".to_owned(), "key".to_owned())];
    admin.alter_group_configs("hidden", settings.into(), Vec::new()).await.unwrap();
    cluster.refuses("saver", PASSWORD, &["cluster", "backup", &path("part")], 8, &["settings of each group"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_whose_login_ends_before_the_acls_is_incomplete() {
    let cluster = start();
    let client = cluster.client("saver", PASSWORD).build().unwrap();
    let directory = RemovingDirectory { files: MemoryDirectory::default(), cluster: &cluster };
    let report =
        strandline_backup::create(&client, &directory, &Options::default(), LIMIT, &|_| {}).await.unwrap();
    assert!(report.lacking.contains("access rules"), "{report:?}");
}

/// A directory that removes the backup's user when the passwords are written, which is just before the ACLs are read.
struct RemovingDirectory<'a> {
    files: MemoryDirectory,
    cluster: &'a SecuredNode,
}

impl Directory for RemovingDirectory<'_> {
    fn write_secret(&self, name: &str, content: &[u8]) -> io::Result<bool> {
        self.cluster.admin(&["user", "remove", "saver"]);
        self.files.write_secret(name, content)
    }

    fn path(&self) -> &Path {
        self.files.path()
    }

    fn prepare(&self) -> Result<bool, Failure> {
        self.files.prepare()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.files.list()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>> {
        self.files.create(name)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read>> {
        self.files.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.files.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files.remove(name)
    }

    fn sync(&self, name: &str) -> io::Result<()> {
        self.files.sync(name)
    }
}
