//! The `oidc.*` keys of single sign-on.

use super::keys::NodeConfig;
use url::{Host, Url};

/// The gateway's route for the provider's callback.
const CALLBACK: &str = "/login/callback";

/// The settings of a node that offers single sign-on.
#[derive(Clone, Copy, Debug)]
pub struct SignOnSettings<'a> {
    pub issuer: &'a str,
    pub client_id: &'a str,
    pub client_secret_file: &'a str,
    pub redirect_url: &'a str,
    scopes: &'a str,
}

impl<'a> SignOnSettings<'a> {
    /// The scopes that a login asks for.
    pub fn scopes(&self) -> Vec<&'a str> {
        split_scopes(self.scopes)
    }
}

impl NodeConfig {
    /// Returns the settings of single sign-on, or `None` without it.
    pub fn sign_on(&self) -> Option<SignOnSettings<'_>> {
        Some(SignOnSettings {
            issuer: self.oidc_issuer.as_deref()?,
            client_id: self.oidc_client_id.as_deref()?,
            client_secret_file: self.oidc_client_secret_file.as_deref()?,
            redirect_url: self.oidc_redirect_url.as_deref()?,
            scopes: &self.oidc_scopes,
        })
    }
}

fn split_scopes(text: &str) -> Vec<&str> {
    text.split([' ', ',']).filter(|scope| !scope.is_empty()).collect()
}

/// Reads a URL to which codes or tokens are sent. The error continues a sentence about it, and does not quote it.
pub fn provider_url(text: &str) -> Result<Url, &'static str> {
    const NOT_HTTPS: &str = "must be an https URL; plain http is allowed only on loopback";
    let url = Url::parse(text).map_err(|_| NOT_HTTPS)?;
    let is_loopback = match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    };
    let is_safe = text.starts_with("https://") || (text.starts_with("http://") && is_loopback);
    if !is_safe {
        return Err(NOT_HTTPS);
    }
    if !url.username().is_empty() || url.password().is_some() || url.fragment().is_some() {
        return Err("must have no user, password or fragment");
    }
    Ok(url)
}

/// Checks the rules between the keys.
pub(super) fn check(config: &NodeConfig, mut refuse: impl FnMut(&'static str, String)) {
    let keys = [
        ("oidc.issuer", &config.oidc_issuer),
        ("oidc.client.id", &config.oidc_client_id),
        ("oidc.client.secret.file", &config.oidc_client_secret_file),
        ("oidc.redirect.url", &config.oidc_redirect_url),
    ];
    let Some((given, _)) = keys.iter().find(|(_, value)| value.is_some()) else { return };
    for (key, value) in keys {
        if value.is_none() {
            refuse(key, format!("must be given with {given}"));
        }
    }
    if !config.authorizer_enable {
        let why = "must be true for single sign-on, or everybody whom the provider knows could do everything";
        refuse("authorizer.enable", why.to_owned());
    }
    if let Some(Err(why)) = config.oidc_issuer.as_deref().map(check_issuer) {
        refuse("oidc.issuer", why.to_owned());
    }
    if let Some(Err(why)) = config.oidc_redirect_url.as_deref().map(check_redirect_url) {
        refuse("oidc.redirect.url", why.to_owned());
    }
    if !split_scopes(&config.oidc_scopes).contains(&"openid") {
        refuse("oidc.scopes", "must include openid".to_owned());
    }
}

fn check_issuer(text: &str) -> Result<(), &'static str> {
    if provider_url(text)?.query().is_some() {
        return Err("must have no query");
    }
    if text.contains("/.well-known/") {
        return Err("must be the provider's issuer, without /.well-known/openid-configuration");
    }
    Ok(())
}

fn check_redirect_url(text: &str) -> Result<(), &'static str> {
    let url = provider_url(text)?;
    if url.query().is_some() || !url.path().ends_with(CALLBACK) || !text.ends_with(CALLBACK) {
        return Err("must be the dashboard's public address, followed by /login/callback");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(changes: &[(&str, &str)]) -> Vec<&'static str> {
        let complete = [
            ("authorizer.enable", "true"),
            ("oidc.issuer", "https://login.example/realms/corp"),
            ("oidc.client.id", "strandline"),
            ("oidc.client.secret.file", "/etc/secret"),
            ("oidc.redirect.url", "https://tools.example/events/login/callback"),
        ];
        let mut config = NodeConfig::default();
        for (name, value) in complete.iter().chain(changes) {
            crate::config::key(name).unwrap().set(&mut config, value).unwrap();
        }
        let mut keys = Vec::new();
        check(&config, |key, _| keys.push(key));
        keys
    }

    #[test]
    fn sign_on_needs_all_its_keys_and_the_authorizer() {
        assert_eq!(refused(&[]), [""; 0]);
        check(&NodeConfig::default(), |key, _| panic!("{key}"));
        assert_eq!(refused(&[("authorizer.enable", "false")]), ["authorizer.enable"]);
        assert_eq!(refused(&[("oidc.issuer", "")]), ["oidc.issuer"]);
        assert_eq!(refused(&[("oidc.scopes", "email profile")]), ["oidc.scopes"]);
        assert_eq!(refused(&[("oidc.scopes", "groups, openid")]), [""; 0]);
    }

    #[test]
    fn plain_http_is_allowed_only_on_loopback() {
        for host in ["127.0.0.2:8080", "localhost", "[::1]:8080"] {
            assert_eq!(refused(&[("oidc.issuer", &format!("http://{host}/realm"))]), [""; 0]);
        }
        for wrong in [
            "http://login.example",
            "http://localhost.example",
            "http://127.0.0.1@login.example",
            "login.example",
            "https://me:secret@login.example",
            "https://login.example?tenant=1",
            "https://login.example/.well-known/openid-configuration",
        ] {
            assert_eq!(refused(&[("oidc.issuer", wrong)]), ["oidc.issuer"], "{wrong}");
        }
    }

    #[test]
    fn the_redirect_url_is_the_callback_of_a_gateway() {
        for wrong in [
            "https://tools.example/",
            "http://tools.example/login/callback",
            "https://tools.example/?next=/login/callback",
            "https://login/callback",
        ] {
            assert_eq!(refused(&[("oidc.redirect.url", wrong)]), ["oidc.redirect.url"], "{wrong}");
        }
    }
}
