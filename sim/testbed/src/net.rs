//! Connections in memory, without faults. An address is any text. Bytes arrive in the receiver's next step.

use crate::world;
use futures::Stream;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::DuplexStream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// Unread bytes in one direction at which the writer waits.
const BUFFER_BYTES: usize = 1 << 20;

pub(crate) type Listeners = RefCell<BTreeMap<String, UnboundedSender<DuplexStream>>>;
pub(crate) type Redirects = RefCell<BTreeMap<String, String>>;

/// Redirects new connections for `address` to the listener at `destination`, as an outdated DNS name does.
pub fn lead_to(address: &str, destination: &str) {
    world().redirects.borrow_mut().insert(address.to_owned(), destination.to_owned());
}

/// Listens until the listener is dropped. Fails with `AddrInUse` if the address has a listener.
pub fn listen(address: &str) -> io::Result<Listener> {
    let mut listeners = world().listeners.borrow_mut();
    if listeners.get(address).is_some_and(|listener| !listener.is_closed()) {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    let (sender, receiver) = unbounded_channel();
    listeners.insert(address.to_owned(), sender);
    Ok(Listener(receiver))
}

/// Opens a connection. Fails with `ConnectionRefused` if the address has no listener.
pub fn connect(address: &str) -> io::Result<DuplexStream> {
    let (near, far) = tokio::io::duplex(BUFFER_BYTES);
    let listeners = world().listeners.borrow();
    let redirects = world().redirects.borrow();
    listeners
        .get(redirects.get(address).map_or(address, String::as_str))
        .and_then(|listener| listener.send(far).ok())
        .ok_or(io::ErrorKind::ConnectionRefused)?;
    Ok(near)
}

/// The incoming connections of one address.
#[derive(Debug)]
pub struct Listener(UnboundedReceiver<DuplexStream>);

impl Listener {
    /// Returns the next connection. Cancel safe.
    pub async fn accept(&mut self) -> DuplexStream {
        self.0.recv().await.expect("the network keeps the sender")
    }
}

impl Stream for Listener {
    type Item = io::Result<DuplexStream>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(context).map(|stream| stream.map(Ok))
    }
}
