//! Global options for logging in and for encryption, and the clients that commands make with them.
//!
//! ```text
//! flags  ─over▶  file of --client-config  ─over▶  environment  ─over▶  file of STRANDLINE_CLIENT_CONFIG
//! ```
//! Below all of these is the [`saved_login`]. A password never comes from an argument, which other users of the machine could see.

pub mod default_address;
pub mod prompt;
pub mod saved_login;

use crate::cli::Global;
use crate::exit::Failure;
use crate::output::Output;
use clap::Args;
use saved_login::SavedLogin;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use strandline_client::{Client, ClientBuilder, Settings};

const HEADING: &str = "Authentication and encryption";

/// Options for logging in, which every command takes.
#[derive(Clone, Debug, Default, Args)]
pub struct LoginArgs {
    /// File with client settings, such as DATA_DIR/client/env of `strandline dev --secure` [env:
    /// STRANDLINE_CLIENT_CONFIG]
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    pub client_config: Option<PathBuf>,
    /// User to authenticate as; the password comes from --password-file, STRANDLINE_PASSWORD or a prompt [env:
    /// STRANDLINE_USER]
    #[arg(long, global = true, value_name = "NAME", help_heading = HEADING)]
    pub user: Option<String>,
    /// File with the password of --user [env: STRANDLINE_PASSWORD_FILE]
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    pub password_file: Option<PathBuf>,
    /// File with a token (JWT) to authenticate with [env: STRANDLINE_TOKEN_FILE, STRANDLINE_TOKEN]
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    pub token_file: Option<PathBuf>,
    /// Certificate (PEM) of the CA that issued the nodes' certificates; encrypts connections [env:
    /// STRANDLINE_CA_FILE]
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    pub ca_file: Option<PathBuf>,
    /// Certificate (PEM) of this client [env: STRANDLINE_CLIENT_CERTIFICATE_FILE]
    #[arg(long, global = true, value_name = "FILE", requires = "client_key", help_heading = HEADING)]
    pub client_certificate: Option<PathBuf>,
    /// Private key (PEM) of --client-certificate [env: STRANDLINE_CLIENT_KEY_FILE]
    #[arg(long, global = true, value_name = "FILE", requires = "client_certificate", help_heading = HEADING)]
    pub client_key: Option<PathBuf>,
    #[arg(skip)]
    ignores_environment: bool,
    #[arg(skip)]
    typed: TypedPassword,
    #[arg(skip)]
    saved: Option<SavedLogin>,
}

/// The password that was typed, which clones share: a command may need several clients, and asks once.
#[derive(Clone, Default)]
struct TypedPassword(Arc<Mutex<Option<String>>>);

impl std::fmt::Debug for TypedPassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TypedPassword")
    }
}

impl TypedPassword {
    fn get_or_ask(
        &self,
        ask: impl FnOnce() -> Result<Option<String>, Failure>,
    ) -> Result<Option<String>, Failure> {
        let mut typed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if typed.is_none() {
            *typed = ask()?;
        }
        Ok(typed.clone())
    }
}

impl LoginArgs {
    /// Returns the options of a client that takes its settings from this file alone. Flags and environment are meant for
    /// another cluster.
    pub fn of_file(path: &Path) -> Self {
        LoginArgs { client_config: Some(path.to_owned()), ignores_environment: true, ..LoginArgs::default() }
    }

    /// Combines flags, files and environment.
    pub fn settings(&self) -> Result<Settings, Failure> {
        let mut flags = Settings::default();
        let user = self.user.clone().map(PathBuf::from);
        for (name, value) in [
            ("STRANDLINE_USER", &user),
            ("STRANDLINE_PASSWORD_FILE", &self.password_file),
            ("STRANDLINE_TOKEN_FILE", &self.token_file),
            ("STRANDLINE_CA_FILE", &self.ca_file),
            ("STRANDLINE_CLIENT_CERTIFICATE_FILE", &self.client_certificate),
            ("STRANDLINE_CLIENT_KEY_FILE", &self.client_key),
        ] {
            if let Some(value) = value {
                flags.set(name, value.to_string_lossy())?;
            }
        }
        if let Some(path) = &self.client_config {
            flags = flags.or(Settings::from_file(path)?);
        }
        Ok(if self.ignores_environment { flags } else { flags.or_env()? })
    }
}

impl Global {
    /// Takes the addresses from the settings, unless `--bootstrap` names them.
    pub fn with_settings(mut self) -> Result<Self, Failure> {
        if has_bootstrap_flag() {
            return Ok(self);
        }
        let settings = self.login.settings()?;
        if let Some(addresses) = settings.get("STRANDLINE_BOOTSTRAP") {
            self.bootstrap = addresses.to_owned();
        }
        // Credentials are meant for one address, and are not tried at others.
        self.may_choose_node =
            settings == Settings::default() && self.bootstrap == default_address::FIRST_NODE;
        Ok(self)
    }

    /// Adds the session of `strandline login`, if there is one. Its cluster becomes the default.
    pub fn with_saved_login(self) -> Result<Self, Failure> {
        match SavedLogin::read_default(Output { json: self.json }) {
            Some(saved) => self.with_default_cluster(saved),
            None => Ok(self),
        }
    }

    /// Leaves out the session of `strandline login`, for addresses that may belong to another cluster.
    pub fn without_saved_login(mut self) -> Self {
        self.login.saved = None;
        self
    }

    /// Uses the addresses of a saved login, unless the user has named others.
    pub fn with_default_cluster(mut self, saved: SavedLogin) -> Result<Self, Failure> {
        if !has_bootstrap_flag() && self.login.settings()?.get("STRANDLINE_BOOTSTRAP").is_none() {
            self.bootstrap = saved.bootstrap().to_owned();
            self.may_choose_node = false;
        }
        self.login.saved = Some(saved);
        Ok(self)
    }

    /// Returns the settings for the cluster at `--bootstrap`, without asking for a password.
    pub fn known_settings(&self) -> Result<Settings, Failure> {
        let settings = self.login.settings()?;
        match &self.login.saved {
            Some(saved) if saved.is_for(&self.bootstrap) => saved.complete(settings),
            _ => Ok(settings),
        }
    }

    /// Returns a client of the cluster at `--bootstrap`, with the login and encryption that the options ask
    /// for.
    pub fn client(&self) -> Result<ClientBuilder, Failure> {
        Ok(Client::builder().settings(&self.client_settings()?)?.bootstrap(self.bootstrap.as_str()))
    }

    /// Returns the settings for login and encryption. Asks for a missing password if there is a terminal, at
    /// the first call.
    pub fn client_settings(&self) -> Result<Settings, Failure> {
        let mut settings = self.known_settings()?;
        let has = |name| settings.get(name).is_some();
        let has_token = has("STRANDLINE_TOKEN") || has("STRANDLINE_TOKEN_FILE");
        let has_password = has("STRANDLINE_PASSWORD") || has("STRANDLINE_PASSWORD_FILE");
        if !has_token
            && !has_password
            && let Some(user) = settings.get("STRANDLINE_USER").map(str::to_owned)
        {
            let ask = || prompt::password(&format!("Password of {user}: "));
            let password = self.login.typed.get_or_ask(ask)?.ok_or_else(|| no_password(&user))?;
            settings.set("STRANDLINE_PASSWORD", password)?;
        }
        Ok(settings)
    }
}

fn has_bootstrap_flag() -> bool {
    std::env::args_os().any(|argument| {
        argument.to_str().is_some_and(|text| text == "--bootstrap" || text.starts_with("--bootstrap="))
    })
}

fn no_password(user: &str) -> Failure {
    let failure = Failure::usage(format_args!("there is no password for user {user}"));
    match std::env::var("STRANDLINE_USER") {
        Ok(other) if !other.is_empty() && other != user => failure.hint(format_args!(
            "STRANDLINE_PASSWORD belongs to STRANDLINE_USER, which is {other}; set both, or name a file with \
             --password-file"
        )),
        _ => failure.hint(
            "name a file with --password-file, set STRANDLINE_PASSWORD, or run this in a terminal to be asked",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_override_the_file_and_never_mix_two_logins() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("env");
        std::fs::write(&path, "STRANDLINE_USER=admin\nSTRANDLINE_PASSWORD=x\nSTRANDLINE_CA_FILE=ca.pem\n")
            .unwrap();
        let args = LoginArgs { client_config: Some(path), ..LoginArgs::default() };
        let settings = args.settings().unwrap();
        assert_eq!(
            (settings.get("STRANDLINE_USER"), settings.get("STRANDLINE_PASSWORD")),
            (Some("admin"), Some("x"))
        );
        let args = LoginArgs { user: Some("alice".into()), ca_file: Some("other.pem".into()), ..args };
        let settings = args.settings().unwrap();
        assert_eq!(settings.get("STRANDLINE_PASSWORD"), None, "the file's password is that of another user");
        assert_eq!(settings.get("STRANDLINE_CA_FILE"), Some("other.pem"));
    }

    #[test]
    fn a_command_asks_for_a_password_once() {
        let args = LoginArgs::default();
        let typed = args.typed.get_or_ask(|| Ok(Some("secret".to_owned()))).unwrap();
        let again = args.clone().typed.get_or_ask(|| panic!("it was typed already")).unwrap();
        assert_eq!((typed.as_deref(), again.as_deref()), (Some("secret"), Some("secret")));
        assert!(!format!("{args:?}").contains("secret"));
    }
}
