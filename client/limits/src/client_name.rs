//! The name under which a client's use of shared resources is counted and reported.

use std::sync::Arc;

/// Maximum length in bytes of each text in a name that is kept for reports.
const KEPT_BYTES: usize = 256;

/// A client, as far as a node can tell clients apart. All connections of one application on one machine have the same
/// name. Cloning copies no text.
///
/// Only the user is verified. A client chooses its id, so a rule that must hold against any client counts by user.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientName {
    /// The principal: `User:NAME`, `User:ANONYMOUS`, or `Node:ID` for the gateway in a node. Empty if it is not known.
    pub user: Arc<str>,
    /// The id that the client gives itself. Empty if it is not known.
    pub client_id: Arc<str>,
    /// The IP address, without port and brackets. Empty if it is not known.
    pub address: Arc<str>,
}

impl ClientName {
    /// Names a client that has not sent a request yet.
    pub fn of_address(address: Arc<str>) -> Self {
        ClientName { address, ..ClientName::default() }
    }

    /// Returns the name with texts of a bounded length.
    pub(crate) fn shortened(&self) -> Self {
        ClientName {
            user: shorten(&self.user),
            client_id: shorten(&self.client_id),
            address: shorten(&self.address),
        }
    }
}

/// Returns the first [`KEPT_BYTES`] of a text, without splitting a character.
pub(crate) fn shorten(text: &Arc<str>) -> Arc<str> {
    if text.len() <= KEPT_BYTES {
        return text.clone();
    }
    let end = (0..=KEPT_BYTES).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
    text[..end].into()
}
