//! SASL on one connection: SaslHandshake 0 and 1, SaslAuthenticate 0 to 2 (KIP-43, KIP-152), and
//! logging in again before the session ends (KIP-368).
//!
//! Before the login, a client may only send ApiVersions. After a handshake of version 0, the
//! mechanism's messages have only a length prefix and no Kafka header, and a failure can only close
//! the connection.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use streamgauge_process::clock;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::frame::{self, FrameError};
use streamgauge_protocol::messages::{
    ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use streamgauge_security::sasl::{Bearer, Mechanism, Plain};
use streamgauge_security::scram::{Challenged, ClientFirst};
use streamgauge_security::{Policy, Principal, random_bytes};

use super::Gate;

pub struct Session {
    gate: Arc<Gate>,
    host: IpAddr,
    login: Option<Login>,
    exchange: Option<Exchange>,
}

struct Login {
    principal: Principal,
    mechanism: Mechanism,
    /// When the session expires, by the monotonic clock.
    ends_ms: Option<i64>,
}

/// A login that is under way.
struct Exchange {
    mechanism: Mechanism,
    is_bare: bool,
    challenged: Option<Challenged>,
}

pub enum Outcome {
    GoesOn,
    Admitted(Principal, Mechanism),
    /// The login has failed, and the connection closes after the response. The reason is for the
    /// operator.
    Refused(String),
}

/// The result of one SASL step: the next message to send, and the user once authenticated.
#[derive(Default)]
struct Step {
    message: String,
    user: Option<String>,
    /// How much longer the client's token is valid.
    valid_ms: Option<i64>,
}

/// A failed login. The reason is sent to the client, so it must not reveal which users exist.
struct Failure {
    reason: String,
    user: Option<String>,
}

impl Failure {
    fn new(reason: impl ToString, user: Option<&str>) -> Self {
        Self {
            reason: reason.to_string(),
            user: user.map(str::to_owned),
        }
    }
}

impl Session {
    /// Returns `None` on a listener without SASL.
    pub fn new(gate: &Arc<Gate>, host: IpAddr) -> Option<Self> {
        let has_sasl = !gate.config.mechanisms.is_empty();
        has_sasl.then(|| Self {
            gate: Arc::clone(gate),
            host,
            login: None,
            exchange: None,
        })
    }

    /// Whether a frame must go to [`Session::take`] instead of a handler.
    pub fn claims(&self, frame: &[u8]) -> bool {
        let is = |wanted: ApiKey| frame::peek_api(frame).is_ok_and(|(key, _)| key == wanted as i16);
        match (&self.exchange, &self.login) {
            (Some(_), _) => true,
            (None, None) => !is(ApiKey::ApiVersions),
            (None, Some(login)) => {
                is(ApiKey::SaslHandshake)
                    || login.ends_ms.is_some_and(|end| clock::steady_ms() > end)
            }
        }
    }

    /// Handles a frame. Returns the response, which may be empty, and the state of the login.
    pub async fn take(
        &mut self,
        policy: &Policy,
        mut frame: Bytes,
    ) -> Result<(Bytes, Outcome), FrameError> {
        if let Some(exchange) = self.exchange.take_if(|exchange| exchange.is_bare) {
            let (response, outcome) = self.authenticate(policy, exchange, &frame).await;
            let length = (response.auth_bytes.len() as u32).to_be_bytes();
            return Ok(match outcome {
                Outcome::Refused(_) => (Bytes::new(), outcome),
                _ => ([&length, &response.auth_bytes[..]].concat().into(), outcome),
            });
        }
        let (header, api) = frame::take_request_header(&mut frame)?;
        let (id, version) = (header.correlation_id, header.api_version);
        let key = ApiKey::try_from(api.key)
            .ok()
            .filter(|_| api.serves(version));
        match (key, self.exchange.take()) {
            (Some(ApiKey::SaslHandshake), None) => {
                let request = frame::decode_request(api, version, frame)?;
                let (response, outcome) = self.handshake(&request, version);
                Ok((frame::encode_response(id, version, &response)?, outcome))
            }
            (Some(ApiKey::SaslAuthenticate), Some(exchange)) => {
                let request: SaslAuthenticateRequest = frame::decode_request(api, version, frame)?;
                let (response, outcome) = self
                    .authenticate(policy, exchange, &request.auth_bytes)
                    .await;
                Ok((frame::encode_response(id, version, &response)?, outcome))
            }
            _ => {
                let reason = match &self.login {
                    Some(login) => format!("the session of {} has ended", login.principal),
                    None => format!(
                        "{} before the login; the client needs security.protocol and SASL",
                        api.name
                    ),
                };
                Ok((Bytes::new(), Outcome::Refused(reason)))
            }
        }
    }

    fn handshake(
        &mut self,
        request: &SaslHandshakeRequest,
        version: i16,
    ) -> (SaslHandshakeResponse, Outcome) {
        let enabled = &self.gate.config.mechanisms;
        let names = enabled
            .keys()
            .map(|known| StrBytes::from_static_str(known.name()));
        let response = SaslHandshakeResponse::default().with_mechanisms(names.collect());
        let wanted = request.mechanism.as_str();
        let Some(mechanism) = Mechanism::named(wanted).filter(|known| enabled.contains_key(known))
        else {
            let refused = Outcome::Refused(format!("the mechanism {wanted:?} is not enabled"));
            return (
                response.with_error_code(ErrorCode::UnsupportedSaslMechanism.code()),
                refused,
            );
        };
        self.exchange = Some(Exchange {
            mechanism,
            is_bare: version == 0,
            challenged: None,
        });
        (response, Outcome::GoesOn)
    }

    async fn authenticate(
        &mut self,
        policy: &Policy,
        mut exchange: Exchange,
        message: &[u8],
    ) -> (SaslAuthenticateResponse, Outcome) {
        let mechanism = exchange.mechanism;
        let step = match exchange.step(&self.gate, self.host, policy, message).await {
            Ok(step) => step,
            Err(failure) => return refused(mechanism, failure),
        };
        let response = SaslAuthenticateResponse::default()
            .with_error_message(None)
            .with_auth_bytes(step.message.into());
        let Some(user) = step.user else {
            self.exchange = Some(exchange);
            return (response, Outcome::GoesOn);
        };
        let principal = Principal::user(&user);
        if let Some(before) = &self.login
            && (before.principal != principal || before.mechanism != mechanism)
        {
            let failure = Failure::new(
                "a connection cannot change its user or mechanism",
                Some(&user),
            );
            return refused(mechanism, failure);
        }
        let config = self.gate.config.mechanisms.get(&mechanism);
        let longest_ms = config.and_then(|config| config.connections_max_reauth_ms);
        let lifetime_ms = longest_ms.into_iter().chain(step.valid_ms).min();
        self.login = Some(Login {
            principal: principal.clone(),
            mechanism,
            ends_ms: lifetime_ms.map(|lifetime_ms| clock::steady_ms().saturating_add(lifetime_ms)),
        });
        let response = response.with_session_lifetime_ms(lifetime_ms.unwrap_or(0));
        (response, Outcome::Admitted(principal, mechanism))
    }
}

fn refused(
    mechanism: Mechanism,
    Failure { reason, user }: Failure,
) -> (SaslAuthenticateResponse, Outcome) {
    let response = SaslAuthenticateResponse::default()
        .with_error_code(ErrorCode::SaslAuthenticationFailed.code())
        .with_error_message(Some(StrBytes::from_string(format!(
            "Authentication failed: {reason}"
        ))));
    let user = user.map(|user| format!(" as {user:?}")).unwrap_or_default();
    (
        response,
        Outcome::Refused(format!("{reason}, with {}{user}", mechanism.name())),
    )
}

impl Exchange {
    async fn step(
        &mut self,
        gate: &Gate,
        host: IpAddr,
        policy: &Policy,
        message: &[u8],
    ) -> Result<Step, Failure> {
        let malformed = || Failure::new("the message is malformed, or names two users", None);
        let wrong = |user: &str| Failure::new("Invalid username or password", Some(user));
        let message = str::from_utf8(message).map_err(|_| malformed())?;
        let mut step = Step::default();
        match (self.mechanism, self.challenged.take()) {
            (Mechanism::Plain, _) => {
                let Plain { user, password } = Plain::parse(message).ok_or_else(malformed)?;
                if !gate.has_password(policy, host, user, password).await {
                    return Err(wrong(user));
                }
                step.user = Some(user.to_owned());
            }
            (Mechanism::Scram(hash), None) => {
                let first = ClientFirst::parse(message).ok_or_else(malformed)?;
                let credential = gate.credential(policy, hash, &first.user);
                let nonce = BASE64_URL_SAFE_NO_PAD.encode(random_bytes());
                let (message, challenged) = first.challenge(hash, credential, &nonce);
                (step.message, self.challenged) = (message, Some(challenged));
            }
            (Mechanism::Scram(hash), Some(challenged)) => {
                // Recheck the credential: the password may have been changed or removed since the
                // challenge.
                let is_current =
                    gate.credential(policy, hash, &challenged.user) == challenged.credential;
                let verified = challenged.verify(message).filter(|_| is_current);
                step.message = verified.ok_or_else(|| wrong(&challenged.user))?;
                step.user = Some(challenged.user);
            }
            (Mechanism::OauthBearer, _) => {
                let Bearer { acts_as, token } = Bearer::parse(message).ok_or_else(malformed)?;
                let verified = gate.verify_token(token).await;
                let verified = verified.map_err(|error| Failure::new(error, None))?;
                if acts_as.is_some_and(|other| other != verified.user) {
                    return Err(malformed());
                }
                step.valid_ms = Some((verified.expires_ms - clock::now_ms()).max(1));
                step.user = Some(verified.user);
            }
        }
        Ok(step)
    }
}
