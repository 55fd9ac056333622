//! Client settings by name: from the environment, or from a file. Only this module of the SDK reads the
//! environment.

use crate::client::ClientBuilder;
use crate::error::{Error, Result};
use crate::files::read_text;
use crate::login::Credentials;
use crate::tls::Tls;
use std::collections::BTreeMap;
use std::env::VarError;
use std::fmt;
use std::path::Path;

/// Names of all settings, and what they mean.
pub const SETTINGS: &[(&str, &str)] = &[
    ("STRANDLINE_BOOTSTRAP", "gRPC addresses of nodes, separated by commas"),
    ("STRANDLINE_CA_FILE", "PEM file of the CA that issued the nodes' certificates; turns TLS on"),
    ("STRANDLINE_SERVER_NAME", "name to expect in the nodes' certificates instead of their host names"),
    ("STRANDLINE_CLIENT_CERTIFICATE_FILE", "PEM file with the certificate of this client"),
    ("STRANDLINE_CLIENT_KEY_FILE", "PEM file with the private key of that certificate"),
    ("STRANDLINE_USER", "name of the user to authenticate as"),
    ("STRANDLINE_PASSWORD", "password of that user"),
    ("STRANDLINE_PASSWORD_FILE", "file with the password of that user"),
    ("STRANDLINE_TOKEN", "token (JWT) to authenticate with"),
    ("STRANDLINE_TOKEN_FILE", "file with such a token; read again once a minute"),
    ("STRANDLINE_CLIENT_CONFIG", "file with any of these settings; variables override it"),
];

/// Settings whose value is a path.
const PATHS: &[&str] = &[
    "STRANDLINE_CA_FILE",
    "STRANDLINE_CLIENT_CERTIFICATE_FILE",
    "STRANDLINE_CLIENT_KEY_FILE",
    "STRANDLINE_PASSWORD_FILE",
    "STRANDLINE_TOKEN_FILE",
];
const PASSWORD_SETTINGS: &[&str] = &["STRANDLINE_PASSWORD", "STRANDLINE_PASSWORD_FILE"];
const TOKEN_SETTINGS: &[&str] = &["STRANDLINE_TOKEN", "STRANDLINE_TOKEN_FILE"];

/// Settings of a client by name ([`SETTINGS`]). Values are never shown.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Settings(BTreeMap<&'static str, String>);

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Settings {
    /// Reads the variables `STRANDLINE_…` that [`SETTINGS`] lists, and the file that
    /// `STRANDLINE_CLIENT_CONFIG` names. An empty variable counts as not set.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if a variable is not text in UTF-8, or if the file
    /// cannot be read or has unknown settings.
    pub fn from_env() -> Result<Self> {
        Settings::default().or_env()
    }

    /// [Adds](Self::or) the variables of [`from_env`](Self::from_env), and then their file. A user that is set here thus
    /// gets the password of a variable, even if the file names another user.
    ///
    /// # Errors
    /// As for [`from_env`](Self::from_env).
    pub fn or_env(self) -> Result<Self> {
        let settings = self.or(Self::from_variables(|name| std::env::var(name))?);
        let Some(path) = settings.get("STRANDLINE_CLIENT_CONFIG") else { return Ok(settings) };
        let file = Self::from_file(path)?;
        Ok(settings.or(file))
    }

    fn from_variables(variable: impl Fn(&str) -> Result<String, VarError>) -> Result<Self> {
        let mut settings = Settings::default();
        for (name, _) in SETTINGS {
            match variable(name) {
                Ok(value) if value.is_empty() => {}
                Ok(value) => settings.set(name, value)?,
                Err(VarError::NotPresent) => {}
                // The value may be a secret and is not shown.
                Err(VarError::NotUnicode(_)) => {
                    return Err(Error::invalid(format!(
                        "the environment variable {name} is not text in UTF-8"
                    )));
                }
            }
        }
        Ok(settings)
    }

    /// Reads a file with one `NAME=value` a line, such as `client/env` in the data directory of
    /// `strandline dev --secure`. Values may be quoted; `export` before a name, empty lines and lines that
    /// begin with `#` are ignored. Relative paths start at the file's directory.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) with the line, if the file cannot be read or has
    /// unknown settings.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self> {
        let path = path.as_ref();
        let text = read_text(path).map_err(|error| {
            Error::invalid(format!("cannot read the client settings {}: {error}", path.display()))
        })?;
        let directory = path.parent().unwrap_or(Path::new(""));
        let settings = Self::parse(&text, directory);
        settings.map_err(|error| error.context(format_args!("client settings {}", path.display())))
    }

    fn parse(text: &str, directory: &Path) -> Result<Self> {
        let mut settings = Settings::default();
        for (number, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let at = |why: &str| Error::invalid(format!("line {}: {why}", number + 1));
            // The line itself may hold a secret and is not shown.
            let (name, value) = line.split_once('=').ok_or_else(|| at("not of the form NAME=value"))?;
            let name = name.strip_prefix("export ").unwrap_or(name).trim();
            let value = unquoted(value.trim());
            if name == "STRANDLINE_CLIENT_CONFIG" {
                return Err(at("a settings file cannot name another one"));
            }
            settings.set(name, value).map_err(|error| at(error.message()))?;
            if PATHS.contains(&name) {
                settings.set(name, directory.join(value).to_string_lossy().into_owned())?;
            }
        }
        Ok(settings)
    }

    /// Sets a value.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if there is no such setting.
    pub fn set(&mut self, name: &str, value: impl Into<String>) -> Result<()> {
        let known = SETTINGS.iter().find(|(known, _)| *known == name);
        let (name, _) = known.ok_or_else(|| {
            let names: Vec<_> = SETTINGS.iter().map(|(name, _)| *name).collect();
            Error::invalid(format!("unknown setting {name}; there are {}", names.join(", ")))
        })?;
        self.0.insert(name, value.into());
        Ok(())
    }

    /// Returns a value.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Adds values of `other` that are not set here. Of a login, only missing parts are added: a user gets a
    /// password, or a password its user. If both sources name a user, they must name the same one.
    #[must_use]
    pub fn or(mut self, other: Settings) -> Self {
        let has_token = self.has_any(TOKEN_SETTINGS);
        let has_password = self.has_any(PASSWORD_SETTINGS);
        let user = self.get("STRANDLINE_USER").map(str::to_owned);
        let is_same_user = match (&user, other.get("STRANDLINE_USER")) {
            (Some(own), Some(others)) => own == others,
            _ => true,
        };
        for (name, value) in other.0 {
            let is_wanted = match name {
                _ if TOKEN_SETTINGS.contains(&name) => !has_token && !has_password && user.is_none(),
                _ if PASSWORD_SETTINGS.contains(&name) => !has_token && !has_password && is_same_user,
                "STRANDLINE_USER" => !has_token,
                _ => true,
            };
            if is_wanted {
                self.0.entry(name).or_insert(value);
            }
        }
        self
    }

    fn has_any(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.get(name).is_some())
    }

    /// Returns the credentials that the settings describe, if any.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if they are incomplete or a file cannot be read.
    pub fn credentials(&self) -> Result<Option<Credentials>> {
        if let Some(token) = self.get("STRANDLINE_TOKEN") {
            return Ok(Some(Credentials::token(token)));
        }
        if let Some(path) = self.get("STRANDLINE_TOKEN_FILE") {
            return Ok(Some(Credentials::token_file(path)));
        }
        let Some(user) = self.get("STRANDLINE_USER") else {
            return match self.get("STRANDLINE_PASSWORD").or(self.get("STRANDLINE_PASSWORD_FILE")) {
                Some(_) => Err(Error::invalid("there is a password without a user: set STRANDLINE_USER")),
                None => Ok(None),
            };
        };
        if let Some(password) = self.get("STRANDLINE_PASSWORD") {
            return Ok(Some(Credentials::password(user, password)));
        }
        let Some(path) = self.get("STRANDLINE_PASSWORD_FILE") else {
            return Err(Error::invalid(format!(
                "no password for user {user}: set STRANDLINE_PASSWORD or STRANDLINE_PASSWORD_FILE"
            )));
        };
        let password = read_text(Path::new(path)).map_err(|error| {
            Error::invalid(format!("cannot read the password of user {user} in {path}: {error}"))
        })?;
        Ok(Some(Credentials::password(user, password.trim_end_matches(['\r', '\n']))))
    }

    /// Returns the TLS options that the settings describe, or `None` for plain connections.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if they are incomplete.
    pub fn tls(&self) -> Result<Option<Tls>> {
        let certificate = self.get("STRANDLINE_CLIENT_CERTIFICATE_FILE");
        let key = self.get("STRANDLINE_CLIENT_KEY_FILE");
        let Some(ca) = self.get("STRANDLINE_CA_FILE") else {
            return match certificate.or(key).or(self.get("STRANDLINE_SERVER_NAME")) {
                Some(_) => Err(Error::invalid(
                    "TLS needs the certificate of the CA that issued the nodes' certificates: set \
                     STRANDLINE_CA_FILE",
                )),
                None => Ok(None),
            };
        };
        let mut tls = Tls::new().ca_file(ca);
        match (certificate, key) {
            (Some(certificate), Some(key)) => tls = tls.client_certificate_files(certificate, key),
            (None, None) => {}
            _ => {
                return Err(Error::invalid(
                    "a client certificate needs both STRANDLINE_CLIENT_CERTIFICATE_FILE and \
                     STRANDLINE_CLIENT_KEY_FILE",
                ));
            }
        }
        if let Some(name) = self.get("STRANDLINE_SERVER_NAME") {
            tls = tls.server_name(name);
        }
        Ok(Some(tls))
    }
}

fn unquoted(value: &str) -> &str {
    let within = |quote: char| value.strip_prefix(quote).and_then(|rest| rest.strip_suffix(quote));
    within('"').or_else(|| within('\'')).unwrap_or(value)
}

impl ClientBuilder {
    /// Takes everything that is needed to connect from the environment: addresses, TLS and credentials.
    /// [`SETTINGS`] lists the variables. Options that no variable sets stay as they are.
    ///
    /// ```no_run
    /// # async fn run() -> strandline_client::Result<()> {
    /// let client = strandline_client::Client::builder().from_env()?.connect().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if a setting is incomplete or a file cannot be read.
    #[allow(clippy::wrong_self_convention, reason = "it reads as a sentence in a chain of options")]
    pub fn from_env(self) -> Result<Self> {
        let settings = Settings::from_env()?;
        self.settings(&settings)
    }

    /// Applies settings by name, as [`from_env`](Self::from_env) does with those of the environment.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if a setting is incomplete or a file cannot be read.
    pub fn settings(mut self, settings: &Settings) -> Result<Self> {
        if let Some(addresses) = settings.get("STRANDLINE_BOOTSTRAP") {
            self = self.bootstrap(addresses);
        }
        if let Some(tls) = settings.tls()? {
            self = self.tls(tls);
        }
        if let Some(credentials) = settings.credentials()? {
            self = self.credentials(credentials);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Settings> {
        Settings::parse(text, Path::new("/etc/strandline"))
    }

    #[test]
    fn a_file_has_lines_as_a_shell_reads_them() {
        let text = "# written by a tool\n\nexport STRANDLINE_USER='alice'\nSTRANDLINE_PASSWORD=\"a=b #c\"\n\
                    STRANDLINE_CA_FILE=ca.pem\nSTRANDLINE_BOOTSTRAP=a:1,b:2\n";
        let settings = parse(text).unwrap();
        assert_eq!(settings.get("STRANDLINE_CA_FILE"), Some("/etc/strandline/ca.pem"));
        assert_eq!(settings.get("STRANDLINE_PASSWORD"), Some("a=b #c"));
        assert_eq!(settings.credentials().unwrap().unwrap().user(), Some("alice"));
        assert!(settings.tls().unwrap().is_some());
        assert!(!format!("{settings:?}").contains("a=b"));
    }

    #[test]
    fn a_wrong_line_is_named_but_not_shown() {
        for (text, says) in [
            ("STRANDLINE_USER=a\nsecret", "line 2: not of the form"),
            ("STRANDLINE_PASWORD=secret", "line 1: unknown setting STRANDLINE_PASWORD"),
            ("STRANDLINE_CLIENT_CONFIG=x", "cannot name another one"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(says) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn a_variable_that_is_not_text_is_an_error_and_not_ignored() {
        let variables = |ca_file: Result<String, VarError>| {
            Settings::from_variables(|name| match name {
                "STRANDLINE_CA_FILE" => ca_file.clone(),
                "STRANDLINE_USER" => Ok("alice".into()),
                "STRANDLINE_TOKEN" => Ok(String::new()),
                _ => Err(VarError::NotPresent),
            })
        };
        let error = variables(Err(VarError::NotUnicode("secret".into()))).unwrap_err().to_string();
        assert!(error.contains("STRANDLINE_CA_FILE is not text") && !error.contains("secret"), "{error}");
        let settings = variables(Ok("ca.pem".into())).unwrap();
        let expected = "STRANDLINE_CA_FILE=ca.pem\nSTRANDLINE_USER=alice";
        assert!(settings == Settings::parse(expected, Path::new("")).unwrap(), "{settings:?}");
    }

    #[test]
    fn incomplete_settings_say_what_is_missing() {
        for (text, says) in [
            ("STRANDLINE_USER=alice", "no password for user alice: set STRANDLINE_PASSWORD"),
            ("STRANDLINE_PASSWORD=x", "set STRANDLINE_USER"),
            ("STRANDLINE_USER=alice\nSTRANDLINE_PASSWORD_FILE=nowhere", "/etc/strandline/nowhere"),
        ] {
            let error = parse(text).unwrap().credentials().unwrap_err().to_string();
            assert!(error.contains(says), "{error}");
        }
        let error = parse("STRANDLINE_SERVER_NAME=x").unwrap().tls().unwrap_err();
        assert!(error.to_string().contains("STRANDLINE_CA_FILE"), "{error}");
        let half = "STRANDLINE_CA_FILE=c\nSTRANDLINE_CLIENT_KEY_FILE=k";
        assert!(parse(half).unwrap().tls().unwrap_err().to_string().contains("both"));
    }

    #[test]
    fn a_user_without_a_password_gets_it_from_a_source_that_names_no_other_user() {
        let login = |first: &str, second: &str| {
            let settings = parse(first).unwrap().or(parse(second).unwrap());
            let of = |name| settings.get(name).map(str::to_owned);
            (of("STRANDLINE_USER"), of("STRANDLINE_PASSWORD"), of("STRANDLINE_PASSWORD_FILE"))
        };
        let some = |text: &str| Some(text.to_owned());
        let user = "STRANDLINE_USER=alice";
        let file = "STRANDLINE_PASSWORD_FILE=/p";
        assert_eq!(login(user, "STRANDLINE_PASSWORD=x"), (some("alice"), some("x"), None));
        assert_eq!(login(file, user), (some("alice"), None, some("/p")));
        let both = "STRANDLINE_USER=alice\nSTRANDLINE_PASSWORD=x";
        assert_eq!(login(file, both), (some("alice"), None, some("/p")), "not the other password");
        assert_eq!(login("STRANDLINE_USER=bob", both), (some("bob"), None, None));
        assert_eq!(login("STRANDLINE_TOKEN=t", both), (None, None, None));
    }

    #[test]
    fn a_password_is_never_combined_with_the_user_of_another_source() {
        let file = parse("STRANDLINE_USER=admin\nSTRANDLINE_PASSWORD=x\nSTRANDLINE_BOOTSTRAP=a:1").unwrap();
        let with = |text: &str| parse(text).unwrap().or(file.clone());
        assert!(with("STRANDLINE_USER=alice").credentials().is_err());
        assert_eq!(with("STRANDLINE_USER=admin").credentials().unwrap().unwrap().user(), Some("admin"));
        assert_eq!(with("STRANDLINE_TOKEN=t").credentials().unwrap().unwrap().user(), None);
        let merged = with("STRANDLINE_BOOTSTRAP=b:2");
        assert_eq!(merged.get("STRANDLINE_BOOTSTRAP"), Some("b:2"));
        assert_eq!(merged.credentials().unwrap().unwrap().user(), Some("admin"));
    }
}
