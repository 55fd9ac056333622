//! A client that sends fuzzing input (see `node/fuzz`). The node must respond or close the connection, and must keep
//! serving others.
//!
//! Format of the input: bit 0 of the first byte says whether the client introduces itself, bit 1 whether it
//! ends inside a frame. Then follow requests in the encoding of `fuzzing::row`, each after two bytes with its
//! length.

use std::time::Duration;
use strandline_node::fuzzing::{SupportedApi, row};
use strandline_testbed::{block_on, net};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// ApiVersions, version 0.
const HELLO: [u8; 12] = [0, 18, 0, 0, 0, 0, 0, 1, 0, 2, b'f', b'z'];
/// Longer than any correct reaction of the node takes.
const DEADLINE: Duration = Duration::from_secs(20);

thread_local! {
    /// Address of the node that gets all inputs of this thread.
    static ADDRESS: String = {
        let mut node = super::cluster(1, 1).remove(0);
        node.start();
        block_on(super::wire::Wire::introduced(&node));
        let address = node.kafka();
        std::mem::forget(node);
        address
    };
}

fn framed(request: &[u8]) -> Vec<u8> {
    let mut frame = (request.len() as u32).to_be_bytes().to_vec();
    frame.extend_from_slice(request);
    frame
}

/// Opens a connection and waits for the response to its ApiVersions request.
async fn introduce(address: &str) -> std::io::Result<()> {
    let mut connection = net::connect(address)?;
    connection.write_all(&framed(&HELLO)).await?;
    let mut response = vec![0; connection.read_u32().await? as usize];
    connection.read_exact(&mut response).await?;
    Ok(())
}

/// Puts the length and a header with correlation id 7 before a request body.
pub fn request_frame(served: &SupportedApi, version: i16, body: &[u8]) -> Vec<u8> {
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
/// If the node neither responds nor closes the connection, or no longer serves other clients.
pub fn connection(data: &[u8]) {
    let address = ADDRESS.with(String::clone);
    let Some((&flags, rest)) = data.split_first() else { return };
    let mut sent = if flags & 1 == 0 { Vec::new() } else { framed(&HELLO) };
    sent.extend(requests(rest));
    if flags & 2 != 0 {
        sent.extend([0, 0, 1, 0, 0]);
    }
    block_on(async {
        let mut connection = net::connect(&address).expect("the node takes connections");
        // The node may have closed the connection after the first request.
        let _ = connection.write_all(&sent).await;
        let _ = connection.shutdown().await;
        let mut responses = vec![0; 1 << 16];
        while let Ok(1..) =
            timeout(DEADLINE, connection.read(&mut responses)).await.expect("neither answered nor closed")
        {
        }
        let introduced = timeout(DEADLINE, introduce(&address)).await;
        assert!(matches!(introduced, Ok(Ok(()))), "the node answers no other client: {introduced:?}");
    });
}
