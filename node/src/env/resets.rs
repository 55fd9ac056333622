//! The accepted connections that end with a reset (RST). After an ordinary close, a client's next write still
//! succeeds, so it cannot know that no server has seen the request.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::net::TcpStream;

/// The remote addresses of open connections.
static ORDERED: Mutex<BTreeSet<Arc<str>>> = Mutex::new(BTreeSet::new());

pub(super) fn order(remote: Arc<str>) {
    ORDERED.lock().insert(remote);
}

/// Carries out the order for a socket that is about to be closed, if there is one.
pub(super) fn before_close(socket: &TcpStream, remote: &str) {
    if ORDERED.lock().remove(remote) {
        // It fails only if the connection has ended already.
        _ = socket.set_zero_linger();
    }
}

#[cfg(test)]
mod tests {
    use crate::env::{Listener, bind_tcp, connect_tcp};
    use std::io::ErrorKind;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn only_a_chosen_connection_is_reset() {
        let mut listener = bind_tcp("127.0.0.1:0").await.unwrap();
        listener.listen().unwrap();
        for expected in [ErrorKind::ConnectionReset, ErrorKind::UnexpectedEof] {
            let mut client = connect_tcp(listener.local_addr().unwrap()).await.unwrap();
            let (served, remote) = listener.accept().await.unwrap();
            if expected == ErrorKind::ConnectionReset {
                super::order(remote);
            }
            drop(served);
            assert_eq!(client.read_u8().await.unwrap_err().kind(), expected);
        }
    }
}
