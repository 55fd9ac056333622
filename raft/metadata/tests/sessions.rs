//! The sessions of single sign-on.

use crate::common::World;
use std::sync::Arc;
use strandline_metadata::sessions::{
    MAX_SESSION_BYTES, MAX_SESSIONS, MAX_SESSIONS_BYTES, MAX_SESSIONS_PER_USER, Session, SessionId,
};
use strandline_metadata::{
    Command, CredentialChange, MetadataVersion, Rejection, Response, ScramCredential, ScramMechanism,
    snapshot,
};

/// Ids with the same lowest byte of `number` are in one class.
fn id(number: usize) -> SessionId {
    let mut digest = [0; 32];
    digest[..8].copy_from_slice(&(number as u64).to_le_bytes());
    SessionId(digest)
}

fn session(user: &str, expires_at_ms: i64) -> Session {
    Session { user: user.into(), email: None, groups: vec!["g".into()], groups_problem: None, expires_at_ms }
}

/// The command of a proposer that has the world's image, at time 100.
fn begin(world: &World, number: usize, session: Session) -> Command {
    Command::BeginSession { id: id(number), session: Arc::new(session), now_ms: 100, seen: world.image.index }
}

fn end(number: usize) -> Command {
    Command::EndSessions { ids: vec![id(number)] }
}

fn has(world: &World, number: usize) -> bool {
    world.image.sessions.get(id(number)).is_some()
}

#[test]
fn only_the_end_of_a_session_raises_its_counter_and_neither_touches_that_of_the_rules() {
    let mut world = World::formed();
    let first = begin(&world, 1, session("alice", 500));
    world.done(first.clone());
    assert_eq!(world.delta.sessions, [id(1)].into());
    world.done(first);
    world.done(end(2));
    assert!(world.delta.is_empty());
    assert_eq!(world.image.session_ends.latest(), 0);

    world.done(end(1));
    assert_eq!(world.delta.sessions, [id(1)].into());
    assert_eq!(world.image.session_ends.latest(), world.image.index);
    assert_eq!(world.image.sessions, Default::default());
    assert_eq!(world.image.access_changed_at, 0);
}

#[test]
fn a_late_copy_does_not_revive_an_ended_session() {
    let mut world = World::formed();
    let first = begin(&world, 1, session("alice", 500));
    let unrelated = begin(&world, 2, session("bob", 500));
    world.done(first.clone());
    world.done(end(1));
    world.image = snapshot::decode(&snapshot::encode(&world.image)).unwrap();
    assert!(matches!(world.rejected(first), Rejection::Outdated { .. }));
    world.done(unrelated);
    world.done(begin(&world, 257, session("alice", 500)));

    let third = begin(&world, 3, session("carol", 500));
    let Response::Batch(responses) = world.apply(Command::Batch(vec![third.clone(), end(3), third])) else {
        panic!("a batch has the responses of its parts");
    };
    assert!(matches!(responses[2], Response::Rejected(Rejection::Outdated { .. })));
    assert_eq!([1, 2, 257, 3].map(|number| has(&world, number)), [false, true, true, false]);
}

#[test]
fn a_login_removes_the_sessions_that_have_expired_by_its_time() {
    let mut world = World::formed();
    for (number, expires_at_ms) in [(1, 101), (2, 100), (3, 500)] {
        world.done(begin(&world, number, session("alice", expires_at_ms)));
    }
    assert_eq!(world.image.sessions.of_user("alice"), [id(1), id(3)]);
    assert_eq!(world.delta.sessions, [id(2), id(3)].into());
}

#[test]
fn a_further_session_of_a_user_ends_that_users_oldest() {
    let mut world = World::formed();
    world.done(begin(&world, 100, session("alice2", 200)));
    for number in 0..=MAX_SESSIONS_PER_USER {
        world.done(begin(&world, number, session("alice", 500 + number as i64)));
    }
    assert_eq!(world.image.sessions.of_user("alice"), Vec::from_iter((1..=MAX_SESSIONS_PER_USER).map(id)));
    assert!(has(&world, 100));
    assert_eq!(snapshot::decode(&snapshot::encode(&world.image)).unwrap(), world.image);
}

#[test]
fn a_full_cluster_ends_its_oldest_session_for_a_new_one() {
    let large: Arc<str> = "g".repeat(60_000).into();
    let with_group = |user: &str, expires_at_ms, group: &Arc<str>| Session {
        groups: vec![group.clone()],
        ..session(user, expires_at_ms)
    };
    let by_bytes = MAX_SESSIONS_BYTES / with_group("000000", 0, &large).cost();
    for (group, room) in [("g".into(), MAX_SESSIONS), (large, by_bytes as usize)] {
        let mut world = World::formed();
        for number in 0..room {
            let session = with_group(&format!("{number:06}"), 500 + number as i64, &group);
            world.image.sessions.insert(id(number), Arc::new(session));
        }
        world.done(begin(&world, room, with_group("latest", 1_000_000, &group)));
        assert_eq!(world.delta.sessions, [id(0), id(room)].into());
        assert_eq!(world.image.sessions.count(), room);
    }

    let mut world = World::formed();
    let huge = with_group("alice", 500, &"g".repeat(MAX_SESSION_BYTES as usize).into());
    assert!(matches!(world.rejected(begin(&world, 1, huge)), Rejection::Invalid(_)));
}

#[test]
fn a_user_never_has_both_a_password_and_a_session() {
    let mut world = World::formed();
    world.done(begin(&world, 1, session("alice", 500)));
    world.done(begin(&world, 2, session("bob", 500)));
    let key: Arc<[u8]> = [7; 32].into();
    let credential =
        ScramCredential { salt: key.clone(), iterations: 4096, stored_key: key.clone(), server_key: key };
    let change = CredentialChange {
        user: "alice".into(),
        mechanism: ScramMechanism::Sha256,
        credential: Some(credential),
    };
    world.done(Command::AlterCredentials { changes: vec![change] });
    assert_eq!((has(&world, 1), has(&world, 2)), (false, true));
    assert!(matches!(world.rejected(begin(&world, 3, session("alice", 500))), Rejection::Invalid(_)));
}

#[test]
fn the_commands_of_sessions_keep_their_bytes() {
    let hex =
        |command: &Command| command.encode().iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let digest = format!("01{}", "00".repeat(31));
    let session = Session { email: Some("e".into()), groups_problem: Some("p".into()), ..session("u", 2) };
    let begin = Command::BeginSession { id: id(1), session: Arc::new(session), now_ms: 3, seen: 5 };
    for (command, agreed) in
        [(begin, format!("4b{digest}0175010165010167010170040605")), (end(1), format!("4c01{digest}"))]
    {
        assert_eq!((command.required_version(), hex(&command)), (MetadataVersion::V15, agreed));
        assert_eq!(Command::decode(&command.encode()), Ok(command));
    }
}
