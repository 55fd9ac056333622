//! Semantics of the requests, on one node.

use super::*;
use strandline_testbed::block_on;

fn on_a_node(test: impl AsyncFnOnce(&Client)) {
    let mut nodes = common::cluster(1, 41);
    nodes[0].config.registry_max_bytes = 1 << 20;
    nodes[0].start();
    block_on(async { test(&Client::ready(&nodes[0], 1).await).await });
}

fn with_metadata(content: SchemaContent, properties: &str) -> SchemaContent {
    SchemaContent { metadata: format!(r#"{{"properties":{{{properties}}}}}"#), ..content }
}

fn set(settings: RegistrySettings) -> Change {
    Change::SetSettings(settings)
}

#[test]
fn each_level_compares_with_its_versions_in_its_directions() {
    on_a_node(async |client| {
        // Two versions, a new schema, and whether each of the levels accepts it.
        let candidates = [
            ("a|a? b?", "a? b? c?", "++++++"),
            ("a|a? b?", "a? b? c", "--++--"),
            ("a|a? b?", "a? b", "+-+++-"),
            ("a? c|a? c?", "a?", "+++-+-"),
            ("a?|a? c", "a?", "++----"),
        ];
        let levels =
            ["BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE"];
        for (case, (history, new, verdicts)) in candidates.into_iter().enumerate() {
            for (name, verdict) in levels.into_iter().zip(verdicts.chars()) {
                let subject = &format!("{case}-{name}");
                client.alter(subject, level("none")).await.unwrap();
                for fields in history.split('|') {
                    client.register(subject, record(fields)).await.unwrap();
                }
                // A new field keeps the candidate from being one of the versions.
                let new = record(&format!("{new} z?"));
                assert_eq!(client.is_compatible(subject, text(r#""string""#), 0).await, Ok(true));
                client.alter(subject, level(name)).await.unwrap();
                assert_eq!(
                    client.is_compatible(subject, new.clone(), 0).await,
                    Ok(verdict == '+'),
                    "{subject}"
                );
                let expected = if verdict == '+' { Ok(3) } else { Err(40901) };
                assert_eq!(client.register(subject, new).await, expected, "{subject}");
            }
        }
        assert_eq!(client.is_compatible("2-FULL", record("a? b"), 1).await, Ok(false));
        assert_eq!(client.is_compatible("2-FULL", record("a"), 1).await, Ok(true));
        assert_eq!(client.is_compatible("2-FULL", record("a"), 9).await, Err(40402));
        assert_eq!(client.is_compatible("unknown", record("a"), -1).await, Ok(true));
        // Deleted versions do not count.
        client.delete("3-FULL_TRANSITIVE", 1, false).await.unwrap();
        assert_eq!(client.register("3-FULL_TRANSITIVE", record("a?")).await, Ok(3));
    });
}

#[test]
fn a_schema_is_found_in_any_spelling_and_with_its_references_written_out() {
    on_a_node(async |client| {
        let first = client.import("base", record("a"), 0, 0).await.unwrap();
        let spelled =
            text(r#"{ "name": "R", "type": "record", "fields": [{"type": {"type": "int"}, "name": "a"}] }"#);
        let again = RegisterSchemaRequest {
            subject: "base".into(),
            content: Some(spelled.clone()),
            ..Default::default()
        };
        let again = client.register_with(again).await.unwrap();
        assert_eq!((again.schema.as_ref(), again.created), (Some(&first), false));
        assert_eq!(client.get("", By::Guid(first.guid.clone())).await.as_ref(), Ok(&first));
        assert_eq!(client.get("other", By::Id(first.id)).await.as_ref(), Ok(&first));
        assert_eq!(client.find("base", By::Content(spelled.clone())).await, Ok(1));
        assert_eq!(client.find("base", By::Content(record("b"))).await, Err(40403));
        assert_eq!(client.find("other", By::Content(spelled)).await, Err(40401));

        client.register("middle", referring("M", "R", "base", -1)).await.unwrap();
        let top = client.import("top", referring("T", "M", "middle", 1), 0, 0).await.unwrap();
        let request = GetSchemaRequest {
            by: Some(By::Id(top.id)),
            format: "resolved".into(),
            with_references: true,
            with_max_id: true,
            ..Default::default()
        };
        let found = client.get_with(request).await.unwrap();
        let names: Vec<_> = found.references.iter().map(|reference| &*reference.name).collect();
        assert_eq!((names, found.max_id), (vec!["R", "M"], 3));
        let written_out = text(&found.schema.unwrap().content.unwrap().text);
        assert_eq!(client.register("top", written_out).await, Ok(1));
        assert_eq!(
            client.list(RegistryRows::Versions, "base", Some(Of::ReferringTo(-1))).await.unwrap(),
            ["middle/1"]
        );
        assert_eq!(client.delete("base", 0, false).await, Err(42206));
        let formatted = RegisterSchemaRequest {
            subject: "formatted".into(),
            content: Some(referring("F", "R", "base", 1)),
            format: "resolved".into(),
            ..Default::default()
        };
        for created in [true, false] {
            let response = client.register_with(formatted.clone()).await.unwrap();
            let text = response.schema.unwrap().content.unwrap().text;
            assert_eq!((response.created, text.contains(r#""name":"a""#)), (created, true), "{text}");
        }

        let attributes = |order: &str| text(&format!(r#"{{"type":"string",{order}}}"#));
        let sorted = attributes(r#""a":1,"b":2"#);
        let unsorted = attributes(r#""b":2,"a":1"#);
        assert_eq!(client.register("plain", sorted.clone()).await, Ok(1));
        assert_eq!(client.find("plain", By::Content(unsorted.clone())).await, Ok(1));
        assert_eq!(client.register("plain", unsorted.clone()).await, Ok(1));
        client
            .alter("", set(RegistrySettings { normalize: Some(true), ..Default::default() }))
            .await
            .unwrap();
        assert_eq!(client.register("normal", unsorted).await, Ok(1));
        assert_eq!(client.register("normal", sorted).await, Ok(1));
    });
}

#[test]
fn metadata_is_inherited_merged_and_searched_and_forms_groups() {
    on_a_node(async |client| {
        let metadata =
            async |version| client.get("s", By::Version(version)).await.unwrap().content.unwrap().metadata;
        client.register("s", with_metadata(record("a"), r#""major":"1""#)).await.unwrap();
        for _ in 0..2 {
            assert_eq!(client.register("s", record("a b?")).await, Ok(2));
        }
        assert_eq!(metadata(2).await, r#"{"properties":{"major":"1"}}"#);
        let breaking = with_metadata(record("c"), r#""major":"2""#);
        assert_eq!(client.register("s", breaking.clone()).await, Err(40901));
        let grouped = RegistrySettings { compatibility_group: Some("major".into()), ..Default::default() };
        client.alter("s", set(grouped)).await.unwrap();
        assert_eq!(client.register("s", breaking).await, Ok(3));
        assert_eq!(client.register("s", with_metadata(record("c"), r#""major":"1""#)).await, Err(40901));
        let wanted = |value: &str| {
            By::Metadata(MetadataProperties { properties: [("major".into(), value.into())].into() })
        };
        assert_eq!(
            (client.find("s", wanted("1")).await, client.find("s", wanted("7")).await),
            (Ok(2), Err(40403))
        );

        for (subject, value) in [("u", 1), ("v", 2)] {
            let content = SchemaContent { metadata: format!(r#"{{"unknown":{value}}}"#), ..record("a") };
            client.register(subject, content.clone()).await.unwrap();
            assert_eq!(
                client.get(subject, By::Version(1)).await.unwrap().content.unwrap().metadata,
                content.metadata
            );
        }

        let contracts = RegistrySettings {
            default_metadata: Some(r#"{"properties":{"major":"0","owner":"nobody"}}"#.into()),
            override_metadata: Some(r#"{"properties":{"site":"here"}}"#.into()),
            default_rule_set: Some(r#"{"domainRules":[{"name":"r","type":"CEL"}]}"#.into()),
            ..Default::default()
        };
        client.alter(":.__GLOBAL:", set(contracts)).await.unwrap();
        // Without a text, the metadata is for that of the latest version.
        let only_metadata = with_metadata(text(""), r#""major":"2","site":"there""#);
        for _ in 0..2 {
            assert_eq!(client.import("s", only_metadata.clone(), 0, 4).await.unwrap().version, 4);
        }
        let merged = r#"{"properties":{"confluent:version":"4","major":"2","owner":"nobody","site":"here"}}"#;
        assert_eq!(metadata(-1).await, merged);
        let latest = client.get("s", By::Content(record("c"))).await.unwrap();
        assert!(latest.version == 4 && latest.content.unwrap().rule_set.contains(r#""mode":"WRITEREAD""#));
        assert_eq!(client.import("s", record("c d?"), 0, 9).await, Err(42201));
    });
}

#[test]
fn contexts_have_their_own_ids_and_settings_and_are_searched_for_plain_names() {
    on_a_node(async |client| {
        client.register("local", record("a")).await.unwrap();
        assert_eq!(client.import(":.old:s", record("b"), 1, 5).await, Err(42205));
        assert_eq!(client.alter("", Change::SetMode("IMPORT".into())).await, Err(42205));
        client.alter(":.old:", Change::SetMode("import".into())).await.unwrap();
        let guid = "00000000-0000-0000-0000-000000000007".to_owned();
        let subject = ":.old:s".to_owned();
        let content = Some(record("b"));
        let import = RegisterSchemaRequest {
            subject,
            content,
            id: 1,
            version: 5,
            guid: guid.clone(),
            ..Default::default()
        };
        for created in [true, false] {
            assert_eq!(client.register_with(import.clone()).await.unwrap().created, created);
        }
        assert_eq!(client.import(":.old:s", record("c"), 1, 6).await, Err(42205));
        assert_eq!(
            client.register(":.old:s", record("b")).await,
            Ok(5),
            "producers continue during an import"
        );
        assert_eq!(client.register(":.old:s", record("b c?")).await, Err(42205));
        for by in [By::Id(1), By::Guid(guid), By::Version(5), By::Version(-1), By::Content(record("b"))] {
            assert_eq!(client.get("s", by).await.unwrap().subject, ":.old:s");
        }
        assert_eq!(client.get("", By::Id(1)).await.unwrap().subject, "local");
        let alias = RegistrySettings { alias: Some(":.old:s".into()), ..Default::default() };
        client.alter("short", set(alias)).await.unwrap();
        assert_eq!(client.find("short", By::Version(-1)).await, Ok(5));

        client.alter(":.__GLOBAL:", level("FULL")).await.unwrap();
        client.alter("", level("FORWARD")).await.unwrap();
        let in_force = async |name| {
            client.scope(name, None).await.unwrap().settings_in_force.unwrap().compatibility.unwrap()
        };
        assert_eq!([in_force("short").await, in_force(":.old:s").await], ["FORWARD", "FULL"]);
        let change = Some(set(RegistrySettings::default()));
        let unset = vec!["compatibility".to_owned()];
        let unset =
            client.scope_with(RegistryScopeRequest { change, unset, ..Default::default() }).await.unwrap();
        assert_eq!((unset.settings, &*in_force("short").await), (None, "FULL"));
        assert_eq!(
            client.list(RegistryRows::Scopes, ":*:", None).await.unwrap(),
            ["short", ":.__GLOBAL:", ":.old:"]
        );
        assert_eq!(client.list(RegistryRows::Contexts, "", None).await.unwrap(), [".", ".old"]);
        assert_eq!(client.delete(":.old:", 0, false).await, Err(42211));
        for permanent in [false, true] {
            for version in [0, -1, 5] {
                assert_eq!(client.delete("short", version, permanent).await, Err(42205), "it is an alias");
            }
            assert_eq!(client.delete(":.old:s", 0, permanent).await, Ok(vec![5]));
        }
        client.delete(":.old:", 0, false).await.unwrap();
        assert_eq!(client.list(RegistryRows::Contexts, "", None).await.unwrap(), ["."]);
    });
}

#[test]
fn deleted_versions_leave_the_lists_and_their_ids_stay_until_they_are_removed() {
    on_a_node(async |client| {
        for (subject, fields) in
            [("a", "x?"), ("a", "y?"), ("a", "z?"), ("ab", "x?"), ("b", "w"), (":.c:a", "v")]
        {
            client.register(subject, record(fields)).await.unwrap();
        }
        assert_eq!(client.delete("a", -1, true).await, Err(40407));
        assert_eq!(client.delete("a", -1, false).await, Ok(vec![3]));
        assert_eq!(client.delete("a", 3, false).await, Err(40406));
        assert_eq!(client.delete("b", 0, true).await, Err(40405));
        assert_eq!(client.delete("b", 0, false).await, Ok(vec![1]));
        assert_eq!(client.delete("b", 0, false).await, Err(40404));
        let list =
            async |rows: RegistryRows, subject: &str, deleted: DeletedVersions, latest_only, offset| {
                let rows = rows as i32;
                let subject = subject.to_owned();
                let deleted = deleted as i32;
                let request = ListRegistryRequest {
                    rows,
                    subject,
                    deleted,
                    latest_only,
                    offset,
                    limit: 1,
                    ..Default::default()
                };
                client.list_with(request).await.unwrap().join(" ")
            };
        use {DeletedVersions::*, RegistryRows::*};
        assert_eq!(list(Versions, "", Without, false, 0).await, "a/1 a/2 ab/1");
        assert_eq!(list(Schemas, ":*:a", With, false, 2).await, "a/3 ab/1 :.c:a/1");
        assert_eq!(list(Versions, ":*:", Without, true, 0).await, "a/2 ab/1 :.c:a/1");
        assert_eq!(list(Versions, "", Only, false, 0).await, "a/3 b/1");
        assert_eq!(list(Subjects, "", Without, false, 0).await, "a ab");
        assert_eq!(list(Subjects, "", Only, false, 0).await, "b");
        assert_eq!(client.list(Versions, "", Some(Of::Id(1))).await.unwrap(), ["a/1", "ab/1"]);
        assert_eq!(client.list(Versions, "b", Some(Of::WholeName(true))).await, Err(40401));
        assert_eq!(client.find("a", By::Version(3)).await, Err(40402));
        assert_eq!(client.find("b", By::Version(-1)).await, Err(40401));
        assert!(client.get("", By::Id(4)).await.unwrap().deleted);
        assert_eq!(client.delete("b", 0, true).await, Ok(vec![1]));
        assert_eq!(client.find("", By::Id(4)).await, Err(40403));
        assert_eq!(
            client.import("b", record("w"), 0, 0).await.map(|entry| (entry.id, entry.version)),
            Ok((5, 1))
        );
    });
}

#[test]
fn invalid_requests_are_refused_with_their_codes() {
    on_a_node(async |client| {
        let documented = |doc: &str| text(&format!(r#"{{"type":"string","note":"{doc}"}}"#));
        for (code, subject, content) in [
            (42201, "s", text("")),
            (42201, "s", text("{")),
            (42201, "s", text(&"[".repeat(100_000))),
            (42201, "s", SchemaContent { schema_type: "XML".into(), ..record("a") }),
            (42201, "s", SchemaContent { metadata: "[[".into(), ..record("a") }),
            (42201, "s", referring("T", "R", "missing", 1)),
            (42201, "s", referring("T", "R", "missing", -1)),
            (42201, "s", referring("T", "R", "missing", 0)),
            (42201, "s", text(&record("a?").text.replace(":0", ":true"))),
            (42208, "", record("a")),
            (42208, "a\u{7}", record("a")),
            (42209, "s", documented(&"d".repeat(1 << 20))),
            (
                42210,
                "s",
                SchemaContent { rule_set: r#"{"domainRules":[{"name":"1"}]}"#.into(), ..record("a") },
            ),
        ] {
            assert_eq!(client.register(subject, content.clone()).await, Err(code), "{:.80}", content.text);
        }
        assert_eq!(client.find("s", By::Version(0)).await, Err(42202));
        assert_eq!(client.find("", By::Guid("none".into())).await, Err(40403));
        assert_eq!(client.alter("s", level("SIDEWAYS")).await, Err(42203));
        assert_eq!(client.alter("s", Change::SetMode("OFF".into())).await, Err(42204));
        assert_eq!(client.alter("s", Change::RemoveSettings(true)).await, Err(40401));
        client.register("s", record("a")).await.unwrap();
        client.alter("s", Change::SetMode("READONLY".into())).await.unwrap();
        assert_eq!(client.register("s", record("a")).await, Ok(1));
        assert_eq!(client.register("s", record("b")).await, Err(42205));
        assert_eq!(client.scope("s", Some(Change::RemoveMode(true))).await.unwrap().mode, "READONLY");

        // Texts count compressed, and metadata as it is.
        assert_eq!(client.register("t", documented(&"d".repeat(1_000_000))).await, Ok(1));
        let large = |mark| with_metadata(record("a"), &format!(r#""{mark}":"{}""#, "d".repeat(600_000)));
        assert_eq!(client.register("s", large(1)).await, Ok(2));
        assert_eq!(client.register("s", large(2)).await, Err(50001));
    });
}
