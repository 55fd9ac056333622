//! `strandline role`.

use super::connect;
use super::user::nothing_found;
use super::watch::count;
use crate::cli::Global;
use crate::exit::Failure;
use crate::output::Output;
use crate::table::{facts, list, printable, table};
use serde_json::{Value, json};
use strandline_client::{AccessFilter, Admin, Error, Role, shell};
use strandline_metadata::roles::ROLE_PREFIX;
use strandline_operations::AccessRule as Row;

/// The reason why an ACL cannot deny something to a role.
pub const ONLY_ALLOWS: &str = "an ACL cannot deny something to a role: a person whose groups the identity provider \
                               leaves out would escape it";

/// Manage roles: named sets of users and of an identity provider's groups
///
/// `strandline acl add --role NAME` allows something to all members of a role. A change reaches open connections.
///
/// For add and remove, --user names a member. To authenticate, use --login, --client-config or STRANDLINE_USER.
#[derive(Debug, clap::Subcommand)]
pub enum RoleCommand {
    /// List all roles with their members
    #[command(after_help = "Example:\n    strandline role list --json | jq -r '.[].name'")]
    List,
    /// Show the members and the ACLs of a role
    #[command(after_help = "Example:\n    strandline role describe payments")]
    Describe {
        /// Name of the role
        name: String,
    },
    /// Create a role, or add members to it
    #[command(after_help = "\
Examples:
    strandline role add payments --provider-group /eng/payments --user billing
    strandline role add payments --user alice@corp.example")]
    Add(MemberArgs),
    /// Remove members from a role; without any, remove the role and its ACLs
    ///
    /// With allow.everyone.if.no.acl.found, the last ACLs of a resource stay.
    #[command(after_help = "\
Examples:
    strandline role remove payments --user billing
    strandline role remove payments")]
    Remove(MemberArgs),
}

/// A role with some members, and the login of this command.
#[derive(Debug, clap::Args)]
pub struct MemberArgs {
    /// Name of the role
    name: String,
    // The same id as the global option, which it replaces here.
    /// User, however it authenticates; may be repeated
    #[arg(long, value_name = "NAME")]
    user: Vec<String>,
    /// Group of the identity provider, exactly as its tokens name it; may be repeated
    #[arg(long = "provider-group", value_name = "GROUP")]
    provider_groups: Vec<String>,
    /// User to authenticate as, which is --user for other commands
    #[arg(long, value_name = "NAME")]
    login: Option<String>,
}

impl MemberArgs {
    fn role(&self) -> Result<Role, Failure> {
        let mut role = Role::new(bare_name(&self.name));
        for user in &self.user {
            if named_by(user).is_some() {
                return Err(Failure::usage(format_args!("--user takes a user, but {user} is a role"))
                    .hint("a role has users and provider groups as members, and no other roles"));
            }
            role.users.insert(user.strip_prefix("User:").unwrap_or(user).to_owned());
        }
        role.provider_groups.extend(self.provider_groups.iter().cloned());
        Ok(role)
    }

    async fn connect(&self, global: &Global) -> Result<Admin, Failure> {
        let mut global = global.clone();
        // The global option has the name of a member.
        global.login.user.clone_from(&self.login);
        Ok(connect(&global).await?.admin())
    }
}

pub async fn run(command: RoleCommand, global: &Global, out: Output) -> Result<(), Failure> {
    match command {
        RoleCommand::List => {
            let roles = connect(global).await?.admin().list_roles().await?;
            let documents: Vec<Value> = roles.iter().map(document).collect();
            let rows =
                roles.iter().map(|role| [role.name.clone(), list(&role.users), list(&role.provider_groups)]);
            out.show(&documents, || table(["role", "users", "provider groups"], rows))
        }
        RoleCommand::Describe { name } => {
            describe(&connect(global).await?.admin(), bare_name(&name), out).await
        }
        RoleCommand::Add(args) => {
            let members = args.role()?;
            add(&args.connect(global).await?, &members, out).await
        }
        RoleCommand::Remove(args) => {
            let members = args.role()?;
            let admin = &args.connect(global).await?;
            if members.users.is_empty() && members.provider_groups.is_empty() {
                remove_role(admin, &members.name, out).await
            } else {
                remove_members(admin, &members, out).await
            }
        }
    }
}

async fn describe(admin: &Admin, name: &str, out: Output) -> Result<(), Failure> {
    let role = require(admin, name).await?;
    let rules = rules_of(admin, name).await?;
    let mut document = document(&role);
    document["acls"] = json!(rules);
    out.show(&document, || {
        let members = facts([
            ("role", role.name.clone()),
            ("users", list(&role.users)),
            ("provider groups", list(&role.provider_groups)),
        ]);
        if rules.is_empty() {
            return format!("{members}\nThe role has no ACLs.");
        }
        let rows = rules
            .iter()
            .map(|rule| [rule.operation.clone(), rule.resource.clone(), rule.pattern(), rule.host.clone()]);
        format!("{members}\n{}", table(["allows", "on", "name", "from"], rows))
    })
}

async fn add(admin: &Admin, members: &Role, out: Output) -> Result<(), Failure> {
    let name = &members.name;
    let before = find(admin, name).await?;
    admin.add_to_role(members).await?;

    let is_new = before.is_none();
    let mut role = before.unwrap_or_else(|| members.clone());
    role.users.extend(members.users.iter().cloned());
    role.provider_groups.extend(members.provider_groups.iter().cloned());
    let mut document = document(&role);
    document["created"] = is_new.into();
    let counts = member_counts(&role);
    let text = if is_new {
        format!("created role {name} with {counts}")
    } else {
        format!("role {name} has {counts}")
    };
    out.show(&document, || text)?;
    remark_on_unknown_users(admin, members, out).await;

    // Only a note depends on this.
    let Ok(rules) = rules_of(admin, name).await else { return Ok(()) };
    if rules.is_empty() {
        out.remark(&format!(
            "{name} has no ACLs yet; allow something with `strandline acl add {} --topic 'orders.*' --allow read`",
            shell::option("--role", name)
        ));
    } else if is_new {
        out.remark(&format!(
            "note: the new role gets {} that existed for its name; `strandline role describe {}` shows them",
            count(rules.len(), "ACL"),
            shell::word(name)
        ));
    }
    Ok(())
}

/// Notes the members that have no password, because their names may be misspelled.
async fn remark_on_unknown_users(admin: &Admin, members: &Role, out: Output) {
    let Ok(known) = admin.list_users().await else { return };
    for user in &members.users {
        if !known.iter().any(|known| known.name == *user) {
            out.remark(&format!(
                "note: no user {user} has a password; the role is for anyone who authenticates under this name with a \
                 certificate, a token or single sign-on"
            ));
        }
    }
}

async fn remove_members(admin: &Admin, members: &Role, out: Output) -> Result<(), Failure> {
    let name = &members.name;
    let mut role = require(admin, name).await?;
    // A misspelled name must not look like a removed permission.
    let users = members.users.difference(&role.users).map(|user| format!("user {user}"));
    let groups = members.provider_groups.difference(&role.provider_groups);
    let unknown: Vec<String> = users.chain(groups.map(|group| format!("provider group {group}"))).collect();
    if !unknown.is_empty() {
        let message = format!("role {name} has no {}; nothing was removed", unknown.join(" and no "));
        return Err(nothing_found(message)
            .hint(format_args!("`strandline role describe {}` shows its members", shell::word(name))));
    }
    admin.remove_from_role(members).await?;
    role.users.retain(|user| !members.users.contains(user));
    role.provider_groups.retain(|group| !members.provider_groups.contains(group));
    out.show(&document(&role), || format!("role {name} has {} left", member_counts(&role)))
}

async fn remove_role(admin: &Admin, name: &str, out: Output) -> Result<(), Failure> {
    require(admin, name).await?;
    let removed = admin.delete_role(name, false).await?;
    let document = json!({ "name": name, "removed": true, "rules_removed": removed });
    out.show(&document, || format!("removed role {name} and {}", count(removed as usize, "ACL")))?;
    // The role may have given this command its permissions.
    let left = rules_of(admin, name).await.unwrap_or_default().len();
    if left > 0 {
        out.remark(&format!(
            "ACLs that stay for the next role of this name: {left}; they are the last ones of their resources, which \
             would be open to everybody without them (allow.everyone.if.no.acl.found)"
        ));
    }
    Ok(())
}

async fn find(admin: &Admin, name: &str) -> Result<Option<Role>, Error> {
    Ok(admin.list_roles().await?.into_iter().find(|role| role.name == name))
}

async fn require(admin: &Admin, name: &str) -> Result<Role, Failure> {
    find(admin, name).await?.ok_or_else(|| {
        nothing_found(format!("there is no role {name}"))
            .hint("`strandline role list` shows the roles that exist")
    })
}

async fn rules_of(admin: &Admin, name: &str) -> Result<Vec<Row>, Error> {
    let filter = AccessFilter::default().for_role(name);
    Ok(admin.list_access_rules(&filter).await?.into_iter().map(Row::from).collect())
}

fn document(role: &Role) -> Value {
    json!({ "name": role.name, "users": role.users, "provider_groups": role.provider_groups })
}

fn member_counts(role: &Role) -> String {
    format!("{} and {}", count(role.users.len(), "user"), count(role.provider_groups.len(), "provider group"))
}

/// Returns the principal with which ACLs name a role.
pub fn principal(name: &str) -> String {
    format!("{ROLE_PREFIX}{name}")
}

/// Returns the role that a principal names, if it names one.
pub fn named_by(principal: &str) -> Option<&str> {
    principal.strip_prefix(ROLE_PREFIX)
}

/// Returns the name of a role that may be written as a principal.
pub fn bare_name(text: &str) -> &str {
    named_by(text).unwrap_or(text)
}

/// Returns the note on an ACL whose role does not exist, which may be a misspelled name.
pub fn unknown_role_note(name: &str) -> String {
    format!(
        "note: there is no role {name}; the ACL allows nothing until `strandline role add {}` creates it",
        shell::word(name)
    )
}

/// Returns the names of the roles that have this user as a member.
pub async fn naming_user(admin: &Admin, user: &str) -> Result<Vec<String>, Error> {
    let roles = admin.list_roles().await?;
    Ok(roles.into_iter().filter(|role| role.users.contains(user)).map(|role| role.name).collect())
}

/// Notes the roles that name a user, because a list of its own ACLs is then not all that it may do.
pub async fn remark_on_roles_of(admin: &Admin, user: &str, out: Output) {
    let roles = naming_user(admin, user).await.unwrap_or_default();
    if !roles.is_empty() {
        out.remark(&format!(
            "note: {user} also has the ACLs of its roles: {}; `strandline role describe ROLE` shows them",
            printable(&list(&roles))
        ));
    }
}

/// The roles of a user that was removed.
pub struct FormerRoles {
    /// Those that the user has left.
    pub left: Vec<String>,
    /// Those that still name the user, and would give their rights to the next user of this name.
    pub remaining: Vec<String>,
}

impl FormerRoles {
    /// Compares the roles of a removed user with those from [`naming_user`] before the removal.
    pub async fn read(admin: &Admin, user: &str, mut before: Vec<String>, keep_rules: bool) -> FormerRoles {
        let remaining = match naming_user(admin, user).await {
            Ok(roles) => roles,
            // The removal may have ended the login of this command.
            Err(_) if keep_rules => before.clone(),
            Err(_) => Vec::new(),
        };
        before.retain(|role| !remaining.contains(role));
        FormerRoles { left: before, remaining }
    }

    /// Prints both lists to standard error.
    pub fn remark(&self, user: &str, out: Output) {
        if !self.left.is_empty() {
            out.remark(&format!("roles that {user} has left: {}", printable(&list(&self.left))));
        }
        if !self.remaining.is_empty() {
            out.remark(&format!(
                "roles that still name {user}: {}; anyone who authenticates under this name gets their rights. \
                 `strandline role remove ROLE {}` ends that",
                printable(&list(&self.remaining)),
                shell::option("--user", user)
            ));
        }
    }
}
