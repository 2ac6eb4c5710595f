//! TLS and SASL for the client, set up by the properties file that Kafka's tools take.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use streamgauge_config::security::Stores;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use streamgauge_security::sasl::Mechanism;
use streamgauge_security::{Secret, jaas, random_bytes, scram};
use streamgauge_transport::tls::Trust;

use super::cluster::ANY_VERSION;
use super::connection::Connection;
use super::error::{ClientError, check};

#[derive(Clone, Debug, Default)]
pub struct ClientSecurity {
    pub tls: Option<Trust>,
    pub login: Option<Login>,
}

#[derive(Clone, Debug)]
pub struct Login {
    mechanism: Mechanism,
    user: String,
    /// The password, or the token.
    secret: Secret,
}

impl ClientSecurity {
    /// Reads the stores that the properties name. Properties about other things are passed over.
    pub fn from_properties(text: &str) -> Result<Self, String> {
        let properties = properties(text);
        let get = |name: &str| properties.get(name).cloned();
        let (has_sasl, has_tls) = match get("security.protocol")
            .map(|name| name.to_uppercase())
            .as_deref()
        {
            None | Some("PLAINTEXT") => (false, false),
            Some("SSL") => (false, true),
            Some("SASL_PLAINTEXT") => (true, false),
            Some("SASL_SSL") => (true, true),
            Some(other) => return Err(format!("there is no security.protocol {other}")),
        };
        Ok(Self {
            tls: has_tls
                .then(|| Trust::of(&Stores::from_settings(get)))
                .transpose()?,
            login: has_sasl.then(|| Login::from_settings(get)).transpose()?,
        })
    }
}

/// Reads `name=value` as Java does, with comments, escapes, and lines that go on after a backslash.
fn properties(text: &str) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut lines = text.lines().map(str::trim_start);
    while let Some(line) = lines.find(|line| !line.starts_with(['#', '!'])) {
        let (mut letters, mut whole) = (line.chars(), String::new());
        while let Some(letter) = letters.next() {
            match (letter == '\\').then(|| letters.next()) {
                None => whole.push(letter),
                Some(Some('n')) => whole.push('\n'),
                Some(Some(escaped)) => whole.push(escaped),
                Some(None) => letters = lines.next().unwrap_or_default().chars(),
            }
        }
        if let Some((name, value)) = whole.split_once(['=', ':']) {
            found.insert(name.trim().to_owned(), value.trim().to_owned());
        }
    }
    found
}

impl Login {
    fn from_settings(get: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let mechanism = get("sasl.mechanism").and_then(|name| Mechanism::named(&name));
        let mechanism = mechanism
            .ok_or("sasl.mechanism must be PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER")?;
        if mechanism == Mechanism::OauthBearer {
            let url = get("sasl.oauthbearer.token.endpoint.url").unwrap_or_default();
            let path = url
                .strip_prefix("file:")
                .ok_or("sasl.oauthbearer.token.endpoint.url must be file:PATH")?;
            let token =
                std::fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))?;
            return Ok(Self {
                mechanism,
                user: String::new(),
                secret: Secret::new(token.trim()),
            });
        }
        let options = get("sasl.jaas.config")
            .map(|text| jaas::options(&text))
            .transpose();
        let options = options
            .map_err(|error| format!("sasl.jaas.config: {error}"))?
            .unwrap_or_default();
        // The second form is librdkafka's.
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
            secret: option("password")?,
        })
    }

    /// Logs in, and returns for how long the session lasts, if it ends.
    pub(super) async fn on(
        &self,
        connection: &mut Connection,
        time_max: Duration,
    ) -> Result<Option<Duration>, ClientError> {
        let what = || format!("login with {}", self.mechanism.name());
        let handshake = SaslHandshakeRequest::default()
            .with_mechanism(StrBytes::from_static_str(self.mechanism.name()));
        let answer = connection.call(&handshake, ANY_VERSION, time_max).await?;
        check(
            answer.error_code,
            what,
            Some(format!("the listener takes {:?}", answer.mechanisms)),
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
        let secret = self.secret.expose();
        let (last, expected) = match self.mechanism {
            Mechanism::Plain => (format!("\0{}\0{secret}", self.user), String::new()),
            Mechanism::OauthBearer => (
                format!("n,,\x01auth=Bearer {secret}\x01\x01"),
                String::new(),
            ),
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
        if said != expected {
            return Err(unexpected(&said));
        }
        Ok((lifetime_ms > 0).then(|| Duration::from_millis(lifetime_ms.unsigned_abs())))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn properties_are_read_as_java_does() {
        let read = super::properties("# a=1\n\nb = x=\"y\" \\\n   z;\nc: d\\\\e\n");
        let read: Vec<_> = read
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .collect();
        assert_eq!(read, [("b", "x=\"y\" z;"), ("c", "d\\e")]);
    }
}
