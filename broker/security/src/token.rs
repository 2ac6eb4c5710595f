//! Verifies signed tokens (JWT, RFC 7519) with the public keys of their issuer (JWKS, RFC 7517).
//!
//! A token cannot choose how it is verified: it can only name a known key, and an algorithm that
//! matches that key's type. `none` and shared-secret algorithms match no key.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde_json::Value;

/// The claims that a token must have.
#[derive(Debug, Clone)]
pub struct Expected {
    pub issuer: Option<String>,
    /// The token's `aud` must include one of these. If this is empty, the token must have no `aud`.
    pub audiences: Vec<String>,
    /// The name of the claim that holds the user name.
    pub subject_claim: String,
    pub clock_skew_ms: i64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified {
    pub user: String,
    /// The expiry time, plus the allowed clock skew. From then on the token is rejected.
    pub expires_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("the token is not a signed JWT")]
    Malformed,
    #[error("the token is signed with a key that the broker does not know")]
    UnknownKey,
    #[error("the token's signature is wrong, or of an algorithm that is not accepted")]
    Signature,
    #[error("the token has expired, or has no expiry")]
    Expired,
    #[error("the token is not valid yet")]
    Early,
    #[error("the token is from another issuer")]
    Issuer,
    #[error("the token is for another audience")]
    Audience,
    #[error("the token names no user")]
    Subject,
    #[error("the broker could not fetch the keys of the token issuer; its log has the reason")]
    KeysUnavailable,
}

/// The public keys of an issuer.
#[derive(Debug, Default)]
pub struct KeySet(Vec<Key>);

#[derive(Debug)]
struct Key {
    id: Option<String>,
    algorithm: Option<String>,
    public: Public,
}

#[derive(Debug)]
enum Public {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// An elliptic curve point, with the only signature algorithm for its curve and that
    /// algorithm's name.
    Point(Vec<u8>, &'static dyn VerificationAlgorithm, &'static str),
}

impl KeySet {
    /// Parses a JWKS, skipping keys that are not for signatures or have an unsupported type.
    pub fn parse(json: &[u8]) -> Result<Self, String> {
        let set: Value = serde_json::from_slice(json).map_err(|error| error.to_string())?;
        let keys = set
            .get("keys")
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        let keys: Vec<Key> = keys.filter_map(Key::parse).collect();
        match keys.is_empty() {
            true => Err("there is no signing key of RSA, P-256, P-384 or Ed25519 in it".to_owned()),
            false => Ok(Self(keys)),
        }
    }

    pub fn verify(
        &self,
        token: &str,
        expected: &Expected,
        now_ms: i64,
    ) -> Result<Verified, TokenError> {
        let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(TokenError::Malformed)?;
        let header = json_of(header)?;
        let signature = BASE64.decode(signature).or(Err(TokenError::Malformed))?;
        // Reject a `crit` header: it lists mandatory extensions, and none is supported.
        if header.get("crit").is_some() || signature.is_empty() {
            return Err(TokenError::Malformed);
        }
        let algorithm = text(&header, "alg").ok_or(TokenError::Malformed)?;
        let id = text(&header, "kid");
        let keys = self
            .0
            .iter()
            .filter(|key| id.is_none() || key.id.as_deref() == id);
        let mut keys = keys.peekable();
        keys.peek().ok_or(TokenError::UnknownKey)?;
        if !keys.any(|key| key.has_signed(algorithm, signed.as_bytes(), &signature)) {
            return Err(TokenError::Signature);
        }
        expected.check(&json_of(claims)?, now_ms)
    }
}

impl Expected {
    fn check(&self, claims: &Value, now_ms: i64) -> Result<Verified, TokenError> {
        let time_ms = |name: &str| Some((claims.get(name)?.as_f64()? * 1000.0) as i64);
        let expires_ms = time_ms("exp").ok_or(TokenError::Expired)?;
        let expires_ms = expires_ms.saturating_add(self.clock_skew_ms);
        if now_ms >= expires_ms {
            return Err(TokenError::Expired);
        }
        if time_ms("nbf") > Some(now_ms.saturating_add(self.clock_skew_ms)) {
            return Err(TokenError::Early);
        }
        if self.issuer.is_some() && text(claims, "iss") != self.issuer.as_deref() {
            return Err(TokenError::Issuer);
        }
        let is_ours = |named: &Value| self.audiences.iter().any(|ours| named == ours);
        let is_for_us = match claims.get("aud") {
            None => self.audiences.is_empty(),
            Some(Value::Array(named)) => named.iter().any(is_ours),
            Some(named) => is_ours(named),
        };
        if !is_for_us {
            return Err(TokenError::Audience);
        }
        let user = text(claims, &self.subject_claim).filter(|user| !user.trim().is_empty());
        Ok(Verified {
            user: user.ok_or(TokenError::Subject)?.to_owned(),
            expires_ms,
        })
    }
}

impl Key {
    fn parse(key: &Value) -> Option<Self> {
        if text(key, "use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let bytes = |name| BASE64.decode(text(key, name)?.trim_end_matches('=')).ok();
        // Strip leading zeros, which some issuers add as a sign byte.
        let number = |name| {
            Some(
                bytes(name)?
                    .into_iter()
                    .skip_while(|byte| *byte == 0)
                    .collect(),
            )
        };
        let point = || Some([vec![4], bytes("x")?, bytes("y")?].concat());
        let public = match (text(key, "kty")?, text(key, "crv")) {
            ("RSA", _) => Public::Rsa(RsaPublicKeyComponents {
                n: number("n")?,
                e: number("e")?,
            }),
            ("EC", Some("P-256")) => {
                Public::Point(point()?, &signature::ECDSA_P256_SHA256_FIXED, "ES256")
            }
            ("EC", Some("P-384")) => {
                Public::Point(point()?, &signature::ECDSA_P384_SHA384_FIXED, "ES384")
            }
            ("OKP", Some("Ed25519")) => Public::Point(bytes("x")?, &signature::ED25519, "EdDSA"),
            _ => return None,
        };
        Some(Self {
            id: text(key, "kid").map(str::to_owned),
            algorithm: text(key, "alg").map(str::to_owned),
            public,
        })
    }

    fn has_signed(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        if self.algorithm.as_ref().is_some_and(|own| own != algorithm) {
            return false;
        }
        match &self.public {
            Public::Point(point, verifier, name) => {
                let key = UnparsedPublicKey::new(*verifier, point);
                *name == algorithm && key.verify(message, signature).is_ok()
            }
            Public::Rsa(key) => {
                let parameters = match algorithm {
                    "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
                    "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return false,
                };
                key.verify(parameters, message, signature).is_ok()
            }
        }
    }
}

fn json_of(part: &str) -> Result<Value, TokenError> {
    let bytes = BASE64.decode(part).or(Err(TokenError::Malformed))?;
    serde_json::from_slice(&bytes).or(Err(TokenError::Malformed))
}

fn text<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    object.get(name)?.as_str()
}
