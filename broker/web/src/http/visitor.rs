//! Finds out who sends a request: by a password (Basic), a token (Bearer), or the certificate of
//! the connection. There are no cookies or sessions; each request proves itself.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use streamgauge_security::{Caller, Principal};
use tokio::time::Instant;

use super::Shared;
use crate::monitoring::{self, Problem, Question};

/// A stream of events ends at most so long after its visitor has lost the right to it.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The proofs that came with a request.
#[derive(Clone)]
pub(super) struct Visitor {
    pub host: IpAddr,
    pub certified: Option<Principal>,
    pub authorization: Option<HeaderValue>,
}

impl Visitor {
    pub async fn identify(&self, shared: &Shared) -> Result<Arc<Caller>, Problem> {
        let (node, begun) = (&shared.broker.node, Instant::now());
        let security = &node.config.security;
        let unknown = |reason| Problem {
            status: StatusCode::UNAUTHORIZED,
            reason,
        };
        // Where users mean nothing, the header may be meant for a proxy in front of the broker.
        let knows_users = security.http_login_required
            || security.authorizer.is_some()
            || !security.http_viewers.is_empty();
        let principal = match (&self.authorization, &self.certified) {
            (Some(header), _) if knows_users => match user_of(shared, self.host, header).await {
                Ok(user) => Principal::user(&user),
                Err(reason) => {
                    shared
                        .gate
                        .refuse(node, self.host, reason.clone(), begun)
                        .await;
                    return Err(unknown(reason));
                }
            },
            (_, Some(certified)) => certified.clone(),
            _ if security.http_login_required => {
                return Err(unknown(
                    "log in with a user and a password, or with a token".to_owned(),
                ));
            }
            _ => Principal::anonymous(),
        };
        Ok(Caller::new(principal, self.host))
    }

    /// Returns once the visitor would no longer be let in, or get an answer to the question.
    pub async fn revoked(self, shared: Arc<Shared>, question: Option<Question>) {
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            let Ok(caller) = self.identify(&shared).await else {
                return;
            };
            if let Some(question) = &question
                && monitoring::authorize(&shared.broker, &caller, question).is_err()
            {
                return;
            }
        }
    }
}

async fn user_of(shared: &Shared, host: IpAddr, header: &HeaderValue) -> Result<String, String> {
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
    match !password.is_empty()
        && shared
            .gate
            .has_password(&shared.broker.node.policy(), host, user, password)
            .await
    {
        true => Ok(user.to_owned()),
        false => Err(format!("there is no user {user:?} with this password")),
    }
}
