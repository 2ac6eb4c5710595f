//! Decides when a token is renewed, without I/O or a clock.

use std::time::Duration;

use streamgauge_security::Secret;
use tokio::time::Instant;

use super::endpoint::{Failure, Token};

/// The delay before requesting a token again after a failure. Links retry logins far more often.
const RETRY_BACKOFF: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct Cache {
    /// The current token and its expiry time.
    token: Option<(Secret, Instant)>,
    failure: Option<Failure>,
    renew_at: Option<Instant>,
}

impl Cache {
    pub fn is_due(&self, now: Instant) -> bool {
        self.renew_at.is_none_or(|at| at <= now)
    }

    pub fn store(&mut self, outcome: Result<Token, Failure>, asked_at: Instant, now: Instant) {
        match outcome {
            Ok(Token { value, lifetime }) => {
                *self = Cache {
                    token: Some((value, asked_at + lifetime)),
                    failure: None,
                    // Renew at 75% of the lifetime, before connections reauthenticate at 80%.
                    renew_at: Some(asked_at + lifetime * 3 / 4),
                }
            }
            Err(failure) => {
                (self.failure, self.renew_at) = (Some(failure), Some(now + RETRY_BACKOFF));
            }
        }
    }

    /// Returns the cached token. If renewal has failed, returns the old token until it expires.
    pub fn token(&self, now: Instant) -> Result<Secret, Failure> {
        match (&self.token, &self.failure) {
            (Some((token, _)), None) => Ok(token.clone()),
            (Some((token, expiry)), Some(_)) if now < *expiry => Ok(token.clone()),
            (_, failure) => Err(failure.clone().unwrap_or_default()),
        }
    }

    pub fn renew_soon(&mut self, now: Instant) {
        self.renew_at = self.renew_at.min(Some(now + RETRY_BACKOFF));
    }
}
