use super::*;
use crate::history::Session;
use crate::history::registry::Field::{self, Absent, Optional, Required};
use crate::history::registry::{GLOBAL_CONTEXT, PARTS, RecordName};
use crate::invariants::testkit::TestBench;
use crate::observe::{SchemaView, VersionView};

const EMPTY: TinySchema = order([Absent; 3]);
const OPTIONAL_A: TinySchema = order([Optional, Absent, Absent]);
const REQUIRED_A: TinySchema = order([Required, Absent, Absent]);

const fn order(fields: [Field; 3]) -> TinySchema {
    TinySchema { name: RecordName::Order, fields, tag: 0, part: None }
}

fn subject(name: &str) -> Subject {
    Subject::parse_in(".", name)
}

fn entry(name: &str, version: u32, id: u32, schema: TinySchema) -> Entry {
    Entry { subject: subject(name), version, id, schema: Some(schema) }
}

fn found(name: &str, version: u32, id: u32, schema: TinySchema) -> RegistryResponse {
    RegistryResponse::Found(entry(name, version, id, schema))
}

fn unknown() -> Outcome<RegistryResponse> {
    Outcome::Unknown("no answer".to_owned())
}

/// A history and an agreed registry that a test writes by hand.
struct Fixture {
    bench: TestBench,
    calls: u64,
}

impl Fixture {
    fn new() -> Fixture {
        let mut fixture = Fixture { bench: TestBench::new(|_| Box::new(Schemas::default())), calls: 0 };
        fixture.read("s", Lookup::Latest, RegistryResponse::NotFound(40401)).unwrap();
        fixture.show().unwrap();
        fixture
    }

    fn begin(&mut self, request: Request) -> u64 {
        self.calls += 1;
        self.bench
            .record(EventKind::RegistryRequest { session: Session(1), call: self.calls, request })
            .unwrap();
        self.calls
    }

    fn end(&mut self, call: u64, outcome: Outcome<RegistryResponse>) -> Check {
        self.bench.record(EventKind::RegistryAnswer { session: Session(1), call, outcome })
    }

    fn call(&mut self, request: Request, outcome: Outcome<RegistryResponse>) -> Check {
        let call = self.begin(request);
        self.end(call, outcome)
    }

    fn register(&mut self, name: &str, version: u32, id: u32, schema: TinySchema) -> Check {
        let request = Request::Register { subject: subject(name), schema, import: None };
        self.call(
            request,
            Outcome::Acknowledged(RegistryResponse::Registered(entry(name, version, id, schema))),
        )
    }

    fn read(&mut self, name: &str, by: Lookup, response: RegistryResponse) -> Check {
        self.call(Request::Read { subject: subject(name), by }, Outcome::Acknowledged(response))
    }

    fn delete(&mut self, version: Option<u32>, permanent: bool, outcome: Outcome<RegistryResponse>) {
        self.call(Request::Delete { subject: subject("s"), version, permanent }, outcome).unwrap();
    }

    fn registry(&mut self) -> &mut RegistryView {
        Arc::make_mut(&mut self.bench.image.registry)
    }

    /// Puts a version into the agreed registry, without showing it yet.
    fn put(&mut self, name: &str, version: u32, id: u32, schema: TinySchema) -> &mut Fixture {
        let references = schema.part.map(|version| (subject(PARTS), version)).into_iter().collect();
        let view = SchemaView { digest: [0; 32], tiny: Some(schema), references };
        self.registry().schemas.insert((subject(name).context, id), view);
        self.versions(name).insert(version, VersionView { id, deleted: false });
        self
    }

    fn versions(&mut self, name: &str) -> &mut BTreeMap<u32, VersionView> {
        self.registry().subjects.entry(subject(name)).or_default()
    }

    fn mark(&mut self, name: &str, version: u32) -> &mut Fixture {
        self.versions(name).get_mut(&version).unwrap().deleted = true;
        self
    }

    fn remove(&mut self, name: &str, version: u32) -> &mut Fixture {
        let id = self.versions(name).remove(&version).unwrap().id;
        self.registry().schemas.remove(&(subject(name).context, id));
        self
    }

    fn level(&mut self, scope: Subject, level: &str) -> &mut Fixture {
        self.registry().levels.insert(scope, level.into());
        self
    }

    fn show(&mut self) -> Check {
        self.bench.publish();
        self.bench.step()
    }
}

#[track_caller]
fn assert_violated(check: Check, part: &str) {
    let violation = check.expect_err(part);
    assert!(violation.what.contains(part), "{violation}");
}

#[test]
fn an_id_has_one_schema_in_a_context_also_after_its_deletion() {
    let mut fixture = Fixture::new();
    fixture.put("s", 1, 1, EMPTY).put(":.c:s", 1, 1, OPTIONAL_A).show().unwrap();
    fixture.register("t", 1, 1, EMPTY).unwrap();
    assert_violated(fixture.register("u", 1, 1, REQUIRED_A), "id 1 of context . is");
    fixture.delete(None, true, unknown());
    fixture.remove("s", 1).show().unwrap();
    assert_violated(fixture.put("t", 1, 1, OPTIONAL_A).show(), "id 1 of context . is");
}

#[test]
fn an_import_may_take_the_id_of_a_removed_schema_but_not_of_one_that_exists() {
    for is_removed in [true, false] {
        let mut fixture = Fixture::new();
        fixture.put("s", 1, 1, EMPTY).show().unwrap();
        let import = Some(Import { id: 1, version: 4 });
        fixture
            .call(Request::Register { subject: subject("i"), schema: REQUIRED_A, import }, unknown())
            .unwrap();
        if is_removed {
            fixture.delete(Some(1), true, unknown());
            fixture.remove("s", 1);
        }
        assert_eq!(fixture.put("i", 4, 1, REQUIRED_A).show().is_ok(), is_removed);
    }
}

#[test]
fn equal_schemas_have_one_id() {
    assert_violated(Fixture::new().put("s", 1, 1, EMPTY).put("t", 1, 2, EMPTY).show(), "has the ids 1 and 2");
}

#[test]
fn a_registration_returns_its_own_schema() {
    let request = Request::Register { subject: subject("s"), schema: EMPTY, import: None };
    let response = Outcome::Acknowledged(RegistryResponse::Registered(entry("s", 1, 1, OPTIONAL_A)));
    assert_violated(Fixture::new().call(request, response), "was answered with");
}

#[test]
fn every_later_read_finds_a_registration_and_a_concurrent_one_need_not() {
    for (name, by) in [
        ("", Lookup::Id(2)),
        ("s", Lookup::Id(2)),
        ("s", Lookup::Version(2)),
        ("s", Lookup::Latest),
        ("s", Lookup::Schema(OPTIONAL_A)),
    ] {
        let mut fixture = Fixture::new();
        let concurrent = fixture.begin(Request::Read { subject: subject(name), by });
        fixture.register("s", 2, 2, OPTIONAL_A).unwrap();
        fixture.end(concurrent, Outcome::Acknowledged(RegistryResponse::NotFound(40403))).unwrap();
        fixture.read(name, by, found("s", 2, 2, OPTIONAL_A)).unwrap();
        fixture.read(":.c:s", by, RegistryResponse::NotFound(40403)).unwrap();
        fixture
            .call(Request::Read { subject: subject(name), by }, Outcome::Failed("no majority".to_owned()))
            .unwrap();
        for wrong in
            [RegistryResponse::NotFound(40403), found("s", 1, 1, EMPTY), found(":.c:s", 2, 2, REQUIRED_A)]
        {
            assert_violated(fixture.read(name, by, wrong), "nobody has deleted it");
        }
    }
}

#[test]
fn only_a_deletion_that_may_have_hit_a_version_excuses_its_absence() {
    let deleted = |versions: &[u32]| Outcome::Acknowledged(RegistryResponse::Deleted(versions.to_vec()));
    // The deletion, and whether it excuses a read by version, and by id.
    for (version, permanent, outcome, excuses) in [
        (Some(1), false, unknown(), [true, false]),
        (None, true, unknown(), [true, true]),
        (None, true, deleted(&[1]), [true, true]),
        (None, true, deleted(&[2]), [false, false]),
        (Some(2), true, unknown(), [false, false]),
        (Some(1), true, Outcome::Failed("referenced".to_owned()), [false, false]),
    ] {
        let mut fixture = Fixture::new();
        fixture.register("s", 1, 1, EMPTY).unwrap();
        fixture.put("s", 1, 1, EMPTY).show().unwrap();
        fixture.delete(version, permanent, outcome);
        let reads = [Lookup::Version(1), Lookup::Id(1)]
            .map(|by| fixture.read("s", by, RegistryResponse::NotFound(40403)).is_ok());
        assert_eq!(reads, excuses, "{version:?}, {permanent}");
        let changes = [fixture.mark("s", 1).show().is_ok(), fixture.remove("s", 1).show().is_ok()];
        assert_eq!(changes, excuses, "{version:?}, {permanent}");
    }
}

#[test]
fn a_deleted_version_does_not_come_back() {
    let mut fixture = Fixture::new();
    fixture.delete(Some(1), false, unknown());
    fixture.put("s", 1, 1, EMPTY).mark("s", 1).show().unwrap();
    assert_violated(fixture.put("s", 1, 1, EMPTY).show(), "nobody asked for that");
}

#[test]
fn each_level_is_judged_against_its_versions() {
    for (level, history, is_allowed) in [
        ("BACKWARD", [EMPTY, OPTIONAL_A, REQUIRED_A], true),
        ("BACKWARD", [OPTIONAL_A, EMPTY, REQUIRED_A], false),
        ("BACKWARD_TRANSITIVE", [EMPTY, OPTIONAL_A, REQUIRED_A], false),
        ("FORWARD", [REQUIRED_A, OPTIONAL_A, EMPTY], true),
        ("FORWARD", [OPTIONAL_A, REQUIRED_A, EMPTY], false),
        ("FORWARD_TRANSITIVE", [REQUIRED_A, OPTIONAL_A, EMPTY], false),
        ("FULL", [EMPTY, OPTIONAL_A, REQUIRED_A], true),
        ("FULL", [OPTIONAL_A, REQUIRED_A, EMPTY], false),
        ("FULL_TRANSITIVE", [EMPTY, OPTIONAL_A, REQUIRED_A], false),
        ("NONE", [OPTIONAL_A, EMPTY, REQUIRED_A], true),
    ] {
        for scope in scopes_of_s() {
            let mut fixture = Fixture::new();
            fixture.level(scope, level).show().unwrap();
            fixture.put("s", 1, 1, history[0]).show().unwrap();
            // Both at once, as two concurrent registrations would be applied.
            let shown = fixture.put("s", 2, 2, history[1]).put("s", 3, 3, history[2]).show();
            assert_eq!(shown.is_ok(), is_allowed, "{level}, {history:?}: {shown:?}");
        }
    }
}

fn scopes_of_s() -> [Subject; 3] {
    [subject("s"), subject(""), Subject::new(GLOBAL_CONTEXT, "")]
}

#[test]
fn a_level_or_version_that_changed_in_the_same_step_may_have_counted_and_one_of_before_has_not() {
    for is_same_step in [true, false] {
        let mut fixture = Fixture::new();
        fixture.level(subject("s"), "NONE").put("s", 1, 1, EMPTY).show().unwrap();
        fixture.level(subject("s"), "FULL");
        if !is_same_step {
            fixture.show().unwrap();
        }
        assert_eq!(fixture.put("s", 2, 2, REQUIRED_A).show().is_ok(), is_same_step);

        let mut fixture = Fixture::new();
        fixture.put("s", 1, 1, EMPTY).put("s", 2, 2, OPTIONAL_A).show().unwrap();
        fixture.delete(Some(2), false, unknown());
        fixture.mark("s", 2);
        if !is_same_step {
            fixture.show().unwrap();
        }
        assert_eq!(fixture.put("s", 3, 3, REQUIRED_A).show().is_ok(), is_same_step);
    }
}

#[test]
fn the_level_of_an_open_request_counts_only_where_it_may_have_been_in_force_unseen() {
    for (entries, is_allowed) in [(1, false), (3, true)] {
        let mut fixture = Fixture::new();
        fixture.put("s", 1, 1, EMPTY).show().unwrap();
        fixture.begin(Request::SetLevel { scope: subject("s"), level: "NONE" });
        fixture.bench.image.index += entries - 1;
        assert_eq!(fixture.put("s", 2, 2, REQUIRED_A).show().is_ok(), is_allowed);
    }
}

#[test]
fn versions_rise_by_one_and_a_number_returns_only_after_its_removal() {
    assert_violated(Fixture::new().put("s", 1, 1, EMPTY).put("s", 3, 2, OPTIONAL_A).show(), "got version 3");
    let mut fixture = Fixture::new();
    fixture.put("s", 1, 1, EMPTY).put("s", 2, 2, OPTIONAL_A).show().unwrap();
    fixture.delete(Some(1), true, unknown());
    fixture.remove("s", 1).show().unwrap();
    assert_violated(fixture.put("s", 1, 3, REQUIRED_A).show(), "got version 1");
    fixture.delete(None, true, unknown());
    fixture.remove("s", 2).remove("s", 1).put("s", 1, 4, EMPTY).show().unwrap();
}

#[test]
fn a_reference_needs_its_version_and_a_living_one_needs_it_alive() {
    let part = TinySchema { name: RecordName::Part, ..EMPTY };
    let whole = TinySchema { part: Some(1), ..EMPTY };
    assert_violated(Fixture::new().put("s", 1, 2, whole).show(), "refers to version 1");
    assert_violated(
        Fixture::new().put(PARTS, 1, 1, part).mark(PARTS, 1).put("s", 1, 2, whole).show(),
        "refers to",
    );
    Fixture::new().put(PARTS, 1, 1, part).mark(PARTS, 1).put("s", 1, 2, whole).mark("s", 1).show().unwrap();
}
