//! `strandline migrate users`.

use super::plural;
use super::settings::read_at_most;
use crate::cli::Global;
use crate::commands::connect;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::table::{list, table};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use strandline_client::{ErrorCode, StoredCredential, StoredUser};
use strandline_kafka::users::{self, Credential};

/// Largest dump.
const DUMP_BYTES_MAX: u64 = 1 << 30;

pub(super) async fn run(file: &Path, dry_run: bool, global: &Global, out: Output) -> Result<(), Failure> {
    let users = read(file)?;
    let admin = connect(global).await?.admin();
    let existing: BTreeSet<String> = admin.list_users().await?.into_iter().map(|user| user.name).collect();
    let mut results = Vec::new();
    let mut refusals = Vec::new();
    for user in &users {
        let result = match existing.contains(&user.name) {
            true => "exists",
            false if dry_run => "new",
            false => match admin.import_user(user).await {
                Ok(()) => "added",
                Err(error)
                    if matches!(error.code(), Some(ErrorCode::Rejected | ErrorCode::InvalidRequest)) =>
                {
                    refusals.push(error.to_string());
                    "refused"
                }
                Err(error) => return Err(Failure::from(error).hint("the command can be repeated")),
            },
        };
        let mechanisms: Vec<&str> = user.credentials.iter().map(|stored| stored.mechanism.as_str()).collect();
        results.push((&user.name, mechanisms, result));
    }
    let document = results.iter().map(
        |(user, mechanisms, result)| json!({ "user": user, "mechanisms": mechanisms, "result": result }),
    );
    out.show(&document.collect::<Value>(), || {
        let rows = results.iter().map(|(user, of, result)| [user.to_string(), list(of), result.to_string()]);
        table(["user", "mechanisms", "result"], rows)
    })?;
    match refusals.len() {
        0 => Ok(()),
        count => {
            let message =
                format!("the cluster has refused {}:\n{}", plural(count, "user"), refusals.join("\n"));
            Err(Failure::new(Exit::Warning, message)
                .hint("`strandline user add` adds one with a new password"))
        }
    }
}

fn read(file: &Path) -> Result<Vec<StoredUser>, Failure> {
    let dump = read_at_most(file, DUMP_BYTES_MAX).map_err(|error| Failure::file("read", file, &error))?;
    let wrong = |why: &str| Failure::usage(format_args!("{}: {why}", file.display()));
    let users = users::parse(&String::from_utf8_lossy(&dump)).map_err(|why| wrong(&why))?;
    if users.is_empty() {
        return Err(
            wrong("it has no SCRAM credentials").hint("`strandline migrate users --help` names the formats")
        );
    }
    let stored = |(mechanism, credential): (&str, Credential)| StoredCredential {
        mechanism: mechanism.to_owned(),
        iterations: credential.iterations,
        salt: credential.salt.into(),
        stored_key: credential.stored_key.into(),
        server_key: credential.server_key.into(),
    };
    let users = users.into_iter();
    Ok(users
        .map(|(name, all)| StoredUser { name, credentials: all.into_iter().map(stored).collect() })
        .collect())
}
