//! The connection string. The driver reads most of it; options that it lacks, or reads
//! otherwise than libpq, are read here.

use super::StoreError;
use std::path::PathBuf;
use std::time::Duration;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};

/// Options for TLS, with the names and meaning that they have in libpq.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// `sslmode=prefer`, which is the default: without TLS if that fails.
    pub is_optional: bool,
    /// `sslrootcert`. Without it, every certificate of the server is accepted.
    pub authorities: Option<Authorities>,
    /// `sslmode=verify-full`: the server's certificate must have the name that the client connects to.
    pub verifies_name: bool,
    /// `sslcert` and `sslkey`.
    pub certificate: Option<(PathBuf, PathBuf)>,
}

/// Authorities whose certificates are accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Authorities {
    /// Those that the operating system trusts: `sslrootcert=system`.
    System,
    File(PathBuf),
}

/// Reads a connection string in one of its two forms, `postgres://…` and `host=… dbname=…`.
pub fn parse(text: &str) -> Result<(Config, TlsOptions), StoreError> {
    let invalid = |why: String| {
        StoreError::Unavailable(format!("invalid connection string of the ingest store: {why}"))
    };
    let (rest, options) = take_options(text);
    let mut config: Config = rest.parse().map_err(|error| {
        // Behind an unescaped `@`, the rest of a password is taken for options, which the error would name.
        if text.contains("://") && text.matches('@').count() > 1 {
            return invalid(
                "it has more than one `@`; write %40 for those in names and passwords".to_owned(),
            );
        }
        invalid(super::describe(&error))
    })?;
    for address in config.get_hostaddrs().to_vec() {
        // TLS needs a name for each host. Without one, that is its address, as in libpq.
        if config.get_hosts().len() < config.get_hostaddrs().len() {
            config.host(address.to_string());
        }
    }
    let mut tls = TlsOptions { is_optional: true, ..TlsOptions::default() };
    let mut mode = None;
    let mut certificate = None;
    let mut key = None;
    for (name, value) in options {
        let number =
            || value.trim().parse::<u32>().map_err(|_| invalid(format!("{name} must be a whole number")));
        match name.as_str() {
            // 0 selects the default. The driver has another name for the first option, and seconds for the second.
            "keepalives_count" | "tcp_user_timeout" if number()? == 0 => {}
            "keepalives_count" => _ = config.keepalives_retries(number()?),
            "tcp_user_timeout" => _ = config.tcp_user_timeout(Duration::from_millis(number()?.into())),
            "fallback_application_name" if config.get_application_name().is_some() => {}
            "fallback_application_name" => _ = config.application_name(value),
            "gssencmode" if value == "disable" || value == "prefer" => {}
            "client_encoding" if value.replace('-', "").eq_ignore_ascii_case("utf8") => {}
            "gssencmode" | "client_encoding" => {
                return Err(invalid(format!("{name}={value} is not supported")));
            }
            "sslmode" => mode = Some(value),
            "sslcert" => certificate = Some(value.into()),
            "sslkey" => key = Some(value.into()),
            "sslrootcert" if value == "system" => tls.authorities = Some(Authorities::System),
            "sslrootcert" => tls.authorities = Some(Authorities::File(value.into())),
            _ => return Err(invalid(format!("{name} is not supported; {NO_PASSWORD}"))),
        }
    }
    tls.certificate = match (certificate, key) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        (Some(_), None) => return Err(invalid("sslcert needs sslkey, the file with its private key".into())),
        (None, Some(_)) => return Err(invalid("sslkey needs sslcert, the file with its certificate".into())),
    };
    let is_system = tls.authorities == Some(Authorities::System);
    let mode = mode.as_deref().unwrap_or(if is_system { "verify-full" } else { "prefer" });
    let is_local = config.get_hosts().iter().all(|host| matches!(host, Host::Unix(_)));
    match mode {
        _ if !MODES.contains(&mode) => {
            return Err(invalid(format!("sslmode={mode} is none of {}", MODES.join(", "))));
        }
        "verify-ca" | "verify-full" if tls.authorities.is_none() => {
            return Err(invalid(format!(
                "sslmode={mode} needs sslrootcert, the PEM file of the CA that issued the server's certificate, \
                 or sslrootcert=system for public authorities"
            )));
        }
        // Anybody can get a certificate of a public authority, for another name.
        mode if is_system && mode != "verify-full" => {
            return Err(invalid(format!("sslrootcert=system needs sslmode=verify-full, not {mode}")));
        }
        // PostgreSQL has no TLS on local sockets.
        "disable" => config.ssl_mode(SslMode::Disable),
        _ if is_local => config.ssl_mode(SslMode::Disable),
        "prefer" => config.ssl_mode(SslMode::Prefer),
        _ => config.ssl_mode(SslMode::Require),
    };
    tls.is_optional = mode == "prefer";
    tls.verifies_name = mode == "verify-full";
    Ok((config, tls))
}

const MODES: [&str; 5] = ["disable", "prefer", "require", "verify-ca", "verify-full"];
const OPTIONS: [&str; 10] = [
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "sslpassword",
    "keepalives_count",
    "tcp_user_timeout",
    "fallback_application_name",
    "gssencmode",
    "client_encoding",
];
const NO_PASSWORD: &str = "use a private key without a password, in a file that only this user can read";

type Pairs = Vec<(String, String)>;

/// Takes the [`OPTIONS`] out of a connection string. Text that is malformed is left to the driver, which
/// says what is wrong.
fn take_options(text: &str) -> (String, Pairs) {
    let is_ours = |name: &str| OPTIONS.contains(&name);
    if !text.starts_with("postgres://") && !text.starts_with("postgresql://") {
        let Some(pairs) = keywords(text) else { return (text.to_owned(), Vec::new()) };
        let (ours, others): (Pairs, Pairs) = pairs.into_iter().partition(|(name, _)| is_ours(name));
        let quoted = |(name, value): &(String, String)| {
            format!("{name}='{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
        };
        return (others.iter().map(quoted).collect::<Vec<_>>().join(" "), ours);
    }
    // For the driver and for libpq the password ends at the first @, and may contain a question mark.
    let host = text.find('@').unwrap_or(0);
    let Some(question) = text[host..].find('?').map(|at| host + at) else {
        return (text.to_owned(), Vec::new());
    };
    let mut ours = Vec::new();
    let others = text[question + 1..].split('&').filter(|parameter| {
        let pair =
            parameter.split_once('=').and_then(|(name, value)| Some((decoded(name)?, decoded(value)?)));
        let taken = pair.filter(|(name, _)| is_ours(name));
        let is_other = taken.is_none();
        ours.extend(taken);
        is_other
    });
    let others: Vec<&str> = others.collect();
    let rest = match others.is_empty() {
        true => text[..question].to_owned(),
        false => format!("{}?{}", &text[..question], others.join("&")),
    };
    (rest, ours)
}

/// Splits `name = 'value' …`. A backslash escapes the character after it. `None` if the text is malformed.
fn keywords(text: &str) -> Option<Pairs> {
    let mut pairs = Vec::new();
    let mut chars = text.chars().peekable();
    loop {
        while chars.next_if(|c| c.is_whitespace()).is_some() {}
        if chars.peek().is_none() {
            return Some(pairs);
        }
        let mut name = String::new();
        let mut value = String::new();
        while let Some(c) = chars.next_if(|c| !c.is_whitespace() && *c != '=') {
            name.push(c);
        }
        while chars.next_if(|c| c.is_whitespace()).is_some() {}
        chars.next_if_eq(&'=')?;
        while chars.next_if(|c| c.is_whitespace()).is_some() {}
        let is_quoted = chars.next_if_eq(&'\'').is_some();
        while let Some(c) = chars.next_if(|c| if is_quoted { *c != '\'' } else { !c.is_whitespace() }) {
            value.push(if c == '\\' { chars.next()? } else { c });
        }
        if is_quoted {
            chars.next_if_eq(&'\'')?;
        } else if value.is_empty() {
            return None;
        }
        pairs.push((name, value));
    }
}

/// Decodes a name or value of a URL's query, by letting the driver read it as the name of a database.
fn decoded(text: &str) -> Option<String> {
    let config: Config = format!("postgres://user@?dbname={text}").parse().ok()?;
    config.get_dbname().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_have_the_same_options() {
        let url = "postgres://me:a%2Fb?c@db:5433/events?sslmode=verify-full&connect_timeout=3&sslrootcert=/c%61.pem\
                   &sslcert=/me.pem&sslkey=/me.key";
        let keywords = "host = db port=5433 user=me password='a/b?c' dbname=events connect_timeout=3 \
                        sslmode=verify-full sslrootcert='/ca.pem' sslcert=/me.pem sslkey=/me.key";
        let (by_url, tls) = parse(url).unwrap();
        let (by_keywords, same_tls) = parse(keywords).unwrap();
        assert_eq!(by_url, by_keywords);
        assert_eq!(tls, same_tls);
        assert_eq!((by_url.get_password(), by_url.get_dbname()), (Some(&b"a/b?c"[..]), Some("events")));
        assert_eq!(by_url.get_ssl_mode(), SslMode::Require);
        let expected = TlsOptions {
            is_optional: false,
            authorities: Some(Authorities::File("/ca.pem".into())),
            verifies_name: true,
            certificate: Some(("/me.pem".into(), "/me.key".into())),
        };
        assert_eq!(tls, expected);
    }

    #[test]
    fn quoted_values_reach_the_driver_unchanged() {
        let (config, _) = parse(r"host=db password='it\'s a \\ one' user=a\ b application_name=''").unwrap();
        assert_eq!(config.get_password(), Some(&br"it's a \ one"[..]));
        assert_eq!((config.get_user(), config.get_application_name()), (Some("a b"), Some("")));
    }

    #[test]
    fn modes_mean_what_they_mean_in_libpq() {
        let mode = |text: &str| {
            let (config, tls) = parse(text).unwrap();
            (config.get_ssl_mode(), tls.is_optional, tls.authorities.is_some(), tls.verifies_name)
        };
        assert_eq!(mode("postgres://db/events"), (SslMode::Prefer, true, false, false));
        assert_eq!(mode("postgres://db?sslmode=disable"), (SslMode::Disable, false, false, false));
        assert_eq!(mode("postgres://db?sslmode=require"), (SslMode::Require, false, false, false));
        assert_eq!(mode("host=db sslmode=require sslrootcert=a"), (SslMode::Require, false, true, false));
        assert_eq!(mode("host=db sslmode=verify-ca sslrootcert=a"), (SslMode::Require, false, true, false));
        assert_eq!(mode("host=db sslrootcert=system"), (SslMode::Require, false, true, true));
        assert_eq!(mode("host=/run/postgresql sslmode=require"), (SslMode::Disable, false, false, false));
        let (config, _) = parse("hostaddr=10.0.0.1").unwrap();
        assert_eq!(config.get_hosts(), [Host::Tcp("10.0.0.1".to_owned())]);
    }

    #[test]
    fn errors_name_the_option_and_no_password() {
        for (options, says) in [
            ("sslmode=allow", "sslmode=allow is none of disable, prefer, require, verify-ca, verify-full"),
            ("sslmode=verify-full", "sslmode=verify-full needs sslrootcert"),
            ("sslmode=require&sslrootcert=system", "sslrootcert=system needs sslmode=verify-full"),
            ("sslcert=/me.pem", "sslcert needs sslkey"),
            ("sslkey=/me.key", "sslkey needs sslcert"),
            ("sslkey=/me.key&sslpassword=hidden", "sslpassword is not supported"),
            ("sslmod=require", "unknown option `sslmod`"),
        ] {
            for text in [
                format!("postgres://me:hidden@db/x?{options}"),
                format!("host=db password=hidden {}", options.replace('&', " ")),
            ] {
                let error = parse(&text).unwrap_err().to_string();
                assert!(error.contains(says) && !error.contains("hidden"), "{text}: {error}");
            }
        }
    }

    #[test]
    fn no_part_of_an_unescaped_password_is_named_as_an_option() {
        let error = parse("postgres://me:a@b?hidden=c@db/x").unwrap_err().to_string();
        assert!(error.contains("%40") && !error.contains("hidden"), "{error}");
    }
}
