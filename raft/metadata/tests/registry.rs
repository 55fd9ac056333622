//! The schema registry: ids, versions, references, modes, limits and late copies.

use crate::common::World;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::registry::{
    MAX_NUMBER, Mode, NewVersion, Refusal, SchemaKind, SchemaReference, ScopeChange, StoredSchema, Subject,
    Versions,
};
use strandline_metadata::{Command, Delta, Rejection, Response, machine, snapshot};
use uuid::Uuid;

const GLOBAL: &str = ":.__GLOBAL:";

/// A schema that differs from others by `mark` and its references.
fn schema(mark: u8, references: &[(&str, u32)]) -> Arc<StoredSchema> {
    let mut digest = [0; 32];
    let identity = format!("{mark}{references:?}");
    digest[..identity.len()].copy_from_slice(identity.as_bytes());
    let references = references.iter().map(|(subject, version)| SchemaReference {
        name: "other".into(),
        subject: (*subject).into(),
        version: *version,
    });
    Arc::new(StoredSchema {
        kind: SchemaKind::Avro,
        text: [mark].into(),
        references: references.collect(),
        metadata: None,
        rule_set: None,
        digest,
        text_digest: digest,
        resolved_digest: None,
        guid: Uuid::from_u128(mark.into()),
        record_name: None,
    })
}

fn import(
    seen: u64,
    subject: &str,
    schema: Arc<StoredSchema>,
    id: Option<u32>,
    version: Option<u32>,
) -> Command {
    let new = NewVersion { schema, id, version, now_ms: 7 };
    Command::RegisterSchema { subject: Subject::parse(subject), new, seen, max_bytes: 1 << 20 }
}

fn register(seen: u64, subject: &str, schema: Arc<StoredSchema>) -> Command {
    import(seen, subject, schema, None, None)
}

fn delete(seen: u64, subject: &str, versions: Versions, permanent: bool) -> Command {
    Command::DeleteSchemas { subject: Subject::parse(subject), versions, permanent, seen }
}

fn alter(seen: u64, scope: &str, change: ScopeChange) -> Command {
    Command::AlterRegistryScope { scope: Subject::parse(scope), change, seen, max_bytes: 1 << 20 }
}

fn mode(mode: Mode, force: bool) -> ScopeChange {
    ScopeChange::Mode { mode: Some(mode), force }
}

fn level(level: &str) -> ScopeChange {
    ScopeChange::Settings([("compatibilityLevel".into(), level.into())].into())
}

/// Applies commands that were judged by the newest image.
struct Client(World);

impl Client {
    fn new() -> Self {
        Client(World::formed())
    }

    fn apply(&mut self, command: impl FnOnce(u64) -> Command) -> Result<Response, Refusal> {
        match self.0.apply(command(self.0.image.index)) {
            Response::Rejected(Rejection::Registry(refusal)) => Err(refusal),
            Response::Rejected(other) => panic!("{other:?}"),
            response => Ok(response),
        }
    }

    /// Returns id and version.
    fn import(
        &mut self,
        subject: &str,
        schema: Arc<StoredSchema>,
        at: [Option<u32>; 2],
    ) -> Result<(u32, u32), Refusal> {
        match self.apply(|seen| import(seen, subject, schema, at[0], at[1]))? {
            Response::SchemaRegistered { id, version } => Ok((id, version)),
            other => panic!("{other:?}"),
        }
    }

    fn register(&mut self, subject: &str, mark: u8) -> Result<(u32, u32), Refusal> {
        self.import(subject, schema(mark, &[]), [None, None])
    }

    fn delete(&mut self, subject: &str, versions: Versions, permanent: bool) -> Result<Response, Refusal> {
        self.apply(|seen| delete(seen, subject, versions, permanent))
    }

    fn remove(&mut self, subject: &str) {
        self.delete(subject, Versions::All, false).unwrap();
        self.delete(subject, Versions::All, true).unwrap();
    }

    fn alter(&mut self, scope: &str, change: ScopeChange) -> Result<Response, Refusal> {
        self.apply(|seen| alter(seen, scope, change))
    }
}

#[test]
fn equal_schemas_share_an_id_within_a_context_and_no_id_is_given_again() {
    let mut client = Client::new();
    assert_eq!(client.register("a", 1), Ok((1, 1)));
    assert_eq!(client.register("a", 2), Ok((2, 2)));
    assert_eq!(client.register("b", 2), Ok((2, 1)));
    assert_eq!(client.register(":.other:a", 2), Ok((1, 1)));
    client.delete("a", Versions::One(2), false).unwrap();
    assert_eq!(client.register("a", 2), Ok((2, 3)), "a deleted version keeps its number");
    client.remove("a");
    let registry = &client.0.image.registry;
    assert_eq!((registry.schema(".", 1), registry.schema(".", 2).is_some()), (None, true));
    client.remove("b");
    assert_eq!(client.register("a", 2), Ok((3, 1)));

    client.remove(":.other:a");
    client.alter(":.other:", ScopeChange::DeleteContext).unwrap();
    assert!(!client.0.image.registry.contexts()[".other"].listed);
    assert_eq!(client.register(":.other:a", 9), Ok((2, 1)));
    assert_eq!(
        client.alter(":.other:", ScopeChange::DeleteContext),
        Err(Refusal::ContextNotEmpty(".other".into()))
    );
}

#[test]
fn a_command_is_outdated_by_a_change_of_its_subject_its_references_or_the_settings_in_force() {
    type Change = fn(&mut Client);
    let changes: [(bool, Change); 8] = [
        (true, |client| drop(client.register("a", 5))),
        (true, |client| drop(client.alter("a", level("FULL")))),
        (true, |client| drop(client.alter("", level("FULL")))),
        (true, |client| drop(client.alter(GLOBAL, level("FULL")))),
        (true, |client| client.remove("a")),
        (true, |client| {
            client.remove("base");
            assert_eq!(client.register("base", 6), Ok((3, 1)));
        }),
        (false, |client| drop(client.register("b", 5))),
        (false, |client| drop(client.alter(":.other:", level("FULL")))),
    ];
    for (case, (outdates, change)) in changes.into_iter().enumerate() {
        let mut client = Client::new();
        client.register("base", 1).unwrap();
        client.register("a", 2).unwrap();
        let late = register(client.0.image.index, "a", schema(3, &[("base", 1)]));
        change(&mut client);
        let response = client.0.apply(late);
        assert_eq!(
            matches!(response, Response::Rejected(Rejection::Outdated { .. })),
            outdates,
            "{case}: {response:?}"
        );
    }
}

#[test]
fn a_version_is_marked_before_it_is_removed_and_stays_while_it_is_referred_to() {
    let mut client = Client::new();
    let base = Subject::parse("base");
    let user = schema(2, &[(":.:base", 1)]);
    let missing = Err(Refusal::MissingReference(base.clone(), 1));
    assert_eq!(client.import(":.c:user", user.clone(), [None, None]), missing);
    assert_eq!(client.delete("base", Versions::All, false), Err(Refusal::UnknownSubject(base.clone())));
    client.register("base", 1).unwrap();
    client.import("base", schema(3, &[("base", 1)]), [None, None]).unwrap();
    client.import(":.c:user", user.clone(), [None, None]).unwrap();
    let referenced = Err(Refusal::Referenced(base.clone(), 1));
    assert_eq!(client.delete("base", Versions::All, false), referenced);
    assert_eq!(client.delete("base", Versions::All, true), Err(Refusal::SubjectNotDeleted(base.clone())));
    assert_eq!(
        client.delete("base", Versions::One(2), true),
        Err(Refusal::VersionNotDeleted(base.clone(), 2))
    );
    assert_eq!(client.delete("base", Versions::One(3), false), Err(Refusal::UnknownVersion(base.clone(), 3)));

    client.delete(":.c:user", Versions::All, false).unwrap();
    assert_eq!(client.delete("base", Versions::All, false), Ok(Response::SchemasDeleted(vec![1, 2])));
    assert_eq!(client.delete("base", Versions::All, false), Err(Refusal::SubjectDeleted(base.clone())));
    assert_eq!(client.delete("base", Versions::One(2), false), Err(Refusal::VersionDeleted(base, 2)));
    assert_eq!(client.import(":.c:user", user, [None, None]), missing);
    assert_eq!(client.delete("base", Versions::All, true), referenced);
    client.delete(":.c:user", Versions::All, true).unwrap();
    client.alter("base", level("NONE")).unwrap();
    assert_eq!(client.delete("base", Versions::All, true), Ok(Response::SchemasDeleted(vec![1, 2])));
    assert!(client.0.image.registry.subjects().is_empty() && client.0.image.registry.schemas().is_empty());
}

#[test]
fn an_import_keeps_ids_and_versions_and_never_overwrites() {
    let mut client = Client::new();
    let is_refused = |result: Result<(u32, u32), Refusal>| matches!(result, Err(Refusal::NotPermitted(_)));
    assert!(is_refused(client.import("a", schema(1, &[]), [Some(7), None])));
    client.register("old", 9).unwrap();
    assert!(matches!(client.alter("", mode(Mode::Import, false)), Err(Refusal::NotPermitted(_))));
    client.alter("", mode(Mode::Import, true)).unwrap();
    assert!(is_refused(client.register("a", 1)));
    for _ in 0..2 {
        assert_eq!(client.import("a", schema(1, &[]), [Some(7), Some(4)]), Ok((7, 4)));
    }
    assert_eq!(client.import("a", schema(2, &[]), [Some(5), Some(2)]), Ok((5, 2)));
    assert!(is_refused(client.import("b", schema(2, &[]), [Some(7), None])), "the id has another schema");
    assert!(is_refused(client.import("a", schema(2, &[]), [Some(5), Some(4)])), "the version has another id");
    for wrong in [0, MAX_NUMBER + 1] {
        assert!(matches!(
            client.import("a", schema(3, &[]), [Some(wrong), None]),
            Err(Refusal::InvalidSchema(_))
        ));
        assert!(matches!(
            client.import("a", schema(3, &[]), [Some(8), Some(wrong)]),
            Err(Refusal::InvalidVersion(_))
        ));
    }
    client.alter("a", mode(Mode::ReadWrite, false)).unwrap();
    assert_eq!(client.register("a", 3), Ok((8, 5)));
    assert!(matches!(client.import("a", schema(4, &[]), [None, Some(9)]), Err(Refusal::InvalidSchema(_))));
    client.import("b", schema(4, &[]), [Some(MAX_NUMBER), Some(MAX_NUMBER)]).unwrap();
    assert!(is_refused(client.register("a", 5)), "no id is left");
    assert!(matches!(client.import("b", schema(1, &[]), [Some(7), None]), Err(Refusal::InvalidVersion(_))));
}

#[test]
fn the_narrowest_mode_counts_unless_a_wider_one_overrides() {
    let mut client = Client::new();
    client.register("a", 1).unwrap();
    client.alter(GLOBAL, mode(Mode::ReadOnly, false)).unwrap();
    assert!(matches!(client.register(":.c:a", 2), Err(Refusal::NotPermitted(_))));
    assert!(matches!(client.delete("a", Versions::All, false), Err(Refusal::NotPermitted(_))));
    assert!(matches!(client.alter("a", level("NONE")), Err(Refusal::NotPermitted(_))));
    client.alter("a", mode(Mode::ReadWrite, false)).unwrap();
    client.register("a", 2).unwrap();
    client.alter("", mode(Mode::ReadOnlyOverride, false)).unwrap();
    assert!(matches!(client.register("a", 3), Err(Refusal::NotPermitted(_))));
    assert!(matches!(client.alter("", mode(Mode::Forward, false)), Err(Refusal::InvalidMode(_))));
}

#[test]
fn a_full_registry_takes_nothing_new_and_can_shrink() {
    let mut client = Client::new();
    let large =
        |mark| Arc::new(StoredSchema { text: vec![mark; 600_000].into(), ..(*schema(mark, &[])).clone() });
    client.import("a", large(1), [None, None]).unwrap();
    assert!(matches!(client.import("a", large(2), [None, None]), Err(Refusal::Full { .. })));
    client.alter("a", level("FULL")).unwrap();
    let scope = Subject::parse("a");
    let change = ScopeChange::Settings(BTreeMap::new());
    client.apply(|seen| Command::AlterRegistryScope { scope, change, seen, max_bytes: 1 }).unwrap();
    client.remove("a");
    assert_eq!(client.import("a", large(2), [None, None]), Ok((2, 1)));
}

#[test]
fn a_name_is_read_back_as_it_is_written_or_refused() {
    for name in ["a", "*", "a:b", ":a", "a/b c", ":.c:a", ":.c:a:b", "ü"] {
        assert_eq!(
            (Subject::parse(name).to_string(), Subject::parse(name).check()),
            (name.to_owned(), Ok(()))
        );
    }
    let mut client = Client::new();
    for name in ["", ":.c:", "a\n", ":*:a", ":.::.c:a", "__GLOBAL", ":.__GLOBAL:a", &"a".repeat(1025)] {
        assert!(matches!(client.register(name, 1), Err(Refusal::InvalidSubject(_))), "{name}");
    }
}

/// A command whose `seen` is still to be set.
fn any_command() -> impl Strategy<Value = Command> {
    let subject = || prop::sample::select(vec!["a", "b", "c", ":.x:a"]);
    let scope = prop::sample::select(vec!["a", "", ":.x:", GLOBAL]);
    let schema = move || {
        let references = prop::option::weighted(0.3, (subject(), 1_u32..3));
        (0_u8..5, references).prop_map(|(mark, reference)| schema(mark, reference.as_slice()))
    };
    let versions = prop_oneof![Just(Versions::All), (1_u32..4).prop_map(Versions::One)];
    let change = prop_oneof![
        2 => Just(ScopeChange::Mode { mode: None, force: false }),
        1 => prop::sample::select(Mode::ALL.to_vec()).prop_map(|chosen| mode(chosen, true)),
        1 => Just(level("FULL")),
        1 => Just(ScopeChange::DeleteContext),
    ];
    prop_oneof![
        6 => (subject(), schema()).prop_map(|(subject, schema)| register(0, subject, schema)),
        2 => (subject(), schema(), 1_u32..9, prop::option::of(1_u32..5))
            .prop_map(|(subject, schema, id, version)| import(0, subject, schema, Some(id), version)),
        7 => (subject(), versions, any::<bool>())
            .prop_map(|(subject, versions, permanent)| delete(0, subject, versions, permanent)),
        2 => (scope, change).prop_map(|(scope, change)| alter(0, scope, change)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// `World::apply` checks the invariants after each command.
    #[test]
    fn any_sequence_keeps_ids_and_references_and_a_second_copy_of_a_command_does_nothing(
        steps in prop::collection::vec((any_command(), prop_oneof![4 => Just(0_u64), 1 => 0_u64..5]), 1..80),
    ) {
        let mut world = World::formed();
        let mut accepted = Vec::new();
        let mut meanings = BTreeMap::new();
        for (mut command, behind) in steps {
            let (Command::RegisterSchema { seen, .. }
            | Command::DeleteSchemas { seen, .. }
            | Command::AlterRegistryScope { seen, .. }) = &mut command else { unreachable!() };
            *seen = world.image.index.saturating_sub(behind);
            let before = world.image.registry.clone();
            let response = world.apply(command.clone());
            if let (Command::RegisterSchema { subject, new, .. }, Response::SchemaRegistered { id, version }) =
                (&command, &response)
            {
                let registry = &world.image.registry;
                let digest = new.schema.digest;
                prop_assert_eq!(registry.version(subject, *version).map(|found| (found.id, found.deleted)), Some((*id, false)));
                prop_assert_eq!(registry.schema(&subject.context, *id).unwrap().digest, digest);
                let earlier = meanings.insert((subject.context.clone(), *id), digest);
                let had_it = before.ids_of_digest(&subject.context, digest).any(|known| known == *id);
                if new.id.is_none() {
                    let is_new = earlier.is_none() && before.ids_of_digest(&subject.context, digest).next().is_none();
                    prop_assert!(had_it || is_new, "id {} was given again, or an equal schema has two", id);
                    prop_assert_eq!(*version, before.subjects().get(subject).map_or(1, |state| state.next_version()));
                } else {
                    prop_assert!(had_it || before.schema(&subject.context, *id).is_none());
                }
            }
            if !matches!(response, Response::Rejected(_)) {
                accepted.push(command);
            }
            // The copies go to a clone, so that they take no indexes from the steps.
            let mut copy = world.image.clone();
            for late in &accepted {
                let response = machine::apply(&mut copy, world.image.index + 1, late, &mut Delta::default());
                prop_assert!(matches!(response, Response::Rejected(Rejection::Outdated { .. })), "{:?}", late);
            }
        }
        // Decoding builds the indexes and the size anew.
        prop_assert_eq!(snapshot::decode(&snapshot::encode(&world.image)), Ok(world.image));
    }
}
