//! A connection that notices why it cannot work: its first bytes are those of TLS although the client speaks
//! plain text, or the node refuses the client's certificate, which TLS 1.3 reports after the handshake. It also notes
//! an end without any bytes, for [`super::probe`].

use crate::connection::Io;
use crate::login::ConnectionDiagnosis;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// First bytes of a TLS alert. HTTP/2 begins with the length of a settings frame, which is shorter.
const TLS_ALERT: [u8; 2] = [21, 3];

pub(super) struct DiagnosingStream {
    io: Box<dyn Io>,
    encrypted: bool,
    /// Nothing has arrived yet.
    is_new: bool,
    diagnosis: ConnectionDiagnosis,
}

impl DiagnosingStream {
    pub(super) fn new(io: Box<dyn Io>, encrypted: bool, diagnosis: ConnectionDiagnosis) -> Self {
        DiagnosingStream { io, encrypted, is_new: true, diagnosis }
    }
}

impl AsyncRead for DiagnosingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.io).poll_read(cx, buf);
        if self.is_new && polled.is_ready() && buf.filled().len() == before {
            self.diagnosis.set_silent();
        }
        match &polled {
            Poll::Ready(Ok(())) if self.is_new => {
                self.is_new = false;
                if !self.encrypted && buf.filled()[before..].starts_with(&TLS_ALERT) {
                    let why = "the listener requires TLS; give the certificate of the cluster's CA (ca_file, \
                               STRANDLINE_CA_FILE, --ca-file)";
                    self.diagnosis.set(why.to_owned());
                    // A failed read returns nothing.
                    buf.set_filled(before);
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, why)));
                }
            }
            Poll::Ready(Err(error)) => {
                if let Some(why) = super::explain(error) {
                    self.diagnosis.set(why);
                }
            }
            _ => {}
        }
        polled
    }
}

impl AsyncWrite for DiagnosingStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
