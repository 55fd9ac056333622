//! The effect of each fault on connections.

use super::MS;
use super::rig::{Rig, offer, pattern, read, write};
use futures::FutureExt;
use std::io::ErrorKind;
use tokio::io::AsyncReadExt;

#[test]
fn a_large_write_can_arrive_in_part() {
    let mut rig = Rig::new(1);
    let (mut a, mut b) = rig.connect(&rig.listen());
    rig.network.set_link("a", "b", MS, 500 * MS, 0.0);
    assert_eq!(offer(&mut a, &[b'x'; 60_000]), 60_000);
    let mut buffer = vec![0; 60_000];
    let first = rig.wait(b.read_half.read(&mut buffer)).unwrap().unwrap();
    rig.network.cut("a", "b");
    rig.run_for(1000);
    assert!(first < 60_000 && read(&mut b).is_empty(), "{first}");
}

#[test]
fn a_kernel_accepts_connections_and_data_that_its_process_does_not_take() {
    let mut rig = Rig::new(1);
    let listener = rig.listen();
    let mut a = rig.dial().unwrap();
    write(&mut a, "waits");
    drop(a);
    rig.run_for(1000);
    assert_eq!(read(&mut listener.accept().now_or_never().unwrap().0), "waits<end>");
}

#[test]
fn dropping_the_writing_half_ends_only_its_direction() {
    let mut rig = Rig::new(1);
    let (mut a, mut b) = rig.connect(&rig.listen());
    drop(a.write_half);
    write(&mut b, "x");
    rig.run_for(5);
    assert_eq!(read(&mut b), "<end>");
    assert_eq!(a.read_half.read_u8().now_or_never().unwrap().unwrap(), b'x');
}

#[test]
fn a_peer_learns_of_a_power_loss_only_when_it_sends() {
    let mut rig = Rig::new(1);
    let listener = rig.listen();
    let (mut a, b) = rig.connect(&listener);
    let mut not_accepted = rig.dial().unwrap();
    rig.run_for(5);
    rig.b.forget_connections();
    drop((b, listener));
    let _listener = rig.listen();
    rig.run_for(1000);
    assert_eq!(read(&mut a) + &read(&mut not_accepted), "");
    write(&mut a, "still there?");
    rig.run_for(5);
    assert_eq!(read(&mut a), "<reset>");
}

#[test]
fn a_filter_loses_only_the_segments_of_connections_that_the_sender_has_opened() {
    let mut rig = Rig::new(1);
    let listener = rig.listen();
    let (mut a, mut b) = rig.connect(&listener);
    rig.network.filter("b", "a");
    write(&mut b, "answer");
    rig.run_for(5);
    assert_eq!(read(&mut a), "answer");
    rig.connect(&listener);
    rig.network.filter("a", "b");
    write(&mut a, "request");
    assert_eq!(rig.dial().unwrap_err().kind(), ErrorKind::TimedOut);
    assert_eq!(read(&mut b), "");
}

#[test]
fn a_held_connection_is_overtaken_by_a_new_one_and_ends_well_after_its_data() {
    let mut rig = Rig::new(1);
    let listener = rig.listen();
    let (mut old, mut old_b) = rig.connect(&listener);
    write(&mut old, "before ");
    rig.a.hold_connections();
    write(&mut old, "late");
    drop(old);
    let (mut new, mut new_b) = rig.connect(&listener);
    write(&mut new, "new");
    rig.run_for(1000);
    assert_eq!((read(&mut old_b).as_str(), read(&mut new_b).as_str()), ("before ", "new"));
    rig.a.release_connections();
    rig.run_for(5);
    assert_eq!(read(&mut old_b), "late");
    write(&mut old_b, "an answer");
    rig.run_for(900);
    assert_eq!(read(&mut old_b), "");
    rig.run_for(200);
    assert_eq!(read(&mut old_b), "<end>");
}

#[test]
fn repetitions_do_not_pile_up_behind_a_hold() {
    let holds: [fn(&Rig); 2] = [|rig| rig.network.hold("a", "b"), |rig| rig.a.hold_connections()];
    for hold in holds {
        let mut rig = Rig::new(1);
        let (mut a, mut b) = rig.connect(&rig.listen());
        hold(&rig);
        write(&mut a, "there");
        write(&mut b, "back");
        rig.run_for(5_100);
        assert!(rig.segments() <= 3, "{}", rig.segments());
        rig.network.open("a", "b");
        rig.a.release_connections();
        rig.run_for(2);
        assert_eq!((read(&mut a).as_str(), read(&mut b).as_str()), ("back", "there"));
    }
}

#[test]
fn a_closed_socket_of_a_silent_connection_is_removed() {
    let mut rig = Rig::new(1);
    let (mut a, _b) = rig.connect(&rig.listen());
    rig.network.cut("a", "b");
    write(&mut a, "lost");
    drop(a);
    rig.run_for(500);
    assert_eq!(rig.sockets(), 1);
}

#[test]
fn a_request_that_was_sent_into_a_cut_arrives_after_it_if_connections_recover() {
    let mut rig = Rig::recovering(1);
    let (mut a, mut b) = rig.connect(&rig.listen());
    rig.network.cut("a", "b");
    write(&mut a, "given up");
    drop(a);
    rig.run_for(5_000);
    assert_eq!(read(&mut b), "");
    rig.network.open("a", "b");
    rig.run_for(250);
    assert_eq!(read(&mut b), "given up<end>");
}

#[test]
fn recovering_connections_carry_every_byte_once_over_a_slow_and_lossy_link() {
    let bytes = pattern(300_000);
    for seed in 1..=5 {
        let mut rig = Rig::recovering(seed);
        let (mut a, mut b) = rig.connect(&rig.listen());
        rig.network.set_link("a", "b", MS, (60 * seed as u32) * MS, 0.05);
        assert!(rig.transfer(&mut a, &mut b, &bytes, 4096) == bytes, "seed {seed}");
        assert!(rig.transfer(&mut b, &mut a, &bytes, 4096) == bytes, "seed {seed}");
    }
}

#[test]
fn a_stale_name_misdirects_only_new_connections_until_it_is_refreshed() {
    let mut rig = Rig::new(1);
    let listener = rig.listen();
    let (mut a, mut b) = rig.connect(&listener);
    rig.network.add_host("c");
    rig.network.misdirect("a", "b", Some("c"));
    assert_eq!(rig.dial().unwrap_err().kind(), ErrorKind::ConnectionRefused);
    write(&mut a, "x");
    rig.run_for(5);
    assert_eq!(read(&mut b), "x");
    rig.network.refresh_names("a");
    rig.dial().unwrap();
}
