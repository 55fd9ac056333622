//! Behaviour that `turmoil-net` lacks on its own. Each test fails without one of the additions.

use super::MS;
use super::rig::{Rig, offer, pattern, read, write};
use crate::network::kernels::{HOSTS_MAX, KERNELS, RECEIVE_BUFFER};
use futures::FutureExt;
use std::io::ErrorKind;

#[test]
fn a_reader_that_takes_little_at_a_time_gets_everything_after_its_buffer_was_full() {
    let mut rig = Rig::new(1);
    let (mut a, mut b) = rig.connect(&rig.listen());
    let bytes = vec![b'x'; 2 * RECEIVE_BUFFER];
    let mut written = 0;
    for _ in 0..100 {
        written += offer(&mut a, &bytes[written..]);
        rig.run_for(1);
    }
    let mut arrived = String::new();
    for _ in 0..2 {
        arrived += &read(&mut b);
        rig.run_for(300);
    }
    assert!(written > RECEIVE_BUFFER && arrived.len() == written, "{} of {written}", arrived.len());
}

#[test]
fn a_writer_waits_while_its_reader_does_not_read() {
    let mut rig = Rig::new(1);
    let (mut a, _b) = rig.connect(&rig.listen());
    let bytes = pattern(10_000);
    let mut written = 0;
    for _ in 0..1000 {
        written += offer(&mut a, &bytes);
        rig.run_for(1);
    }
    assert!((RECEIVE_BUFFER..2 * RECEIVE_BUFFER).contains(&written), "{written}");
}

#[test]
fn a_writer_goes_on_after_its_acknowledgements_were_lost() {
    let mut rig = Rig::new(1);
    let (mut a, _b) = rig.connect(&rig.listen());
    rig.network.cut("b", "a");
    let bytes = pattern(200_000);
    let first = offer(&mut a, &bytes);
    rig.run_for(10);
    assert_eq!(offer(&mut a, &bytes[first..]), 0, "its buffer is full of unacknowledged data");
    rig.network.open("a", "b");
    rig.run_for(300);
    assert!(offer(&mut a, &bytes[first..]) > 0);
}

#[test]
fn the_new_part_of_a_repeated_segment_arrives() {
    let mut rig = Rig::recovering(1);
    let (mut a, mut b) = rig.connect(&rig.listen());
    rig.network.cut("b", "a");
    write(&mut a, "known ");
    rig.run_for(5);
    rig.network.cut("a", "b");
    write(&mut a, "new");
    rig.run_for(5);
    rig.network.open("a", "b");
    rig.run_for(300);
    assert_eq!(read(&mut b), "known new");
}

#[test]
fn the_last_write_arrives_before_the_reset_of_a_socket_with_unread_data() {
    let mut rig = Rig::new(1);
    let (mut a, mut b) = rig.connect(&rig.listen());
    write(&mut a, "a request that is not read");
    rig.run_for(5);
    write(&mut b, "refused");
    drop(b);
    rig.run_for(5);
    assert_eq!(read(&mut a), "refused<reset>");
}

#[test]
fn data_for_a_closed_socket_gets_a_reset() {
    let mut rig = Rig::new(1);
    let (mut a, b) = rig.connect(&rig.listen());
    drop(b);
    write(&mut a, "too late");
    rig.run_for(5);
    assert_eq!(read(&mut a), "<end>");
    let written = tokio::io::AsyncWriteExt::write(&mut a.write_half, b"more").now_or_never().unwrap();
    assert_eq!(written.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[test]
fn data_completes_a_handshake_whose_last_segment_was_lost() {
    let mut rig = Rig::new(1);
    let listener = rig.listen();
    let mut a = rig.dial().unwrap();
    rig.network.cut("a", "b");
    rig.network.open("a", "b");
    write(&mut a, "first");
    rig.run_for(5);
    let (mut b, _) = listener.accept().now_or_never().unwrap();
    assert_eq!(read(&mut b), "first");
}

#[test]
fn a_connection_that_was_given_up_during_its_handshake_does_not_block_the_port() {
    let mut rig = Rig::new(1);
    let listener = rig.listen();
    assert!(rig.a.connect("b:1").now_or_never().is_none());
    rig.run_for(10);
    drop(listener);
    rig.connect(&rig.listen());
}

#[test]
fn a_new_process_can_listen_while_the_sockets_of_the_old_one_wait_for_their_peers() {
    let mut rig = Rig::new(1);
    let (mut a, b) = rig.connect(&rig.listen());
    drop(b);
    let listener = rig.listen();
    rig.connect(&listener);
    assert_eq!(read(&mut a), "<end>");
    assert_eq!(rig.b.listen("b:1").unwrap_err().kind(), ErrorKind::AddrInUse);
}

#[test]
fn a_closed_socket_whose_peer_is_gone_ends_after_a_minute() {
    let mut rig = Rig::new(1);
    let (a, b) = rig.connect(&rig.listen());
    drop(a);
    rig.run_for(5);
    rig.b.forget_connections();
    drop(b);
    rig.jump(50_000);
    assert_eq!(rig.sockets(), 1);
    rig.jump(20_000);
    assert_eq!(rig.sockets(), 0);
}

#[test]
fn the_connections_of_a_host_with_itself_take_time_and_get_the_additions() {
    let mut rig = Rig::new(1);
    let listener = rig.listen();
    let b = rig.b.clone();
    for address in ["b:1", "localhost:1", "127.0.0.1:1", "192.168.0.2:1"] {
        let mut one = rig.wait(b.connect(address)).unwrap().unwrap();
        let (mut other, _) = rig.wait(listener.accept()).unwrap();
        rig.network.set_link("b", "b", 5 * MS, 5 * MS, 0.0);
        write(&mut one, "unread");
        rig.run_for(4);
        assert_eq!(read(&mut other), "");
        rig.run_for(1);
        write(&mut other, "answer");
        drop(other);
        rig.run_for(10);
        assert_eq!(read(&mut one), "answer<reset>");
    }
}

#[test]
fn a_host_that_is_added_later_shares_a_kernel_but_no_port_link_or_power_loss() {
    let mut rig = Rig::new(1);
    let listener = rig.listen();
    let (mut a, mut b) = rig.connect(&listener);
    (2..=KERNELS).for_each(|number| drop(rig.network.add_host(&format!("{number}"))));
    let twin = rig.network.add_host("twin of b");
    let twin_listener = twin.listen("0.0.0.0:1").unwrap();
    let mut to_b = rig.wait(twin.connect("b:1")).unwrap().unwrap();
    let (mut from_twin, address) = rig.wait(listener.accept()).unwrap();
    assert_eq!(address.ip().to_string(), format!("192.168.0.{}", KERNELS + 2));
    assert!(twin_listener.accept().now_or_never().is_none());
    rig.network.cut("twin of b", "b");
    write(&mut to_b, "lost");
    rig.run_for(5);
    twin.forget_connections();
    write(&mut a, "still there");
    rig.run_for(5);
    assert_eq!((read(&mut b).as_str(), read(&mut from_twin).as_str()), ("still there", ""));
}

#[test]
#[should_panic(expected = "at most 1024 hosts")]
fn a_host_too_many_is_refused() {
    let rig = Rig::new(1);
    (0..HOSTS_MAX).for_each(|number| drop(rig.network.add_host(&format!("{number}"))));
}

#[test]
fn the_sockets_of_an_earlier_network_do_not_touch_the_next_one() {
    let mut earlier = Rig::new(1);
    let listener = earlier.listen();
    let (old_a, old_b) = earlier.connect(&listener);
    let mut rig = Rig::new(1);
    let (mut a, mut b) = rig.connect(&rig.listen());
    drop((earlier, listener, old_a, old_b.write_half, old_b.read_half));
    write(&mut a, "untouched");
    rig.run_for(5);
    assert_eq!(read(&mut b), "untouched");
}

#[test]
#[should_panic(expected = "its thread has created another one")]
fn an_earlier_network_cannot_go_on() {
    let mut earlier = Rig::new(1);
    let _next = Rig::new(1);
    earlier.run_for(1);
}
