//! The file `passwords.json` of a backup: the salted hashes of the users' passwords. They are enough to test guesses of
//! a password, so they have their own file, which only its owner can read.

use super::format::hex;
use crate::directory::Directory;
use crate::failure::{Cause, Failure};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use strandline_client::{StoredCredential, StoredUser};

const FILE: &str = "passwords.json";

#[derive(Serialize, Deserialize)]
struct UserBackup {
    name: String,
    credentials: Vec<CredentialBackup>,
}

/// Salt and keys are in hexadecimal digits.
#[derive(Serialize, Deserialize)]
struct CredentialBackup {
    mechanism: String,
    iterations: u32,
    salt: String,
    stored_key: String,
    server_key: String,
}

impl UserBackup {
    fn of(user: &StoredUser) -> Self {
        let credential = |credential: &StoredCredential| CredentialBackup {
            mechanism: credential.mechanism.clone(),
            iterations: credential.iterations,
            salt: hex(&credential.salt),
            stored_key: hex(&credential.stored_key),
            server_key: hex(&credential.server_key),
        };
        UserBackup { name: user.name.clone(), credentials: user.credentials.iter().map(credential).collect() }
    }

    fn user(self) -> Option<StoredUser> {
        let credentials = self.credentials.into_iter().map(|credential| {
            Some(StoredCredential {
                salt: from_hex(&credential.salt)?,
                stored_key: from_hex(&credential.stored_key)?,
                server_key: from_hex(&credential.server_key)?,
                mechanism: credential.mechanism,
                iterations: credential.iterations,
            })
        });
        Some(StoredUser { name: self.name, credentials: credentials.collect::<Option<_>>()? })
    }
}

fn from_hex(text: &str) -> Option<Bytes> {
    let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte).collect()
}

/// Writes the file durably, and returns its SHA-256 for the manifest.
pub fn write(
    directory: &dyn Directory,
    users: &[StoredUser],
    warnings: &mut Vec<String>,
) -> Result<String, Failure> {
    let users: Vec<UserBackup> = users.iter().map(UserBackup::of).collect();
    let mut text = serde_json::to_vec_pretty(&users).expect("our own types serialise");
    text.push(b'\n');
    if !directory.write_secret(FILE, &text).map_err(|error| directory.failed("write", FILE, &error))? {
        warnings.push(format!(
            "others may read the hashes of passwords in {}, because its file system ignores file modes; protect the \
             directory, or use --no-passwords",
            directory.path().join(FILE).display()
        ));
    }
    Ok(hex(&Sha256::digest(&text)))
}

/// Reads the file, which must have the checksum of the manifest.
pub fn read(directory: &dyn Directory, sha256: &str) -> Result<Vec<StoredUser>, Failure> {
    let path = directory.path().join(FILE);
    let users = directory.read(FILE).map_err(|error| Failure::file("read", &path, &error)).and_then(|text| {
        // The parser's message could quote a key.
        let users: Option<Vec<UserBackup>> =
            if hex(&Sha256::digest(&text)) == sha256 { serde_json::from_slice(&text).ok() } else { None };
        let users: Option<Vec<StoredUser>> =
            users.and_then(|users| users.into_iter().map(UserBackup::user).collect());
        users.ok_or_else(|| Failure::new(Cause::Other, format_args!("{} is damaged", path.display())))
    });
    users.map_err(|failure| failure.hint("--no-passwords restores everything else"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryDirectory;

    #[test]
    fn passwords_are_read_as_they_were_written_unless_the_file_has_changed() {
        let credential = StoredCredential {
            mechanism: "SCRAM-SHA-256".to_owned(),
            iterations: 4096,
            salt: Bytes::from_static(&[0, 15, 255]),
            stored_key: Bytes::from_static(&[1; 32]),
            server_key: Bytes::from_static(&[2; 32]),
        };
        let users = [StoredUser { name: "älice".to_owned(), credentials: vec![credential] }];
        let directory = MemoryDirectory::default();
        let mut warnings = Vec::new();
        let sha256 = write(&directory, &users, &mut warnings).unwrap();
        assert_eq!(read(&directory, &sha256).unwrap(), users);
        assert!(warnings.is_empty(), "{warnings:?}");
        let text = String::from_utf8(directory.get(FILE).unwrap()).unwrap();
        directory.put(FILE, text.replace("4096", "4097"));
        assert!(read(&directory, &sha256).unwrap_err().message.contains("is damaged"));
        assert_eq!([from_hex("0"), from_hex("0x"), from_hex("0ä0")], [None, None, None]);
    }
}
