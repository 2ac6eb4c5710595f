//! SCRAM (RFC 5802, RFC 7677), both sides. As in Kafka, there is no channel binding, and passwords
//! are taken as UTF-8 without SASLprep.
//!
//! ```text
//! client   n,,n=alice,r=CLIENT-NONCE
//! server   r=CLIENT-NONCE+SERVER-NONCE,s=SALT,i=4096
//! client   c=biws,r=CLIENT-NONCE+SERVER-NONCE,p=PROOF
//! server   v=SIGNATURE
//! ```

use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use ring::{digest, hmac, pbkdf2};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

/// The iteration counts that Kafka allows. The minimum is also its default.
pub const ITERATIONS: RangeInclusive<u32> = 4096..=16384;

/// The hash function of a SCRAM mechanism. The discriminants are Kafka's protocol codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(i8)]
pub enum Hash {
    Sha256 = 1,
    Sha512 = 2,
}

impl Hash {
    pub const EACH: [Self; 2] = [Self::Sha256, Self::Sha512];

    pub fn from_code(code: i8) -> Option<Self> {
        Self::EACH.into_iter().find(|hash| *hash as i8 == code)
    }

    fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            Self::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Self::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    fn sign(self, key: &[u8], text: &str) -> Vec<u8> {
        let key = hmac::Key::new(self.algorithms().0, key);
        hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
    }

    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithms().0.digest_algorithm(), bytes)
            .as_ref()
            .to_vec()
    }

    /// Derives the salted password with PBKDF2, which deliberately takes milliseconds.
    pub fn salted(self, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
        let (signing, deriving) = self.algorithms();
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        let mut salted = vec![0; signing.digest_algorithm().output_len()];
        pbkdf2::derive(deriving, iterations, salt, password.as_bytes(), &mut salted);
        salted
    }
}

/// The SCRAM credential that the server stores. It is not sufficient to log in.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    pub iterations: u32,
    salt: Vec<u8>,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl Credential {
    pub fn new(hash: Hash, salt: &[u8], iterations: u32, salted_password: &[u8]) -> Self {
        Self {
            iterations,
            salt: salt.to_vec(),
            stored_key: hash.digest(&hash.sign(salted_password, "Client Key")),
            server_key: hash.sign(salted_password, "Server Key"),
        }
    }

    pub fn of_password(hash: Hash, salt: &[u8], password: &str) -> Self {
        let iterations = *ITERATIONS.start();
        Self::new(
            hash,
            salt,
            iterations,
            &hash.salted(password, salt, iterations),
        )
    }

    /// A credential for an unknown user, so that the exchange looks like one with a wrong password.
    /// The salt is the same each time, and no password matches.
    pub fn decoy(hash: Hash, secret: &[u8], user: &str) -> Self {
        let bytes = hash.sign(secret, user);
        Self {
            iterations: *ITERATIONS.start(),
            salt: salt_of(&bytes),
            stored_key: vec![0; bytes.len()],
            server_key: vec![0; bytes.len()],
        }
    }

    /// Verifies a plaintext password against this credential.
    pub fn has_password(&self, hash: Hash, password: &str) -> bool {
        let salted = hash.salted(password, &self.salt, self.iterations);
        let guessed = Self::new(hash, &self.salt, self.iterations, &salted);
        guessed.stored_key.ct_eq(&self.stored_key).into()
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("[hidden]")
    }
}

/// Makes a salt that looks like those of Kafka's tools: 25 digits in base 36.
pub fn salt_of(random: &[u8]) -> Vec<u8> {
    let spread = Hash::Sha256.digest(random).into_iter().take(25);
    let digits = spread.filter_map(|byte| char::from_digit(u32::from(byte) % 36, 36));
    digits.collect::<String>().into_bytes()
}

/// A client's first message.
pub struct ClientFirst<'a> {
    pub user: String,
    header: &'a str,
    bare: &'a str,
    nonce: &'a str,
}

impl<'a> ClientFirst<'a> {
    /// Returns `None` for a malformed message, and if the client wants to act as another user.
    pub fn parse(message: &'a str) -> Option<Self> {
        let (acts_as, bare) = split_header(message)?;
        let mut attributes = bare.split(',');
        let user = unescape(attributes.next()?.strip_prefix("n=")?);
        let nonce = attributes.next()?.strip_prefix("r=")?;
        let is_valid =
            !user.is_empty() && !nonce.is_empty() && acts_as.is_none_or(|other| other == user);
        let header = message.strip_suffix(bare)?;
        is_valid.then_some(Self {
            user,
            header,
            bare,
            nonce,
        })
    }

    /// Returns the server's first message, and the state in which it waits for the proof.
    pub fn challenge(
        self,
        hash: Hash,
        credential: Credential,
        own_nonce: &str,
    ) -> (String, Challenged) {
        let nonce = format!("{}{own_nonce}", self.nonce);
        let salt = BASE64.encode(&credential.salt);
        let message = format!("r={nonce},s={salt},i={}", credential.iterations);
        let challenged = Challenged {
            user: self.user,
            hash,
            credential,
            binding: BASE64.encode(self.header),
            client_nonce: self.nonce.to_owned(),
            nonce,
            said: format!("{},{message}", self.bare),
        };
        (message, challenged)
    }
}

/// Splits off a GS2 header (RFC 5801). Returns the user that the client wants to act as, and the
/// rest.
pub(super) fn split_header(message: &str) -> Option<(Option<String>, &str)> {
    let rest = message.strip_prefix(['n', 'y'])?.strip_prefix(',')?;
    match rest.split_once(',')? {
        ("" | "a=", rest) => Some((None, rest)),
        (name, rest) => Some((Some(unescape(name.strip_prefix("a=")?)), rest)),
    }
}

fn unescape(name: &str) -> String {
    name.replace("=2C", ",").replace("=3D", "=")
}

/// The server's state between its two messages.
pub struct Challenged {
    pub user: String,
    hash: Hash,
    pub credential: Credential,
    binding: String,
    client_nonce: String,
    nonce: String,
    /// The messages so far, which both sides sign.
    said: String,
}

impl Challenged {
    /// Returns the server's last message if the client's proof is right.
    pub fn verify(&self, message: &str) -> Option<String> {
        let Self {
            hash, credential, ..
        } = self;
        let (without_proof, proof) = message.rsplit_once(",p=")?;
        let proof = BASE64.decode(proof).ok()?;
        let mut attributes = without_proof.split(',');
        let binding = attributes.next()?.strip_prefix("c=")?;
        // librdkafka before 2.6.1 prepends its own nonce a second time, so accept that too.
        let before = attributes
            .next()?
            .strip_prefix("r=")?
            .strip_suffix(&self.nonce)?;
        let is_this_exchange =
            binding == self.binding && (before.is_empty() || before == self.client_nonce);
        if !is_this_exchange || proof.len() != credential.stored_key.len() {
            return None;
        }
        let signed = format!("{},{without_proof}", self.said);
        let client_key = xor(&proof, &hash.sign(&credential.stored_key, &signed));
        let is_right: bool = hash
            .digest(&client_key)
            .ct_eq(&credential.stored_key)
            .into();
        is_right.then(|| server_final(*hash, credential, &signed))
    }
}

fn server_final(hash: Hash, credential: &Credential, signed: &str) -> String {
    format!(
        "v={}",
        BASE64.encode(hash.sign(&credential.server_key, signed))
    )
}

fn xor(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(a, b)| a ^ b).collect()
}

/// The first message of a client.
pub fn client_first(user: &str, nonce: &str) -> String {
    format!(
        "n,,n={},r={nonce}",
        user.replace('=', "=3D").replace(',', "=2C")
    )
}

/// A client's final message, and the response that it expects as proof that the server has the
/// user's credential.
pub struct Proof {
    pub message: String,
    pub expected: String,
}

/// Computes the client's proof from its `first` message and the server's `challenge`.
pub fn prove(hash: Hash, password: &str, first: &str, challenge: &str) -> Option<Proof> {
    let first = ClientFirst::parse(first)?;
    let mut attributes = challenge.split(',');
    let nonce = attributes.next()?.strip_prefix("r=")?;
    let salt = BASE64.decode(attributes.next()?.strip_prefix("s=")?).ok()?;
    let iterations = attributes.next()?.strip_prefix("i=")?.parse().ok()?;
    if !nonce.starts_with(first.nonce) || !ITERATIONS.contains(&iterations) {
        return None;
    }
    let salted = hash.salted(password, &salt, iterations);
    let credential = Credential::new(hash, &salt, iterations, &salted);
    let without_proof = format!("c={},r={nonce}", BASE64.encode(first.header));
    let signed = format!("{},{challenge},{without_proof}", first.bare);
    let proof = xor(
        &hash.sign(&salted, "Client Key"),
        &hash.sign(&credential.stored_key, &signed),
    );
    Some(Proof {
        message: format!("{without_proof},p={}", BASE64.encode(proof)),
        expected: server_final(hash, &credential, &signed),
    })
}
