//! Receives the authorization code: at a loopback port (RFC 8252, sections 7.3 and 8.3), or on standard input.
//!
//! The dashboard's callback posts it as a form, because browsers store the URLs that they visit.

use crate::exit::{Exit, Failure};
use crate::table::printable;
use axum::extract::Query;
use axum::http::Uri;
use futures::stream::{FuturesUnordered, StreamExt};
use serde::Deserialize;
use std::io::{self, BufRead, Read};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Longest request, and longest line of input. Browsers send the cookies of all ports of 127.0.0.1.
const INPUT_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 100;
/// Most connections that are read at once. Browsers open some that they never use.
const CONNECTIONS_MAX: usize = 64;
/// Time in which a connection must send its request and take the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The script keeps the browser from sending the form again.
const LAST_PAGE: &str = "<!doctype html><title>Strandline</title><script>history.replaceState(null, '', '/')</script>\
                         <p>The terminal shows the result of your login. You can close this page.</p>";
const STRAY_PAGE: &str = "<!doctype html><title>Strandline</title>\
                          <p>This request does not belong to the login that is under way.</p>";

/// The provider's permission to begin a session.
pub struct Authorization {
    pub code: String,
    /// The parameter `iss` (RFC 9207).
    pub issuer: Option<String>,
}

/// The parameters of an authorization response (RFC 6749, section 4.1.2).
#[derive(Deserialize)]
struct Parameters {
    state: String,
    code: Option<String>,
    iss: Option<String>,
    error: Option<String>,
}

/// Returns the result of the login with this `state`, or `None` if the form or query is no response to it.
fn outcome(form: &str, state: &str) -> Option<Result<Authorization, Failure>> {
    let uri: Uri = format!("/?{form}").parse().ok()?;
    let Query(parameters) = Query::<Parameters>::try_from_uri(&uri).ok()?;
    if parameters.state != state {
        return None;
    }
    if let Some(error) = parameters.error {
        let message = format!("the identity provider refused the login: {}", printable(&error));
        return Some(Err(Failure::new(Exit::Refused, message)));
    }
    let code = parameters.code.filter(|code| !code.is_empty())?;
    Some(Ok(Authorization { code, issuer: parameters.iss }))
}

/// A loopback port that is open for one login.
pub struct Listener {
    socket: TcpListener,
    port: u16,
}

impl Listener {
    /// Listens on a port that the system chooses.
    pub async fn open() -> Result<Listener, Failure> {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(cannot_listen)?;
        let port = socket.local_addr().map_err(cannot_listen)?.port();
        Ok(Listener { socket, port })
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Waits for the response with this `state`, and closes the port. Other requests have no effect.
    pub async fn receive(self, state: &str) -> Result<Authorization, Failure> {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = self.socket.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                    Ok((stream, _)) => connections.push(tokio::time::timeout(CONNECTION_TIMEOUT, serve(stream, state))),
                    Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
                },
                Some(served) = connections.next() => {
                    if let Ok(Some(outcome)) = served {
                        return outcome;
                    }
                }
            }
        }
    }
}

fn cannot_listen(error: io::Error) -> Failure {
    Failure::new(Exit::Failure, format_args!("cannot listen on 127.0.0.1: {error}"))
        .hint("--no-browser needs no port")
}

/// Responds to one request.
async fn serve(mut stream: TcpStream, state: &str) -> Option<Result<Authorization, Failure>> {
    let outcome = outcome(&read_form(&mut stream).await?, state);
    let (status, page) =
        if outcome.is_some() { ("200 OK", LAST_PAGE) } else { ("404 Not Found", STRAY_PAGE) };
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/html; charset=utf-8\r\ncontent-length: {}\r\n\
         cache-control: no-store\r\nreferrer-policy: no-referrer\r\nconnection: close\r\n\r\n{page}",
        page.len()
    );
    // The code is valid even if the browser has left.
    let _ = stream.write_all(response.as_bytes()).await;
    outcome
}

/// Returns the body of a request; `None` for anything but HTTP.
async fn read_form(stream: &mut TcpStream) -> Option<String> {
    let mut bytes = Vec::new();
    let mut limited = stream.take(INPUT_BYTES_MAX as u64);
    while limited.read_buf(&mut bytes).await.ok()? > 0 {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        let httparse::Status::Complete(head_bytes) = request.parse(&bytes).ok()? else { continue };
        if let Some(body) = bytes[head_bytes..].get(..content_length(&request)?) {
            return String::from_utf8(body.to_vec()).ok();
        }
    }
    None
}

/// Returns the length of a request's body; `None` if its header is no number.
fn content_length(request: &httparse::Request<'_, '_>) -> Option<usize> {
    match request.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length")) {
        Some(header) => std::str::from_utf8(header.value).ok()?.parse().ok(),
        None => Some(0),
    }
}

/// Reads one line: the code, or the address of the page that shows it.
pub async fn read_from_input(state: &str) -> Result<Authorization, Failure> {
    // In another thread, because the time limit and Ctrl-C must still end the command.
    let (sender, line) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let mut line = String::new();
        let read = io::stdin().lock().take(INPUT_BYTES_MAX as u64).read_line(&mut line);
        let _ = sender.send(read.map(|_| line));
    });
    let line = line.await.map_err(|error| Failure::new(Exit::Failure, error))?;
    let line = line.map_err(|error| Failure::usage(format_args!("cannot read the code: {error}")))?;
    parse_input(&line, state)
}

fn parse_input(line: &str, state: &str) -> Result<Authorization, Failure> {
    let text = line.trim();
    if text.is_empty() {
        return Err(Failure::usage("standard input has no code; you are not logged in"));
    }
    if text.starts_with("http://") || text.starts_with("https://") {
        let (_, query) = text.split_once('?').unwrap_or_default();
        return outcome(query, state).unwrap_or_else(|| {
            Err(Failure::usage("this address has no code for this login")
                .hint("log in again, and enter the code that the last page shows"))
        });
    }
    Ok(Authorization { code: text.to_owned(), issuer: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_response_with_the_state_of_this_login_counts() {
        let found = outcome("code=a%2Bb&state=s&iss=https%3A%2F%2Fid", "s").unwrap().unwrap();
        assert_eq!((found.code.as_str(), found.issuer.as_deref()), ("a+b", Some("https://id")));
        assert!(outcome("error=access_denied&state=s", "s").unwrap().is_err());
        for stray in ["", "code=a", "code=a&state=t", "error=e&state=t", "state=s", "code=a&state=t&state=s"]
        {
            assert!(outcome(stray, "s").is_none(), "{stray}");
        }
    }

    #[test]
    fn a_pasted_code_may_have_blanks_or_be_a_whole_address() {
        for line in ["abc\n", " abc \r\n", "https://a/login/callback?state=s&code=abc\n"] {
            assert_eq!(parse_input(line, "s").unwrap().code, "abc", "{line}");
        }
        for line in ["", "\n", "https://a/login/callback?state=t&code=abc"] {
            assert!(parse_input(line, "s").is_err_and(|failure| !failure.message.contains("abc")), "{line}");
        }
    }
}
