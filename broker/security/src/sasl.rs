//! The SASL mechanisms, and parsers for those with a single message: PLAIN (RFC 4616) and
//! OAUTHBEARER (RFC 7628).

use super::scram::{Hash, split_header};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    Plain,
    Scram(Hash),
    OauthBearer,
}

impl Mechanism {
    pub const EACH: [Self; 4] = [
        Self::Plain,
        Self::Scram(Hash::Sha256),
        Self::Scram(Hash::Sha512),
        Self::OauthBearer,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(Hash::Sha256) => "SCRAM-SHA-256",
            Self::Scram(Hash::Sha512) => "SCRAM-SHA-512",
            Self::OauthBearer => "OAUTHBEARER",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::EACH.into_iter().find(|known| known.name() == name)
    }
}

pub struct Plain<'a> {
    pub user: &'a str,
    pub password: &'a str,
}

impl<'a> Plain<'a> {
    /// Returns `None` for a malformed message, and if the client wants to act as another user.
    pub fn parse(message: &'a str) -> Option<Self> {
        let (acts_as, rest) = message.split_once('\0')?;
        let (user, password) = rest.split_once('\0')?;
        let is_valid = !user.is_empty()
            && !password.is_empty()
            && !password.contains('\0')
            && (acts_as.is_empty() || acts_as == user);
        is_valid.then_some(Self { user, password })
    }
}

pub struct Bearer<'a> {
    /// The authorization identity. If given, it must be the user that the token names.
    pub acts_as: Option<String>,
    pub token: &'a str,
}

impl<'a> Bearer<'a> {
    /// Parses an OAUTHBEARER client message. Extensions (KIP-342) are ignored.
    pub fn parse(message: &'a str) -> Option<Self> {
        let (acts_as, pairs) = split_header(message)?;
        let value = pairs
            .split('\x01')
            .find_map(|pair| pair.strip_prefix("auth="))?;
        let (scheme, token) = value.split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then(|| Self {
            acts_as,
            token: token.trim(),
        })
    }
}
