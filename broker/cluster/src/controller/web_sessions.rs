//! The sessions of the web UI. They are metadata, so every broker knows them, also after a restart.
//!
//! A session's key is the hash of its token. The token itself is only in the browser's cookie.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub const AGE_MS_MAX: i64 = 30 * DAY_MS;
const IDLE_MS_MAX: i64 = DAY_MS;
const DAY_MS: i64 = 86_400_000;
/// The minimum time between two recorded uses of a session.
const USE_INTERVAL_MS: i64 = 3_600_000;
/// At either of these limits, a new session evicts the least recently used one.
const SESSIONS_MAX: usize = 10_000;
const SESSIONS_PER_USER_MAX: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebSession {
    pub user: String,
    /// The user's credentials at the sign-in, signed with the token.
    pub seal: String,
    pub begun_ms: i64,
    pub used_ms: i64,
}

impl WebSession {
    pub fn has_expired(&self, now_ms: i64) -> bool {
        now_ms - self.begun_ms >= AGE_MS_MAX
            || now_ms - self.used_ms >= IDLE_MS_MAX + USE_INTERVAL_MS
    }

    pub fn records_use_at(&self, now_ms: i64) -> bool {
        now_ms - self.used_ms >= USE_INTERVAL_MS && !self.has_expired(now_ms)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SessionChange {
    Begin(WebSession),
    Use { now_ms: i64 },
    End,
}

/// All sessions of the web UI, keyed by the hash of their token.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WebSessions(pub BTreeMap<String, WebSession>);

impl WebSessions {
    /// Returns the updates that `change` causes, by session key. `None` removes a session.
    pub fn decide(&self, key: String, change: SessionChange) -> Vec<(String, Option<WebSession>)> {
        match (change, self.0.get(&key)) {
            (SessionChange::Begin(new), _) => {
                let ended = self.displaced_by(&new).into_iter().map(|key| (key, None));
                ended.chain([(key, Some(new))]).collect()
            }
            (SessionChange::Use { now_ms }, Some(known)) if known.records_use_at(now_ms) => {
                let mut used = known.clone();
                used.used_ms = now_ms;
                vec![(key, Some(used))]
            }
            (SessionChange::End, Some(_)) => vec![(key, None)],
            _ => Vec::new(),
        }
    }

    pub fn apply(&mut self, key: String, session: Option<WebSession>) {
        match session {
            Some(session) => self.0.insert(key, session),
            None => self.0.remove(&key),
        };
    }

    fn displaced_by(&self, new: &WebSession) -> Vec<String> {
        let (mut ended, mut live): (Vec<_>, Vec<_>) =
            (self.0.iter()).partition(|(_, it)| it.has_expired(new.begun_ms));
        live.sort_by_key(|(_, it)| it.used_ms);
        let mut own = live.iter().filter(|(_, it)| it.user == new.user);
        if own.clone().count() >= SESSIONS_PER_USER_MAX {
            ended.extend(own.next().copied());
        } else if live.len() >= SESSIONS_MAX {
            ended.extend(live.first().copied());
        }
        ended.into_iter().map(|(key, _)| key.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(sessions: &mut WebSessions, key: &str, change: SessionChange) {
        for (key, session) in sessions.decide(key.to_owned(), change) {
            sessions.apply(key, session);
        }
    }

    fn begin(user: &str, now_ms: i64) -> SessionChange {
        SessionChange::Begin(WebSession {
            user: user.to_owned(),
            seal: String::new(),
            begun_ms: now_ms,
            used_ms: now_ms,
        })
    }

    #[test]
    fn a_session_expires_when_it_is_idle_or_old() {
        let mut sessions = WebSessions::default();
        change(&mut sessions, "idle", begin("ann", 0));
        change(&mut sessions, "busy", begin("ann", 0));
        assert!(sessions.0["idle"].has_expired(IDLE_MS_MAX + USE_INTERVAL_MS));
        for now_ms in (1..30).map(|days| days * DAY_MS) {
            assert!(!sessions.0["busy"].has_expired(now_ms));
            change(&mut sessions, "busy", SessionChange::Use { now_ms });
        }
        assert!(sessions.0["busy"].has_expired(AGE_MS_MAX));
        change(&mut sessions, "new", begin("bob", AGE_MS_MAX));
        assert_eq!(Vec::from_iter(sessions.0.keys()), ["new"]);
    }

    #[test]
    fn a_use_does_not_bring_back_an_ended_session() {
        let mut sessions = WebSessions::default();
        change(&mut sessions, "a", begin("ann", 0));
        change(&mut sessions, "a", SessionChange::End);
        change(&mut sessions, "a", SessionChange::Use { now_ms: DAY_MS });
        assert!(sessions.0.is_empty());
    }

    #[test]
    fn many_sign_ins_end_only_the_oldest_sessions_of_that_user() {
        let mut sessions = WebSessions::default();
        change(&mut sessions, "0", begin("bob", 0));
        for at in 1..=SESSIONS_PER_USER_MAX as i64 + 1 {
            change(&mut sessions, &at.to_string(), begin("ann", at));
        }
        let kept = ["0", "1", "2"].map(|key| sessions.0.contains_key(key));
        assert_eq!(kept, [true, false, true]);
    }
}
