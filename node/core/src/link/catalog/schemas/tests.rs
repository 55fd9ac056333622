//! The plans for a mirror's registry, applied by the state machine.

use super::{LOST_SUBJECT, RegistrySide, SchemaPlan, plan};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_metadata::links::{Link, LinkChange, LinkKind, LinkNote};
use strandline_metadata::registry::{
    Mode, NewVersion, SchemaKind, SchemaReference, ScopeChange, StoredSchema, Subject, Versions,
};
use strandline_metadata::{Command, Delta, Image, MetadataVersion, Response, machine};
use uuid::Uuid;

const NO_LIMIT: u64 = u64::MAX;

fn cluster() -> Image {
    let mut image =
        Image { cluster_id: Some(Uuid::nil()), metadata_version: MetadataVersion::V8, ..Image::default() };
    let link = Box::new(Link::new("m", LinkKind::Strandline, "other", vec!["a:1".into()]));
    apply(&mut image, Command::PutLink { link, seen: 0 });
    image
}

fn apply(image: &mut Image, command: Command) {
    let response = machine::apply(image, image.index + 1, &command, &mut Delta::default());
    assert!(!matches!(response, Response::Rejected(_)), "{command:?}: {response:?}");
}

/// Registers the schema `text`, which refers to the first version of some subjects.
fn register(image: &mut Image, subject: &str, text: u8, uses: &[&str]) {
    let reference =
        |name: &&str| SchemaReference { name: (*name).into(), subject: (*name).into(), version: 1 };
    let schema = Arc::new(StoredSchema {
        kind: SchemaKind::Avro,
        text: [text].into(),
        references: uses.iter().map(reference).collect(),
        metadata: None,
        rule_set: None,
        digest: [text; 32],
        text_digest: [text; 32],
        resolved_digest: None,
        guid: Uuid::from_u128(text.into()),
        record_name: None,
    });
    let subject = Subject::parse(subject);
    let new = NewVersion { schema, id: None, version: None, now_ms: 0 };
    apply(image, Command::RegisterSchema { subject, new, seen: NO_LIMIT, max_bytes: NO_LIMIT });
}

fn compare(primary: &Image, mirror: &Image) -> SchemaPlan {
    let notes = [primary, mirror].map(|image| image.links.notes_of("m").cloned().collect::<BTreeSet<_>>());
    let primary = RegistrySide { registry: &primary.registry, notes: &notes[0] };
    plan(primary, RegistrySide { registry: &mirror.registry, notes: &notes[1] }, &|_| false)
}

/// Takes each step in its own command, which checks the invariants.
fn copy(primary: &Image, mirror: &mut Image) {
    for step in compare(primary, mirror).steps {
        let change = LinkChange::Schemas { steps: vec![step], max_bytes: NO_LIMIT };
        apply(mirror, Command::FollowLink { link: "m".into(), change, seen: NO_LIMIT });
    }
    assert_eq!(compare(primary, mirror).steps, []);
}

#[test]
fn a_mirror_follows_references_modes_and_deletions() {
    let mut primary = cluster();
    let mut mirror = cluster();
    register(&mut primary, ":.other:z", 1, &[]);
    register(&mut primary, "m", 2, &[":.other:z"]);
    register(&mut primary, "a", 3, &["m"]);
    let scope = Subject::parse("frozen");
    let change = ScopeChange::Mode { mode: Some(Mode::ReadOnly), force: false };
    apply(&mut primary, Command::AlterRegistryScope { scope, change, seen: NO_LIMIT, max_bytes: NO_LIMIT });
    copy(&primary, &mut mirror);
    assert_eq!(mirror.registry.schemas(), primary.registry.schemas());
    assert_eq!(mirror.registry.mode(&Subject::parse("frozen")), Mode::ReadOnly);
    for permanent in [false, true] {
        for subject in ["a", "m", ":.other:z"].map(Subject::parse) {
            apply(
                &mut primary,
                Command::DeleteSchemas { subject, versions: Versions::All, permanent, seen: NO_LIMIT },
            );
        }
        copy(&primary, &mut mirror);
        assert_eq!(
            mirror.registry.version(&Subject::parse("a"), 1).map(|version| version.deleted),
            (!permanent).then_some(true)
        );
    }
    assert!(mirror.registry.schemas().is_empty());
}

#[test]
fn a_mirror_keeps_its_own_schemas_and_adopts_imported_ones() {
    let mut primary = cluster();
    let mut mirror = cluster();
    register(&mut mirror, "a", 1, &[]);
    assert_eq!(compare(&primary, &mirror), SchemaPlan::default());
    register(&mut mirror, ":.imported:b", 3, &[]);
    for (subject, text) in [("a", 2), (":.imported:b", 3), (":.imported:b", 4)] {
        register(&mut primary, subject, text, &[]);
    }
    copy(&primary, &mut mirror);
    assert_eq!(compare(&primary, &mirror).conflicts, [Arc::<str>::from(".")]);
    assert_eq!(
        mirror.registry.schemas().values().map(|schema| schema.text[0]).collect::<Vec<_>>(),
        [1, 3, 4]
    );
}

#[test]
fn the_last_schemas_of_a_replaced_primary_keep_their_ids_and_references() {
    let mut old = cluster();
    let mut new = cluster();
    copy(&old, &mut new);
    register(&mut old, "z", 1, &[]);
    register(&mut old, "a", 2, &["z"]);
    let mut skipped = new.registry.contexts().get(".").cloned().unwrap();
    Arc::make_mut(&mut skipped).max_id = 10;
    new.registry.put_context(".".into(), skipped);
    new.links.set_note(&"m".into(), &LinkNote::SkippedIds { context: ".".into(), first: 1, last: 10 }, true);
    register(&mut new, "z", 3, &[]);
    copy(&new, &mut old);
    assert_eq!([1, 2, 11].map(|id| old.registry.schema(".", id).unwrap().text[0]), [1, 2, 3]);
    assert_eq!(old.registry.version(&Subject::parse("z"), 1).unwrap().id, 11);
    let reference = &old.registry.schema(".", 2).unwrap().references[0];
    assert_eq!((&*reference.subject, reference.version), (LOST_SUBJECT, 1));
}
