//! Connections between two hosts `a` and `b`.

mod additions;
mod faults;
mod rig;

use super::*;
use crate::hosts::Hosts;
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const MS: Duration = Duration::from_millis(1);

struct Pair {
    network: Network,
    hosts: Hosts,
    now_us: u64,
    log: Log,
}

/// Events with their time in milliseconds.
#[derive(Clone, Default)]
struct Log(Rc<std::cell::RefCell<Vec<(u64, String)>>>, Rc<std::cell::Cell<u64>>);

impl Log {
    fn note(&self, what: impl Into<String>) {
        self.0.borrow_mut().push((self.1.get(), what.into()));
    }

    fn take(&self) -> Vec<(u64, String)> {
        std::mem::take(&mut self.0.borrow_mut())
    }

    fn take_texts(&self) -> Vec<String> {
        self.take().into_iter().map(|(_, what)| what).collect()
    }
}

impl Pair {
    /// `b` listens on port 1 and logs what it reads on each connection. `a` sends a line every ten
    /// milliseconds.
    fn new() -> Pair {
        let network = Network::new(Seed::new(1), (MS, MS));
        let hosts = Hosts::new(Seed::new(1));
        let mut pair = Pair { network, hosts, now_us: 0, log: Log::default() };
        let a = pair.network.add_host("a");
        let b = pair.network.add_host("b");
        let log = pair.log.clone();
        pair.hosts.add("b", Rc::new(move || Box::pin(serve(b.clone(), log.clone()))));
        pair.hosts.add("a", Rc::new(move || Box::pin(talk(a.clone()))));
        pair
    }

    fn run_for(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now_us += 1000;
            self.log.1.set(self.now_us / 1000);
            self.network.advance(self.now_us);
            self.hosts.run_until(self.now_us);
        }
    }
}

async fn serve(interface: Interface, log: Log) {
    let listener = interface.listen("0.0.0.0:1").unwrap();
    loop {
        let (mut stream, _) = listener.accept().await;
        let log = log.clone();
        tokio::task::spawn_local(async move {
            let mut line = [0; 1];
            loop {
                match stream.read_half.read(&mut line).await {
                    Ok(0) => return log.note("end"),
                    Ok(_) => log.note(char::from(line[0])),
                    Err(error) => return log.note(error.kind().to_string()),
                }
            }
        });
    }
}

async fn talk(interface: Interface) {
    let mut stream = interface.connect("b:1").await.unwrap();
    for letter in b'a'..=b'z' {
        stream.write_half.write_all(&[letter]).await.unwrap();
        tokio::time::sleep(10 * MS).await;
    }
}

#[test]
fn what_is_written_arrives_in_order_one_latency_later_and_then_the_end() {
    let mut pair = Pair::new();
    pair.run_for(300);
    let log = pair.log.take();
    let letters: String = log[..26].iter().map(|(_, what)| what.as_str()).collect();
    assert_eq!(letters, "abcdefghijklmnopqrstuvwxyz");
    assert_eq!(log[1].0 - log[0].0, 10);
    assert_eq!(log[26].1, "end");
}

#[test]
fn a_connection_that_lost_something_is_silent_for_ever_and_a_new_one_works() {
    let mut pair = Pair::new();
    pair.run_for(25);
    assert_eq!(pair.log.take_texts(), ["a", "b", "c"]);
    pair.network.cut("a", "b");
    pair.run_for(20);
    pair.network.open("a", "b");
    pair.run_for(500);
    assert!(pair.log.take().is_empty(), "neither data nor the end");
    pair.hosts.start("a");
    pair.run_for(5);
    assert_eq!(pair.log.take_texts(), ["a"]);
}

#[test]
fn a_cut_in_the_other_direction_loses_nothing_of_this_one() {
    let mut pair = Pair::new();
    pair.run_for(5);
    pair.network.cut("b", "a");
    pair.run_for(300);
    assert_eq!(pair.log.take().len(), 27);
}

#[test]
fn what_was_held_arrives_at_once_and_in_order() {
    let mut pair = Pair::new();
    pair.run_for(5);
    pair.log.take();
    pair.network.hold("a", "b");
    pair.run_for(50);
    assert!(pair.log.take().is_empty());
    pair.network.open("a", "b");
    pair.run_for(1);
    assert_eq!(pair.log.take_texts(), ["b", "c", "d", "e", "f"]);
}

#[test]
fn a_lossy_link_breaks_connections() {
    let mut pair = Pair::new();
    pair.run_for(5);
    pair.network.set_link("a", "b", MS, MS, 0.5);
    pair.run_for(500);
    assert!(pair.log.take().len() < 26);
}

#[test]
fn a_process_that_stood_still_finds_everything_that_was_sent_meanwhile() {
    let mut pair = Pair::new();
    pair.run_for(5);
    pair.log.take();
    pair.hosts.pause("b");
    pair.run_for(50);
    assert!(pair.log.take().is_empty());
    pair.hosts.resume("b");
    pair.run_for(1);
    assert_eq!(pair.log.take_texts(), ["b", "c", "d", "e", "f"]);
}

#[test]
fn the_sockets_of_a_dead_process_are_closed_and_its_port_refuses_connections() {
    let mut pair = Pair::new();
    pair.run_for(5);
    pair.hosts.crash("a");
    pair.run_for(5);
    assert_eq!(pair.log.take_texts(), ["a", "end"]);
    pair.hosts.crash("b");
    let interface = Interface { network: pair.network.clone(), host: 0 };
    let log = pair.log.clone();
    let ask = move || {
        let interface = interface.clone();
        let log = log.clone();
        Box::pin(async move {
            for address in ["b:1", "c:1"] {
                log.note(interface.connect(address).await.unwrap_err().kind().to_string());
            }
        }) as futures::future::LocalBoxFuture<'static, ()>
    };
    pair.hosts.add("asks", Rc::new(ask));
    pair.run_for(10);
    assert_eq!(pair.log.take_texts(), ["connection refused", "entity not found"]);
}

#[test]
fn a_writer_learns_that_its_reader_is_gone() {
    let network = Network::new(Seed::new(1), (MS, MS));
    let mut hosts = Hosts::new(Seed::new(1));
    let log = Log::default();
    let a = network.add_host("a");
    let b = network.add_host("b");
    let accept = move || {
        let b = b.clone();
        Box::pin(async move { drop(b.listen("b:1").unwrap().accept().await) })
            as futures::future::LocalBoxFuture<'static, ()>
    };
    let told = log.clone();
    let send = move || {
        let a = a.clone();
        let log = told.clone();
        Box::pin(async move {
            let mut stream = a.connect("b:1").await.unwrap();
            // Data that the reader finds at its close would turn the end into a reset.
            tokio::time::sleep(MS).await;
            while let Ok(()) = stream.write_half.write_all(b"x").await {
                tokio::time::sleep(MS).await;
            }
            log.note(stream.read_half.read(&mut [0]).await.unwrap().to_string());
        }) as futures::future::LocalBoxFuture<'static, ()>
    };
    hosts.add("b", Rc::new(accept));
    hosts.add("a", Rc::new(send));
    for ms in 1..20 {
        network.advance(ms * 1000);
        hosts.run_until(ms * 1000);
    }
    assert_eq!(log.take_texts(), ["0"], "what arrived before the reset is read first: the end");
}
