//! Tests of directories, and of the files that other tools read or write.

use super::Declaration;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use tempfile::TempDir;

fn parse(text: &str) -> Result<Declaration, String> {
    Declaration::parse(Path::new("f"), text).map_err(|failure| failure.message)
}

fn directory_with(files: &[(&str, &str)]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    directory
}

fn read(directory: &TempDir, names: &[&str], cluster: Option<&str>) -> Result<Declaration, String> {
    let paths: Vec<_> = names.iter().map(|name| directory.path().join(name)).collect();
    Declaration::read(&paths, cluster).map_err(|failure| failure.message)
}

fn topics(file: &Declaration) -> Vec<&str> {
    file.topics.keys().map(String::as_str).collect()
}

#[track_caller]
fn assert_refused(result: Result<Declaration, String>, parts: &[&str]) {
    let Err(message) = result else { panic!("accepted, although {parts:?}") };
    assert!(parts.iter().all(|part| message.contains(part)), "{message}");
}

#[track_caller]
fn assert_warns(file: &Declaration, part: &str) {
    assert!(file.warnings.iter().any(|warning| warning.contains(part)), "{:?}", file.warnings);
}

fn resource(kind: &str, metadata: &str, spec: &str) -> String {
    format!(
        "---\napiVersion: kafka.strimzi.io/v1\nkind: {kind}\nmetadata: {{{metadata}}}\nspec: {{{spec}}}\n"
    )
}

#[test]
fn a_directory_gives_its_declarations_and_nothing_beside_them() {
    let directory = directory_with(&[
        ("a.yaml", "topics: [a]"),
        ("README.md", "# Topics"),
        (".github/ci.yml", "jobs: {}"),
        ("team/b.toml", "topics = ['b']"),
        ("team/c.JSON", r#"{"topics": ["c"]}"#),
        ("team/d.yml", "schemas: [{subject: s, file: s.json}]\nusers: [{name: u, password_file: u.txt}]"),
        ("team/s.json", r#"{"$schema": "http://json-schema.org/draft-07/schema#", "type": "object"}"#),
        ("team/u.txt", "secret"),
    ]);
    symlink("..", directory.path().join("team/loop")).unwrap();
    let file = read(&directory, &["", "a.yaml", "team"], None).unwrap();
    assert_eq!(topics(&file), ["a", "b", "c"]);
    assert_eq!((file.subjects.len(), file.users.len(), file.warnings.len()), (1, 1, 0));
}

#[test]
fn a_mounted_config_map_is_read_once() {
    let directory = directory_with(&[("..2027_01_04/a.yaml", "topics: [a]")]);
    symlink("..2027_01_04", directory.path().join("..data")).unwrap();
    symlink("..data/a.yaml", directory.path().join("a.yaml")).unwrap();
    assert_eq!(topics(&read(&directory, &[""], None).unwrap()), ["a"]);
}

#[test]
fn files_that_would_prune_too_much_are_refused() {
    let directory = directory_with(&[
        ("own.yaml", "prefixes: ['*']"),
        ("empty/README.md", "Soon."),
        ("misspelled/a.json", r#"{"topcs": ["a"]}"#),
        ("broken/a.yaml", "topics: [a]"),
        ("none.yaml", "apiVersion: v1\nkind: List\nitems: []"),
    ]);
    symlink("gone", directory.path().join("broken/b.yaml")).unwrap();
    for (name, cause) in [
        ("empty", "has no file to apply"),
        ("misspelled", "unknown key `topcs`"),
        ("broken", "cannot read"),
        ("none.yaml", "no KafkaTopic"),
    ] {
        assert_refused(read(&directory, &["own.yaml", name], None), &[name, cause]);
    }
}

#[test]
fn a_skipped_file_that_may_declare_objects_forbids_pruning() {
    let topic = resource("KafkaTopic", "name: b", "");
    let template = "{apiVersion: template.openshift.io/v1, kind: Template, \
                    objects: [{apiVersion: kafka.strimzi.io/v1, kind: KafkaTopic, metadata: {name: b}}]}";
    let directory = directory_with(&[
        ("own.yaml", "topics: [a]"),
        ("typo/b.yam", "topics: [b]"),
        ("jinja/b.yaml.j2", &topic),
        ("toml/b", "[[topics]]\nname = 'b'"),
        ("wrapped/b.yaml", template),
        ("listed/kustomization.yaml", "resources: [team/c.yaml]"),
        ("listed/team/b.yaml", &topic),
        ("listed/team/c.yaml", "topics: [c]"),
        ("link/d.yaml", "topics: [d]"),
        ("submodule/d.yaml", "topics: [d]"),
        ("harmless/README.md", "topics: [b]"),
        ("harmless/run.sh", "topics=b"),
        ("harmless/later/.gitkeep", ""),
        ("marked/b.json", r#"{"$schema": "apply.json", "topics": ["b"]}"#),
    ]);
    for name in ["typo", "jinja", "toml", "harmless"] {
        fs::write(directory.path().join(name).join("d.yaml"), "topics: [d]").unwrap();
    }
    symlink("gone", directory.path().join("link/team")).unwrap();
    fs::create_dir(directory.path().join("submodule/team")).unwrap();
    for name in ["typo", "jinja", "toml", "wrapped", "listed", "link", "submodule"] {
        let file = read(&directory, &["own.yaml", name], None).unwrap();
        assert_warns(&file, "is skipped");
        assert!(file.prune_refusal.is_some_and(|refusal| refusal.message.contains(name)), "{name}");
    }
    for names in [&["harmless"][..], &["listed", "listed/team/b.yaml"], &["typo", "typo/b.yam"]] {
        let file = read(&directory, names, None).unwrap();
        assert!(file.prune_refusal.is_none() && file.warnings.is_empty(), "{:?}", file.warnings);
    }
    assert_refused(read(&directory, &["marked"], None), &["unknown key `$schema`"]);
}

#[test]
fn a_password_that_looks_like_a_tag_is_not_shown() {
    let Err(message) = parse("apiVersion: v1\nkind: Secret\nstringData:\n  password: !first-secret\n") else {
        panic!("accepted")
    };
    assert!(!message.contains("first-secret"), "{message}");
}

#[test]
fn the_lifetime_of_a_users_certificate_is_accepted() {
    let spec = "authentication: {type: tls, validityDays: 30, renewalDays: 5}, quotas: {producerByteRate: 1}";
    assert_warns(&parse(&resource("KafkaUser", "name: a", spec)).unwrap(), "no certificate is issued");
}

#[test]
fn a_duplicate_names_both_files() {
    let strimzi = resource("KafkaTopic", "name: other", "topicName: a");
    let directory = directory_with(&[("a.yaml", "topics:\n- a"), ("b.yaml", &strimzi)]);
    assert_refused(read(&directory, &[""], None), &["b.yaml:2: `a` is declared twice", "a.yaml:2"]);
}

#[test]
fn exempt_prefixes_and_the_clusters_settings_are_merged_too() {
    let directory = directory_with(&[
        ("a.yaml", "prefixes: ['*']\nexempt_prefixes: [a.]\ncluster_settings: {log.retention.ms: 1w}"),
        ("b.yaml", "exempt_prefixes: [b.]\ncluster_settings: {log.retention.bytes: 1Gi}"),
        ("gitops.yaml", "settings: {topics: {blacklist: {prefixed: [_confluent]}}}"),
        ("again.txt", "cluster_settings: {log.retention.ms: 1d}"),
    ]);
    let file = read(&directory, &[""], None).unwrap();
    assert_eq!(file.cluster_settings.len(), 2);
    let covered = ["a.x", "b.x", "_confluent-x", "c.x"].map(|name| file.prefixes.cover(name));
    assert_eq!(covered, [false, false, false, true]);
    assert_refused(read(&directory, &["", "again.txt"], None), &["again.txt:1", "twice", "a.yaml:3"]);
}

#[test]
fn a_kustomization_chooses_the_files_and_cannot_patch_them() {
    let directory = directory_with(&[
        ("base/kustomization.yaml", "resources: [a.yaml]"),
        ("base/a.yaml", &resource("KafkaTopic", "name: a", "")),
        ("base/off.yaml", &resource("KafkaTopic", "name: off", "")),
        ("prod/kustomization.yaml", "resources: [../base]\npatches: []"),
    ]);
    let file = read(&directory, &["base"], None).unwrap();
    assert_eq!(topics(&file), ["a"]);
    assert_warns(&file, "off.yaml is skipped");
    assert_refused(read(&directory, &["prod"], None), &["kustomization.yaml:2", "`patches` needs Kustomize"]);
}

#[test]
fn strimzis_resources_give_exactly_their_rights() {
    let file = parse(include_str!("../../../tests/apply/strimzi.yaml")).unwrap();
    assert_eq!(topics(&file), ["shop.Orders"]);
    let topic = &file.topics["shop.Orders"];
    assert_eq!((topic.partitions, topic.replication), (Some(3), Some(1)));
    assert_eq!(topic.settings["retention.ms"], "2592000000");
    assert_eq!(Vec::from_iter(file.users.keys()), ["shop.billing"]);
    let own = parse(
        "acls:
        - {user: shop.billing, topic: shop.*, allow: [read, describe-configs]}
        - {user: shop.billing, group: billing*, literal: true, allow: read}
        - {user: shop.billing, topic: shop.legacy, host: 192.0.2.1, deny: all}
        - {user: CN=auditor, cluster: true, allow: idempotent-write}
        - {user: CN=auditor, transactional_id: '*', allow: describe}",
    );
    assert_eq!(Vec::from_iter(file.acls.keys()), Vec::from_iter(own.unwrap().acls.keys()));
    for part in ["strimzi.io/managed", "requestPercentage", "no certificate", "Kafka main is skipped"] {
        assert_warns(&file, part);
    }
    assert_eq!(file.warnings.len(), 4);
}

#[test]
fn the_items_of_a_list_are_read_whatever_its_kind() {
    let text = include_str!("../../../tests/apply/strimzi.yaml");
    for kind in ["kind: KafkaTopicList", "kind: LIST"] {
        assert_eq!(topics(&parse(&text.replace("kind: List", kind)).unwrap()), ["shop.Orders"]);
    }
}

#[test]
fn a_resource_that_strimzi_would_not_read_so_is_refused() {
    let acl = |rule: &str| {
        resource("KafkaUser", "name: a", &format!("authorization: {{type: simple, acls: [{{{rule}}}]}}"))
    };
    let scram = |name: &str| resource("KafkaUser", name, "authentication: {type: scram-sha-512}");
    let secret = "---\napiVersion: v1\nkind: Secret\nmetadata: {name: a}\n";
    for (text, cause) in [
        (acl("resource: {type: group, name: g, patterntype: prefix}, operation: Read"), "`patterntype`"),
        (acl("resource: {type: group, name: '', patternType: prefix}, operation: Read"), "is empty"),
        (acl("resource: {type: group}, operation: Read"), "needs `name`"),
        (acl("resource: {type: cluster}"), "needs `operations`"),
        (acl("resource: {type: cluster}, operation: Alter, operations: [All]"), "not both"),
        (acl("resource: {type: cluster}, operation: All, type: Deny"), "none of allow, deny"),
        (resource("KafkaUser", "name: '*'", ""), "invalid name"),
        (resource("KafkaUser", "name: a", "userName: '*'"), "unknown key `userName`"),
        (resource("KafkaUser", "name: a", "").repeat(2), "declared twice"),
        (resource("KafkaTopics", "name: a", ""), "unknown kind"),
        (resource("KafkaTopic", "name: a", "").replace("kafka.strimzi.io", "example.com"), "not supported"),
        (scram("name: a-b") + &scram("name: a.b"), "share the password in PASSWORD_A_B"),
        (scram("name: a") + secret, "lacks the key `password`"),
        (scram("name: a") + secret + "stringData: {password: ENC}\nsops: {}", "encrypted"),
    ] {
        assert_refused(parse(&text), &["f:", cause]);
    }
}

#[test]
fn only_the_resources_of_one_kafka_cluster_are_applied() {
    let topic = |name: &str, namespace: &str, cluster: &str| {
        let metadata =
            format!("name: {name}, namespace: {namespace}, labels: {{strimzi.io/cluster: {cluster}}}");
        resource("KafkaTopic", &metadata, "")
    };
    let directory = directory_with(&[
        ("a.yaml", &(topic("a", "prod", "main") + &topic("b", "test", "main"))),
        ("c.yaml", &(topic("c", "prod", "logs") + &resource("KafkaTopic", "name: stray", ""))),
    ]);
    assert_refused(read(&directory, &[""], None), &["prod/logs, prod/main, test/main"]);
    assert_refused(read(&directory, &["a.yaml"], None), &["several Kafka clusters"]);
    assert_refused(read(&directory, &[""], Some("mian")), &["belongs to the cluster mian"]);
    assert_refused(read(&directory, &[""], Some("main")), &["several Kafka clusters"]);
    assert_eq!(topics(&read(&directory, &[""], Some("logs")).unwrap()), ["c"]);
    let file = read(&directory, &[""], Some("prod/main")).unwrap();
    assert_eq!(topics(&file), ["a"]);
    assert_warns(&file, "names another cluster");
    assert_warns(&file, "stray is skipped");
    assert_eq!(Vec::from_iter(&file.unmanaged_topics), ["b", "c", "stray"]);
}

#[test]
fn a_file_of_kafka_gitops_gives_its_topics_and_acls() {
    let file = parse(
        "
        settings: {topics: {defaults: {replication: 2}}}
        topics: {a: {partitions: 1}, b: {partitions: 1, replication: 3, configs: {retention.ms: 5}}}
        services: {shop: {type: application, principal: 'User:s', produces: [a], consumes: [b]}}
        users: {ann: {principal: 'User:ann', roles: [writer]}}
        customUserAcls:
          ann:
            hr: {name: hr., type: TOPIC, pattern: PREFIXED, host: '*', operation: ALTER_CONFIGS, permission: DENY}",
    );
    let file = file.unwrap();
    assert_eq!((file.topics["a"].replication, file.topics["b"].replication), (Some(2), Some(3)));
    let own = parse(
        "acls:
        - {user: s, topic: a, allow: write}
        - {user: s, topic: b, group: shop, allow: read}
        - {user: ann, topic: '*', allow: write}
        - {user: ann, topic: hr.*, deny: alter-configs}",
    );
    assert_eq!(Vec::from_iter(file.acls.keys()), Vec::from_iter(own.unwrap().acls.keys()));
    assert_refused(parse("services: {a: {type: kafka-connect}}"), &["`kafka-connect` is not supported"]);
}

#[test]
fn values_are_read_as_other_tools_write_them() {
    let setting = |key: &str, text: &str| {
        parse(&format!("topics: [{{name: a, x-owner: b, config: {{{key}: {text}}}}}]"))
    };
    for (key, text, stored) in [
        ("retention.ms", "6.048e+08", "604800000"),
        ("retention.ms", "9.223372036854776e+18", "9223372036854775807"),
        ("retention.ms", "7 days", "604800000"),
        ("retention.ms", "1w", "604800000"),
        ("retention.bytes", "10Gi", "10737418240"),
        ("unclean.leader.election.enable", "no", "false"),
        ("unclean.leader.election.enable", "On", "true"),
    ] {
        assert_eq!(setting(key, text).unwrap().topics["a"].settings[key], stored, "{text}");
    }
    for text in ["1.5e0", "1e-400", "1.2345678901234567e+18", "1 month", "10Gi", "60.000", "no"] {
        assert_refused(setting("retention.ms", text), &[text]);
    }
    assert_refused(setting("retention.hours", "24"), &["did you mean retention.ms?", "milliseconds"]);
}

#[test]
fn escaped_emoji_and_joined_files_are_read() {
    let file = parse(r#"{"groups": ["\ud83d\ude00\"", "\\ud83d\\ude00"]}"#).unwrap();
    assert_eq!(Vec::from_iter(file.groups.keys()), [r"\ud83d\ude00", "😀\""]);
    let file = parse("topics: [a]\r\n\u{feff}---\r\ntopics: [b]\r\n---\r\n\u{feff}topics: [c]").unwrap();
    assert_eq!(topics(&file), ["a", "b", "c"]);
}

#[test]
fn doubtful_users_and_a_file_of_comments_get_a_warning() {
    let acl = |user: &str| parse(&format!("acls: [{{user: '{user}', topic: t, deny: read}}]")).unwrap();
    for user in ["${APP_USER}", "alice, bob", "Group:x"] {
        assert_warns(&acl(user), &format!("f:1: `{user}` is taken as the name of one user"));
    }
    assert!(acl("CN=alice,O=Example").warnings.is_empty());
    assert_warns(&parse("# topics: [a]").unwrap(), "f declares nothing");
}
