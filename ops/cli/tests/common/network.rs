//! A network namespace, in which a test can use the default ports without meeting the other programs of the machine.

use super::{BIN, Process, time};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

pub struct PrivateNetwork {
    /// The first process of the namespace, through which others enter it.
    holder: Process,
}

impl PrivateNetwork {
    /// Returns `None`, and reports the test as skipped, if this machine has no such namespaces.
    pub fn create() -> Option<PrivateNetwork> {
        let network = PrivateNetwork::try_create();
        if network.is_none() {
            crate::skip::note("it needs unshare, nsenter, ip and user namespaces");
        }
        network
    }

    fn try_create() -> Option<PrivateNetwork> {
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", "--net", "sh", "-c", "ip link set lo up && echo up && exec cat"]);
        let mut holder = Process(unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().ok()?);
        let mut line = String::new();
        BufReader::new(holder.0.stdout.take()?).read_line(&mut line).ok()?;
        if line != "up\n" {
            return None;
        }
        let network = PrivateNetwork { holder };
        let can_enter = network.program("--version").output().ok()?.status.success();
        can_enter.then_some(network)
    }

    /// The program with these arguments, inside the namespace and without `STRANDLINE_BOOTSTRAP`.
    pub fn program(&self, arguments: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.holder.0.id().to_string()]);
        command.args(["--user", "--net", "--preserve-credentials", BIN]);
        command.args(arguments.split_whitespace());
        command.envs(time::PATIENT.iter().chain(time::STEADY).copied());
        command.env_remove("STRANDLINE_BOOTSTRAP");
        command
    }
}
