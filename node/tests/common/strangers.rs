//! A client that sends fuzzing input (see `node/fuzz`). The node must answer or close the connection, and
//! must keep answering others.
//!
//! Format of the input: bit 0 of the first byte says whether the client introduces itself, bit 1 whether it
//! ends inside a frame. Then follow requests in the encoding of `fuzzing::row`, each after two bytes with its
//! length.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::OnceLock;
use std::time::Duration;
use strandline_node::fuzzing::{Served, row};

/// ApiVersions, version 0.
const HELLO: [u8; 12] = [0, 18, 0, 0, 0, 0, 0, 1, 0, 2, b'f', b'z'];
/// Longer than any correct reaction of the node takes.
const DEADLINE: Duration = Duration::from_secs(20);

/// Address of a node that the whole process shares.
fn node() -> &'static str {
    static ADDRESS: OnceLock<String> = OnceLock::new();
    ADDRESS.get_or_init(|| {
        let mut node = super::cluster(1, 1).remove(0);
        node.start();
        let address = node.kafka();
        std::mem::forget(node);
        while introduced(&address).is_none() {
            std::thread::sleep(Duration::from_millis(10));
        }
        address
    })
}

fn framed(request: &[u8]) -> Vec<u8> {
    let mut frame = (request.len() as u32).to_be_bytes().to_vec();
    frame.extend_from_slice(request);
    frame
}

/// Opens a connection and waits for the response to its ApiVersions request.
fn introduced(address: &str) -> Option<TcpStream> {
    let mut connection = TcpStream::connect(address).ok()?;
    connection.set_read_timeout(Some(DEADLINE)).ok()?;
    connection.write_all(&framed(&HELLO)).ok()?;
    let mut length = [0; 4];
    connection.read_exact(&mut length).ok()?;
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    connection.read_exact(&mut answer).ok()?;
    Some(connection)
}

/// Puts the length and a header with correlation id 7 before a request body.
pub fn request_frame(served: &Served, version: i16, body: &[u8]) -> Vec<u8> {
    let mut whole = (served.key as i16).to_be_bytes().to_vec();
    whole.extend(version.to_be_bytes());
    whole.extend([0, 0, 0, 7, 0, 2, b'f', b'z']);
    if served.is_flexible(version) {
        whole.push(0);
    }
    whole.extend_from_slice(body);
    framed(&whole)
}

fn requests(mut data: &[u8]) -> Vec<u8> {
    let mut sent = Vec::new();
    while let Some((length, rest)) = data.split_first_chunk::<2>() {
        let (request, rest) = rest.split_at(usize::from(u16::from_be_bytes(*length)).min(rest.len()));
        data = rest;
        if let Some((served, version, body)) = row(request) {
            sent.extend(request_frame(served, version, body));
        }
    }
    sent
}

/// Sends the input to the node.
///
/// # Panics
/// If the node neither answers nor closes the connection, or no longer answers other clients.
pub fn connection(data: &[u8]) {
    let address = node();
    let Some((&flags, rest)) = data.split_first() else { return };
    let mut sent = if flags & 1 == 0 { Vec::new() } else { framed(&HELLO) };
    sent.extend(requests(rest));
    if flags & 2 != 0 {
        sent.extend([0, 0, 1, 0, 0]);
    }
    let mut connection = TcpStream::connect(address).expect("the node takes connections");
    connection.set_read_timeout(Some(DEADLINE)).expect("a socket takes a timeout");
    // The node may have closed the connection after the first request.
    let _ = connection.write_all(&sent);
    let _ = connection.shutdown(Shutdown::Write);
    let ended = connection.read_to_end(&mut Vec::new());
    let hung = ended.is_err_and(|error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut));
    assert!(!hung, "neither answered nor closed");
    introduced(address).expect("the node answers another client");
}
