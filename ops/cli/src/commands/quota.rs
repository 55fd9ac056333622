//! `strandline quota`.

use super::{connect, role};
use crate::cli::{Global, parse_size};
use crate::exit::{Exit, Failure};
use crate::output::{Output, human_bytes};
use crate::table::{or_dash, table};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use strandline_client::{Admin, Quota, QuotaName};

/// The user of clients that have not authenticated.
const ANONYMOUS: &str = "ANONYMOUS";

/// Limit the bytes per second that a user or a client may write and read
///
/// Each node enforces a quota separately, for Kafka clients, the SDK and HTTP together. These are the quotas that
/// kafka-configs.sh shows.
///
/// Here --user names the user of the quota. To authenticate, use --login, --client-config or STRANDLINE_USER.
#[derive(Debug, clap::Subcommand)]
pub enum QuotaCommand {
    /// List quotas: all, or those that may apply to a user or a client id
    #[command(after_help = "Examples:\n    strandline quota list\n    strandline quota list --user billing")]
    List {
        #[command(flatten)]
        owner: OwnerArgs,
    },
    /// Set the rates of a user, a client id, or both; a rate that is not given stays as it is
    #[command(
        group = clap::ArgGroup::new("rate")
            .args(["producer_byte_rate", "consumer_byte_rate"]).required(true).multiple(true),
        after_help = "\
Examples:
    strandline quota set --user billing --producer-byte-rate 1MB --consumer-byte-rate 5MB
    strandline quota set --default-user --producer-byte-rate 10MB
    strandline quota set --client-id importer --producer-byte-rate 512KiB"
    )]
    Set {
        #[command(flatten)]
        owner: OwnerArgs,
        /// Bytes per second that may be written at each node, such as 1MB
        #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
        producer_byte_rate: Option<u64>,
        /// Bytes per second that may be read at each node
        #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
        consumer_byte_rate: Option<u64>,
    },
    /// Remove a quota, or one of its rates
    #[command(after_help = "\
Examples:
    strandline quota remove --user billing
    strandline quota remove --default-user --producer-byte-rate

Exits with 3 if there is nothing to remove.")]
    Remove {
        #[command(flatten)]
        owner: OwnerArgs,
        /// Remove only the limit for writes
        #[arg(long)]
        producer_byte_rate: bool,
        /// Remove only the limit for reads
        #[arg(long)]
        consumer_byte_rate: bool,
    },
}

/// The owner of a quota, and the login of this command.
#[derive(Debug, clap::Args)]
pub struct OwnerArgs {
    // The same id as the global option, which it replaces here.
    /// User of the quota
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Each user without a quota of its own
    #[arg(long, conflicts_with = "user")]
    default_user: bool,
    /// Client id of the quota, as in a Kafka client's client.id
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Each client id without a quota of its own
    #[arg(long, conflicts_with = "client_id")]
    default_client_id: bool,
    /// User to authenticate as, which is --user for other commands
    #[arg(long, value_name = "NAME")]
    login: Option<String>,
}

pub async fn run(command: QuotaCommand, global: &Global, out: Output) -> Result<(), Failure> {
    if has_user_before_command() {
        return Err(Failure::usage("--user in front of `quota` is ambiguous").hint(
            "after the command, --user names the user of the quota, and --login the user to authenticate as",
        ));
    }
    let (QuotaCommand::List { owner } | QuotaCommand::Set { owner, .. } | QuotaCommand::Remove { owner, .. }) =
        &command;
    let mut quota = Quota {
        user: quota_name(owner.user.clone(), owner.default_user),
        client_id: quota_name(owner.client_id.clone(), owner.default_client_id),
        limits: BTreeMap::new(),
    };
    let has_owner = quota.user.is_some() || quota.client_id.is_some();
    if !has_owner && !matches!(command, QuotaCommand::List { .. }) {
        return Err(Failure::usage("give --user, --default-user, --client-id or --default-client-id"));
    }
    let mut global = global.clone();
    // The global option has the value of the quota's user.
    global.login.user.clone_from(&owner.login);
    let admin = connect(&global).await?.admin();
    match command {
        QuotaCommand::List { .. } => list(&quota, &admin, out).await,
        QuotaCommand::Set { producer_byte_rate, consumer_byte_rate, .. } => {
            if let Some(rate) = producer_byte_rate {
                quota.limits.insert(Quota::PRODUCER_BYTE_RATE.to_owned(), rate);
            }
            if let Some(rate) = consumer_byte_rate {
                quota.limits.insert(Quota::CONSUMER_BYTE_RATE.to_owned(), rate);
            }
            set(&quota, &admin, out).await
        }
        QuotaCommand::Remove { producer_byte_rate, consumer_byte_rate, .. } => {
            let keys: &[&str] = match (producer_byte_rate, consumer_byte_rate) {
                (true, false) => &[Quota::PRODUCER_BYTE_RATE],
                (false, true) => &[Quota::CONSUMER_BYTE_RATE],
                _ => &[Quota::PRODUCER_BYTE_RATE, Quota::CONSUMER_BYTE_RATE],
            };
            remove(&quota, keys, &admin, out).await
        }
    }
}

/// clap would take the `--user` of `strandline --user admin quota set` for the user of the quota.
fn has_user_before_command() -> bool {
    let mut before = std::env::args_os().take_while(|word| word != "quota");
    before.any(|word| word.to_string_lossy().split('=').next() == Some("--user"))
}

async fn list(wanted: &Quota, admin: &Admin, out: Output) -> Result<(), Failure> {
    let mut quotas = admin.quotas().await?;
    quotas.retain(|quota| may_apply(quota.user.as_ref(), wanted.user.as_ref()));
    quotas.retain(|quota| may_apply(quota.client_id.as_ref(), wanted.client_id.as_ref()));
    let documents: Vec<Value> = quotas.iter().map(document).collect();
    out.show(&documents, || table(["user", "client id", "write", "read"], quotas.iter().map(row)))
}

fn may_apply(name: Option<&QuotaName>, wanted: Option<&QuotaName>) -> bool {
    wanted.is_none() || name == wanted || exact_name(name).is_none()
}

async fn set(quota: &Quota, admin: &Admin, out: Output) -> Result<(), Failure> {
    quota.check_names()?;
    admin.set_quota(quota).await?;
    show(&stored(quota, admin).await?, out)?;
    if let Some(user) = exact_name(quota.user.as_ref())
        && user != ANONYMOUS
    {
        remark_if_without_effect(user, admin, out).await;
    }
    Ok(())
}

/// Only notes depend on these calls, so their failures are ignored.
async fn remark_if_without_effect(user: &str, admin: &Admin, out: Output) {
    if role::named_by(user).is_some() {
        out.remark(&format!("note: roles have no quotas; this one limits only a user who is named {user}"));
    } else if admin.who_am_i().await.is_ok_and(|me| !me.login_required) {
        out.remark(&format!(
            "note: clients need not authenticate, and are then the user {ANONYMOUS}; limit them with --client-id or \
             --default-user"
        ));
    } else if admin.list_users().await.is_ok_and(|users| users.iter().all(|known| known.name != user)) {
        out.remark(&format!(
            "note: no user {user} has a password; the quota is for a certificate or token of this name"
        ));
    }
}

async fn remove(owner: &Quota, keys: &[&str], admin: &Admin, out: Output) -> Result<(), Failure> {
    let mut quota = stored(owner, admin).await?;
    if !keys.iter().any(|key| quota.limits.contains_key(*key)) {
        let message = format!("there is no {} for {}", keys.join(" or "), owner.owner());
        return Err(Failure::new(Exit::NotFound, message).hint("`strandline quota list` shows all quotas"));
    }
    quota.limits.retain(|key, _| !keys.contains(&key.as_str()));
    admin.replace_quota(&quota).await?;
    show(&stored(owner, admin).await?, out)
}

/// Returns the cluster's quota of the same owner, which has no limits if there is none.
async fn stored(owner: &Quota, admin: &Admin) -> Result<Quota, Failure> {
    let found = admin.quotas().await?.into_iter().find(|quota| quota.has_same_owner(owner));
    Ok(found.unwrap_or_else(|| Quota { limits: BTreeMap::new(), ..owner.clone() }))
}

/// Prints a quota after a change.
fn show(quota: &Quota, out: Output) -> Result<(), Failure> {
    let owner = quota.owner();
    let text = match (rate(quota, Quota::PRODUCER_BYTE_RATE), rate(quota, Quota::CONSUMER_BYTE_RATE)) {
        (Some(write), Some(read)) => format!("{owner} may write {write} and read {read} at each node"),
        (Some(write), None) => format!("{owner} may write {write} at each node"),
        (None, Some(read)) => format!("{owner} may read {read} at each node"),
        (None, None) => format!("removed the quota for {owner}"),
    };
    out.show(&document(quota), || text)
}

fn document(quota: &Quota) -> Value {
    json!({
        "user": exact_name(quota.user.as_ref()),
        "default_user": quota.user == Some(QuotaName::Default),
        "client_id": exact_name(quota.client_id.as_ref()),
        "default_client_id": quota.client_id == Some(QuotaName::Default),
        "producer_byte_rate": quota.limits.get(Quota::PRODUCER_BYTE_RATE),
        "consumer_byte_rate": quota.limits.get(Quota::CONSUMER_BYTE_RATE),
    })
}

fn row(quota: &Quota) -> [String; 4] {
    [
        name_cell(quota.user.as_ref()),
        name_cell(quota.client_id.as_ref()),
        or_dash(rate(quota, Quota::PRODUCER_BYTE_RATE)),
        or_dash(rate(quota, Quota::CONSUMER_BYTE_RATE)),
    ]
}

fn name_cell(name: Option<&QuotaName>) -> String {
    if name == Some(&QuotaName::Default) { "<default>".to_owned() } else { or_dash(exact_name(name)) }
}

fn rate(quota: &Quota, key: &str) -> Option<String> {
    quota.limits.get(key).map(|bytes| format!("{}/s", human_bytes(*bytes as f64)))
}

fn quota_name(name: Option<String>, is_default: bool) -> Option<QuotaName> {
    if is_default { Some(QuotaName::Default) } else { name.map(QuotaName::Named) }
}

fn exact_name(name: Option<&QuotaName>) -> Option<&str> {
    match name? {
        QuotaName::Named(name) => Some(name),
        QuotaName::Default => None,
    }
}

/// Parses bytes per second: `500000`, `1MB` or `1.5 MiB/s`.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let size = text.trim().trim_end_matches("/s");
    // `100.000` may mean a hundred thousand.
    if size.contains('.') && size.parse::<f64>().is_ok() {
        return Err("write a whole number of bytes, or add a unit such as MB".to_owned());
    }
    if ["Kb", "Mb", "Gb"].into_iter().any(|unit| size.ends_with(unit)) {
        return Err("this unit means bits; give the rate in bytes, with kB, MB or GB".to_owned());
    }
    match parse_size(size)? {
        0 => Err("a rate is at least 1 byte per second; `strandline quota remove` ends a limit".to_owned()),
        rate => Ok(rate),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_read_as_it_is_printed_and_an_ambiguous_one_is_refused() {
        for text in ["1500000", "1.5MB", "1.50 MB/s"] {
            assert_eq!(parse_rate(text), Ok(1_500_000), "{text}");
        }
        for text in ["0", "-1", "100.000", "1,5MB", "10Mb/s", "10Mbit", "1MB/min", ""] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }
}
