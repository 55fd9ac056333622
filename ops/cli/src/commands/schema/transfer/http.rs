//! An HTTP client that reads JSON from one server. It follows no redirects, so the login reaches no other server.

use crate::exit::{Exit, Failure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, LengthLimitError, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{ACCEPT, AUTHORIZATION, HOST, HeaderValue, USER_AGENT};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

const ANSWER_MAX_BYTES: usize = 32 << 20;
/// The most bytes of all answers in one reading of a registry.
const ROUND_MAX_BYTES: usize = 2 << 30;
/// The first and the longest pause before a request is repeated.
const RETRY: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));
/// Files in which systems keep the certificates of public authorities.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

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
    host: String,
    port: u16,
    authority: String,
    path: String,
    tls: Option<(TlsConnector, ServerName<'static>)>,
    login: Login,
    /// Time for one request with all its attempts.
    timeout: Duration,
    idle: Mutex<Vec<SendRequest<Empty<Bytes>>>>,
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
        let uri: Uri = url.parse().map_err(|_| invalid())?;
        let authority = uri.authority().filter(|_| uri.query().is_none()).ok_or_else(invalid)?;
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let (tls, default_port) = match uri.scheme_str() {
            Some("http") if args.from_ca_file.is_some() => {
                return Err(Failure::usage("--from-ca-file needs a URL with https"));
            }
            Some("http") => (None, 80),
            Some("https") => {
                let name = ServerName::try_from(host.clone()).map_err(|_| invalid())?;
                (Some((connector(args.from_ca_file.as_deref())?, name)), 443)
            }
            _ => return Err(invalid()),
        };
        let port = match authority.as_str() == authority.host() {
            true => default_port,
            false => authority.port_u16().ok_or_else(invalid)?,
        };
        let login = match (&args.from_user, &args.from_password_file, &args.from_token_file) {
            (Some(user), Some(file), _) => {
                let encoded = BASE64_STANDARD.encode(format!("{user}:{}", secret(file)?));
                Login::Basic(format!("Basic {encoded}").try_into().expect("base64 is valid in a header"))
            }
            (.., Some(file)) => bearer(file).map(|_| Login::TokenFile(file.clone()))?,
            _ => Login::None,
        };
        Ok(HttpClient {
            url: url.trim_end_matches('/').to_owned(),
            authority: authority.to_string(),
            path: uri.path().trim_end_matches('/').to_owned(),
            idle: Mutex::default(),
            round_bytes: AtomicUsize::new(0),
            host,
            port,
            tls,
            login,
            timeout,
        })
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
    async fn get(&self, path: &str) -> Result<(StatusCode, Bytes), Failure> {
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

    async fn attempt(&self, path: &str) -> Result<(StatusCode, Bytes), Fault> {
        let mut request = Request::get(format!("{}{path}", self.path))
            .header(HOST, &self.authority)
            .header(ACCEPT, "application/vnd.schemaregistry.v1+json, application/json")
            .header(USER_AGENT, concat!("strandline/", env!("CARGO_PKG_VERSION")))
            // Without it, Confluent's registry leaves out the guids.
            .header("confluent-accept-unknown-properties", "true");
        match &self.login {
            Login::None => {}
            Login::Basic(value) => request = request.header(AUTHORIZATION, value),
            Login::TokenFile(file) => {
                request = request.header(AUTHORIZATION, bearer(file).map_err(Fault::Lasting)?)
            }
        }
        let request =
            request.body(Empty::new()).map_err(|error| Fault::Lasting(Failure::new(Exit::Failure, error)))?;
        let idle = std::iter::from_fn(|| self.idle.lock().ok()?.pop()).find(|sender| !sender.is_closed());
        let mut sender = match idle {
            Some(sender) => sender,
            None => self.connect().await?,
        };
        sender.ready().await.map_err(temporary)?;
        let (head, body) = sender.send_request(request).await.map_err(temporary)?.into_parts();
        let too_large = |what: String| Fault::Lasting(Failure::new(Exit::Failure, what));
        let body = match Limited::new(body, ANSWER_MAX_BYTES).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => {
                return Err(too_large(format!("the answer exceeds {ANSWER_MAX_BYTES} bytes")));
            }
            Err(error) => return Err(temporary(error)),
        };
        if self.round_bytes.fetch_add(body.len(), Ordering::Relaxed) > ROUND_MAX_BYTES {
            return Err(too_large(format!("the answers exceed {ROUND_MAX_BYTES} bytes in all")));
        }
        if let Ok(mut idle) = self.idle.lock() {
            idle.push(sender);
        }
        Ok((head.status, body))
    }

    async fn connect(&self) -> Result<SendRequest<Empty<Bytes>>, Fault> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await.map_err(temporary)?;
        stream.set_nodelay(true).map_err(temporary)?;
        let Some((connector, name)) = &self.tls else { return handshake(stream).await };
        match connector.connect(name.clone(), stream).await {
            Ok(stream) => handshake(stream).await,
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => Err(Fault::Lasting(
                Failure::new(Exit::Failure, format_args!("TLS failed: {error}"))
                    .hint("name the authority of the source's certificate with --from-ca-file, or use http:// if it has none"),
            )),
            Err(error) => Err(temporary(error)),
        }
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<SendRequest<Empty<Bytes>>, Fault> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(temporary)?;
    // It ends when the sender is dropped. Its errors reach the requests.
    tokio::spawn(connection);
    Ok(sender)
}

fn temporary(error: impl std::fmt::Display) -> Fault {
    Fault::Temporary(error.to_string())
}

fn connector(file: Option<&Path>) -> Result<TlsConnector, Failure> {
    let system = SYSTEM_AUTHORITIES.into_iter().map(Path::new).find(|path| path.exists());
    let path = file.or(system).ok_or_else(|| {
        Failure::usage("this system has no certificates of public authorities")
            .hint("name one with --from-ca-file")
    })?;
    let unusable = |cause: &dyn std::fmt::Display| {
        Failure::usage(format_args!("cannot use {}: {cause}", path.display()))
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(
        CertificateDer::pem_file_iter(path).map_err(|error| unusable(&error))?.map_while(Result::ok),
    );
    if roots.is_empty() {
        return Err(unusable(&"it has no certificate"));
    }
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(&error))?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config).into())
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
    // Proxies shorten paths with the segments `.` and `..`.
    let keeps_dots = !name.bytes().all(|byte| byte == b'.');
    let is_plain =
        |byte: u8| byte.is_ascii_alphanumeric() || b"-_~".contains(&byte) || (byte == b'.' && keeps_dots);
    name.bytes()
        .map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}
