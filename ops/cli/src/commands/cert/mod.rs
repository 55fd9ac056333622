//! `strandline cert`: certificates for a cluster and its users.

pub mod authority;
pub mod inspect;

use crate::exit::Failure;
use crate::output::{Output, time_of_ms};
use crate::table::{list, table};
use authority::{Authority, Request};
use inspect::CertificateInfo;
use serde_json::json;
use std::path::{Path, PathBuf};

const DAY_MS: i64 = 86_400_000;
const DEFAULT_DAYS: u32 = 365;

/// Create, renew and show certificates for nodes and users
///
/// Your own authority issues them; it is two files in --dir. Every node and client gets `ca.pem`, and its own
/// certificate and key. Keep `ca.key` away from the nodes: who has it can be any node and any user. A company's
/// authority can issue the certificates as well; the manual's page operate/security says what they must contain.
#[derive(Debug, clap::Subcommand)]
pub enum CertCommand {
    /// Create a CA that issues certificates
    #[command(after_help = "\
Examples:
    strandline cert authority
    strandline cert authority --dir /root/strandline-ca --name 'Strandline production'")]
    Authority {
        /// Name of the CA, which its certificates mention
        #[arg(long, default_value = "Strandline", value_name = "NAME")]
        name: String,
        /// Days for which it is valid
        #[arg(long, default_value_t = 3650, value_name = "DAYS", value_parser = clap::value_parser!(u32).range(1..=36500))]
        days: u32,
        #[command(flatten)]
        dir: DirArgs,
    },
    /// Issue the certificate of a node
    #[command(after_help = "\
Examples:
    strandline cert node node-1.example
    strandline cert node node-1.example kafka.example 10.0.0.1

The first name is also the name of the files. The names by which programs on the node's own machine reach it are
added, and the one by which nodes recognise each other.")]
    Node {
        /// All names and addresses by which clients reach the node
        #[arg(required = true, value_name = "HOST")]
        names: Vec<String>,
        #[command(flatten)]
        life: ValidityArgs,
    },
    /// Issue the certificate of a server that is not a node, such as a gateway
    #[command(after_help = "Example:\n    strandline cert server gateway.example")]
    Server {
        /// All names and addresses by which clients reach the server
        #[arg(required = true, value_name = "HOST")]
        names: Vec<String>,
        #[command(flatten)]
        life: ValidityArgs,
    },
    /// Issue the certificate with which a user authenticates
    #[command(after_help = r"Examples:
    strandline cert client admin
    strandline cert client billing --days 30

For the cluster, its owner is `User:CN=admin`, or `User:admin` if the nodes have this key:
    ssl.principal.mapping.rules = 'RULE:^CN=((?:[^,+\\]|\\.)+).*$/$1/'")]
    Client {
        /// Name of the user
        #[arg(value_name = "USER")]
        name: String,
        #[command(flatten)]
        life: ValidityArgs,
    },
    /// Replace certificates by new ones with the same names
    #[command(after_help = "\
Examples:
    strandline cert renew                            all in --dir that expire within 30 days
    strandline cert renew certs/node-1.example.pem
    strandline cert renew certs/ca.pem               the CA; what it has issued stays valid

Certificates of other CAs are refused. A node uses the new files some seconds after they are in place. It does
not stop, and neither do connections.")]
    Renew {
        /// Certificates to renew
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Without FILE: renew those that expire within so many days
        #[arg(long, default_value_t = 30, value_name = "DAYS")]
        within: u32,
        #[command(flatten)]
        life: ValidityArgs,
    },
    /// Show what is in certificate files, and when it expires
    #[command(after_help = "\
Examples:
    strandline cert show certs/*.pem
    strandline cert show /etc/strandline/node.pem --json | jq .[0].days_left")]
    Show {
        /// PEM files
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
}

/// The directory of the authority.
#[derive(Debug, clap::Args)]
pub struct DirArgs {
    /// Directory of the CA and its certificates
    #[arg(long, default_value = "./certs", value_name = "DIR")]
    pub dir: PathBuf,
}

#[derive(Debug, clap::Args)]
pub struct ValidityArgs {
    /// Days for which the certificate is valid; 365 by default, and for a renewed CA as many as before
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u32).range(1..=36500))]
    pub days: Option<u32>,
    #[command(flatten)]
    pub dir: DirArgs,
}

impl ValidityArgs {
    fn days(&self) -> u32 {
        self.days.unwrap_or(DEFAULT_DAYS)
    }
}

pub fn run(command: CertCommand, out: Output) -> Result<(), Failure> {
    match command {
        CertCommand::Authority { name, days, dir: DirArgs { dir } } => {
            Authority::create(&dir, &name, days)?;
            report(&[dir.join("ca.pem")], out)
        }
        CertCommand::Node { names, life } => issue(&Request::node(&names, life.days()), &life, out),
        CertCommand::Server { names, life } => issue(&Request::server(&names, life.days()), &life, out),
        CertCommand::Client { name, life } => issue(&Request::client(&name, life.days()), &life, out),
        CertCommand::Renew { files, within, life } => renew(files, within, &life, out),
        CertCommand::Show { files } => show(&files, out),
    }
}

fn issue(request: &Request, life: &ValidityArgs, out: Output) -> Result<(), Failure> {
    let path = Authority::open(&life.dir.dir)?.issue(request, false)?;
    report(&[path], out)
}

fn renew(files: Vec<PathBuf>, within: u32, life: &ValidityArgs, out: Output) -> Result<(), Failure> {
    let authority = Authority::open(&life.dir.dir)?;
    // All are checked before the first one is replaced.
    files.iter().try_for_each(|path| authority.read_issued(path).map(drop))?;
    let files = match files.is_empty() {
        false => files,
        true => {
            let issued = authority.issued()?.into_iter();
            let due = issued.filter(|(_, certificate)| days_left(certificate) <= i64::from(within));
            due.map(|(path, _)| path).collect()
        }
    };
    if files.is_empty() {
        out.remark(&format!("no certificate in {} expires within {within} days", life.dir.dir.display()));
    }
    let renewed: Vec<PathBuf> =
        files.iter().map(|path| authority.renew(path, life.days)).collect::<Result<_, _>>()?;
    report(&renewed, out)
}

fn days_left(certificate: &CertificateInfo) -> i64 {
    (certificate.valid_until_ms - jiff::Timestamp::now().as_millisecond()).div_euclid(DAY_MS)
}

/// Says which files were written.
fn report(written: &[PathBuf], out: Output) -> Result<(), Failure> {
    let mut documents = Vec::new();
    for path in written {
        let certificate = inspect::read(path)?.swap_remove(0);
        documents.push((path, certificate));
    }
    let json: Vec<_> = documents.iter().map(|(path, certificate)| document(path, certificate)).collect();
    out.show(&json, || {
        let line = |(path, certificate): &(&PathBuf, CertificateInfo)| {
            let key = path.with_extension("key");
            let until = time_of_ms(certificate.valid_until_ms);
            format!(
                "{} and {}: {}, valid until {until}\n",
                path.display(),
                key.display(),
                certificate.subject
            )
        };
        documents.iter().map(line).collect()
    })
}

fn document(path: &Path, certificate: &CertificateInfo) -> serde_json::Value {
    json!({
        "file": path, "subject": certificate.subject, "issuer": certificate.issuer, "names": certificate.names,
        "purposes": certificate.purposes.iter().map(|purpose| purpose.name()).collect::<Vec<_>>(),
        "valid_from_ms": certificate.valid_from_ms, "valid_until_ms": certificate.valid_until_ms,
        "days_left": days_left(certificate),
    })
}

fn show(files: &[PathBuf], out: Output) -> Result<(), Failure> {
    let mut found = Vec::new();
    for path in files {
        found.extend(inspect::read(path)?.into_iter().map(|certificate| (path, certificate)));
    }
    let documents: Vec<_> = found.iter().map(|(path, certificate)| document(path, certificate)).collect();
    out.show(&documents, || {
        let rows = found.iter().map(|(path, certificate)| {
            [
                path.display().to_string(),
                certificate.subject.clone(),
                list(certificate.purposes.iter().map(|purpose| purpose.name())),
                time_of_ms(certificate.valid_until_ms),
                days_left(certificate).to_string(),
                certificate.issuer.clone(),
                list(&certificate.names),
            ]
        });
        table(["file", "subject", "for", "valid until", "days left", "issuer", "names"], rows)
    })
}
