//! Reads JSON from one schema registry, with retries. No redirect is followed, so the login reaches no other server.

use crate::exit::{Exit, Failure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::RootCertStore;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use strandline_http::header::{ACCEPT, AUTHORIZATION, HeaderValue};
use strandline_http::{Client, Error, Options, Request, StatusCode, Uri, read_body};
use tokio::time::Instant;

const RESPONSE_MAX_BYTES: usize = 32 << 20;
/// The most bytes of all responses in one reading of a registry.
const ROUND_MAX_BYTES: usize = 2 << 30;
/// The first and the longest pause before a request is repeated.
const RETRY: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

// Not a doc comment, which would replace the command's description in `--help`.
#[derive(Debug, clap::Args)]
#[group(id = "source-login")]
pub struct LoginArgs {
    /// User or API key for authentication at the source
    #[arg(long, value_name = "NAME", requires = "from_password_file")]
    from_user: Option<String>,
    /// File with the password of --from-user
    #[arg(long, value_name = "FILE", requires = "from_user")]
    from_password_file: Option<PathBuf>,
    /// File with a bearer token for the source; it is read again for each request
    #[arg(long, value_name = "FILE", conflicts_with = "from_user")]
    from_token_file: Option<PathBuf>,
    /// Certificate (PEM) of the CA that issued the source's certificate [default: those of the system]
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
    http: Client,
    login: Login,
    /// Time for one request with all its attempts.
    timeout: Duration,
    round_bytes: AtomicUsize,
}

/// Why an attempt has no response.
enum AttemptError {
    Temporary(String),
    Lasting(Failure),
}

impl HttpClient {
    pub fn new(url: &str, args: &LoginArgs, timeout: Duration) -> Result<HttpClient, Failure> {
        // The URL is not quoted before it is known to have no password.
        if url.contains('@') {
            return Err(Failure::usage(
                "the URL of --from contains credentials, which other users of this machine can see",
            )
            .hint("use --from-user and --from-password-file"));
        }
        let invalid = || {
            Failure::usage(format_args!(
                "`{url}` is not a URL such as https://HOST:PORT or http://HOST:PORT/PATH"
            ))
        };
        let parsed = url.parse::<Uri>().ok().filter(|uri| !url.contains(['?', '#']) && has_valid_port(uri));
        let trusted = match parsed.as_ref().and_then(Uri::scheme_str) {
            Some("http") if args.from_ca_file.is_some() => {
                return Err(Failure::usage("--from-ca-file needs a URL with https"));
            }
            Some("http") => RootCertStore::empty(),
            Some("https") => authorities(args.from_ca_file.as_deref())?,
            _ => return Err(invalid()),
        };
        let http = Client::new(Options::trusting(trusted));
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

    /// Starts counting the bytes of responses anew.
    pub fn begin_round(&self) {
        self.round_bytes.store(0, Ordering::Relaxed);
    }

    /// Returns the response to a GET, which must succeed.
    pub async fn required<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        let (status, body) = self.get(path).await?;
        self.parse(path, status, &body)
    }

    /// Returns the response to a GET, or `None` if the server has no such thing or no such route.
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
                .map_err(|error| failure(Exit::Failure, format!("the response is not that of a schema registry: {}", quoted(error.to_string().as_bytes())))),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(failure(Exit::Refused, summary(status, body))
                .hint("authenticate to the source with --from-user and --from-password-file, or with \
                       --from-token-file")),
            _ => Err(failure(Exit::Failure, summary(status, body))
                .hint("--from takes the URL that the source's clients have as schema.registry.url; redirects are not followed")),
        }
    }

    /// Repeats a GET until it has a final response, or the time is over.
    async fn get(&self, path: &str) -> Result<(StatusCode, Bytes), Failure> {
        let deadline = Instant::now() + self.timeout;
        let mut pause = RETRY.0;
        let mut cause = "no response".to_owned();
        while let Ok(attempt) = tokio::time::timeout_at(deadline, self.attempt(path)).await {
            cause = match attempt {
                Ok((status, body)) if matches!(status.as_u16(), 408 | 429 | 500 | 502..=504) => {
                    summary(status, &body)
                }
                Ok(response) => return Ok(response),
                Err(AttemptError::Temporary(cause)) => cause,
                Err(AttemptError::Lasting(failure)) => {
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

    async fn attempt(&self, path: &str) -> Result<(StatusCode, Bytes), AttemptError> {
        let mut request = Request::get(format!("{}{path}", self.url))
            .header(ACCEPT, "application/vnd.schemaregistry.v1+json, application/json")
            // Without it, Confluent's registry leaves out the guids.
            .header("confluent-accept-unknown-properties", "true");
        match &self.login {
            Login::None => {}
            Login::Basic(value) => request = request.header(AUTHORIZATION, value),
            Login::TokenFile(file) => {
                request = request.header(AUTHORIZATION, bearer(file).map_err(AttemptError::Lasting)?)
            }
        }
        let request = request
            .body(Bytes::new())
            .map_err(|error| AttemptError::Lasting(Failure::new(Exit::Failure, error)))?;
        let response = self.http.send(request).await?;
        let status = response.status();
        let body = read_body(response, RESPONSE_MAX_BYTES).await?;
        if self.round_bytes.fetch_add(body.len(), Ordering::Relaxed) > ROUND_MAX_BYTES {
            let message = format!("the responses exceed {ROUND_MAX_BYTES} bytes in all");
            return Err(AttemptError::Lasting(Failure::new(Exit::Failure, message)));
        }
        Ok((status, body))
    }
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> AttemptError {
        match error {
            Error::Tls(_) => {
                let hint = "name the CA of the source's certificate with --from-ca-file, or use http:// if it has none";
                AttemptError::Lasting(Failure::new(Exit::Failure, error).hint(hint))
            }
            Error::TooLarge(_) => AttemptError::Lasting(Failure::new(Exit::Failure, error)),
            Error::Connection(cause) => AttemptError::Temporary(cause),
        }
    }
}

/// Whether the port is absent or a number. The connector would replace any other with the scheme's default.
fn has_valid_port(uri: &Uri) -> bool {
    uri.authority()
        .is_some_and(|authority| authority.port().is_some() || authority.as_str() == authority.host())
}

/// Reads the CA certificates of a file, or else those of the system.
fn authorities(file: Option<&Path>) -> Result<RootCertStore, Failure> {
    let (found, if_none) = match file {
        Some(path) => {
            let unusable =
                |cause: &str| Failure::usage(format_args!("cannot use {}: {cause}", path.display()));
            let text = std::fs::read(path).map_err(|error| unusable(&error.to_string()))?;
            let text = strandline_client::pem::tidy(&text);
            let found = CertificateDer::pem_slice_iter(&text).map_while(Result::ok).collect();
            (found, unusable("it has no certificate"))
        }
        None => (
            strandline_http::system_certificates(),
            Failure::usage("this system has no certificates of public CAs")
                .hint("name one with --from-ca-file"),
        ),
    };
    strandline_http::authorities(found).map_err(|_| if_none)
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

fn summary(status: StatusCode, body: &[u8]) -> String {
    format!("the source responded with {status}: {}", quoted(body))
}

/// Returns the beginning of a server's text, without control characters.
fn quoted(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(200)]).replace(char::is_control, " ")
}

/// Escapes a name for a path or a query.
pub fn escaped(name: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'~').remove(b'.');
    utf8_percent_encode(name, if is_dot_segment(name) { NON_ALPHANUMERIC } else { RESERVED }).to_string()
}

/// Whether servers and proxies may drop this name from a path.
pub fn is_dot_segment(name: &str) -> bool {
    matches!(name, "." | "..")
}
