//! TLS and SASL for the client, set up by the properties file that Kafka's tools take.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use streamgauge_config::properties;
use streamgauge_config::security::Stores;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use streamgauge_security::sasl::Mechanism;
use streamgauge_security::{Secret, jaas, random_bytes, scram};
use streamgauge_transport::tls::Trust;

use super::cluster::ANY_VERSION;
use super::connection::Connection;
use super::error::{ClientError, check};
use super::oauth::{self, Bearer};

const CHAIN: &str = "ssl.keystore.certificate.chain";
const KEY: &str = "ssl.keystore.key";

/// Maps librdkafka's property names to those of the Java client.
const LIBRDKAFKA: [(&str, &str); 7] = [
    (
        "sasl.oauthbearer.client.id",
        "sasl.oauthbearer.client.credentials.client.id",
    ),
    (
        "sasl.oauthbearer.client.secret",
        "sasl.oauthbearer.client.credentials.client.secret",
    ),
    ("sasl.mechanisms", "sasl.mechanism"),
    ("ssl.ca.location", "ssl.truststore.location"),
    ("ssl.ca.pem", "ssl.truststore.certificates"),
    ("ssl.certificate.pem", CHAIN),
    ("ssl.key.pem", KEY),
];

/// The supported properties. The type of a key or trust store is detected from its content.
const KNOWN: &str = "sasl.jaas.config sasl.mechanism \
    sasl.password sasl.username security.protocol ssl.certificate.location ssl.key.location \
    ssl.key.password ssl.keystore.certificate.chain ssl.keystore.key ssl.keystore.location \
    ssl.keystore.password ssl.keystore.type ssl.truststore.certificates ssl.truststore.location \
    ssl.truststore.password ssl.truststore.type";

#[derive(Clone, Debug, Default)]
pub struct ClientSecurity {
    pub tls: Option<Trust>,
    pub login: Option<Login>,
}

#[derive(Clone, Debug)]
pub struct Login {
    mechanism: Mechanism,
    user: String,
    password: Secret,
    /// The token source for OAUTHBEARER. Clones of the login share its token.
    bearer: Option<Arc<Bearer>>,
}

impl ClientSecurity {
    /// The names in a properties file that [`ClientSecurity::from_properties`] does not read.
    pub fn ignored_properties(text: &str) -> Vec<String> {
        let mut ignored = properties::parse(text);
        let known = || KNOWN.split(' ').chain(oauth::KNOWN.split(' '));
        ignored.retain(|it| !known().any(|known| known == in_java(&it.name)));
        let name = |property: properties::Property| match property.has_usual_name() {
            true => property.name,
            false => format!("line {}", property.line),
        };
        ignored.into_iter().map(name).collect()
    }

    /// Parses Java or librdkafka client properties, and loads the key and trust stores they name.
    pub fn from_properties(text: &str) -> Result<Self, String> {
        let named = properties::parse(text).into_iter();
        let mut properties =
            BTreeMap::from_iter(named.map(|it| (in_java(&it.name).to_owned(), it.value)));
        if let Some(path) = properties.get("ssl.certificate.location") {
            properties.insert(CHAIN.to_owned(), read(path)?);
        }
        if let Some(path) = properties.get("ssl.key.location") {
            properties.insert(KEY.to_owned(), read(path)?);
        }
        let get = |name: &str| properties.get(name).cloned();
        let (has_sasl, has_tls) = match get("security.protocol")
            .map(|name| name.to_uppercase())
            .as_deref()
        {
            None | Some("PLAINTEXT") => (false, false),
            Some("SSL") => (false, true),
            Some("SASL_PLAINTEXT") => (true, false),
            Some("SASL_SSL") => (true, true),
            Some(other) => return Err(format!("security.protocol {other} is unknown")),
        };
        Ok(Self {
            tls: has_tls
                .then(|| Trust::of(&Stores::from_settings(get)))
                .transpose()?,
            login: has_sasl.then(|| Login::from_settings(get)).transpose()?,
        })
    }
}

/// Translates a librdkafka property name to the Java client's. Other names are unchanged.
fn in_java(name: &str) -> &str {
    let found = LIBRDKAFKA.iter().find(|(other, _)| *other == name);
    found.map_or(name, |(_, java)| java)
}

fn read(path: &str) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))
}

impl Login {
    fn from_settings(get: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let mechanism = get("sasl.mechanism").and_then(|name| Mechanism::named(&name));
        let mechanism = mechanism
            .ok_or("sasl.mechanism must be PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER")?;
        let options = get("sasl.jaas.config")
            .map(|text| jaas::options(&text))
            .transpose();
        let has_token_file = get("sasl.oauthbearer.token.endpoint.url")
            .is_some_and(|url| mechanism == Mechanism::OauthBearer && url.starts_with("file:"));
        let options = match options {
            Ok(options) => options.unwrap_or_default(),
            // Ignore an invalid JAAS config: a token file needs none, so it may be for another
            // program.
            Err(_) if has_token_file => BTreeMap::new(),
            Err(error) => return Err(format!("sasl.jaas.config: {error}")),
        };
        if mechanism == Mechanism::OauthBearer {
            return Ok(Self {
                mechanism,
                user: String::new(),
                password: Secret::default(),
                bearer: Some(Arc::new(Bearer::from_settings(&get, &options)?)),
            });
        }
        // Take each option from the JAAS config, or else from librdkafka's `sasl.` property.
        let option = |name| {
            let found = options
                .get(name)
                .cloned()
                .or(get(&format!("sasl.{name}")).map(Secret::new));
            found.ok_or(format!("sasl.jaas.config has no {name}"))
        };
        Ok(Self {
            mechanism,
            user: option("username")?.expose().to_owned(),
            password: option("password")?,
            bearer: None,
        })
    }

    /// Returns the password, or the OAUTHBEARER message with a token. Call this before connecting,
    /// because a request to a token endpoint has its own timeout.
    pub(super) async fn secret(&self) -> Result<Secret, ClientError> {
        match &self.bearer {
            Some(bearer) => bearer.message().await,
            None => Ok(self.password.clone()),
        }
    }

    /// Authenticates the connection, and returns the session lifetime if the broker limits it.
    pub(super) async fn on(
        &self,
        connection: &mut Connection,
        secret: &Secret,
        time_max: Duration,
    ) -> Result<Option<Duration>, ClientError> {
        let outcome = self
            .authenticate(connection, secret.expose(), time_max)
            .await;
        if let (Some(bearer), Err(error)) = (&self.bearer, &outcome)
            && !error.is_retriable()
        {
            bearer.note_refusal().await;
        }
        outcome
    }

    async fn authenticate(
        &self,
        connection: &mut Connection,
        secret: &str,
        time_max: Duration,
    ) -> Result<Option<Duration>, ClientError> {
        let what = || format!("login with {}", self.mechanism.name());
        let handshake = SaslHandshakeRequest::default()
            .with_mechanism(StrBytes::from_static_str(self.mechanism.name()));
        let answer = connection.call(&handshake, ANY_VERSION, time_max).await?;
        check(
            answer.error_code,
            what,
            Some(match answer.mechanisms.is_empty() {
                true => "the listener asks for no login; help: connect without SASL".to_owned(),
                false => format!("the listener's SASL mechanisms are {:?}", answer.mechanisms),
            }),
        )?;
        let mut lifetime_ms = 0;
        let mut say = async |message: String| {
            let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
            let answer = connection.call(&request, ANY_VERSION, time_max).await?;
            check(
                answer.error_code,
                what,
                answer.error_message.map(|text| text.to_string()),
            )?;
            lifetime_ms = answer.session_lifetime_ms;
            Ok::<_, ClientError>(String::from_utf8_lossy(&answer.auth_bytes).into_owned())
        };
        let unexpected = |said: &str| ClientError::Invalid {
            what: what(),
            reason: format!("the broker has answered {said:?}"),
        };
        let (last, expected) = match self.mechanism {
            Mechanism::Plain => (format!("\0{}\0{secret}", self.user), String::new()),
            Mechanism::OauthBearer => (secret.to_owned(), String::new()),
            Mechanism::Scram(hash) => {
                let first =
                    scram::client_first(&self.user, &BASE64_URL_SAFE_NO_PAD.encode(random_bytes()));
                let challenge = say(first.clone()).await?;
                let proof = scram::prove(hash, secret, &first, &challenge)
                    .ok_or_else(|| unexpected(&challenge))?;
                (proof.message, proof.expected)
            }
        };
        let said = say(last).await?;
        if said != expected && self.bearer.is_some() {
            return Err(ClientError::Invalid {
                what: what(),
                reason: format!(
                    "the broker has refused the token with {said}; check its issuer, audience and \
                     scope"
                ),
            });
        }
        if said != expected {
            return Err(unexpected(&said));
        }
        Ok((lifetime_ms > 0).then(|| Duration::from_millis(lifetime_ms.unsigned_abs())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn librdkafkas_spellings_are_read_and_other_names_are_reported() {
        let text = "security.protocol=sasl_plaintext\nsasl.mechanisms=PLAIN\nsasl.username=a\n\
                    sasl.password=b\nssl.ca.location=ca.pem\nsasl.mechanizm=x\nlinger.ms=5\nMIIE";
        let login = ClientSecurity::from_properties(text)
            .unwrap()
            .login
            .unwrap();
        assert_eq!((login.mechanism, &*login.user), (Mechanism::Plain, "a"));
        let ignored = ClientSecurity::ignored_properties(text);
        assert_eq!(ignored, ["sasl.mechanizm", "linger.ms", "line 8"]);
        for name in [
            "ssl.ca.location",
            "ssl.certificate.location",
            "ssl.key.location",
        ] {
            let text = format!("security.protocol=ssl\n{name}=missing.pem");
            let error = ClientSecurity::from_properties(&text).unwrap_err();
            assert!(error.contains("missing.pem"), "{error}");
        }
    }
}
