//! `strandline acl`.

mod rule_set;

use super::connect;
use super::role;
use super::user::nothing_found;
use crate::cli::Global;
use crate::exit::Failure;
use crate::output::Output;
use crate::table::table;
use rule_set::{Filters, Rules};
use std::net::IpAddr;
use strandline_client::shell;
use strandline_client::{
    AccessFilter, AccessRule, AclFilter, AclOperation, AclResource, AclRule, Admin, NameMatching,
    ResourceType,
};

/// Kafka's name for the cluster as a resource of rules.
const CLUSTER_NAME: &str = "kafka-cluster";

/// Manage ACLs: which user or role may do what
///
/// Without an ACL a user may do nothing; ACLs that deny win over ACLs that allow. The ACLs apply to Kafka
/// clients, the SDK, this program and HTTP alike, and are those that kafka-acls.sh shows, except for the ACLs
/// for subjects. They apply if the nodes run with authorizer.enable=true. Users in super.users may do everything.
///
/// Here --user names the user of the ACL. To authenticate, use --login, --client-config or STRANDLINE_USER.
#[derive(Debug, clap::Subcommand)]
pub enum AclCommand {
    /// List ACLs: all, those of a user or role, or those that apply to a topic, group or subject
    #[command(after_help = "\
Examples:
    strandline acl list
    strandline acl list --user alice
    strandline acl list --topic orders.eu          every rule that applies to this topic
    strandline acl list --json | jq -r '.[].principal'")]
    List {
        #[command(flatten)]
        who: PrincipalArgs,
        #[command(flatten)]
        what: ResourceArgs,
    },
    /// Allow or deny something
    #[command(after_help = "\
Examples:
    strandline acl add --user alice --topic 'orders.*' --allow read,write
    strandline acl add --user billing --consumer --topic orders --group billing
    strandline acl add --role payments --consumer --topic 'pay.*' --group 'pay.*'
    strandline acl add --user shop --producer --topic orders
    strandline acl add --user ci --subject 'orders-*' --allow write
    strandline acl add --user bob --cluster --allow describe
    strandline acl add --user mallory --everything --deny all
    strandline acl add --user '*' --topic secret --deny all
    strandline acl add --user alice --topic orders --allow read --host 10.0.0.7

A name that ends with * stands for all names with this beginning; quote it, or the shell may replace it.")]
    Add {
        #[command(flatten)]
        who: PrincipalArgs,
        #[command(flatten)]
        what: ResourceArgs,
        #[command(flatten)]
        rights: PermissionArgs,
    },
    /// Remove ACLs; takes the options with which they were added
    #[command(after_help = "\
Examples:
    strandline acl remove --user alice --topic 'orders.*' --allow write
    strandline acl remove --user alice --topic 'orders.*'     all rules of alice with this pattern
    strandline acl remove --user alice --dry-run              shows all rules of alice")]
    Remove {
        #[command(flatten)]
        who: PrincipalArgs,
        #[command(flatten)]
        what: ResourceArgs,
        #[command(flatten)]
        rights: PermissionArgs,
        /// Only show which ACLs would be removed
        #[arg(long)]
        dry_run: bool,
    },
}

/// The user or role of a rule, and the login of this command.
#[derive(Debug, clap::Args)]
pub struct PrincipalArgs {
    // The same id as the global option, which it replaces here.
    /// User of the ACL; '*' stands for everybody
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Role of the ACL, in place of a user; it can only be allowed something
    #[arg(long, value_name = "NAME", conflicts_with = "user")]
    pub role: Option<String>,
    /// IP address from which the user may do it; '*' stands for all
    #[arg(long, value_name = "IP")]
    pub host: Option<String>,
    /// User to authenticate as, which is --user for other commands
    #[arg(long, value_name = "NAME")]
    pub login: Option<String>,
}

impl PrincipalArgs {
    fn principal(&self) -> Option<String> {
        if let Some(name) = &self.role {
            return Some(role::principal(role::bare_name(name)));
        }
        let user = self.user.as_deref()?;
        Some(if user.starts_with("User:") { user.to_owned() } else { format!("User:{user}") })
    }

    /// Returns the name of a role that was given as a user.
    fn role_as_user(&self) -> Option<&str> {
        role::named_by(self.user.as_deref()?)
    }

    /// Refuses new rules that would not do what they seem to.
    fn check_new(&self, permissions: &PermissionArgs) -> Result<(), Failure> {
        if let Some(name) = self.role_as_user() {
            return Err(Failure::usage(format_args!("--user takes a user, but Role:{name} is a role"))
                .hint(format_args!("write {}", shell::option("--role", name))));
        }
        if self.role.is_some() && !permissions.deny.is_empty() {
            return Err(Failure::usage(role::ONLY_ALLOWS).hint("deny it to single users with --user NAME"));
        }
        Ok(())
    }
}

/// The things that a rule protects.
#[derive(Debug, clap::Args)]
pub struct ResourceArgs {
    /// Topic, or a pattern such as 'orders.*'; may be repeated
    #[arg(long = "topic", value_name = "PATTERN")]
    pub topics: Vec<String>,
    /// Consumer group or pattern; may be repeated
    #[arg(long = "group", value_name = "PATTERN")]
    pub groups: Vec<String>,
    /// Subject of the schema registry, or pattern; may be repeated
    #[arg(long = "subject", value_name = "PATTERN")]
    pub subjects: Vec<String>,
    /// Transactional id or pattern; may be repeated
    #[arg(long = "transactional-id", value_name = "PATTERN")]
    pub transactional_ids: Vec<String>,
    /// User that is administered, or pattern; may be repeated
    #[arg(long = "user-principal", value_name = "PATTERN")]
    pub users: Vec<String>,
    /// The cluster as a whole: nodes, configuration, users and ACLs
    #[arg(long)]
    pub cluster: bool,
    /// The cluster, and the pattern '*' for every other kind of resource
    #[arg(long, conflicts_with_all = ["topics", "groups", "subjects", "transactional_ids", "users", "cluster"])]
    pub everything: bool,
}

impl ResourceArgs {
    fn is_empty(&self) -> bool {
        self.each().is_empty() && self.subjects.is_empty()
    }

    fn subject_patterns(&self) -> impl Iterator<Item = &str> {
        self.subjects.iter().map(String::as_str).chain(self.everything.then_some("*"))
    }

    /// Whether these are the cluster and all topics, but not everything.
    fn is_nearly_everything(&self) -> bool {
        let all = |patterns: &Vec<String>| patterns.iter().any(|pattern| pattern == "*");
        self.cluster
            && all(&self.topics)
            && ![&self.groups, &self.subjects, &self.transactional_ids].into_iter().all(all)
    }

    /// Returns the resources other than subjects.
    fn each(&self) -> Vec<(AclResource, &str)> {
        if self.everything {
            let name = |kind| if kind == AclResource::Cluster { CLUSTER_NAME } else { "*" };
            return AclResource::ALL.iter().map(|kind| (*kind, name(*kind))).collect();
        }
        let named = [
            (AclResource::Topic, &self.topics),
            (AclResource::Group, &self.groups),
            (AclResource::TransactionalId, &self.transactional_ids),
            (AclResource::User, &self.users),
        ];
        let mut resources: Vec<_> = named
            .into_iter()
            .flat_map(|(kind, names)| names.iter().map(move |name| (kind, name.as_str())))
            .collect();
        if self.cluster {
            resources.push((AclResource::Cluster, CLUSTER_NAME));
        }
        resources
    }
}

/// Operations that a rule allows or denies.
#[derive(Debug, clap::Args)]
pub struct PermissionArgs {
    #[arg(long, value_name = "OPERATION,…", value_delimiter = ',', help = format!("Operations to allow: {}", operations()))]
    pub allow: Vec<AclOperation>,
    /// Operations to deny
    #[arg(long, value_name = "OPERATION,…", value_delimiter = ',')]
    pub deny: Vec<AclOperation>,
    /// Allow what a consumer needs: read on the topics and groups, describe on the subjects
    #[arg(long)]
    pub consumer: bool,
    /// Allow what a producer needs: write and create on the topics, write on the subjects
    #[arg(long)]
    pub producer: bool,
}

fn operations() -> String {
    AclOperation::ALL.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl PermissionArgs {
    fn are_given(&self) -> bool {
        self.consumer || self.producer || !self.allow.is_empty() || !self.deny.is_empty()
    }

    /// Operations on one kind of resource, and whether they are allowed. `None` stands for subjects.
    fn on(&self, kind: Option<AclResource>) -> Vec<(AclOperation, bool)> {
        use AclOperation::{Create, Describe, Read, Write};
        let mut permissions: Vec<_> = self.allow.iter().map(|operation| (*operation, true)).collect();
        permissions.extend(self.deny.iter().map(|operation| (*operation, false)));
        // The same rules as kafka-acls.sh makes.
        match kind {
            Some(AclResource::Topic) if self.consumer => permissions.extend([(Read, true), (Describe, true)]),
            Some(AclResource::Group) if self.consumer => permissions.push((Read, true)),
            None if self.consumer => permissions.push((Describe, true)),
            _ => {}
        }
        match kind {
            Some(AclResource::Topic) if self.producer => {
                permissions.extend([(Write, true), (Describe, true), (Create, true)])
            }
            Some(AclResource::TransactionalId) | None if self.producer => {
                permissions.extend([(Write, true), (Describe, true)])
            }
            _ => {}
        }
        permissions.sort();
        permissions.dedup();
        permissions
    }
}

/// Refuses hosts that no client can have: nodes compare only whole addresses.
fn check_host(host: Option<&str>) -> Result<(), Failure> {
    let is_address = |host: &str| {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        bare.parse::<IpAddr>().is_ok()
    };
    match host.filter(|host| *host != "*" && !is_address(host)) {
        None => Ok(()),
        Some(host) => Err(Failure::usage(format_args!("--host {host} is not an IP address")).hint(
            "address ranges and host names are not supported; add one ACL for each address, or one for '*'",
        )),
    }
}

/// Returns all rules that the options describe.
fn rules(
    who: &PrincipalArgs,
    resources: &ResourceArgs,
    permissions: &PermissionArgs,
) -> Result<Rules, Failure> {
    let principal = who.principal().ok_or_else(|| {
        Failure::usage("the ACL has no user")
            .hint("name it with --user NAME, or a role with --role NAME; --user '*' stands for everybody")
    })?;
    if resources.is_empty() {
        let hint =
            "name it with --topic, --group, --subject, --transactional-id, --user-principal or --cluster";
        return Err(Failure::usage("the ACL protects nothing").hint(hint));
    }
    if !permissions.are_given() {
        let hint = "add --allow read,write, --deny all, --consumer or --producer";
        return Err(Failure::usage("the ACL neither allows nor denies anything").hint(hint));
    }
    if permissions.consumer
        && resources.groups.is_empty()
        && resources.topics.is_empty()
        && resources.subjects.is_empty()
    {
        return Err(Failure::usage("--consumer needs --topic, and --group for consumers in a group"));
    }
    let host = who.host.as_deref().unwrap_or("*");
    let mut rules = Rules::default();
    for (kind, name) in resources.each() {
        for (operation, allow) in permissions.on(Some(kind)) {
            let mut rule = AclRule::allow("", operation, kind, name);
            (rule.principal, rule.host, rule.allow) = (principal.clone(), host.to_owned(), allow);
            rules.general.push(rule);
        }
    }
    for name in resources.subject_patterns() {
        for (operation, allow) in permissions.on(None) {
            let mut rule = AccessRule::allow("", operation, ResourceType::Subject, name);
            (rule.principal, rule.host, rule.allow) = (principal.clone(), host.to_owned(), allow);
            rules.subjects.push(rule);
        }
    }
    match rules.is_empty() {
        true => Err(Failure::usage("--producer needs --topic")),
        false => Ok(rules),
    }
}

/// Returns filters for the rules to list (`applying`: also those whose pattern includes a name) or to remove.
fn filters(who: &PrincipalArgs, resources: &ResourceArgs, applying: bool) -> Filters {
    let base = AclFilter { principal: who.principal(), host: who.host.clone(), ..AclFilter::default() };
    let mut for_subjects = AccessFilter::default();
    for_subjects.resource = Some(ResourceType::Subject);
    (for_subjects.principal, for_subjects.host) = (who.principal(), who.host.clone());
    if resources.is_empty() {
        return Filters { general: vec![base], subjects: vec![for_subjects] };
    }
    let select = |pattern: &str| {
        let written = AccessRule::allow("-", AclOperation::All, ResourceType::Subject, pattern);
        let matching = match written.prefixed {
            true => NameMatching::Prefixed,
            false if applying => NameMatching::Applying,
            false => NameMatching::Literal,
        };
        (Some(written.name), matching)
    };
    let general = resources.each().into_iter().map(|(kind, pattern)| {
        let (name, matching) = select(pattern);
        AclFilter { resource: Some(kind), matching, name, ..base.clone() }
    });
    let subjects = resources.subject_patterns().map(|pattern| {
        let mut filter = for_subjects.clone();
        (filter.name, filter.matching) = select(pattern);
        filter
    });
    Filters { general: general.collect(), subjects: subjects.collect() }
}

pub async fn run(command: AclCommand, global: &Global, out: Output) -> Result<(), Failure> {
    let (AclCommand::List { who, .. } | AclCommand::Add { who, .. } | AclCommand::Remove { who, .. }) =
        &command;
    let mut global = global.clone();
    // The global option has the value of the rule's user.
    global.login.user.clone_from(&who.login);
    if let Some(name) = who.role_as_user().filter(|_| !matches!(command, AclCommand::Add { .. })) {
        let option = shell::option("--role", name);
        out.remark(&format!("note: this selects a user named Role:{name}; for the role, write {option}"));
    }
    match command {
        AclCommand::List { who, what } => {
            let admin = connect(&global).await?.admin();
            show(filters(&who, &what, true).list(&admin).await?, out)?;
            if let Some(user) = &who.user {
                role::remark_on_roles_of(&admin, user.strip_prefix("User:").unwrap_or(user), out).await;
            }
            Ok(())
        }
        AclCommand::Add { who, what, rights } => {
            check_host(who.host.as_deref())?;
            who.check_new(&rights)?;
            let rules = rules(&who, &what, &rights)?;
            let admin = connect(&global).await?.admin();
            rules.add(&admin).await?;
            show(rules, out)?;
            if rights.deny.contains(&AclOperation::All) && what.is_nearly_everything() {
                out.remark(
                    "note: ACLs for other resources, such as subjects and transactional ids, still apply; lock a \
                     user out with --everything --deny all",
                );
            }
            remark(&admin, &who, out).await;
            Ok(())
        }
        AclCommand::Remove { who, what, rights, dry_run } => {
            let filters = match rights.are_given() {
                true => rules(&who, &what, &rights)?.filters(),
                false if who.principal().is_none() && who.host.is_none() && what.is_empty() => {
                    return Err(Failure::usage("this would remove all ACLs; nothing was done").hint(
                        "name a user, role, topic, group, subject or --cluster; --dry-run shows what would be removed",
                    ));
                }
                false => filters(&who, &what, false),
            };
            let removed = filters.remove(&connect(&global).await?.admin(), dry_run).await?;
            if removed.is_empty() {
                return Err(nothing_found("no ACL matches; nothing was removed".to_owned())
                    .hint("`strandline acl list` shows the ACLs as they were written"));
            }
            if dry_run {
                out.remark("these ACLs would be removed:");
            } else {
                out.remark("removed:");
            }
            show(removed, out)
        }
    }
}

/// Notes what keeps new rules from having an effect.
async fn remark(admin: &Admin, who: &PrincipalArgs, out: Output) {
    if admin.who_am_i().await.is_ok_and(|me| !me.rules_apply) {
        out.remark(
            "note: everybody may still do everything; ACLs apply when the nodes run with authorizer.enable=true",
        );
    }
    let named = who.user.as_deref().filter(|user| *user != "*");
    if let Some(user) = named.map(|user| user.strip_prefix("User:").unwrap_or(user))
        && let Ok(users) = admin.list_users().await
        && !users.iter().any(|known| known.name == user)
    {
        out.remark(&unknown_user_note(user));
    }
    if let Some(name) = who.role.as_deref().map(role::bare_name)
        && let Ok(roles) = admin.list_roles().await
        && !roles.iter().any(|known| known.name == name)
    {
        out.remark(&role::unknown_role_note(name));
    }
}

/// Returns a principal as tables and files write it: without `User:`, unless the rest looks like a principal too.
pub fn short_principal(principal: &str) -> &str {
    let user = principal.strip_prefix("User:");
    user.filter(|user| !user.starts_with("User:") && role::named_by(user).is_none()).unwrap_or(principal)
}

/// Returns the note on an ACL whose user has no password, which may be a misspelled name.
pub fn unknown_user_note(user: &str) -> String {
    format!(
        "note: no user {user} has a password; the ACL is for anyone who authenticates under this name with a \
         certificate or token"
    )
}

fn show(mut rules: Rules, out: Output) -> Result<(), Failure> {
    rules.general.sort();
    rules.subjects.sort();
    let mut rules = rules.rows();
    rules.dedup();
    rules.sort_by(|a, b| a.principal.cmp(&b.principal));
    // The members of a `Value` are sorted, which scripts may have come to rely on.
    out.show(&serde_json::json!(rules), || {
        let rows = rules.iter().map(|rule| {
            [
                short_principal(&rule.principal).to_owned(),
                rule.permission.clone(),
                rule.operation.clone(),
                rule.resource.clone(),
                rule.pattern(),
                rule.host.clone(),
            ]
        });
        table(["user", "rule", "operation", "on", "name", "from"], rows)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn described(line: &str) -> Result<Vec<String>, Failure> {
        let cli = crate::cli::Cli::try_parse_from(line.split_whitespace()).unwrap();
        let crate::cli::Command::Acl(AclCommand::Add { who, what, rights }) = cli.command else {
            panic!("{line}")
        };
        let text = |rule: rule_set::Row| {
            let rule_set::Row { principal, permission, operation, resource, name, .. } = &rule;
            let star = if rule.prefixed { "*" } else { "" };
            format!("{principal} {permission} {operation} {resource} {name}{star}")
        };
        Ok(rules(&who, &what, &rights)?.rows().into_iter().map(text).collect())
    }

    #[test]
    fn options_describe_rules() {
        assert_eq!(
            described("strandline acl add --user alice --topic orders.* --allow read,write").unwrap(),
            ["User:alice allow read topic orders.*", "User:alice allow write topic orders.*"]
        );
        assert_eq!(
            described("strandline acl add --user b --consumer --topic t --group g").unwrap(),
            ["User:b allow read topic t", "User:b allow describe topic t", "User:b allow read group g"]
        );
        assert_eq!(
            described("strandline acl add --user User:* --cluster --deny alter").unwrap(),
            ["User:* deny alter cluster kafka-cluster"]
        );
        assert_eq!(
            described("strandline acl add --user ci --subject orders-* --producer").unwrap(),
            ["User:ci allow write subject orders-*", "User:ci allow describe subject orders-*"]
        );
    }

    #[test]
    fn everything_is_each_kind_of_resource() {
        let rules = described("strandline acl add --user a --everything --deny all").unwrap();
        assert_eq!(rules.len(), AclResource::ALL.len() + 1, "{rules:?}");
        for thing in ["subject *", "transactional-id *", "cluster kafka-cluster"] {
            assert!(rules.contains(&format!("User:a deny all {thing}")), "{rules:?}");
        }
    }

    #[test]
    fn a_host_that_would_never_match_is_refused() {
        for host in ["*", "10.0.0.7", "::1", "[::1]"] {
            assert_eq!(check_host(Some(host)), Ok(()), "{host}");
        }
        for host in ["10.0.0.0/8", "10.0.0.*", "node-1.example", ""] {
            assert_eq!(check_host(Some(host)).unwrap_err().exit, crate::exit::Exit::Usage, "{host}");
        }
        assert_eq!(check_host(None), Ok(()));
    }

    #[test]
    fn incomplete_rules_are_refused_with_what_is_missing() {
        for (line, hint) in [
            ("strandline acl add --topic t --allow read", "--user NAME"),
            ("strandline acl add --user a --allow read", "--topic"),
            ("strandline acl add --user a --topic t", "--allow read,write"),
        ] {
            let failure = described(line).unwrap_err();
            assert!(failure.hint.as_deref().unwrap_or_default().contains(hint), "{failure:?}");
        }
    }
}
