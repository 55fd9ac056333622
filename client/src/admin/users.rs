//! Users with their stored credentials, to take them from one cluster to another.

use super::Admin;
use crate::call::{Effect, impl_call_response};
use crate::error::{Error, Result};
use bytes::Bytes;
use std::fmt;
use strandline_wire::v1;

impl_call_response!(ExportUsersResponse);

const MECHANISMS: [(&str, v1::ScramMechanism); 2] =
    [("SCRAM-SHA-256", v1::ScramMechanism::ScramSha256), ("SCRAM-SHA-512", v1::ScramMechanism::ScramSha512)];

/// A user as the cluster stores it. Returned by [`Admin::export_users`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredUser {
    /// Name of the user.
    pub name: String,
    /// One credential for each mechanism.
    pub credentials: Vec<StoredCredential>,
}

/// The salted hashes of a password (RFC 5802). Keep them secret: they are enough to test guesses of the password, and
/// to pose as the cluster towards this user.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredCredential {
    /// `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    pub mechanism: String,
    /// Iterations of the hash function.
    pub iterations: u32,
    /// The salt.
    pub salt: Bytes,
    /// The key with which a node checks a client's proof.
    pub stored_key: Bytes,
    /// The key with which a node proves itself to the client.
    pub server_key: Bytes,
}

/// Shows neither salt nor keys.
impl fmt::Debug for StoredCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredCredential").field("mechanism", &self.mechanism).finish_non_exhaustive()
    }
}

impl StoredCredential {
    /// Returns `None` for a mechanism of a newer release.
    fn parse(wire: v1::ScramCredential) -> Option<Self> {
        let (name, _) = MECHANISMS.iter().find(|(_, known)| *known as i32 == wire.mechanism)?;
        let v1::ScramCredential { iterations, salt, stored_key, server_key, .. } = wire;
        Some(StoredCredential { mechanism: (*name).to_owned(), iterations, salt, stored_key, server_key })
    }

    fn wire(&self) -> Result<v1::ScramCredential> {
        let StoredCredential { mechanism, iterations, salt, stored_key, server_key } = self.clone();
        let Some((_, known)) = MECHANISMS.iter().find(|(name, _)| *name == mechanism) else {
            return Err(Error::invalid(format!("`{mechanism}` is not a mechanism of this release")));
        };
        Ok(v1::ScramCredential { mechanism: *known as i32, iterations, salt, stored_key, server_key })
    }
}

impl Admin {
    /// Returns all users with their credentials, ordered by name. A node that requires logins or applies
    /// access rules notes it in its audit log.
    ///
    /// # Errors
    /// `ACCESS_DENIED` unless this client may `alter` the cluster, which also allows it to set every password;
    /// `REJECTED` if all nodes run a release without this call.
    pub async fn export_users(&self) -> Result<Vec<StoredUser>> {
        let mut users: Vec<StoredUser> = Vec::new();
        loop {
            let after = users.last().map(|user| user.name.clone()).unwrap_or_default();
            let page = self
                .access("export users".to_owned(), Effect::ReadOnly, |mut wire| {
                    wire.export_users(v1::ExportUsersRequest { after: after.clone() })
                })
                .await?;
            // Also ends if a node would repeat a page forever.
            if page.users.last().is_none_or(|last| last.name <= after) {
                return Ok(users);
            }
            users.extend(page.users.into_iter().map(|user| StoredUser {
                name: user.name,
                credentials: user.credentials.into_iter().filter_map(StoredCredential::parse).collect(),
            }));
        }
    }

    /// Adds a user of [`export_users`](Self::export_users), who then logs in with the password that it had.
    ///
    /// # Errors
    /// `REJECTED` if the user exists, or if its name or a credential is not valid.
    pub async fn import_user(&self, user: &StoredUser) -> Result<()> {
        let request = v1::PutUserRequest {
            name: user.name.clone(),
            credentials: user.credentials.iter().map(StoredCredential::wire).collect::<Result<_>>()?,
            must_exist: false,
            must_be_new: true,
        };
        self.access(format!("import user {}", user.name), Effect::NotIdempotent, |mut wire| {
            wire.put_user(request.clone())
        })
        .await
        .map(drop)
    }
}
