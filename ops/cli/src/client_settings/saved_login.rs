//! The settings that `strandline login` has saved for later commands. They apply only to the addresses that the login
//! used, so that no other cluster gets the session's token.

use crate::exit::Failure;
use crate::output::Output;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use strandline_client::Settings;

/// First line of each file of `strandline login`.
pub const HEADING: &str = "# Written by `strandline login`. The next login replaces this file.\n";
/// Name of the file with the settings for the SDK and the command line.
pub const SETTINGS_FILE: &str = "env";
/// The settings that encrypt a connection, and whether each is a path.
pub const TLS_SETTINGS: [(&str, bool); 4] = [
    ("STRANDLINE_CA_FILE", true),
    ("STRANDLINE_SERVER_NAME", false),
    ("STRANDLINE_CLIENT_CERTIFICATE_FILE", true),
    ("STRANDLINE_CLIENT_KEY_FILE", true),
];

/// The cluster of a login, and its session until the logout.
#[derive(Clone, Debug)]
pub struct SavedLogin(Settings);

impl SavedLogin {
    /// Reads the login in a directory; `None` if `strandline login` has written none there.
    pub fn read(directory: &Path) -> Result<Option<SavedLogin>, Failure> {
        let path = directory.join(SETTINGS_FILE);
        if !is_written_by_login(&path).unwrap_or(false) {
            return Ok(None);
        }
        let settings = Settings::from_file(&path)?;
        if settings.get("STRANDLINE_BOOTSTRAP").is_none() {
            return Err(Failure::usage(format_args!("{} lacks STRANDLINE_BOOTSTRAP", path.display())));
        }
        Ok(Some(SavedLogin(settings)))
    }

    /// Reads the login in the default directory, if it has a session. A damaged one must not stop the commands for other
    /// clusters, so it only causes a warning.
    pub fn read_default(out: Output) -> Option<SavedLogin> {
        match SavedLogin::read(&default_directory()?) {
            Ok(saved) => saved.filter(|saved| saved.token().is_some()),
            Err(failure) => {
                out.remark(&format!("warning: the saved login is not used: {}", failure.message));
                None
            }
        }
    }

    /// Returns the addresses of the cluster, separated by commas.
    pub fn bootstrap(&self) -> &str {
        self.0.get("STRANDLINE_BOOTSTRAP").unwrap_or_default()
    }

    /// Returns the token of the session; `None` after a logout.
    pub fn token(&self) -> Option<&str> {
        self.0.get("STRANDLINE_TOKEN")
    }

    /// Whether the login has used all of these addresses.
    pub fn is_for(&self, bootstrap: &str) -> bool {
        let used: Vec<&str> = self.bootstrap().split(',').map(str::trim).collect();
        bootstrap.split(',').all(|address| used.contains(&address.trim()))
    }

    /// Returns the addresses and the encryption, without the session.
    pub fn connection(&self) -> Result<Settings, Failure> {
        connection(&self.0, self.bootstrap())
    }

    /// Adds the saved settings to those that the user has given. Other credentials take the place of the session.
    pub fn complete(&self, given: Settings) -> Result<Settings, Failure> {
        const CERTIFICATE: &str = "STRANDLINE_CLIENT_CERTIFICATE_FILE";
        let own = connection(&given, self.bootstrap())?;
        let has_other_certificate =
            own.get(CERTIFICATE).is_some_and(|path| Some(path) != self.0.get(CERTIFICATE));
        if has_other_certificate {
            return Ok(given.or(self.connection()?));
        }
        Ok(given.or(self.0.clone()))
    }
}

/// Returns the settings that reach a cluster from any working directory, without a user, password or token.
pub fn connection(settings: &Settings, bootstrap: &str) -> Result<Settings, Failure> {
    let mut connection = Settings::default();
    connection.set("STRANDLINE_BOOTSTRAP", bootstrap)?;
    for (name, is_path) in TLS_SETTINGS {
        match settings.get(name) {
            Some(value) if is_path => connection.set(name, absolute(Path::new(value))?.to_string_lossy())?,
            Some(value) => connection.set(name, value)?,
            None => {}
        }
    }
    Ok(connection)
}

/// Resolves a path against the working directory.
pub fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    std::path::absolute(path).map_err(|error| Failure::file("use", path, &error))
}

/// Returns `strandline/client` in the user's directory for configuration; `None` if the user has none. As the XDG Base
/// Directory Specification demands, a relative path does not count.
pub fn default_directory() -> Option<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let configuration = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")))?;
    Some(configuration.join("strandline/client"))
}

/// Whether a file begins with [`HEADING`].
pub fn is_written_by_login(path: &Path) -> io::Result<bool> {
    // Opening a pipe would block, and reading it would take its content.
    if !std::fs::metadata(path)?.is_file() {
        return Ok(false);
    }
    let mut beginning = Vec::new();
    std::fs::File::open(path)?.take(HEADING.len() as u64).read_to_end(&mut beginning)?;
    Ok(beginning == HEADING.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(pairs: &[(&str, &str)]) -> Settings {
        let mut settings = Settings::default();
        for (name, value) in pairs {
            settings.set(name, *value).unwrap();
        }
        settings
    }

    fn saved() -> SavedLogin {
        SavedLogin(settings(&[
            ("STRANDLINE_BOOTSTRAP", "a:1,b:2"),
            ("STRANDLINE_CA_FILE", "/ca.pem"),
            ("STRANDLINE_TOKEN", "session.x"),
        ]))
    }

    #[test]
    fn a_session_is_only_for_the_addresses_of_its_login() {
        for (addresses, is_for) in
            [("a:1", true), ("b:2, a:1", true), ("a:1,c:3", false), ("a:11", false), ("", false)]
        {
            assert_eq!(saved().is_for(addresses), is_for, "{addresses}");
        }
    }

    #[test]
    fn other_credentials_take_the_place_of_the_session() {
        assert_eq!(saved().complete(Settings::default()).unwrap().get("STRANDLINE_TOKEN"), Some("session.x"));
        for name in ["STRANDLINE_USER", "STRANDLINE_TOKEN_FILE", "STRANDLINE_CLIENT_CERTIFICATE_FILE"] {
            let completed = saved().complete(settings(&[(name, "other")])).unwrap();
            assert_eq!(completed.get("STRANDLINE_TOKEN"), None, "{name}");
            assert_eq!(completed.get("STRANDLINE_CA_FILE"), Some("/ca.pem"), "{name}");
        }
    }
}
