//! The settings for TLS and SASL in a properties file of Kafka's tools or of librdkafka.
//!
//! No message quotes a value other than a path, because the file holds secrets and may not be such a file at all.

mod syntax;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;

pub use syntax::{Property, entries};

/// The mechanisms with which this client logs in.
const MECHANISMS: [&str; 4] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"];

/// The addresses and the login of a client. Has no `Debug`, because it holds secrets.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClientProperties {
    /// From `bootstrap.servers`, as `host:port`; may be empty.
    pub bootstrap: Vec<String>,
    pub tls: Option<Tls>,
    pub sasl: Option<Sasl>,
}

/// TLS settings, as PEM text.
#[derive(Clone, PartialEq, Eq)]
pub struct Tls {
    /// `None`: the authorities of the system.
    pub ca: Option<String>,
    /// The client's certificate chain; present exactly if `key` is.
    pub certificate: Option<String>,
    pub key: Option<String>,
    /// Whether a broker's certificate must name the host that was dialled.
    pub verify_host: bool,
}

/// A SASL login.
#[derive(Clone, PartialEq, Eq)]
pub struct Sasl {
    /// `PLAIN`, `SCRAM-SHA-256`, `SCRAM-SHA-512` or `OAUTHBEARER`.
    pub mechanism: &'static str,
    /// The user, or the OAuth client id.
    pub user: String,
    /// The password, or the OAuth client secret.
    pub password: String,
    /// Present exactly for `OAUTHBEARER`.
    pub token_url: Option<String>,
    pub scope: Option<String>,
}

impl ClientProperties {
    /// Reads the file at `path`, and the certificates and keys that it names, with `read`.
    ///
    /// # Errors
    /// A message that says what is wrong and how to correct it.
    pub fn load(path: &str, read: impl Fn(&str) -> io::Result<Vec<u8>>) -> Result<ClientProperties, String> {
        let read = |path: &str| read(path).map_err(|error| format!("cannot read {path}: {error}"));
        let file = File { values: syntax::properties(&read(path)?), read: &read };
        file.settings().map_err(|why| format!("{path}: {why}"))
    }
}

struct File<'a> {
    values: BTreeMap<String, String>,
    read: &'a dyn Fn(&str) -> Result<Vec<u8>, String>,
}

impl File<'_> {
    /// Returns the first of these keys that has a value.
    fn get(&self, keys: &[&str]) -> Option<&str> {
        keys.iter()
            .filter_map(|key| self.values.get(*key))
            .map(|value| value.trim())
            .find(|value| !value.is_empty())
    }

    fn settings(&self) -> Result<ClientProperties, String> {
        let protocol = self.get(&["security.protocol"]).map(str::to_ascii_uppercase);
        let is_security = |key: &String| key.starts_with("ssl.") || key.starts_with("sasl.");
        let (has_tls, has_sasl) = match protocol.as_deref() {
            None if self.values.keys().any(is_security) => {
                return Err(
                    "security.protocol is missing; set it to SSL, SASL_SSL or SASL_PLAINTEXT".to_owned()
                );
            }
            None | Some("PLAINTEXT") => (false, false),
            Some("SSL") => (true, false),
            Some("SASL_PLAINTEXT") => (false, true),
            Some("SASL_SSL") => (true, true),
            Some(_) => {
                return Err("security.protocol must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL".to_owned());
            }
        };
        let servers = self.get(&["bootstrap.servers", "metadata.broker.list"]).unwrap_or_default().split(',');
        let addresses = servers.filter_map(|server| server.trim().rsplit("://").next());
        Ok(ClientProperties {
            bootstrap: addresses.filter(|address| !address.is_empty()).map(str::to_owned).collect(),
            tls: has_tls.then(|| self.tls()).transpose()?,
            sasl: has_sasl.then(|| self.sasl()).transpose()?,
        })
    }

    fn tls(&self) -> Result<Tls, String> {
        let ca = self.pem(
            &["ssl.truststore.certificates", "ssl.ca.pem"],
            &["ssl.truststore.location", "ssl.ca.location"],
            CONVERT_TRUSTSTORE,
        )?;
        let chain = self.pem(
            &["ssl.keystore.certificate.chain", "ssl.certificate.pem"],
            &["ssl.certificate.location", "ssl.keystore.location"],
            CONVERT_KEYSTORE,
        )?;
        let key = self.pem(
            &["ssl.keystore.key", "ssl.key.pem"],
            &["ssl.key.location", "ssl.keystore.location"],
            CONVERT_KEYSTORE,
        )?;
        if key.as_ref().is_some_and(|key| key.contains("ENCRYPTED")) {
            return Err(
                "the private key has a password; remove it with `openssl pkey -in FILE -out NEW_FILE`".into(),
            );
        }
        // Certificates are stored and sent as public data, so a key in the same file must not stay with them.
        let blocks = |pem: Option<String>, label: &str, what: &str| {
            let found = pem.map(|pem| syntax::pem_blocks(&pem, label));
            match found {
                Some(found) if found.is_empty() => Err(format!("{what} has no {label} in PEM form")),
                found => Ok(found),
            }
        };
        let tls = Tls {
            ca: blocks(ca, "CERTIFICATE", "the trust store")?,
            certificate: blocks(chain, "CERTIFICATE", "the key store")?,
            key: blocks(key, "PRIVATE KEY", "the key store")?,
            verify_host: self.values.get("ssl.endpoint.identification.algorithm").is_none_or(|algorithm| {
                !algorithm.trim().is_empty() && !algorithm.trim().eq_ignore_ascii_case("none")
            }),
        };
        match tls.certificate.is_some() == tls.key.is_some() {
            true => Ok(tls),
            false => Err("a client certificate and its key must be given together".to_owned()),
        }
    }

    /// Returns the PEM text that a key of `inline` has, or else that of the file that a key of `paths` names.
    fn pem(&self, inline: &[&str], paths: &[&str], convert: &str) -> Result<Option<String>, String> {
        if let Some(text) = self.get(inline) {
            return Ok(Some(text.to_owned()));
        }
        // With `probe`, librdkafka looks for the authorities of the system.
        let Some(path) = self.get(paths).filter(|path| *path != "probe") else { return Ok(None) };
        let content = String::from_utf8_lossy(&(self.read)(path)?).into_owned();
        match content.contains("-----BEGIN ") {
            true => Ok(Some(content)),
            false => Err(format!("{path} is not in PEM form; {convert}")),
        }
    }

    fn sasl(&self) -> Result<Sasl, String> {
        let named = self.get(&["sasl.mechanism", "sasl.mechanisms"]).unwrap_or("GSSAPI");
        let Some(mechanism) = MECHANISMS.into_iter().find(|known| known.eq_ignore_ascii_case(named)) else {
            let lacking = match named {
                "GSSAPI" => "Kerberos (GSSAPI, the default) is not supported: ",
                "AWS_MSK_IAM" => "AWS IAM is not supported: ",
                _ => "",
            };
            return Err(format!("{lacking}sasl.mechanism must be one of {}", MECHANISMS.join(", ")));
        };
        let jaas = syntax::jaas_options(self.get(&["sasl.jaas.config"]).unwrap_or_default());
        let find = |option: &str, keys: &[&str]| self.get(keys).or(jaas.get(option).map(String::as_str));
        let need = |option: &str, keys: &[&str]| {
            let missing =
                || format!("neither {} nor the option {option} of sasl.jaas.config is set", keys[0]);
            find(option, keys).map(str::to_owned).ok_or_else(missing)
        };
        if mechanism != "OAUTHBEARER" {
            if jaas.get("tokenauth").is_some_and(|value| value == "true") {
                return Err("delegation tokens are not supported; authenticate as a user".to_owned());
            }
            let user = need("username", &["sasl.username"])?;
            let password = need("password", &["sasl.password"])?;
            return Ok(Sasl { mechanism, user, password, token_url: None, scope: None });
        }
        // They choose the cluster and the identity in Confluent Cloud, so a login without them is another one.
        if self.get(&["sasl.oauthbearer.extensions"]).is_some()
            || jaas.keys().any(|option| option.starts_with("extension_"))
        {
            return Err("SASL extensions are not supported; for Confluent Cloud, use PLAIN with an API key"
                .to_owned());
        }
        let id = ["sasl.oauthbearer.client.credentials.client.id", "sasl.oauthbearer.client.id"];
        let secret = ["sasl.oauthbearer.client.credentials.client.secret", "sasl.oauthbearer.client.secret"];
        Ok(Sasl {
            mechanism,
            token_url: Some(need("oauth.token.endpoint.uri", &["sasl.oauthbearer.token.endpoint.url"])?),
            user: need("clientId", &id).or_else(|why| need("oauth.client.id", &id).map_err(|_| why))?,
            password: need("clientSecret", &secret)
                .or_else(|why| need("oauth.client.secret", &secret).map_err(|_| why))?,
            scope: find("scope", &["sasl.oauthbearer.scope"]).map(str::to_owned),
        })
    }
}

const CONVERT_TRUSTSTORE: &str =
    "convert JKS or PKCS#12 with `keytool -list -rfc -keystore FILE > ca.pem`, and name ca.pem instead";
const CONVERT_KEYSTORE: &str = "convert it with `keytool -importkeystore -srckeystore FILE -destkeystore client.p12 \
     -deststoretype PKCS12` (only for JKS) and `openssl pkcs12 -in client.p12 -nodes -out client.pem`, and name \
     client.pem instead";
