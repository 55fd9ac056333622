use super::settings::RemoteSettings;
use super::*;
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::TopicConfigs;
use strandline_metadata::links::LinkNote;
use strandline_metadata::{Acl, AclOperation, AclPermission, PatternType, ResourceType};
use strandline_record::TopicId;

const ONE: Uuid = Uuid::from_u128(1);
const TWO: Uuid = Uuid::from_u128(2);

fn link() -> Link {
    Link::new("old", LinkKind::Kafka, "cluster", vec!["a:1".into()])
}

fn topic() -> Topic {
    Topic {
        id: TopicId(ONE),
        name: "t".into(),
        partitions: 2,
        configs: TopicConfigs::new(),
        created_at_ms: 0,
    }
}

fn linked(id: Option<Uuid>, state: LinkState, mark: Option<TopicMark>) -> LinkedTopic {
    LinkedTopic { mark, ..LinkedTopic::new(&link(), id, state, 0) }
}

fn remote(id: Option<Uuid>, partitions: usize) -> Option<RemoteTopic> {
    Some(RemoteTopic { id, partitions })
}

fn settings(own: &[(&str, &str)], defaults: &[(&str, &str)]) -> RemoteSettings {
    RemoteSettings {
        copy_version: None,
        configured: own.iter().chain(defaults).map(|(key, _)| (*key).to_owned()).collect(),
        values: own.iter().chain(defaults).map(|(key, value)| (key.to_string(), value.to_string())).collect(),
        own: own.iter().map(|(key, _)| key.to_string()).collect(),
    }
}

fn configs(pairs: &[(&str, &str)]) -> TopicConfigs {
    pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
}

#[test]
fn internal_topics_are_copied_only_by_name() {
    let mut link = link();
    assert!(selects(&link, "_schemas") && !selects(&link, "__canary") && !selects(&link, "a/b"));
    link.topics.include = vec!["__canary".into(), "__*".into()];
    assert!(selects(&link, "__canary") && !selects(&link, "__other"));
}

#[test]
fn a_mirror_copies_the_ingest_topics_or_says_why_not() {
    let mirror = Link { kind: LinkKind::Strandline, ..link() };
    assert!(selects(&mirror, "ingest.events") && selects(&mirror, "ingest.clicks"));
    assert_eq!(join("ingest.events", true, Some(RemoteLinkState::Open)), NewTopicStep::Conflict);
    assert_eq!(join("ingest.clicks", true, None), NewTopicStep::Conflict);
}

#[test]
fn a_copy_is_created_only_of_an_origin_and_never_over_another_topic() {
    assert_eq!(
        [join("t", false, None), join("t", false, Some(RemoteLinkState::Open))],
        [NewTopicStep::Create; 2]
    );
    assert_eq!(join("t", false, Some(RemoteLinkState::NoOrigin)), NewTopicStep::Ignore);
    assert_eq!(
        [join("t", true, None), join("ingest.events", true, None)],
        [NewTopicStep::Conflict, NewTopicStep::Ignore]
    );
}

#[test]
fn a_copy_grows_and_stops_with_the_topic_there() {
    let step = |id, mark, remote| follow(&link(), &topic(), &linked(id, LinkState::Copying, mark), remote);
    let deleted = Some(TopicMark::Deleted);
    let recreated = Some(TopicMark::Recreated);
    assert_eq!(step(Some(ONE), None, remote(Some(ONE), 3)), Some(LinkedTopicStep::Grow(3)));
    assert_eq!(step(Some(ONE), None, remote(Some(ONE), 1)), None);
    assert_eq!(step(Some(ONE), None, remote(Some(TWO), 3)), Some(LinkedTopicStep::Mark(recreated.clone())));
    assert_eq!(step(Some(ONE), None, None), Some(LinkedTopicStep::Mark(deleted.clone())));
    assert_eq!(step(Some(ONE), deleted.clone(), None), None);
    assert_eq!(step(Some(ONE), deleted.clone(), remote(Some(ONE), 2)), Some(LinkedTopicStep::Mark(None)));
    assert_eq!(step(None, None, remote(Some(ONE), 2)), Some(LinkedTopicStep::LearnId(ONE)));
    // Without ids, only a gap or fewer partitions show it, and the mark stays.
    assert_eq!(step(None, deleted, remote(None, 2)), Some(LinkedTopicStep::Mark(recreated.clone())));
    assert_eq!(step(None, None, remote(None, 1)), Some(LinkedTopicStep::Mark(recreated.clone())));
    assert_eq!(step(None, recreated, remote(Some(ONE), 3)), None);
}

#[test]
fn only_a_copying_topic_follows_a_deletion_and_only_when_it_is_confirmed() {
    let link = Link { follow_deletes: true, ..link() };
    for state in LinkState::ALL {
        let linked = linked(Some(ONE), state, Some(TopicMark::Deleted));
        let is_copying = state == LinkState::Copying;
        assert_eq!(follow(&link, &topic(), &linked, None), is_copying.then_some(LinkedTopicStep::Delete));
        assert_eq!(needs_confirmation(&link, &topic(), &linked, None), is_copying);
    }
}

#[test]
fn a_copy_gets_the_settings_there_and_the_defaults_that_keep_more() {
    let remote = settings(
        &[("segment.bytes", "14"), ("confluent.tier.enable", "true"), ("retention.bytes", "9")],
        &[
            ("retention.ms", "-1"),
            ("delete.retention.ms", "5"),
            ("cleanup.policy", "compact"),
            ("other", "1"),
        ],
    );
    let wanted = remote.wanted(&TopicConfigs::new());
    let expected = [
        ("segment.bytes", "14"),
        ("retention.bytes", "9"),
        ("retention.ms", "-1"),
        ("cleanup.policy", "compact"),
    ];
    assert_eq!(wanted.configs, configs(&expected));
    assert_eq!(wanted.dropped, ["confluent.tier.enable"]);
}

#[test]
fn a_copy_gets_the_declared_number_as_soon_as_its_cluster_can_store_it() {
    use strandline_metadata::MetadataVersion as V;
    let declared = [("max.message.bytes", "104857600")];
    let limited = [("max.message.bytes", "62914560")];
    let no_defaults = TopicConfigs::new();

    let before = settings(&declared, &[]).for_version(V::V14);
    assert_eq!(before.wanted(&no_defaults).configs, configs(&limited));
    assert_eq!(before.changes(&no_defaults, &configs(&limited), None), Default::default());

    let after = settings(&declared, &[]).for_version(V::V15);
    assert_eq!(after.changes(&no_defaults, &configs(&limited), None).0, configs(&declared));

    let older_copy = settings(&limited, &[]);
    assert!(older_copy.lacking(&configs(&declared), None).is_empty());
}

#[test]
fn redpandas_values_for_never_do_not_become_the_shortest_times() {
    let never = [("delete.retention.ms", "-1"), ("segment.ms", "-1")];
    let remote = settings(&never, &[("redpanda.remote.read", "true")]);
    let expected = [("delete.retention.ms", "3153600000000"), ("segment.ms", "3153600000000")];
    assert_eq!(remote.wanted(&TopicConfigs::new()).configs, configs(&expected));
    assert!(remote.is_tiered());
}

#[test]
fn an_empty_cleanup_policy_keeps_everything() {
    let remote = settings(&[("cleanup.policy", ""), ("retention.ms", "1")], &[]);
    assert_eq!(
        remote.wanted(&TopicConfigs::new()).configs,
        configs(&[("cleanup.policy", ""), ("retention.ms", "1")])
    );
    assert_eq!(
        remote.for_version(strandline_metadata::MetadataVersion::V12).wanted(&TopicConfigs::new()).configs,
        configs(&[("retention.ms", "-1"), ("retention.bytes", "-1")])
    );
}

#[test]
fn each_value_that_acts_differently_on_a_copy_is_named() {
    use strandline_metadata::MetadataVersion as V;
    let own = [("preallocate", "true"), ("max.message.bytes", "99999999"), ("segment.ms", "5")];
    let remote =
        settings(&own, &[("compression.type", "zstd"), ("retention.ms", "7"), ("min.insync.replicas", "1")]);
    let local = remote.wanted(&TopicConfigs::new()).configs;
    let named = [
        "max.message.bytes=99999999 becomes 62914560",
        "preallocate=true has no effect",
        "retention.ms=7 becomes 604800000",
    ];
    assert_eq!(remote.differences(&local, 1, V::V13), named);
    assert_eq!(remote.differences(&local, 3, V::V13)[1], "min.insync.replicas=1 becomes 2");
    assert_eq!(
        remote.differences(&local, 1, V::V12)[0],
        "compression.type=zstd has no effect before metadata version 13"
    );
}

#[test]
fn following_settings_leaves_local_keys_and_the_hold_on_deletions_out() {
    let mut remote = settings(
        &[("retention.ms", "5"), ("delete.retention.ms", "999999999999")],
        &[("segment.ms", "604800000"), ("min.insync.replicas", "1"), ("dedup.key", "none")],
    );
    remote.without_hold(None);
    let own =
        configs(&[("segment.ms", "1"), ("flush", "os"), ("min.insync.replicas", "3"), ("dedup.key", "key")]);
    let inherited = BTreeSet::from(["min.insync.replicas".into()]);
    let (set, unset) = remote.changes(&TopicConfigs::new(), &own, Some(&inherited));
    assert_eq!(
        (set, unset),
        (configs(&[("retention.ms", "5")]), BTreeSet::from(["dedup.key".into(), "segment.ms".into()]))
    );
}

#[test]
fn only_copied_items_are_replaced_and_removed() {
    let remote = BTreeMap::from([("new", 1), ("copied", 2), ("own", 3), ("equal", 4)]);
    let local = BTreeMap::from([("copied", 0), ("own", 0), ("equal", 4), ("gone", 5), ("local", 6)]);
    let noted = BTreeSet::from(["copied", "gone"]);
    let changes = access::compare(&remote, |key| local.get(key).copied(), &noted, false);
    let note = vec!["new"];
    let put = vec![("copied", 2), ("new", 1)];
    let remove = vec!["gone"];
    assert_eq!(changes, access::Changes { note, put, remove });
    assert_eq!(access::compare(&remote, |key| local.get(key).copied(), &noted, true).note, ["equal", "new"]);
}

#[test]
fn the_fence_there_is_not_copied_and_rules_stop_coming_at_the_cutover() {
    let link = link();
    let mut image = Image::default();
    let fence = Acl {
        resource: ResourceType::Topic,
        pattern: PatternType::Literal,
        name: "t".into(),
        principal: "User:*".into(),
        host: "*".into(),
        operation: AclOperation::Write,
        permission: AclPermission::Deny,
    };
    assert!(access::is_copied(&image, &link, &fence));
    image.links.set_note(&link.name, &LinkNote::Fence { topic: "t".into() }, true);
    assert!(!access::is_copied(&image, &link, &fence));
    let mirror = Link { kind: LinkKind::Strandline, ..link.clone() };
    image.links.by_name.insert_mut(link.name.clone(), mirror.clone().into());
    let mut follow_with = |id: u128, state| {
        image.links.topics.insert_mut(TopicId(Uuid::from_u128(id)), linked(None, state, None).into());
        (follows_access(&image, &link), follows_access(&image, &mirror))
    };
    assert_eq!(follow_with(1, LinkState::Open), (false, false));
    assert_eq!(follow_with(2, LinkState::Copying), (true, false));
    assert_eq!(follow_with(3, LinkState::Closing), (true, true));
}

#[test]
fn rules_do_not_come_again_when_the_old_topics_are_deleted() {
    let mut image = Image::default();
    let open = linked(None, LinkState::Open, Some(TopicMark::Deleted));
    image.links.topics.insert_mut(TopicId(ONE), open.into());
    assert!(!follows_access(&image, &link()));
}

#[test]
fn a_stored_role_gives_way_only_if_the_other_cluster_has_the_same() {
    use LinkRole::{Mirror, Primary};
    let mut links = Links::default();
    let mirror = Link { kind: LinkKind::Strandline, ..link() };
    links.set_note(&mirror.name, &LinkNote::Role(Primary), true);
    links.by_name.insert_mut(mirror.name.clone(), mirror.into());
    assert_eq!(settled_role(&links, "old", Some((Some(Primary), 0))), Some(Primary), "before a rejoin");
    links.topics.insert_mut(TopicId(ONE), linked(None, LinkState::Copying, None).into());
    assert_eq!(settled_role(&links, "old", Some((Some(Mirror), 0))), Some(Primary));
    assert_eq!(settled_role(&links, "old", Some((Some(Primary), 0))), Some(Mirror));
    assert_eq!(settled_role(&links, "old", None), Some(Mirror), "as the older release there decides");
}

#[test]
fn a_denial_that_cannot_be_copied_limits_the_rules_that_it_overlaps() {
    let allow = Acl {
        resource: ResourceType::Topic,
        pattern: PatternType::Literal,
        name: "orders".into(),
        principal: "User:eve".into(),
        host: "*".into(),
        operation: AclOperation::Read,
        permission: AclPermission::Allow,
    };
    let denial = Acl { host: "10.0.0.0/8".into(), permission: AclPermission::Deny, ..allow.clone() };
    let limits = |denial: Acl| access::is_limited_by(&allow, &denial);
    assert!(limits(denial.clone()));
    assert!(limits(Acl { principal: "Group:guests".into(), ..denial.clone() }));
    assert!(limits(Acl { pattern: PatternType::Prefixed, name: "ord".into(), ..denial.clone() }));
    assert!(access::is_limited_by(&Acl { name: "*".into(), ..allow.clone() }, &denial));
    assert!(!limits(Acl { principal: "User:bob".into(), ..denial.clone() }));
    assert!(!limits(Acl { name: "ord".into(), ..denial.clone() }));
    assert!(!limits(Acl { operation: AclOperation::Write, ..denial.clone() }));
    assert!(!limits(Acl { resource: ResourceType::Group, ..denial.clone() }));
    assert!(!access::is_limited_by(&denial, &denial));
}
