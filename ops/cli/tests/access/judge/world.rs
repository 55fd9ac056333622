//! Random roles, ACLs and people, and how they change from round to round.

use super::model::{Acl, CLUSTER_NAME, Members, Names, OWN_HOST, Rights, Roles, roles_of};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use serde_json::{Value, json};

/// Objects that no request changes or names, so a response contains these names only if it lists them.
pub const LISTED_TOPICS: [&str; 3] = ["team.cards", "team.loans", "log.kernel"];
pub const LISTED_GROUPS: [&str; 2] = ["a-ledger", "b-mailer"];
pub const LISTED_SUBJECTS: [&str; 2] = ["shape.round", "form.square"];

// Users, roles and groups share names, which must mean nothing.
const USERS: [&str; 8] = ["ann", "ops", "bob@corp.example", "pay", "eve", "jörg", "kim", "lee"];
const ROLES: [&str; 4] = ["pay", "ops", "ann", "audit"];
pub const GROUPS: [&str; 6] = ["/eng/pay", "/eng", "ops", "Ops", "ann", "CN=grün,OU=x y"];

/// The value of `sasl.oauthbearer.groups.claim.name`.
pub const CLAIM_NAMES: &str = "groups,/realm_access/roles";

/// Each kind of resource, with its operations and some patterns.
const KINDS: [(&str, &[&str], &[&str]); 5] = [
    (
        "topic",
        &[
            "all",
            "all",
            "read",
            "write",
            "create",
            "delete",
            "alter",
            "describe",
            "describe-configs",
            "alter-configs",
        ],
        &["*", "t", "t", "t*", "team.*", "team.cards", "log*", "new", "gone", "ingest.*"],
    ),
    (
        "group",
        &["all", "read", "read", "delete", "describe", "describe-configs", "alter-configs"],
        &["*", "a-group", "a-*", "a-*", "b-mailer", "gone"],
    ),
    (
        "cluster",
        &["all", "create", "alter", "describe", "describe-configs", "alter-configs", "cluster-action"],
        &[CLUSTER_NAME],
    ),
    ("transactional-id", &["all", "write", "describe"], &["*", "a-transaction", "a-*", "b-*"]),
    (
        "subject",
        &["all", "write", "delete", "describe", "describe-configs", "alter-configs"],
        &["*", "s", "s*", "form.square", "gone", "t-value"],
    ),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    Password,
    Token(Claim),
    /// Single sign-on, before the first round. The session is valid only while its person has a role.
    Session,
}

impl Login {
    fn has_valid_claim(self) -> bool {
        matches!(self, Login::Token(claim) if VALID_CLAIMS.contains(&claim))
    }
}

/// The way in which a token names its groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    List,
    /// One group as a string.
    Text,
    Nested,
    /// The first group in one claim, the others in the second.
    Split,
    /// The list of Entra ID above 200 groups, which only refers to the groups.
    Overage,
    /// A claim that the setting does not name.
    Elsewhere,
    /// All groups in one string.
    Joined,
    /// The groups as the keys of an object.
    Object,
    Number,
    /// Other spellings of the groups, and the names of roles.
    Lookalikes,
    /// A list with elements that are not strings. It may count in part.
    Mixed,
    /// More groups than the limit. It may count in part.
    TooLong,
}

/// Claims whose groups count.
const VALID_CLAIMS: [Claim; 4] = [Claim::List, Claim::Text, Claim::Nested, Claim::Split];
const FAULTY_CLAIMS: [Claim; 8] = [
    Claim::Overage,
    Claim::Elsewhere,
    Claim::Joined,
    Claim::Object,
    Claim::Number,
    Claim::Lookalikes,
    Claim::Mixed,
    Claim::TooLong,
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Person {
    pub user: &'static str,
    pub login: Login,
    /// The groups that the token mentions.
    pub mentioned: Names,
    /// The groups that count.
    pub groups: Names,
}

impl Person {
    pub fn new(user: &'static str, login: Login, mentioned: Names) -> Person {
        let counts = login == Login::Session || login.has_valid_claim();
        let groups = if counts { mentioned.clone() } else { Names::new() };
        Person { user, login, mentioned, groups }
    }

    /// Whether the product may choose which of the mentioned groups count.
    pub fn may_count_in_part(&self) -> bool {
        matches!(self.login, Login::Token(Claim::Mixed | Claim::TooLong))
    }

    /// Returns the claims of a token that concern groups.
    pub fn claims(&self, claim: Claim) -> Value {
        let mut groups: Vec<String> = self.mentioned.iter().map(|group| (*group).to_owned()).collect();
        match claim {
            Claim::List => json!({ "groups": groups }),
            Claim::Text => json!({ "groups": groups.first() }),
            Claim::Nested => json!({ "realm_access": { "roles": groups } }),
            Claim::Split => {
                let others = groups.split_off(groups.len().min(1));
                json!({ "groups": groups, "realm_access": { "roles": others } })
            }
            Claim::Overage => {
                json!({ "_claim_names": { "groups": "src1" }, "_claim_sources": { "src1": {} } })
            }
            Claim::Elsewhere => {
                json!({ "roles": groups, "Groups": groups, "realm_access": { "groups": groups } })
            }
            Claim::Joined => json!({
                "groups": format!("all,{}", groups.join(",")),
                "realm_access": { "roles": format!("all {}", groups.join(" ")) },
            }),
            Claim::Object => {
                let keys: Value = groups.into_iter().map(|group| (group, true)).collect();
                json!({ "groups": keys })
            }
            Claim::Number => json!({ "groups": 7, "realm_access": null }),
            Claim::Lookalikes => {
                let mut names = vec!["*".to_owned(), "pay".to_owned(), "audit".to_owned()];
                names.extend(ROLES.map(|role| format!("Role:{role}")));
                for group in groups {
                    names.extend([group.to_uppercase(), format!("{group} "), format!("{group}/x")]);
                }
                json!({ "groups": names })
            }
            Claim::Mixed => {
                let mut elements = vec![json!(7), json!(null), json!(GROUPS)];
                elements.extend(groups.into_iter().map(Value::from));
                json!({ "groups": elements })
            }
            Claim::TooLong => {
                groups.splice(1..1, (0..1_030).map(|number| format!("{number:x}")));
                json!({ "groups": groups })
            }
        }
    }
}

/// The roles and people while one round of requests runs.
#[derive(Clone, Debug)]
pub struct Round {
    pub roles: Roles,
    pub people: Vec<Person>,
}

/// A cluster's whole history. Its ACLs never change, so that only a change of roles or groups can change an outcome.
#[derive(Clone, Debug)]
pub struct World {
    /// `allow.everyone.if.no.acl.found`
    pub is_open: bool,
    pub acls: Vec<Acl>,
    pub rounds: Vec<Round>,
}

impl World {
    pub fn draw(random: &mut StdRng, is_open: bool, mut people: Vec<Person>, rounds: usize) -> World {
        let mut acls = Vec::new();
        for role in ROLES {
            // Few ACLs leave some resources open to everybody.
            let count = if is_open { random.random_range(2..5) } else { random.random_range(6..12) };
            acls.extend((0..count).map(|_| draw_acl(random, format!("Role:{role}"), 0.0)));
        }
        for user in people.iter().map(|person| person.user).chain(["*"]) {
            let count = random.random_range(0..3);
            acls.extend((0..count).map(|_| draw_acl(random, format!("User:{user}"), 0.6)));
        }
        let mut roles: Roles = ROLES.into_iter().map(|role| (role, draw_members(random))).collect();
        for person in people.iter_mut().filter(|person| person.login == Login::Session) {
            // Single sign-on demands a role, and a session keeps only the groups that a role names at the login.
            roles.entry(pick(random, &ROLES)).or_default().groups.extend(person.groups.first());
            person.groups.retain(|group| roles.values().any(|members| members.groups.contains(group)));
        }
        let mut world = World { is_open, acls, rounds: vec![Round { roles, people }] };
        for number in 1..rounds {
            let mut next = world.rounds[number - 1].clone();
            if number % 2 == 1 {
                change_roles(random, &mut next.roles);
                // Only the refusal of its login keeps such a session from the open resources.
                let sessions_lose_roles = is_open && number == 1;
                for person in next.people.iter().filter(|person| person.login == Login::Session) {
                    if sessions_lose_roles {
                        remove_from_all(&mut next.roles, person);
                    } else if roles_of(&next.roles, person.user, &person.groups).is_empty() {
                        next.roles.entry(pick(random, &ROLES)).or_default().users.insert(person.user);
                    }
                }
            } else {
                drop_groups(random, &mut next.people);
            }
            world.rounds.push(next);
        }
        world
    }

    /// Returns a world in which a group gives every permission to a token and a session, until they lose it.
    pub fn with_almighty_group() -> World {
        let mut acls = Vec::new();
        for (kind, _, patterns) in KINDS {
            acls.push(Acl::allow("Role:ops", "all", kind, patterns[0]));
        }
        let roles: Roles = [("ops", Members { users: Names::new(), groups: ["/eng"].into() })].into();
        let session = Person::new("kim", Login::Session, ["/eng"].into());
        let member = Person::new("ann", Login::Token(Claim::List), ["/eng"].into());
        let outsider = Person::new("ann", Login::Token(Claim::List), Names::new());
        let rounds = vec![
            Round { roles: roles.clone(), people: vec![member, session.clone()] },
            Round { roles, people: vec![outsider, session] },
        ];
        World { is_open: false, acls, rounds }
    }

    /// Whether the person's credentials are refused in a round: a session needs a role at every use.
    pub fn refuses_login(&self, round: usize, person: &Person) -> bool {
        person.login == Login::Session && self.roles_of(round, person).is_empty()
    }

    pub fn roles_of(&self, round: usize, person: &Person) -> Names {
        roles_of(&self.rounds[round].roles, person.user, &person.groups)
    }

    pub fn rights(&self, user: &str, roles: &Names) -> Rights<'_> {
        Rights::new(&self.acls, self.is_open, user, roles)
    }
}

/// Draws people. The first four have a valid claim, a password, a session and a faulty claim.
pub fn draw_people(random: &mut StdRng, count: usize) -> Vec<Person> {
    let mut people = Vec::new();
    for (number, user) in USERS.into_iter().take(count).enumerate() {
        let login = match number {
            1 | 5 => Login::Password,
            2 => Login::Session,
            3 | 7 => Login::Token(pick(random, &FAULTY_CLAIMS)),
            _ => Login::Token(pick(random, &VALID_CLAIMS)),
        };
        let groups = if login == Login::Token(Claim::Text) { 1 } else { random.random_range(2..4) };
        people.push(Person::new(user, login, GROUPS.sample(random, groups).copied().collect()));
    }
    people
}

/// Returns one person for each claim, with all groups that it can name.
pub fn people_with_each_claim() -> Vec<Person> {
    let mut people = Vec::new();
    for claim in VALID_CLAIMS.into_iter().chain(FAULTY_CLAIMS) {
        let count = if claim == Claim::Text { 1 } else { GROUPS.len() };
        people.push(Person::new("ann", Login::Token(claim), GROUPS.into_iter().rev().take(count).collect()));
    }
    people
}

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(random).expect("there are choices")
}

fn draw_acl(random: &mut StdRng, principal: String, deny_probability: f64) -> Acl {
    let (kind, operations, patterns) = KINDS[pick(random, &[0, 0, 0, 1, 1, 2, 2, 3, 4])];
    Acl {
        principal,
        is_deny: random.random_bool(deny_probability),
        operation: pick(random, operations),
        kind,
        pattern: pick(random, patterns),
        host: pick(random, &["*", "*", "*", "*", OWN_HOST, "127.0.0.2"]),
    }
}

fn draw_members(random: &mut StdRng) -> Members {
    Members {
        users: USERS.into_iter().filter(|_| random.random_bool(0.25)).collect(),
        groups: GROUPS.into_iter().filter(|_| random.random_bool(0.25)).collect(),
    }
}

/// Deletes roles, creates them again, and changes their members.
fn change_roles(random: &mut StdRng, roles: &mut Roles) {
    for role in ROLES {
        let drawn = draw_members(random);
        match (random.random_range(0..5), roles.get_mut(role)) {
            (0, Some(_)) => {
                roles.remove(role);
            }
            (1, Some(members)) => {
                members.users.extend(drawn.users);
                members.groups.extend(drawn.groups);
            }
            (2, Some(members)) => {
                members.users.retain(|_| random.random_bool(0.5));
                members.groups.retain(|_| random.random_bool(0.5));
            }
            _ => {
                roles.insert(role, drawn);
            }
        }
    }
}

fn remove_from_all(roles: &mut Roles, person: &Person) {
    for members in roles.values_mut() {
        members.users.remove(person.user);
        members.groups.retain(|group| !person.groups.contains(group));
    }
}

/// Takes one group from each person with a valid claim.
fn drop_groups(random: &mut StdRng, people: &mut [Person]) {
    for person in people.iter_mut().filter(|person| person.login.has_valid_claim()) {
        if let Some(group) = person.groups.iter().copied().choose(random) {
            person.groups.remove(group);
            person.mentioned.remove(group);
        }
    }
}
