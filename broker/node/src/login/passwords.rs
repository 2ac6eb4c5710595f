//! Checks passwords against stored credentials, without letting a flood of guesses lock users out.
//!
//! Hashing takes milliseconds, so only one password is hashed at a time, and client addresses are
//! served in turn. A password that was correct is cached, and later accepted without that hashing.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use ring::hmac;
use streamgauge_security::random_bytes;
use streamgauge_security::scram::{Credential, Hash};
use tokio::sync::Semaphore;

const LANES: usize = 64;
const PROVEN_MAX: usize = 10_000;

pub struct Passwords {
    hashing: Arc<Semaphore>,
    /// Per-address queues: only one attempt per lane waits for `hashing`. An address always maps to
    /// the same lane.
    lanes: [Semaphore; LANES],
    lane_of: RandomState,
    key: hmac::Key,
    /// The cache of correct passwords, by user: the credential, and the HMAC of the password that
    /// matched it.
    proven: Mutex<HashMap<String, (Credential, hmac::Tag)>>,
}

impl Passwords {
    pub fn new() -> Self {
        Self {
            hashing: Arc::new(Semaphore::new(1)),
            lanes: std::array::from_fn(|_| Semaphore::new(1)),
            lane_of: RandomState::new(),
            key: hmac::Key::new(hmac::HMAC_SHA256, &random_bytes()),
            proven: Mutex::default(),
        }
    }

    pub async fn check(
        &self,
        host: IpAddr,
        user: &str,
        password: &str,
        hash: Hash,
        credential: Credential,
    ) -> bool {
        let proven = || self.proven.lock().unwrap_or_else(PoisonError::into_inner);
        let before = proven()
            .get(user)
            .filter(|(then, _)| *then == credential)
            .map(|(_, tag)| *tag);
        if before
            .is_some_and(|tag| hmac::verify(&self.key, password.as_bytes(), tag.as_ref()).is_ok())
        {
            return true;
        }
        let _lane = self.lanes[self.lane_of.hash_one(host) as usize % LANES]
            .acquire()
            .await;
        let (turn, guess) = (
            Arc::clone(&self.hashing).acquire_owned().await,
            password.to_owned(),
        );
        let hashing = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            credential.has_password(hash, &guess).then_some(credential)
        });
        let Ok(Some(credential)) = hashing.await else {
            return false;
        };
        let mut proven = proven();
        if proven.len() >= PROVEN_MAX {
            proven.clear();
        }
        proven.insert(
            user.to_owned(),
            (credential, hmac::sign(&self.key, password.as_bytes())),
        );
        true
    }
}
