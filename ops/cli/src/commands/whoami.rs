//! `strandline whoami`, which is also `strandline user whoami`.

use super::connect;
use crate::cli::Global;
use crate::exit::Failure;
use crate::output::{Output, time_of_ms};
use crate::table::{fact_list, or_dash};
use serde_json::json;
use strandline_client::Admin;

/// Show who you are for the cluster: your name, your roles, and your groups that no role names
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline whoami
    strandline whoami --json | jq -r '.roles[]'")]
pub struct WhoamiArgs {}

pub async fn run(global: &Global, out: Output) -> Result<(), Failure> {
    show(&connect(global).await?.admin(), out).await
}

/// Prints the identity of a client.
pub async fn show(admin: &Admin, out: Output) -> Result<(), Failure> {
    let me = admin.who_am_i().await?;
    let name = me.principal.strip_prefix("User:").unwrap_or(&me.principal);
    let document = json!({
        "user": name, "principal": me.principal, "host": me.host, "expires_at_ms": me.expires_at_ms,
        "login_required": me.login_required, "rules_apply": me.rules_apply, "roles": me.roles,
        "provider_groups": me.provider_groups, "unmatched_groups": me.unmatched_groups,
        "groups_problem": me.groups_problem, "email": me.email,
    });
    let mut facts = vec![("user", name.to_owned())];
    if let Some(email) = &me.email {
        facts.push(("e-mail", email.clone()));
    }
    facts.push(("roles", or_dash(Some(me.roles.join(", ")).filter(|roles| !roles.is_empty()))));
    if !me.unmatched_groups.is_empty() {
        facts.push(("groups without a role", me.unmatched_groups.join(", ")));
    }
    if let Some(problem) = &me.groups_problem {
        facts.push(("problem with groups", problem.clone()));
    }
    facts.extend([
        ("address", if me.host.is_empty() { "-".to_owned() } else { me.host.clone() }),
        ("authentication expires", me.expires_at_ms.map_or_else(|| "never".to_owned(), time_of_ms)),
        ("clients must authenticate", yes_or_no(me.login_required)),
        ("ACLs apply", yes_or_no(me.rules_apply)),
    ]);
    out.show(&document, || fact_list(&facts))
}

fn yes_or_no(is_true: bool) -> String {
    if is_true { "yes" } else { "no" }.to_owned()
}
