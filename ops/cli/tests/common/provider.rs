//! An OpenID Connect provider on loopback, with the faults of real ones.
//!
//! Its login page asks for nothing: it redirects at once, for the person of [`Provider::log_in_as`]. Like a real
//! provider it checks the client's secret, the redirect URL and the verifier, and accepts a code once.

use super::{client_builder, http, tempdir};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{SystemTime, UNIX_EPOCH};
use strandline_client::{Admin, LoginOutcome, SignOnAttempt};

pub const CLIENT_ID: &str = "strandline";
/// It has characters that the header `authorization` must escape (RFC 6749, section 2.3.1).
pub const CLIENT_SECRET: &str = "s3cret+of/the:client";

pub const DISCOVERY: &str = "/.well-known/openid-configuration";
pub const KEYS: &str = "/keys";
pub const TOKEN: &str = "/token";
pub const USER_INFO: &str = "/userinfo";

/// A way in which the provider misbehaves.
#[derive(Clone, Debug, Default)]
pub enum Fault {
    #[default]
    None,
    /// It closes every connection.
    Down,
    /// It never responds to requests for this path.
    Silent(&'static str),
    /// Its response for this path has 8 MiB.
    Huge(&'static str),
    /// It responds to this path with this status, and quotes the request in its error.
    Status(&'static str, u16),
    /// These members replace those of the discovery document; `null` removes one.
    Discovery(Value),
    /// These claims replace those of the ID token; `null` removes one.
    IdToken(Value),
    /// The ID token's header names this algorithm.
    Algorithm(&'static str),
    /// The ID token is signed with another key than the published one.
    Signature,
}

/// The parameters with which the provider sends a browser back.
#[derive(Clone, Debug)]
pub struct Callback {
    /// The redirect URL with its query.
    pub url: String,
    pub code: String,
    pub state: String,
    pub issuer: String,
}

/// A provider that runs until it is dropped.
pub struct Provider {
    address: String,
    state: Arc<Mutex<State>>,
    dir: tempfile::TempDir,
}

struct State {
    issuer: String,
    key: EcdsaKeyPair,
    key_number: u32,
    person: Person,
    fault: Fault,
    /// By code.
    grants: BTreeMap<String, Grant>,
    /// By access token.
    user_infos: BTreeMap<String, Value>,
    secrets: Vec<String>,
    /// The path of each request.
    requests: Vec<String>,
    is_stopped: bool,
}

#[derive(Clone, Default)]
struct Person {
    id_token: Value,
    user_info: Value,
}

struct Grant {
    person: Person,
    /// The query of the request for the login page.
    query: BTreeMap<String, String>,
}

#[derive(Debug)]
struct Request {
    path: String,
    query: String,
    authorization: String,
    body: String,
}

enum Reply {
    Json(u16, Value),
    Huge,
    Redirect(String),
    Silence,
    Close,
}

/// The claims of a person whose `sub` and `preferred_username` are `name`. A person without groups has no such claim.
pub fn person(name: &str, groups: &[&str]) -> Value {
    let email = format!("{name}@corp.example");
    let mut claims = json!({"sub": name, "preferred_username": name, "email": email, "email_verified": true});
    if !groups.is_empty() {
        claims["groups"] = json!(groups);
    }
    claims
}

impl Provider {
    pub fn start() -> Provider {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let state = Arc::new(Mutex::new(State {
            issuer: format!("http://{address}"),
            key: new_key(),
            key_number: 1,
            person: Person::default(),
            fault: Fault::None,
            grants: BTreeMap::new(),
            user_infos: BTreeMap::new(),
            secrets: vec![CLIENT_SECRET.to_owned(), escape(CLIENT_SECRET)],
            requests: Vec::new(),
            is_stopped: false,
        }));
        let shared = state.clone();
        std::thread::spawn(move || accept(&listener, &shared));
        let dir = tempdir().expect("a directory");
        std::fs::write(dir.path().join("client.secret"), format!("{CLIENT_SECRET}\n")).expect("a file");
        Provider { address, state, dir }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn issuer(&self) -> String {
        self.state().issuer.clone()
    }

    /// The value of `oidc.client.secret.file`.
    pub fn secret_file(&self) -> String {
        self.dir.path().join("client.secret").display().to_string()
    }

    /// The `--oidc-…` flags of a node. It also needs `--authorizer-enable true`.
    pub fn flags(&self, redirect_url: &str) -> Vec<String> {
        let issuer = self.issuer();
        let secret_file = self.secret_file();
        let flags = [
            ["--oidc-issuer", &issuer],
            ["--oidc-client-id", CLIENT_ID],
            ["--oidc-client-secret-file", &secret_file],
            ["--oidc-redirect-url", redirect_url],
        ];
        flags.into_iter().flatten().map(str::to_owned).collect()
    }

    /// Sets the [`person`] of the next logins.
    pub fn log_in_as(&self, name: &str, groups: &[&str]) {
        self.log_in_with(person(name, groups), person(name, groups));
    }

    /// Sets the claims of the next logins: those in the ID token, and those of UserInfo.
    pub fn log_in_with(&self, id_token: Value, user_info: Value) {
        self.state().person = Person { id_token, user_info };
    }

    pub fn set_fault(&self, fault: Fault) {
        self.state().fault = fault;
    }

    /// Replaces the key that signs tokens.
    pub fn rotate_key(&self) {
        let mut state = self.state();
        state.key = new_key();
        state.key_number += 1;
    }

    /// Opens the login page as a browser does, and returns where it leads.
    pub fn authorize(&self, provider_url: &str) -> Callback {
        let path = provider_url.strip_prefix(&self.issuer()).expect("a URL of this provider");
        let response = http::get(&self.address, path);
        let url = response.header("location").unwrap_or_else(|| panic!("{response:?}")).to_owned();
        let query = parameters(url.split_once('?').expect("a query").1);
        Callback {
            code: query["code"].clone(),
            state: query["state"].clone(),
            issuer: query["iss"].clone(),
            url,
        }
    }

    /// Makes a whole login of the present person through the SDK.
    pub async fn sign_on(&self, admin: &Admin) -> strandline_client::Result<LoginOutcome> {
        let attempt = SignOnAttempt::new()?;
        self.state().secrets.push(attempt.verifier().to_owned());
        let start = admin.begin_login(&attempt, &format!("cli.0.{}", attempt.id())).await?;
        let callback = self.authorize(&start.provider_url);
        let outcome = admin.finish_login(&attempt, &callback.code, Some(&callback.issuer)).await?;
        if let LoginOutcome::Accepted(session) = &outcome {
            self.state().secrets.push(session.token.clone());
        }
        Ok(outcome)
    }

    /// Logs a person in at a gRPC listener without TLS, and returns the session's token. Not for `async` tests.
    pub fn session(&self, bootstrap: &str, name: &str, groups: &[&str]) -> String {
        self.log_in_as(name, groups);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let outcome = runtime.block_on(async {
            let client = client_builder().bootstrap(bootstrap).build()?;
            self.sign_on(&client.admin()).await
        });
        match outcome {
            Ok(LoginOutcome::Accepted(session)) => session.token,
            other => panic!("{name} has no session: {other:?}"),
        }
    }

    /// The client's secret, and all codes, verifiers and tokens so far. No log may contain one.
    pub fn secrets(&self) -> Vec<String> {
        self.state().secrets.clone()
    }

    /// The number of requests for a path so far.
    pub fn requests_for(&self, path: &str) -> usize {
        self.state().requests.iter().filter(|requested| *requested == path).count()
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        if let Ok(mut state) = self.state.lock() {
            state.is_stopped = true;
        }
        // Wakes the thread that accepts connections.
        let _ = TcpStream::connect(&self.address);
    }
}

impl State {
    fn reply(&mut self, request: &Request) -> Reply {
        let path = request.path.as_str();
        self.requests.push(path.to_owned());
        match self.fault {
            Fault::Down => return Reply::Close,
            Fault::Silent(faulty) if faulty == path => return Reply::Silence,
            Fault::Huge(faulty) if faulty == path => return Reply::Huge,
            Fault::Status(faulty, status) if faulty == path => {
                let quoted = format!("{request:?}");
                return Reply::Json(status, json!({"error": quoted, "error_description": quoted}));
            }
            _ => {}
        }
        match path {
            DISCOVERY => Reply::Json(200, self.discovery()),
            KEYS => Reply::Json(200, self.keys()),
            "/authorize" => self.grant(parameters(&request.query)),
            TOKEN => self.redeem(request),
            USER_INFO => self.user_info(&request.authorization),
            _ => refusal(404, "not_found"),
        }
    }

    fn discovery(&self) -> Value {
        let issuer = &self.issuer;
        let mut document = json!({
            "issuer": issuer,
            "authorization_endpoint": format!("{issuer}/authorize"),
            "token_endpoint": format!("{issuer}{TOKEN}"),
            "userinfo_endpoint": format!("{issuer}{USER_INFO}"),
            "jwks_uri": format!("{issuer}{KEYS}"),
            "response_types_supported": ["code"],
            "code_challenge_methods_supported": ["S256"],
            "token_endpoint_auth_methods_supported": ["client_secret_basic"],
        });
        if let Fault::Discovery(changes) = &self.fault {
            replace(&mut document, changes);
        }
        document
    }

    fn keys(&self) -> Value {
        // An uncompressed point: one byte, then both coordinates.
        let (x, y) = self.key.public_key().as_ref()[1..].split_at(32);
        json!({"keys": [{
            "kty": "EC", "crv": "P-256", "use": "sig", "alg": "ES256", "kid": self.key_number.to_string(),
            "x": URL_SAFE_NO_PAD.encode(x), "y": URL_SAFE_NO_PAD.encode(y),
        }]})
    }

    fn grant(&mut self, query: BTreeMap<String, String>) -> Reply {
        let value = |name: &str| query.get(name).map_or("", String::as_str);
        let is_valid = value("client_id") == CLIENT_ID
            && value("response_type") == "code"
            && value("code_challenge_method") == "S256"
            && value("scope").split(' ').any(|scope| scope == "openid");
        if !is_valid {
            return refusal(400, "invalid_request");
        }
        let code = self.new_secret("code");
        let state = escape(value("state"));
        let url = format!("{}?code={code}&state={state}&iss={}", value("redirect_uri"), escape(&self.issuer));
        self.grants.insert(code, Grant { person: self.person.clone(), query });
        Reply::Redirect(url)
    }

    fn redeem(&mut self, request: &Request) -> Reply {
        let form = parameters(&request.body);
        let value = |name: &str| form.get(name).map_or("", String::as_str);
        let client = match self.discovery()["token_endpoint_auth_methods_supported"][0].as_str() {
            Some("client_secret_post") => {
                Some((value("client_id").to_owned(), value("client_secret").to_owned()))
            }
            _ => basic_credentials(&request.authorization),
        };
        if client != Some((CLIENT_ID.to_owned(), CLIENT_SECRET.to_owned())) {
            return refusal(401, "invalid_client");
        }
        let Some(Grant { person, query }) = self.grants.remove(value("code")) else {
            return refusal(400, "invalid_grant");
        };
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, value("code_verifier").as_bytes()));
        let is_valid = value("grant_type") == "authorization_code"
            && value("redirect_uri") == query["redirect_uri"]
            && challenge == query["code_challenge"];
        if !is_valid {
            return refusal(400, "invalid_grant");
        }
        let id_token = self.id_token(&person.id_token, &query["nonce"]);
        self.secrets.push(id_token.clone());
        let access_token = self.new_secret("access");
        self.user_infos.insert(access_token.clone(), person.user_info);
        Reply::Json(200, json!({"token_type": "Bearer", "access_token": access_token, "id_token": id_token}))
    }

    fn id_token(&self, person: &Value, nonce: &str) -> String {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970").as_secs();
        let mut claims =
            json!({"iss": self.issuer, "aud": CLIENT_ID, "iat": now, "exp": now + 300, "nonce": nonce});
        replace(&mut claims, person);
        let mut header = json!({"alg": "ES256", "kid": self.key_number.to_string()});
        let mut other_key = None;
        match &self.fault {
            Fault::IdToken(changes) => replace(&mut claims, changes),
            Fault::Algorithm(name) => header["alg"] = json!(name),
            Fault::Signature => other_key = Some(new_key()),
            _ => {}
        }
        let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let key = other_key.as_ref().unwrap_or(&self.key);
        let signature = key.sign(&SystemRandom::new(), signed.as_bytes()).expect("a signature");
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    fn user_info(&self, authorization: &str) -> Reply {
        match authorization.strip_prefix("Bearer ").and_then(|token| self.user_infos.get(token)) {
            Some(claims) => Reply::Json(200, claims.clone()),
            None => refusal(401, "invalid_token"),
        }
    }

    fn new_secret(&mut self, kind: &str) -> String {
        let secret = format!("{kind}-{:06}-of-the-provider", self.secrets.len());
        self.secrets.push(secret.clone());
        secret
    }
}

fn accept(listener: &TcpListener, state: &Arc<Mutex<State>>) {
    for stream in listener.incoming().map_while(Result::ok) {
        if state.lock().unwrap().is_stopped {
            return;
        }
        let state = state.clone();
        std::thread::spawn(move || serve(&stream, &state));
    }
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let request = read_request(stream)?;
    let reply = state.lock().unwrap().reply(&request);
    let json_header = "content-type: application/json".to_owned();
    let (status, header, body) = match reply {
        Reply::Json(status, body) => (status, json_header, body.to_string()),
        // On a busy machine, an unoptimized serializer would need longer for this than a node waits.
        Reply::Huge => (200, json_header, format!(r#"{{"padding":"{}"}}"#, "x".repeat(8 << 20))),
        Reply::Redirect(url) => (302, format!("location: {url}"), String::new()),
        // Until the client gives up.
        Reply::Silence => return stream.read_to_end(&mut Vec::new()).map(drop),
        Reply::Close => return Ok(()),
    };
    let length = body.len();
    let head =
        format!("HTTP/1.1 {status} Status\r\n{header}\r\ncontent-length: {length}\r\nconnection: close");
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())
}

fn read_request(stream: &TcpStream) -> io::Result<Request> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let target = head.first().and_then(|line| line.split(' ').nth(1)).ok_or(io::ErrorKind::InvalidData)?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut body = String::new();
    reader.take(header(&head, "content-length").parse().unwrap_or(0)).read_to_string(&mut body)?;
    let authorization = header(&head, "authorization").to_owned();
    Ok(Request { path: path.to_owned(), query: query.to_owned(), authorization, body })
}

fn header<'a>(head: &'a [String], name: &str) -> &'a str {
    let mut headers = head.iter().filter_map(|line| line.split_once(": "));
    headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
}

fn basic_credentials(authorization: &str) -> Option<(String, String)> {
    let text = String::from_utf8(STANDARD.decode(authorization.strip_prefix("Basic ")?).ok()?).ok()?;
    let (id, secret) = text.split_once(':')?;
    Some((unescape(id), unescape(secret)))
}

fn refusal(status: u16, error: &str) -> Reply {
    Reply::Json(status, json!({"error": error}))
}

fn new_key() -> EcdsaKeyPair {
    EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("a key")
}

/// Replaces members of an object, and removes those that `changes` sets to `null`.
fn replace(object: &mut Value, changes: &Value) {
    let object = object.as_object_mut().expect("an object");
    for (name, value) in changes.as_object().into_iter().flatten() {
        if value.is_null() {
            object.remove(name);
        } else {
            object.insert(name.clone(), value.clone());
        }
    }
}

/// Reads a query or a form.
fn parameters(text: &str) -> BTreeMap<String, String> {
    let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (unescape(name), unescape(value))).collect()
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

fn unescape(text: &str) -> String {
    percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}
