//! An HTTP client that reads JSON from one server. It uses no proxy and follows no redirects, so the login
//! reaches no other server.

use crate::exit::{Exit, Failure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderValue};
use reqwest::{Certificate, StatusCode, Url, redirect};
use rustls::RootCertStore;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::de::DeserializeOwned;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

const ANSWER_MAX_BYTES: usize = 32 << 20;
/// The most bytes of all answers in one reading of a registry.
const ROUND_MAX_BYTES: usize = 2 << 30;
/// The first and the longest pause before a request is repeated.
const RETRY: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

// Not a doc comment, which would replace the command's description in `--help`.
#[derive(Debug, clap::Args)]
#[group(id = "source-login")]
pub struct LoginArgs {
    /// User or API key to log in to the source with
    #[arg(long, value_name = "NAME", requires = "from_password_file")]
    from_user: Option<String>,
    /// File with the password of --from-user
    #[arg(long, value_name = "FILE", requires = "from_user")]
    from_password_file: Option<PathBuf>,
    /// File with a bearer token for the source; it is read again for each request
    #[arg(long, value_name = "FILE", conflicts_with = "from_user")]
    from_token_file: Option<PathBuf>,
    /// Certificate (PEM) of the authority that issued the source's certificate [default: those of the system]
    #[arg(long, value_name = "FILE")]
    from_ca_file: Option<PathBuf>,
}

impl LoginArgs {
    pub fn is_used(&self) -> bool {
        self.from_user.is_some() || self.from_token_file.is_some() || self.from_ca_file.is_some()
    }
}

enum Login {
    None,
    Basic(HeaderValue),
    /// Tokens expire, and `--follow` may run for days.
    TokenFile(PathBuf),
}

pub struct HttpClient {
    /// Without a slash at the end.
    url: String,
    http: reqwest::Client,
    login: Login,
    /// Time for one request with all its attempts.
    timeout: Duration,
    round_bytes: AtomicUsize,
}

/// Why an attempt has no answer.
enum Fault {
    Temporary(String),
    Lasting(Failure),
}

impl HttpClient {
    pub fn new(url: &str, args: &LoginArgs, timeout: Duration) -> Result<HttpClient, Failure> {
        // The URL is not quoted before it is known to have no password.
        if url.contains('@') {
            return Err(Failure::usage(
                "the URL of --from contains a login, which other users of this machine can see",
            )
            .hint("use --from-user and --from-password-file"));
        }
        let invalid = || {
            Failure::usage(format_args!(
                "`{url}` is not a URL such as https://HOST:PORT or http://HOST:PORT/PATH"
            ))
        };
        let parsed = Url::parse(url).ok().filter(|url| url.query().is_none() && url.fragment().is_none());
        let trusted = match parsed.as_ref().map(Url::scheme) {
            Some("http") if args.from_ca_file.is_some() => {
                return Err(Failure::usage("--from-ca-file needs a URL with https"));
            }
            Some("http") => Vec::new(),
            Some("https") => authorities(args.from_ca_file.as_deref())?,
            _ => return Err(invalid()),
        };
        let http = reqwest::Client::builder()
            .no_proxy()
            .redirect(redirect::Policy::none())
            .http1_only()
            .tls_certs_only(trusted)
            .user_agent(concat!("strandline/", env!("CARGO_PKG_VERSION")))
            .build()
            .map_err(|error| Failure::new(Exit::Failure, root_cause(&error)))?;
        let login = match (&args.from_user, &args.from_password_file, &args.from_token_file) {
            (Some(user), Some(file), _) => {
                let encoded = BASE64_STANDARD.encode(format!("{user}:{}", secret(file)?));
                Login::Basic(format!("Basic {encoded}").try_into().expect("base64 is valid in a header"))
            }
            (.., Some(file)) => bearer(file).map(|_| Login::TokenFile(file.clone()))?,
            _ => Login::None,
        };
        let url = url.trim_end_matches('/').to_owned();
        Ok(HttpClient { url, http, login, timeout, round_bytes: AtomicUsize::new(0) })
    }

    /// Starts counting the bytes of answers anew.
    pub fn begin_round(&self) {
        self.round_bytes.store(0, Ordering::Relaxed);
    }

    /// Returns the answer to a GET, which must succeed.
    pub async fn required<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        let (status, body) = self.get(path).await?;
        self.parse(path, status, &body)
    }

    /// Returns the answer to a GET, or `None` if the server has no such thing or no such route.
    pub async fn optional<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, Failure> {
        match self.get(path).await? {
            (StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED, _) => {
                Ok(None)
            }
            (status, body) => self.parse(path, status, &body).map(Some),
        }
    }

    fn parse<T: DeserializeOwned>(&self, path: &str, status: StatusCode, body: &[u8]) -> Result<T, Failure> {
        let failure =
            |exit, cause: String| Failure::new(exit, format_args!("GET {}{path}: {cause}", self.url));
        match status {
            StatusCode::OK => serde_json::from_slice(body)
                .map_err(|error| failure(Exit::Failure, format!("the answer is not that of a schema registry: {}", quoted(error.to_string().as_bytes())))),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(failure(Exit::Refused, answered(status, body))
                .hint("log in to the source with --from-user and --from-password-file, or with --from-token-file")),
            _ => Err(failure(Exit::Failure, answered(status, body))
                .hint("--from takes the URL that the source's clients have as schema.registry.url; redirects are not followed")),
        }
    }

    /// Repeats a GET until it has a lasting answer, or the time is over.
    async fn get(&self, path: &str) -> Result<(StatusCode, Vec<u8>), Failure> {
        let deadline = Instant::now() + self.timeout;
        let (mut pause, mut cause) = (RETRY.0, "no answer".to_owned());
        while let Ok(attempt) = tokio::time::timeout_at(deadline, self.attempt(path)).await {
            cause = match attempt {
                Ok((status, body)) if matches!(status.as_u16(), 408 | 429 | 500 | 502..=504) => {
                    answered(status, &body)
                }
                Ok(answer) => return Ok(answer),
                Err(Fault::Temporary(cause)) => cause,
                Err(Fault::Lasting(failure)) => {
                    return Err(failure.context(format_args!("GET {}{path}", self.url)));
                }
            };
            if Instant::now() + pause >= deadline {
                break;
            }
            tokio::time::sleep(pause).await;
            pause = RETRY.1.min(pause * 2);
        }
        Err(Failure::new(
            Exit::Unreachable,
            format_args!("GET {}{path} failed for {:?}: {cause}", self.url, self.timeout),
        ))
    }

    async fn attempt(&self, path: &str) -> Result<(StatusCode, Vec<u8>), Fault> {
        let mut request = self
            .http
            .get(format!("{}{path}", self.url))
            .header(ACCEPT, "application/vnd.schemaregistry.v1+json, application/json")
            // Without it, Confluent's registry leaves out the guids.
            .header("confluent-accept-unknown-properties", "true");
        match &self.login {
            Login::None => {}
            Login::Basic(value) => request = request.header(AUTHORIZATION, value),
            Login::TokenFile(file) => {
                request = request.header(AUTHORIZATION, bearer(file).map_err(Fault::Lasting)?)
            }
        }
        let mut response = request.send().await?;
        let too_large = |what: String| Fault::Lasting(Failure::new(Exit::Failure, what));
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            if body.len() + chunk.len() > ANSWER_MAX_BYTES {
                return Err(too_large(format!("the answer exceeds {ANSWER_MAX_BYTES} bytes")));
            }
            body.extend_from_slice(&chunk);
        }
        if self.round_bytes.fetch_add(body.len(), Ordering::Relaxed) > ROUND_MAX_BYTES {
            return Err(too_large(format!("the answers exceed {ROUND_MAX_BYTES} bytes in all")));
        }
        Ok((response.status(), body))
    }
}

impl From<reqwest::Error> for Fault {
    fn from(error: reqwest::Error) -> Fault {
        match root_cause(&error) {
            cause if error.is_connect() && cause.is::<rustls::Error>() => Fault::Lasting(
                Failure::new(Exit::Failure, format_args!("TLS failed: {cause}"))
                    .hint("name the authority of the source's certificate with --from-ca-file, or use http:// if it has none"),
            ),
            cause if error.is_builder() => Fault::Lasting(Failure::new(Exit::Failure, cause)),
            cause => Fault::Temporary(cause.to_string()),
        }
    }
}

fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref().and_then(std::io::Error::get_ref) {
        Some(wrapped) => root_cause(wrapped),
        None => error.source().map_or(error, root_cause),
    }
}

/// Reads the CA certificates of a file, or else those of the system.
fn authorities(file: Option<&Path>) -> Result<Vec<Certificate>, Failure> {
    let (found, if_none) = match file {
        Some(path) => {
            let unusable =
                |cause: &str| Failure::usage(format_args!("cannot use {}: {cause}", path.display()));
            let found = CertificateDer::pem_file_iter(path).map_err(|error| unusable(&error.to_string()))?;
            (found.map_while(Result::ok).collect(), unusable("it has no certificate"))
        }
        None => (
            rustls_native_certs::load_native_certs().certs,
            Failure::usage("this system has no certificates of public authorities")
                .hint("name one with --from-ca-file"),
        ),
    };
    // reqwest would refuse all for one that rustls cannot parse.
    let usable = found.into_iter().filter(|der| RootCertStore::empty().add(der.clone()).is_ok());
    let usable: Vec<_> = usable.filter_map(|der| Certificate::from_der(&der).ok()).collect();
    if usable.is_empty() { Err(if_none) } else { Ok(usable) }
}

/// Returns the content of a file, without a byte order mark and the line break at its end.
fn secret(file: &Path) -> Result<String, Failure> {
    let text = std::fs::read_to_string(file)
        .map_err(|error| Failure::usage(format_args!("cannot read {}: {error}", file.display())))?;
    Ok(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}

fn bearer(file: &Path) -> Result<HeaderValue, Failure> {
    let header = format!("Bearer {}", secret(file)?.trim());
    header
        .try_into()
        .map_err(|_| Failure::usage(format_args!("{} does not hold a token in one line", file.display())))
}

fn answered(status: StatusCode, body: &[u8]) -> String {
    format!("the source answered {status}: {}", quoted(body))
}

/// Returns the beginning of a server's text, without control characters.
fn quoted(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(200)]).replace(char::is_control, " ")
}

/// Escapes a name for a path or a query.
pub fn escaped(name: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'~').remove(b'.');
    let context = if is_dot_segment(name) { ":.:" } else { "" };
    utf8_percent_encode(&format!("{context}{name}"), RESERVED).to_string()
}

/// Whether URLs drop this name from a path, even if escaped. Such a subject is named with its context.
pub fn is_dot_segment(name: &str) -> bool {
    matches!(name, "." | "..")
}
