//! `strandline user`.

use super::watch::count;
use super::{connect, role, whoami};
use crate::cli::Global;
use crate::client_settings::prompt;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::table::{list, table};
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use strandline_client::shell;
use strandline_client::{AclFilter, Admin, SubjectRuleFilter};

/// Characters of generated passwords: letters and digits that are hard to confuse, and need no quotes
/// in any format of client settings.
const ALPHABET: &[u8] = b"abcdefghijkmnpqrstuvwxyzABCDEFGHJKLMNPQRSTUVWXYZ23456789";
/// Length of generated passwords: 139 bits.
const GENERATED: usize = 24;

/// Manage the users that may log in with a password
///
/// The same user logs in through every listener: Kafka clients with SASL, the SDK and this program over gRPC,
/// browsers and scripts over HTTP. Users that log in with a certificate or a token need no entry here.
#[derive(Debug, clap::Subcommand)]
pub enum UserCommand {
    /// List all users with a password
    #[command(after_help = "Example:\n    strandline user list --json | jq -r '.[].name'")]
    List,
    /// Add a user; asks for the password
    #[command(after_help = "\
Examples:
    strandline user add alice
    strandline user add billing --generate > billing.password
    pass show billing | strandline user add billing

A new user may do nothing until `strandline acl add` allows it, if the cluster uses ACLs.")]
    Add {
        /// Name of the new user
        name: String,
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// Change the password of a user; programs with the old one lose their connections
    #[command(after_help = "\
Examples:
    strandline user password alice
    strandline user password billing --new-password-file /run/secrets/billing")]
    Password {
        /// Name of the user
        name: String,
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// Remove a user, its membership in roles, and the ACLs that allow it something; its connections end
    ///
    /// ACLs that deny stay: a certificate or token of the same name may still be valid. With
    /// allow.everyone.if.no.acl.found, so do the last ACLs of a resource.
    #[command(after_help = "\
Examples:
    strandline user remove alice
    strandline user remove alice --keep-rules")]
    Remove {
        /// Name of the user
        name: String,
        /// Keep all ACLs for this user, and its membership in roles
        #[arg(long)]
        keep_rules: bool,
    },
    /// End all sessions that a user has begun with single sign-on, on every node
    ///
    /// The person can log in again as long as the identity provider and a role admit them. Passwords, certificates
    /// and the provider's own tokens keep working.
    #[command(after_help = "Example:\n    strandline user logout alice@corp.example")]
    Logout {
        /// Name of the user
        name: String,
    },
    /// Show who you are for the cluster
    #[command(after_help = "\
Examples:
    strandline user whoami
    strandline user whoami --client-config ./strandline-data/client/env")]
    Whoami,
}

/// Source of a new password. Standard input or a prompt by default.
#[derive(Debug, clap::Args)]
pub struct PasswordArgs {
    /// File with the new password; asked for, or read from standard input, if not given
    #[arg(long, value_name = "FILE")]
    pub new_password_file: Option<PathBuf>,
    /// Choose a random password and print it; a file or a pipe gets only the password
    #[arg(long, conflicts_with = "new_password_file")]
    pub generate: bool,
}

impl PasswordArgs {
    fn read(&self, user: &str) -> Result<String, Failure> {
        if self.generate {
            return Ok(generate_password());
        }
        let Some(path) = &self.new_password_file else { return prompt::new_password(user) };
        read_file(path)
    }

    /// The password, if nobody else knows it.
    fn shown<'a>(&self, password: &'a str) -> Option<&'a str> {
        self.generate.then_some(password)
    }
}

fn read_file(path: &Path) -> Result<String, Failure> {
    let text = std::fs::read_to_string(path).map_err(|error| {
        Failure::usage(format_args!("cannot read the new password in {}: {error}", path.display()))
    })?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(Failure::usage(format_args!("{} is empty; nothing was changed", path.display()))),
        password => Ok(password.to_owned()),
    }
}

pub fn generate_password() -> String {
    use rand::RngExt;
    let mut rng = rand::rng();
    (0..GENERATED).map(|_| char::from(ALPHABET[rng.random_range(0..ALPHABET.len())])).collect()
}

pub async fn run(command: UserCommand, global: &Global, out: Output) -> Result<(), Failure> {
    let admin = connect(global).await?.admin();
    match command {
        UserCommand::List => {
            let users = admin.list_users().await?;
            let documents: Vec<Value> = users
                .iter()
                .map(|user| json!({ "name": user.name, "mechanisms": user.mechanisms, "iterations": user.iterations }))
                .collect();
            out.show(&documents, || {
                table(["user", "mechanisms"], users.iter().map(|u| [u.name.clone(), list(&u.mechanisms)]))
            })
        }
        UserCommand::Add { name, password: source } => {
            let password = source.read(&name)?;
            admin.add_user(&name, &password).await?;
            let shown = source.shown(&password);
            // The user exists, and a generated password must be printed whatever else fails.
            let roles = role::naming_user(&admin, &name).await.ok();
            let document = json!({ "name": name, "added": true, "password": shown, "roles": roles });
            show_change(&document, &format!("added user {name}"), shown, out)?;
            if let Some(roles) = roles.filter(|roles| !roles.is_empty()) {
                out.remark(&format!(
                    "note: {name} has the rights of the roles that name it: {}",
                    list(&roles)
                ));
            } else if lacks_rules(&admin, &name).await {
                out.remark(&format!(
                    "{name} has no ACLs of its own yet; allow something with `strandline acl add {} --topic 'orders.*' \
                     --allow read,write`",
                    shell::option("--user", &name)
                ));
            }
            Ok(())
        }
        UserCommand::Password { name, password: source } => {
            let password = source.read(&name)?;
            admin.set_password(&name, &password).await?;
            let shown = source.shown(&password);
            let document = json!({ "name": name, "changed": true, "password": shown });
            show_change(&document, &format!("changed the password of user {name}"), shown, out)
        }
        UserCommand::Remove { name, keep_rules } => {
            // Only the report depends on this.
            let before = role::naming_user(&admin, &name).await.unwrap_or_default();
            let rules = admin.remove_user(&name, keep_rules).await?;
            let roles = role::FormerRoles::read(&admin, &name, before, keep_rules).await;
            let document = json!({
                "name": name, "removed": true, "rules_removed": rules, "removed_from_roles": roles.left,
                "remaining_roles": roles.remaining,
            });
            out.show(&document, || match rules {
                0 => format!("removed user {name}"),
                1 => format!("removed user {name} and 1 ACL"),
                _ => format!("removed user {name} and {rules} ACLs"),
            })?;
            roles.remark(&name, out);
            let left = AclFilter { principal: Some(format!("User:{name}")), ..AclFilter::default() };
            let left = if keep_rules { Vec::new() } else { admin.list_acls(&left).await.unwrap_or_default() };
            let allowing = left.iter().filter(|rule| rule.allow).count();
            if allowing > 0 {
                out.remark(&format!(
                    "ACLs that still allow {name} something: {allowing}; they are the last ones of their resources, \
                     which would be open to everybody without them (allow.everyone.if.no.acl.found)"
                ));
            }
            let denying = left.len() - allowing;
            if denying > 0 {
                out.remark(&format!(
                    "ACLs that still deny {name} something: {denying}; they apply to certificates and tokens of this name. \
                     `strandline acl remove {}` removes them",
                    shell::option("--user", &name)
                ));
            }
            Ok(())
        }
        UserCommand::Logout { name } => {
            let name = name.strip_prefix("User:").unwrap_or(&name);
            let ended = admin.end_logins_of(name).await?;
            out.show(&json!({ "name": name, "sessions_ended": ended }), || match ended {
                0 => format!("user {name} has no session; nothing was ended"),
                _ => format!("ended {} of user {name}", count(ended as usize, "session")),
            })
        }
        UserCommand::Whoami => whoami::show(&admin, out).await,
    }
}

/// Prints the result of a change. A file or a pipe gets only a `generated` password, as `--password-file` expects it.
fn show_change(document: &Value, done: &str, generated: Option<&str>, out: Output) -> Result<(), Failure> {
    let text = match generated {
        None => done.to_owned(),
        Some(password) if std::io::stdout().is_terminal() => format!("{done}; the password is {password}"),
        Some(password) => {
            out.remark(done);
            password.to_owned()
        }
    };
    out.show(document, || text)
}

/// Whether ACLs apply and none names the user. Only the nodes know what it may do without any.
async fn lacks_rules(admin: &Admin, name: &str) -> bool {
    let mut general = AclFilter::default();
    let mut subjects = SubjectRuleFilter::default();
    general.principal = Some(format!("User:{name}"));
    subjects.principal.clone_from(&general.principal);
    admin.who_am_i().await.is_ok_and(|me| me.rules_apply)
        && admin.list_acls(&general).await.is_ok_and(|rules| rules.is_empty())
        && admin.list_subject_acls(&subjects).await.is_ok_and(|rules| rules.is_empty())
}

/// The exit code for a filter or name that matches nothing.
pub(super) fn nothing_found(message: String) -> Failure {
    Failure::new(Exit::NotFound, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_passwords_differ_and_need_no_quotes() {
        let [first, second] = [generate_password(), generate_password()];
        assert_ne!(first, second);
        assert!(first.len() == GENERATED && first.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    }
}
