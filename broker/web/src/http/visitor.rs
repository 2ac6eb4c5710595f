//! Authenticates a request by a password (Basic), a token (Bearer), the client certificate, or a
//! session cookie, in this order.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use streamgauge_node::services::Broker;
use streamgauge_security::{Caller, Policy, Principal};
use tokio::time::Instant;

use super::Shared;
use crate::monitoring::sessions::{self, Standing};
use crate::monitoring::{self, ApiRequest, Problem};

/// How often an event stream checks that its client is still authenticated and authorized.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The address and credentials of a request.
#[derive(Clone)]
pub(super) struct Visitor {
    pub host: IpAddr,
    pub certified: Option<Principal>,
    pub authorization: Option<HeaderValue>,
    pub session: Option<String>,
    /// Set if `session` turns out to have ended, so that the response clears its cookie.
    pub has_stale_cookie: Arc<AtomicBool>,
}

impl Visitor {
    pub async fn identify(&self, shared: &Shared) -> Result<Arc<Caller>, Problem> {
        let (broker, begun) = (&shared.broker, Instant::now());
        let has_users = knows_users(broker);
        let principal = match (&self.authorization, &self.certified, &self.session) {
            (Some(header), ..) if has_users => match self.user_of(shared, header).await {
                Ok(user) => Some(Principal::user(&user)),
                Err(reason) => return Err(self.refuse(shared, reason, begun).await),
            },
            (_, Some(certified), _) => Some(certified.clone()),
            (.., Some(id)) if has_users => match sessions::find(broker, &shared.gate, id).await? {
                Standing::Valid { user } => Some(Principal::user(&user)),
                Standing::Unknown => None,
                Standing::Ended => {
                    self.has_stale_cookie.store(true, Ordering::Relaxed);
                    None
                }
            },
            _ => None,
        };
        if principal.is_none() && broker.node.config.security.http_login_required {
            let reason = "log in with a user and a password, or with a token";
            return Err(unknown(reason.to_owned()));
        }
        let principal = principal.unwrap_or_else(Principal::anonymous);
        Ok(Caller::new(principal, self.host))
    }

    pub async fn has_password(
        &self,
        shared: &Shared,
        policy: &Policy,
        user: &str,
        password: &str,
    ) -> bool {
        let checking = shared.gate.has_password(policy, self.host, user, password);
        !password.is_empty() && checking.await
    }

    /// Audits a failed login that started at `begun`, and returns a 401 after a delay.
    pub async fn refuse(&self, shared: &Shared, reason: String, begun: Instant) -> Problem {
        let node = &shared.broker.node;
        (shared.gate.refuse(node, self.host, reason.clone(), begun)).await;
        unknown(reason)
    }

    /// Returns once the visitor no longer authenticates as `caller`, or may not run `api_request`.
    pub async fn revoked(
        self,
        shared: Arc<Shared>,
        caller: Arc<Caller>,
        api_request: Option<ApiRequest>,
    ) {
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            // Compare principals: after its session ends, a visitor may be admitted as anonymous.
            let identified = self.identify(&shared).await;
            if !identified.is_ok_and(|now| now.principal == caller.principal) {
                return;
            }
            if let Some(api_request) = &api_request
                && monitoring::authorize(&shared.broker, &caller, api_request).is_err()
            {
                return;
            }
        }
    }

    async fn user_of(&self, shared: &Shared, header: &HeaderValue) -> Result<String, String> {
        let malformed = "Authorization must be Basic or Bearer";
        let (scheme, proof) = header
            .to_str()
            .ok()
            .and_then(|text| text.split_once(' '))
            .ok_or(malformed)?;
        if scheme.eq_ignore_ascii_case("bearer") {
            let verified = shared.gate.verify_token(proof.trim()).await;
            return verified
                .map(|verified| verified.user)
                .map_err(|error| error.to_string());
        }
        let bytes = BASE64_STANDARD
            .decode(proof.trim())
            .ok()
            .filter(|_| scheme.eq_ignore_ascii_case("basic"));
        let text = bytes
            .and_then(|bytes| String::from_utf8(bytes).ok())
            .ok_or(malformed)?;
        let (user, password) = text.split_once(':').ok_or(malformed)?;
        let policy = shared.broker.node.policy();
        match self.has_password(shared, &policy, user, password).await {
            true => Ok(user.to_owned()),
            false => Err(wrong_password(user)),
        }
    }
}

/// Whether any setting depends on the user. If not, `Authorization` is ignored, since it may be
/// meant for a proxy in front of the broker.
pub(super) fn knows_users(broker: &Broker) -> bool {
    let security = &broker.node.config.security;
    security.http_login_required
        || security.authorizer.is_some()
        || !security.http_viewers.is_empty()
}

pub(super) fn wrong_password(user: &str) -> String {
    format!("there is no user {user:?} with this password")
}

fn unknown(reason: String) -> Problem {
    Problem {
        status: StatusCode::UNAUTHORIZED,
        reason,
    }
}
