//! The low-water mark of a socket (`SO_RCVLOWAT`), with which a few bytes can arrive without waking a thread.
//!
//! ```text
//!   Low ──set(n)──▶ Raised ──set(1)──▶ Lowering ──a read──▶ Lowered ──a read finds no more bytes──▶ Low
//! ```
//!
//! Invariant: the runtime is told of all unread bytes in the state `Low`. It does not know of those that arrived below
//! the mark, so the two states before it read the socket without asking the runtime.

use std::io;
use std::os::fd::AsRawFd;
use tokio::io::ReadBuf;
use tokio::net::TcpStream;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LowWaterMark {
    #[default]
    Low,
    Raised,
    /// The kernel's mark is lowered after the next read. Before it, Linux would wake a thread for the waiting bytes.
    Lowering,
    Lowered,
}

impl LowWaterMark {
    /// See [`super::DeferReads::set_low_water_mark`].
    pub fn set(&mut self, socket: &TcpStream, bytes: usize) {
        if bytes > 1 {
            // Without the option, the reader is only woken sooner.
            if set_option(socket, bytes).is_ok() {
                *self = LowWaterMark::Raised;
            }
        } else if *self == LowWaterMark::Raised {
            *self = LowWaterMark::Lowering;
        }
    }

    /// Reads bytes of which the runtime may not know. Returns `false` if the caller must read through the runtime.
    pub fn read_missed(&mut self, socket: &TcpStream, buf: &mut ReadBuf<'_>) -> io::Result<bool> {
        if *self == LowWaterMark::Lowering {
            let has_read = receive(socket, buf)?;
            set_option(socket, 1)?;
            *self = LowWaterMark::Lowered;
            if has_read {
                return Ok(true);
            }
        }
        if *self != LowWaterMark::Lowered {
            return Ok(false);
        }
        let has_read = receive(socket, buf)?;
        if buf.remaining() > 0 {
            *self = LowWaterMark::Low;
        }
        Ok(has_read)
    }
}

fn set_option(socket: &TcpStream, bytes: usize) -> io::Result<()> {
    let mark = libc::c_int::try_from(bytes).map_err(io::Error::other)?;
    let size = size_of_val(&mark) as libc::socklen_t;
    // SAFETY: the call reads `size` bytes, from a value that outlives it.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_RCVLOWAT,
            (&raw const mark).cast(),
            size,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Reads without waiting. Returns `false` if the connection is open and has no bytes.
fn receive(socket: &TcpStream, buf: &mut ReadBuf<'_>) -> io::Result<bool> {
    // SAFETY: the memory is only written to.
    let room = unsafe { buf.unfilled_mut() };
    // SAFETY: the call writes at most `room.len()` bytes, to memory that outlives it.
    let received = unsafe { libc::recv(socket.as_raw_fd(), room.as_mut_ptr().cast(), room.len(), 0) };
    let Ok(received) = usize::try_from(received) else {
        let error = io::Error::last_os_error();
        return if error.kind() == io::ErrorKind::WouldBlock { Ok(false) } else { Err(error) };
    };
    // SAFETY: the call has written so many bytes.
    unsafe { buf.assume_init(received) };
    buf.advance(received);
    Ok(true)
}

#[cfg(test)]
mod tests {
    use crate::env::{Listener, Socket, bind_tcp, connect_tcp};
    use futures::FutureExt;
    use strandline_raft::io::BoxedIo;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    const MARK: usize = 10;

    /// Returns both ends of a connection, after the server has begun to wait with a raised mark.
    async fn connection() -> (BoxedIo, Box<dyn Socket>) {
        let mut listener = bind_tcp("127.0.0.1:0").await.unwrap();
        listener.listen().unwrap();
        let client = connect_tcp(listener.local_addr().unwrap()).await.unwrap();
        let (mut server, _) = listener.accept_socket().await.unwrap();
        server.set_low_water_mark(MARK);
        assert!(server.read_u8().now_or_never().is_none());
        (client, server)
    }

    #[tokio::test]
    async fn bytes_below_the_mark_are_read_once_it_is_lowered() {
        let (mut client, mut server) = connection().await;
        client.write_all(&[1, 2, 3]).await.unwrap();
        if cfg!(target_os = "linux") {
            let wait = std::time::Duration::from_millis(20);
            assert!(tokio::time::timeout(wait, server.read_u8()).await.is_err());
        }
        server.set_low_water_mark(1);
        for byte in 1..=3 {
            assert_eq!(server.read_u8().await.unwrap(), byte);
        }
        let (read, written) = tokio::join!(server.read_u8(), client.write_u8(4));
        written.unwrap();
        assert_eq!(read.unwrap(), 4);
    }

    #[tokio::test]
    async fn enough_bytes_and_the_end_of_the_connection_pass_the_mark() {
        let (mut client, mut server) = connection().await;
        client.write_all(&[1; MARK]).await.unwrap();
        server.read_exact(&mut [0; MARK]).await.unwrap();
        drop(client);
        assert_eq!(server.read(&mut [0; MARK]).await.unwrap(), 0);
    }
}
