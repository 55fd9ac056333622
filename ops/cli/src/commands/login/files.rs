//! The client files of a session. They have the names of those of `strandline dev --secure`.

use crate::client_settings::saved_login::{HEADING, SETTINGS_FILE, TLS_SETTINGS, is_written_by_login};
use crate::commands::cert::authority::write;
use crate::exit::{Exit, Failure};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use strandline_client::Settings;

/// The settings come last: `logout` reads the token from them, so an interrupted one can be repeated.
const NAMES: [&str; 4] = ["java.properties", "librdkafka.properties", "curl.conf", SETTINGS_FILE];

/// The client files in one directory.
pub struct ClientFiles<'a> {
    directory: &'a Path,
}

impl<'a> ClientFiles<'a> {
    pub fn in_directory(directory: &'a Path) -> Self {
        ClientFiles { directory }
    }

    /// Creates the directory. Fails if a login would replace a file that no login has written.
    pub fn prepare(&self) -> Result<(), Failure> {
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(self.directory);
        created.map_err(|error| Failure::file("create", self.directory, &error))?;
        for path in NAMES.map(|name| self.directory.join(name)) {
            match is_written_by_login(&path) {
                Ok(true) => {}
                Ok(false) => {
                    let message = format!(
                        "{} was not written by `strandline login`, and may hold a password; nothing was changed",
                        path.display()
                    );
                    return Err(Failure::usage(message).hint("choose another --dir, or move the file away"));
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(Failure::file("read", &path, &error)),
            }
        }
        Ok(())
    }

    /// Writes all files, for their owner alone. `kafka` has the addresses for Kafka clients.
    pub fn write(&self, connection: &Settings, kafka: &str, user: &str, token: &str) -> Result<(), Failure> {
        // The login may have taken minutes.
        self.prepare()?;
        let login = FileContent { connection, kafka, user, token };
        let files = [login.java(), login.librdkafka(), login.curl(), login.environment()?];
        // The cluster has chosen some of the values, and a line end in one would add a setting.
        if files.iter().flatten().any(|line| line.contains(char::is_control)) {
            return Err(Failure::new(Exit::Failure, "a name, address or path has a control character"));
        }
        for (name, lines) in NAMES.into_iter().zip(files) {
            write(&self.directory.join(name), &format!("{HEADING}{}\n", lines.join("\n")), true)?;
        }
        Ok(())
    }

    /// Removes the lines that have the token. The addresses stay for the next login.
    pub fn remove_token(&self, token: &str) -> Result<(), Failure> {
        for path in NAMES.map(|name| self.directory.join(name)) {
            let text = match std::fs::read_to_string(&path) {
                Ok(text) => text,
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(error) => return Err(Failure::file("read", &path, &error)),
            };
            let kept: String = text.split_inclusive('\n').filter(|line| !line.contains(token)).collect();
            if kept != text {
                write(&path, &kept, true)?;
            }
        }
        Ok(())
    }
}

/// The values of the files. Each method returns the lines of one file.
struct FileContent<'a> {
    connection: &'a Settings,
    kafka: &'a str,
    user: &'a str,
    token: &'a str,
}

impl FileContent<'_> {
    /// Returns the lines that both kinds of Kafka clients read. Nodes have no SCRAM keys for a session.
    fn kafka_lines(&self) -> Vec<String> {
        let is_encrypted = self.connection.get("STRANDLINE_CA_FILE").is_some();
        vec![
            format!("bootstrap.servers={}", self.kafka),
            format!("security.protocol={}", if is_encrypted { "SASL_SSL" } else { "SASL_PLAINTEXT" }),
            "sasl.mechanism=PLAIN".to_owned(),
        ]
    }

    /// Returns the paths of TLS, with a client's names for the CA, the certificate and its key.
    fn tls_files(&self, keys: [&'static str; 3]) -> Vec<(&'static str, &str)> {
        let settings =
            ["STRANDLINE_CA_FILE", "STRANDLINE_CLIENT_CERTIFICATE_FILE", "STRANDLINE_CLIENT_KEY_FILE"];
        keys.into_iter()
            .zip(settings)
            .filter_map(|(key, name)| Some((key, self.connection.get(name)?)))
            .collect()
    }

    fn java(&self) -> Vec<String> {
        let mut lines = vec!["# Kafka clients in Java: kafka-topics.sh --command-config FILE".to_owned()];
        lines.extend(self.kafka_lines());
        if let Some(path) = self.connection.get("STRANDLINE_CA_FILE") {
            lines.push("ssl.truststore.type=PEM".to_owned());
            lines.push(format!("ssl.truststore.location={}", java_property(path)));
        }
        if self.connection.get("STRANDLINE_CLIENT_CERTIFICATE_FILE").is_some() {
            lines.push(
                "# If the listener demands a client certificate, add ssl.keystore.location in a copy."
                    .to_owned(),
            );
        }
        let module = format!(
            "org.apache.kafka.common.security.plain.PlainLoginModule required username={} password={};",
            double_quoted(self.user),
            double_quoted(self.token)
        );
        lines.push(format!("sasl.jaas.config={}", java_property(&module)));
        lines
    }

    fn librdkafka(&self) -> Vec<String> {
        let mut lines = vec!["# librdkafka and clients on top of it: kcat -F FILE -L".to_owned()];
        lines.extend(self.kafka_lines());
        for (key, path) in self.tls_files(["ssl.ca.location", "ssl.certificate.location", "ssl.key.location"])
        {
            lines.push(format!("{key}={path}"));
        }
        lines.push(format!("sasl.username={}", self.user));
        lines.push(format!("sasl.password={}", self.token));
        lines
    }

    fn curl(&self) -> Vec<String> {
        let mut lines = vec!["# curl --config FILE GATEWAY/v1/me".to_owned()];
        for (key, path) in self.tls_files(["cacert", "cert", "key"]) {
            lines.push(format!("{key} = {}", double_quoted(path)));
        }
        lines.push(format!("header = {}", double_quoted(&format!("Authorization: Bearer {}", self.token))));
        lines
    }

    fn environment(&self) -> Result<Vec<String>, Failure> {
        let mut lines =
            vec!["# The SDK and the command line: strandline --client-config FILE, or: . FILE".to_owned()];
        for name in ["STRANDLINE_BOOTSTRAP"].into_iter().chain(TLS_SETTINGS.map(|(name, _)| name)) {
            if let Some(value) = self.connection.get(name) {
                lines.push(export(name, value)?);
            }
        }
        lines.push(export("STRANDLINE_TOKEN", self.token)?);
        Ok(lines)
    }
}

/// Returns a line that a shell and the SDK read alike. The SDK knows quotes, but no escapes.
fn export(name: &str, value: &str) -> Result<String, Failure> {
    if !value.contains('\'') {
        return Ok(format!("export {name}='{value}'"));
    }
    if !value.contains(['"', '$', '`', '\\']) {
        return Ok(format!("export {name}=\"{value}\""));
    }
    Err(Failure::usage(format_args!("the value of {name} has quotes that a client file cannot hold")))
}

/// Quotes a text for JAAS and for curl.
fn double_quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Escapes a value for `java.util.Properties`, which reads ISO 8859-1.
fn java_property(value: &str) -> String {
    let mut escaped = String::new();
    for unit in value.encode_utf16() {
        match u8::try_from(unit) {
            Ok(b'\\') => escaped.push_str("\\\\"),
            Ok(byte) if byte.is_ascii() => escaped.push(char::from(byte)),
            _ => escaped.push_str(&format!("\\u{unit:04x}")),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection() -> Settings {
        let mut connection = Settings::default();
        connection.set("STRANDLINE_BOOTSTRAP", "a:1").unwrap();
        connection.set("STRANDLINE_CA_FILE", "/home/o'neil/ca.pem").unwrap();
        connection
    }

    #[test]
    fn names_and_paths_stay_text_in_each_format() {
        let directory = tempfile::tempdir().unwrap();
        let files = ClientFiles::in_directory(directory.path());
        files.write(&connection(), "a:2", r#"CORP\jö"rg"#, "session.x").unwrap();
        let read = |name: &str| std::fs::read_to_string(directory.path().join(name)).unwrap();
        assert!(read("java.properties").contains(r#"username="CORP\\\\j\u00f6\\"rg" password="session.x";"#));
        assert!(read("librdkafka.properties").contains("sasl.username=CORP\\jö\"rg\n"));
        assert!(read("librdkafka.properties").contains("security.protocol=SASL_SSL\n"));
        let settings = Settings::from_file(directory.path().join("env")).unwrap();
        assert_eq!(settings.get("STRANDLINE_CA_FILE"), Some("/home/o'neil/ca.pem"));
    }

    #[test]
    fn a_value_cannot_add_a_line_or_a_command() {
        let directory = tempfile::tempdir().unwrap();
        let files = ClientFiles::in_directory(directory.path());
        assert!(files.write(&connection(), "a:2\nother=1", "alice", "session.x").is_err());
        assert!(files.write(&connection(), "a:2", "alice", "'$(other)'").is_err());
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
