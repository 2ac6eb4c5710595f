//! The sessions of the users who have signed in to the web UI on this broker.
//!
//! They are kept only in memory, and other brokers ask this one about them. So nothing can bring
//! back a session that has ended, and a restart ends them all.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use streamgauge_security::scram::{Credential, Hash};
use streamgauge_security::{Policy, random_bytes};
use tokio::time::Instant;

pub const AGE_MAX: Duration = Duration::from_hours(30 * 24);
const IDLE_MAX: Duration = Duration::from_hours(24);
/// At these limits, a new session ends the least recently used one.
const SESSIONS_MAX: usize = 10_000;
const SESSIONS_PER_USER_MAX: usize = 100;

/// By the hash of the token, so that the time of a lookup tells nothing about a token.
#[derive(Default)]
pub struct WebSessions(Mutex<HashMap<Vec<u8>, WebSession>>);

struct WebSession {
    user: String,
    /// The user's stored credentials at the sign-in. A password in the settings changes only with a
    /// restart.
    credentials: Option<BTreeMap<Hash, Credential>>,
    begun: Instant,
    used: Instant,
}

impl WebSession {
    fn is_valid(&self, policy: &Policy, now: Instant) -> bool {
        now - self.begun < AGE_MAX
            && now - self.used < IDLE_MAX
            && policy.users.get(&self.user) == self.credentials.as_ref()
    }
}

impl WebSessions {
    /// Returns the token of a new session. `policy` is the one that has confirmed the password.
    pub fn begin(&self, user: &str, policy: &Policy, now: Instant) -> String {
        let token = BASE64_URL_SAFE_NO_PAD.encode(random_bytes());
        let mut sessions = self.lock();
        let own = sessions.values().filter(|it| it.user == user).count();
        let has_too_many = own >= SESSIONS_PER_USER_MAX;
        if has_too_many || sessions.len() >= SESSIONS_MAX {
            let candidates = (sessions.iter()).filter(|(_, it)| !has_too_many || it.user == user);
            if let Some((oldest, _)) = candidates.min_by_key(|(_, it)| it.used) {
                let oldest = oldest.clone();
                sessions.remove(&oldest);
            }
        }
        let session = WebSession {
            user: user.to_owned(),
            credentials: policy.users.get(user).cloned(),
            begun: now,
            used: now,
        };
        sessions.insert(key_of(&token), session);
        token
    }

    /// The user of a valid session. This counts as a use of it.
    pub fn user_of(&self, token: &str, policy: &Policy, now: Instant) -> Option<String> {
        let (mut sessions, key) = (self.lock(), key_of(token));
        let session = sessions.get_mut(&key)?;
        if !session.is_valid(policy, now) {
            sessions.remove(&key);
            return None;
        }
        session.used = now;
        Some(session.user.clone())
    }

    pub fn end(&self, token: &str) {
        self.lock().remove(&key_of(token));
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Vec<u8>, WebSession>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn key_of(token: &str) -> Vec<u8> {
    digest(&SHA256, token.as_bytes()).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_expires_when_it_is_idle_or_old() {
        let (sessions, policy, begun) = (WebSessions::default(), Policy::default(), Instant::now());
        let [idle, busy] = [(); 2].map(|()| sessions.begin("ann", &policy, begun));
        let is_valid = |token: &str, age| sessions.user_of(token, &policy, begun + age).is_some();
        assert!(!is_valid(&idle, IDLE_MAX));
        assert!((1..60).all(|halves| is_valid(&busy, halves * IDLE_MAX / 2)));
        assert!(!is_valid(&busy, AGE_MAX));
    }

    #[test]
    fn many_sign_ins_end_only_the_oldest_sessions_of_that_user() {
        let (sessions, policy, begun) = (WebSessions::default(), Policy::default(), Instant::now());
        let at = |second: usize| begun + Duration::from_secs(second as u64);
        let other = sessions.begin("bob", &policy, begun);
        let own = (1..=SESSIONS_PER_USER_MAX + 1).map(|it| sessions.begin("ann", &policy, at(it)));
        let own = Vec::from_iter(own);
        let users = [&other, &own[0], &own[1]].map(|it| sessions.user_of(it, &policy, at(200)));
        assert_eq!(users, [Some("bob".into()), None, Some("ann".into())]);
    }
}
