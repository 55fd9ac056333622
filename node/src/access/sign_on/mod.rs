//! Single sign-on with OpenID Connect: the authorization code flow with PKCE.
//!
//! ```text
//! BeginLogin ─▶ the provider's page ─▶ callback with a code ─▶ FinishLogin ─▶ token endpoint ─▶ session
//! ```
//!
//! A node keeps nothing between the two calls, so any node can serve the second. The challenge and the nonce both follow
//! from a verifier that only the client has.
//!
//! * `discovery`: the provider's endpoints, and the task that watches them
//! * `provider`: the requests to the provider
//! * `id_token`: the checks of an ID token; `person`: the name and the groups in its claims
//! * `pace`: the rate of calls that need no login
//!
//! Invariant: no error quotes the response to a request with a code, a token or the client's secret, because a provider
//! may repeat them in it.

mod discovery;
mod id_token;
mod pace;
mod person;
mod provider;

pub use discovery::{check_provider, watch_provider};
pub(super) use person::check_verified;

use super::sessions::identity_of;
use super::{Access, Identity, LoginError, Secret};
use crate::config::SignOnSettings;
use crate::error::ServeError;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use discovery::DiscoveryCache;
use id_token::Expected;
use pace::Pace;
use person::Person;
use std::sync::Arc;
use strandline_metadata::Rejection;
use strandline_metadata::sessions::Session;
use strandline_wire::sign_on::{self, Purpose};
use strandline_wire::v1::{BeginLoginRequest, BeginLoginResponse, FinishLoginRequest, FinishLoginResponse};

/// Longest `state`, challenge and nonce, in bytes.
const MAX_PARAMETER_BYTES: usize = 512;
/// Longest code of a provider, in bytes. Those of Entra ID have about 2 KiB.
const MAX_CODE_BYTES: usize = 8 << 10;
/// Most bytes of groups that no role names which a session keeps. They serve `whoami`, and roles that are added later.
const MAX_UNMATCHED_BYTES: usize = 4 << 10;

/// The state of single sign-on at one node.
#[derive(Default)]
pub struct SignOn {
    discovery: DiscoveryCache,
    /// Each method has its own turns, so that a provider which hangs delays no logout.
    begins: Pace,
    finishes: Pace,
    pub(super) ends: Pace,
}

/// Reason why the provider has not proved who a person is.
#[derive(Debug, PartialEq, Eq)]
enum Failure {
    /// The code or the provider's statement is not acceptable.
    Refused(String),
    /// The provider cannot be used at the moment. The reason may name files and addresses.
    Unusable(String),
}

fn rejected(why: impl Into<String>) -> ServeError {
    ServeError::Rejected(Rejection::Invalid(why.into()))
}

/// The reason names a path or an address, which a client without a login must not learn.
fn provider_unusable() -> ServeError {
    rejected(
        "the cluster cannot use its identity provider at the moment; try again later. `strandline cluster doctor` and \
         the nodes' logs show the reason",
    )
}

fn is_printable(text: &str, max_bytes: usize) -> bool {
    (1..=max_bytes).contains(&text.len()) && text.bytes().all(|byte| (b' '..=b'~').contains(&byte))
}

impl Access {
    fn sign_on_settings(&self) -> Result<SignOnSettings<'_>, ServeError> {
        self.config
            .sign_on()
            .ok_or_else(|| rejected("this cluster has no single sign-on; oidc.issuer is not set"))
    }

    /// Returns the provider's page for a login.
    pub async fn begin_login(
        &self,
        caller: &Identity,
        request: BeginLoginRequest,
    ) -> Result<BeginLoginResponse, ServeError> {
        let settings = self.sign_on_settings()?;
        let BeginLoginRequest { challenge, nonce, state } = request;
        if ![&challenge, &nonce, &state].iter().all(|text| is_printable(text, MAX_PARAMETER_BYTES)) {
            return Err(ServeError::InvalidRequest(format!(
                "challenge, nonce and state have 1 to {MAX_PARAMETER_BYTES} printable ASCII characters each"
            )));
        }
        let _turn = self.sign_on.begins.turn(&caller.host).await?;
        let endpoints = self.sign_on.discovery.get(self, settings).await.map_err(|_| provider_unusable())?;
        let mut url = endpoints.authorization.clone();
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", settings.client_id)
            .append_pair("redirect_uri", settings.redirect_url)
            .append_pair("scope", &settings.scopes().join(" "))
            .append_pair("state", &state)
            .append_pair("nonce", &nonce)
            .append_pair("code_challenge", &challenge)
            .append_pair("code_challenge_method", "S256");
        // This keeps the code out of URLs (RFC 9700, section 4.3). Only with https does the form get a cookie.
        if endpoints.can_post_code && settings.redirect_url.starts_with("https:") {
            url.query_pairs_mut().append_pair("response_mode", "form_post");
        }
        let redirect_url = settings.redirect_url.to_owned();
        Ok(BeginLoginResponse { error: None, provider_url: url.into(), redirect_url })
    }

    /// Redeems the provider's code, and begins a session if the person may have one.
    pub async fn finish_login(
        &self,
        caller: &Identity,
        request: FinishLoginRequest,
    ) -> Result<FinishLoginResponse, ServeError> {
        let settings = self.sign_on_settings()?;
        let turn = self.sign_on.finishes.turn(&caller.host).await?;
        let identified = self.identify(settings, request).await;
        drop(turn);
        let person = match identified {
            Ok(person) => person,
            Err(Failure::Refused(why)) => {
                let nobody = Identity::anonymous(&caller.host).with_protocol(caller.protocol);
                return Ok(self.refuse_login(&nobody, why));
            }
            Err(Failure::Unusable(why)) => {
                self.sign_on.discovery.login_failed(why);
                return Err(provider_unusable());
            }
        };
        self.sign_on.discovery.login_succeeded();
        // A role or a password may have been added at another node just now.
        self.metadata.linearize().await?;
        let who = Identity {
            provider_groups: person.groups,
            email: person.email,
            ..Identity::user(&person.name, &caller.host).with_protocol(caller.protocol)
        };
        if let Err(why) = self.check_person(&self.metadata.image(), &who) {
            let membership = self.membership(&who);
            return Ok(FinishLoginResponse { user: person.name, membership, ..self.refuse_login(&who, why) });
        }
        let session = Arc::new(self.session_for(&who));
        let token = self.begin_session(session.clone()).await?;
        let membership = self.membership(&identity_of(&session, &caller.host));
        let change = format!("began a session with the roles {}", self.roles_of(&who).join(", "));
        self.audit.session(&who, "FinishLogin", &change);
        Ok(FinishLoginResponse {
            token: token.expose().to_owned(),
            user: person.name,
            expires_at_ms: session.expires_at_ms,
            membership,
            ..FinishLoginResponse::default()
        })
    }

    /// Audits a refusal, and returns its response.
    fn refuse_login(&self, who: &Identity, refused: String) -> FinishLoginResponse {
        self.audit.login(who, Some(&LoginError::Token(refused.clone())), self.clock.now_ms());
        FinishLoginResponse { refused, ..FinishLoginResponse::default() }
    }

    /// Asks the provider to whom it has given the code. Its tokens are discarded afterwards.
    async fn identify(
        &self,
        settings: SignOnSettings<'_>,
        request: FinishLoginRequest,
    ) -> Result<Person, Failure> {
        let code = Secret::new(request.code);
        let verifier = Secret::new(request.verifier);
        if !is_printable(code.expose(), MAX_CODE_BYTES) || !sign_on::is_verifier(verifier.expose()) {
            return Err(Failure::Refused("the code or the verifier is malformed; log in again".to_owned()));
        }
        // RFC 9207, section 2.4. It may be missing: a person who copies the code by hand copies nothing else.
        if request.issuer.is_some_and(|issuer| issuer != settings.issuer) {
            return Err(Failure::Refused(format!(
                "the code is from another issuer than {}",
                settings.issuer
            )));
        }
        let provider = self.sign_on.discovery.provider(self, settings).await.map_err(Failure::Unusable)?;
        let endpoints = self.sign_on.discovery.get(self, settings).await.map_err(Failure::Unusable)?;
        let secret = self.client_secret(settings).await.map_err(Failure::Unusable)?;
        let tokens = provider.redeem(&endpoints, &secret, &code, &verifier).await?;
        // Logins are rare, so the keys need no cache, and a rotated or revoked key takes effect at once.
        let keys = provider.keys(&endpoints).await.map_err(Failure::Unusable)?;
        let nonce = URL_SAFE_NO_PAD.encode(sign_on::hash(Purpose::Nonce, verifier.expose()));
        let expected = Expected {
            issuer: settings.issuer,
            client_id: settings.client_id,
            nonce: &nonce,
            now_ms: self.clock.wall_ms(),
        };
        let claims = id_token::verify(&tokens.id_token, &keys, &expected).map_err(Failure::Refused)?;
        let names = person::ClaimNames {
            user: &self.config.sasl_oauthbearer_sub_claim_name,
            groups: &self.config.sasl_oauthbearer_groups_claim_name,
        };
        let mut user_info = None;
        if !names.are_complete(&claims) {
            user_info = provider.user_info(&endpoints, &tokens).await;
        }
        names.read(&claims, user_info).map_err(Failure::Refused)
    }

    /// Returns a person's session. It has all groups that a role names, and the others as far as they fit.
    fn session_for(&self, who: &Identity) -> Session {
        let membership = self.membership(who).unwrap_or_default();
        let mut groups = membership.matched_groups;
        let mut unmatched_bytes = 0;
        for group in membership.unmatched_groups {
            unmatched_bytes += group.len();
            if unmatched_bytes <= MAX_UNMATCHED_BYTES {
                groups.push(group);
            }
        }
        let mut groups_problem = who.provider_groups.problem().map(Arc::from);
        let omitted = who.provider_groups.names().len() - groups.len();
        if omitted > 0 && groups_problem.is_none() {
            let problem = format!(
                "the session omits {omitted} groups that no role named at the login; log in again if a role names one"
            );
            groups_problem = Some(problem.into());
        }
        let lifetime_ms = i64::try_from(self.config.oidc_session_max.as_millis()).unwrap_or(i64::MAX);
        Session {
            user: who.user_name().into(),
            email: who.email.clone(),
            groups: groups.into_iter().map(Arc::from).collect(),
            groups_problem,
            expires_at_ms: self.clock.wall_ms().saturating_add(lifetime_ms),
        }
    }
}
