//! Takes the place of `session.rs` without the feature `tls`. Options for TLS are refused, never ignored.

use super::Tls;
use crate::connection::Io;
use crate::error::{Error, Result};
use std::io;

pub(crate) enum TlsClient {}

impl TlsClient {
    pub(crate) fn new(_: Tls) -> Result<Self> {
        Err(Error::invalid("TLS needs the Cargo feature `tls` of strandline-client"))
    }

    pub(crate) async fn connect(&self, _: &str, _: Box<dyn Io>) -> io::Result<Box<dyn Io>> {
        match *self {}
    }
}

pub(super) fn explain(_: &io::Error) -> Option<String> {
    None
}
