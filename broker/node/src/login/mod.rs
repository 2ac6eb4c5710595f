//! Authenticates connections, for the Kafka listeners and for HTTP.
//!
//! Each listener has a [`Gate`], which holds its certificates, users and token keys. A [`Session`]
//! runs the SASL exchange of one connection.

mod keys;
mod passwords;
mod session;

use std::collections::BTreeMap;
use std::net::IpAddr;

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::hmac;
use tokio::net::TcpStream;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_config::security::ListenerSecurity;
use streamgauge_security::audit::Event;
use streamgauge_security::sasl::Mechanism;
use streamgauge_security::scram::{Credential, Hash, salt_of};
use streamgauge_security::subject::subject_of;
use streamgauge_security::token::{TokenError, Verified};
use streamgauge_security::{Caller, Policy, Principal, random_bytes};
use streamgauge_transport::tls::{Acceptor, Stream};
use tokio::time::Instant;

use keys::TokenKeys;
use passwords::Passwords;
pub use session::{Outcome, Session};

/// The timeout for a client's TLS handshake, and separately for its login.
pub const LOGIN_TIME_MAX: Duration = Duration::from_secs(30);

pub struct Gate {
    pub config: ListenerSecurity,
    tls: Option<Acceptor>,
    keys: Option<TokenKeys>,
    /// The SCRAM credentials of the users that are defined in the broker's settings.
    configured: BTreeMap<(Hash, String), Credential>,
    decoy_secret: [u8; 24],
    passwords: Passwords,
}

impl Gate {
    /// Reads the files that the settings name, and so may block. Must be called on a tokio runtime.
    pub fn new(config: &ListenerSecurity) -> Result<Self, String> {
        let mut configured = BTreeMap::new();
        for hash in Hash::EACH {
            let enabled = config.mechanisms.get(&Mechanism::Scram(hash)).into_iter();
            for (user, password) in enabled.flat_map(|mechanism| &mechanism.users) {
                let credential =
                    Credential::of_password(hash, &salt_of(&random_bytes()), password.expose());
                configured.insert((hash, user.clone()), credential);
            }
        }
        Ok(Self {
            tls: config.tls.as_ref().map(Acceptor::new).transpose()?,
            keys: config.tokens.as_ref().map(TokenKeys::new).transpose()?,
            configured,
            decoy_secret: random_bytes(),
            passwords: Passwords::new(),
            config: config.clone(),
        })
    }

    /// `None` for a listener without TLS.
    pub fn acceptor(&self) -> Option<&Acceptor> {
        self.tls.as_ref()
    }

    /// Performs the TLS handshake, if the listener uses TLS. `None` if the client is refused or
    /// disconnects.
    pub async fn secure(&self, node: &Node, stream: TcpStream, host: IpAddr) -> Option<Stream> {
        match &self.tls {
            Some(tls) => self.handshake(node, tls.accept(stream), host).await,
            None => Some(Stream::Plain(stream)),
        }
    }

    /// Like [`Gate::secure`], for a listener that speaks only HTTP/2.
    pub async fn secure_http2(
        &self,
        node: &Node,
        stream: TcpStream,
        host: IpAddr,
    ) -> Option<Stream> {
        match &self.tls {
            Some(tls) => self.handshake(node, tls.accept_http2(stream), host).await,
            None => Some(Stream::Plain(stream)),
        }
    }

    async fn handshake(
        &self,
        node: &Node,
        accepting: impl Future<Output = std::io::Result<Stream>>,
        host: IpAddr,
    ) -> Option<Stream> {
        let accepted = tokio::time::timeout(LOGIN_TIME_MAX, accepting).await.ok()?;
        if let Err(error) = &accepted
            && error.kind() == std::io::ErrorKind::InvalidData
        {
            self.refuse(node, host, format!("no TLS: {error}"), Instant::now())
                .await;
        }
        accepted.ok()
    }

    /// The principal of the client's certificate, if it has presented one.
    pub fn certified(&self, stream: &Stream) -> Result<Option<Principal>, String> {
        let Some((certificate, tls)) = stream.certificate().zip(self.config.tls.as_ref()) else {
            return Ok(None);
        };
        let subject = subject_of(certificate).ok_or("the certificate's subject cannot be read")?;
        match tls.mapping_rules.user_of(&subject) {
            Some(user) => Ok(Some(Principal::user(&user))),
            None => Err(format!(
                "ssl.principal.mapping.rules has no rule for {subject}"
            )),
        }
    }

    /// An HMAC of the user's credentials, keyed by a session's token, so it changes with the
    /// password. Without the token, it reveals nothing about the credentials.
    pub fn seal(&self, policy: &Policy, user: &str, token: &str) -> String {
        let plain = self.config.mechanisms.get(&Mechanism::Plain);
        let configured = plain.into_iter().flat_map(|plain| &plain.users);
        let own = configured.filter(|(name, _)| *name == user);
        let passwords = Vec::from_iter(own.map(|(_, password)| password.expose()));
        let stored = Vec::from_iter(policy.users.get(user).into_iter().flatten());
        let credentials = serde_json::json!([user, passwords, stored]).to_string();
        let key = hmac::Key::new(hmac::HMAC_SHA256, token.as_bytes());
        BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&key, credentials.as_bytes()))
    }

    /// Checks a plaintext password. The check takes as long for an unknown user as for a wrong
    /// password.
    pub async fn has_password(
        &self,
        policy: &Policy,
        host: IpAddr,
        user: &str,
        password: &str,
    ) -> bool {
        let Some(plain) = self.config.mechanisms.get(&Mechanism::Plain) else {
            return false;
        };
        let is_configured = plain
            .users
            .iter()
            .any(|(name, known)| name == user && known.is(password));
        if is_configured || !plain.takes_stored_users {
            return is_configured;
        }
        let stored = policy
            .users
            .get(user)
            .and_then(|stored| stored.first_key_value());
        let (hash, credential) = match stored {
            Some((hash, credential)) => (*hash, credential.clone()),
            None => (
                Hash::Sha256,
                Credential::decoy(Hash::Sha256, &self.decoy_secret, user),
            ),
        };
        self.passwords
            .check(host, user, password, hash, credential)
            .await
    }

    pub async fn verify_token(&self, token: &str) -> Result<Verified, TokenError> {
        self.keys
            .as_ref()
            .ok_or(TokenError::UnknownKey)?
            .verify(token)
            .await
    }

    fn credential(&self, policy: &Policy, hash: Hash, user: &str) -> Credential {
        let decoy = Credential::decoy(
            hash,
            &policy.decoy_secret.unwrap_or(self.decoy_secret),
            user,
        );
        let stored = policy.users.get(user).and_then(|stored| stored.get(&hash));
        stored
            .or(self.configured.get(&(hash, user.to_owned())))
            .unwrap_or(&decoy)
            .clone()
    }

    pub fn admit(&self, node: &Node, caller: &Caller, mechanism: &str) {
        node.audit.note(
            caller,
            Event::Admitted {
                listener: &self.config.name,
                mechanism,
            },
        );
    }

    /// Audits a failed authentication, and delays the response to the client. The delay counts from
    /// `begun`, the start of the attempt, so that all failures take equally long.
    pub async fn refuse(&self, node: &Node, host: IpAddr, reason: String, begun: Instant) {
        let listener = &self.config.name;
        node.audit.note(
            &Caller::anonymous(host),
            Event::Refused { listener, reason },
        );
        let delay_ms = node
            .config
            .security
            .connection_failed_authentication_delay_ms;
        tokio::time::sleep_until(begun + Duration::from_millis(delay_ms)).await;
    }
}
