//! Requests tokens with the client credentials grant (RFC 6749, section 4.4).

use std::io;
use std::time::Duration;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, StatusCode, Uri};
use serde_json::Value;
use streamgauge_config::security::Stores;
use streamgauge_process::{clock, logging};
use streamgauge_security::Secret;
use streamgauge_transport::tls::Trust;
use streamgauge_transport::tls::http::{Client, Proxy};
use tokio::time::timeout;

use super::Options;
use crate::error::ClientError;

pub const URL: &str = "sasl.oauthbearer.token.endpoint.url";
const CLIENT_ID: &str = "sasl.oauthbearer.client.credentials.client.id";
const CLIENT_SECRET: &str = "sasl.oauthbearer.client.credentials.client.secret";

/// The settings that select how a token is obtained, each with the values that mean the client
/// credentials grant. Java's classes have moved between packages, so only simple names are
/// compared.
const METHODS: [(&str, &[&str]); 4] = [
    (
        "sasl.login.callback.handler.class",
        &["OAuthBearerLoginCallbackHandler"],
    ),
    (
        "sasl.oauthbearer.jwt.retriever.class",
        &["ClientCredentialsJwtRetriever", "DefaultJwtRetriever"],
    ),
    ("sasl.oauthbearer.method", &["oidc"]),
    ("sasl.oauthbearer.grant.type", &["client_credentials"]),
];

const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The maximum length of an endpoint's error text that is quoted in an error message.
const QUOTE_CHARS_MAX: usize = 300;
/// The token lifetime to assume if neither the response nor the token has an expiry.
const LIFETIME_DEFAULT: Duration = Duration::from_mins(5);
const LIFETIME_MAX: Duration = Duration::from_hours(24);

#[derive(Debug)]
pub struct Endpoint {
    client: Client,
    /// The endpoint's URL. Its query string may contain a secret, so errors show only `server`.
    url: Secret,
    server: String,
    client_secret: Secret,
    /// The client's id and secret, as HTTP's basic authentication encodes them.
    credentials: Secret,
    scope: Option<String>,
}

#[derive(Debug)]
pub struct Token {
    pub value: Secret,
    pub lifetime: Duration,
}

#[derive(Clone, Debug, Default)]
pub struct Failure {
    pub reason: String,
    pub is_retriable: bool,
}

impl Endpoint {
    pub fn from_settings(
        get: &impl Fn(&str) -> Option<String>,
        options: &Options,
    ) -> Result<Endpoint, String> {
        let get = |name: &str| get(name).filter(|value| !value.is_empty());
        for (name, known) in METHODS {
            let value = get(name);
            let value = value.as_deref().and_then(|it| it.trim().rsplit('.').next());
            if value.is_some_and(|value| !known.iter().any(|it| it.eq_ignore_ascii_case(value))) {
                return Err(format!(
                    "{name} must be {}; a token of another kind can be read from a file, with \
                     {URL}=file:PATH",
                    known.join(" or ")
                ));
            }
        }
        let url = get(URL).unwrap_or_default().trim().to_owned();
        let server = server_of(&url)
            .ok_or_else(|| format!("{URL} must be https://…, http://… or file:PATH"))?;
        let option = |name: &str| options.get(name).map(|value| value.expose().to_owned());
        let required = |name: &str, in_jaas: &str| {
            let missing = || format!("set {name}, or {in_jaas} in sasl.jaas.config");
            get(name).or_else(|| option(in_jaas)).ok_or_else(missing)
        };
        let id = required(CLIENT_ID, "clientId")?;
        let secret = required(CLIENT_SECRET, "clientSecret")?;
        let encodes = get("sasl.oauthbearer.header.urlencode");
        let credentials = match encodes.is_some_and(|it| it.trim().eq_ignore_ascii_case("true")) {
            true => format!("{}:{}", url_encoded(&id), url_encoded(&secret)),
            false => format!("{id}:{secret}"),
        };
        // Ignore the TLS stores configured for the brokers, as Java and librdkafka do.
        let stores = Stores::from_settings(|name| match name {
            "ssl.truststore.location" => option(name).or_else(|| get("https.ca.location")),
            "ssl.truststore.certificates" => option(name).or_else(|| get("https.ca.pem")),
            _ => option(name),
        });
        let trust = match stores.trusted.is_some() || stores.keys.is_some() {
            true => Trust::of(&stores)?,
            false => Trust::System,
        };
        let scope = get("sasl.oauthbearer.scope").or_else(|| option("scope"));
        Ok(Endpoint {
            client: Client {
                trust,
                proxy: Proxy::None,
            },
            url: Secret::new(url),
            server,
            client_secret: Secret::new(secret),
            credentials: Secret::new(BASE64_STANDARD.encode(credentials)),
            scope: scope.filter(|scope| !scope.trim().is_empty()),
        })
    }

    pub async fn request_token(&self) -> Result<Token, Failure> {
        let silent = |_| format!("no answer within {} s", REQUEST_TIME_MAX.as_secs());
        let response = timeout(REQUEST_TIME_MAX, self.post()).await;
        let outcome = match response.map_err(silent).flatten() {
            Ok((status, body)) => self.read(status, &body, clock::now_ms()),
            Err(reason) => Err(Failure {
                reason,
                is_retriable: true,
            }),
        };
        outcome.inspect_err(|Failure { reason, .. }| {
            logging::warn!(server = self.server, reason, "no token was issued");
        })
    }

    async fn post(&self) -> Result<(StatusCode, Vec<u8>), String> {
        let mut form = "grant_type=client_credentials".to_owned();
        if let Some(scope) = &self.scope {
            form += &format!("&scope={}", url_encoded(scope.trim()));
        }
        let request = Request::post(self.url.expose())
            .header(ACCEPT, "application/json")
            .header(
                AUTHORIZATION,
                format!("Basic {}", self.credentials.expose()),
            )
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Bytes::from(form))
            .map_err(|error| error.to_string())?;
        let response = self.client.send(request).await.map_err(|it| it.reason)?;
        Ok((response.status(), response.body(RESPONSE_BYTES_MAX).await?))
    }

    pub fn read(&self, status: StatusCode, body: &[u8], now_ms: i64) -> Result<Token, Failure> {
        let json: Value = serde_json::from_slice(body).unwrap_or_default();
        let is_token = |text: &&str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic());
        let token = json["access_token"].as_str().filter(is_token);
        if let Some(token) = token.filter(|_| status.is_success()) {
            return Ok(Token {
                value: Secret::new(token),
                lifetime: lifetime(&json["expires_in"], token, now_ms),
            });
        }
        let is_retriable = status.is_server_error() || matches!(status.as_u16(), 408 | 429);
        let remedy = match status.as_u16() {
            _ if is_retriable => String::new(),
            400 | 401 | 403 => "; check the client's id, secret and scope".to_owned(),
            _ => format!("; check {URL}"),
        };
        Err(Failure {
            reason: format!(
                "answered {status} without a token{}{remedy}",
                self.quote(&json)
            ),
            is_retriable,
        })
    }

    /// Formats the response's RFC 6749 error fields, redacting any credentials that they echo.
    fn quote(&self, json: &Value) -> String {
        let fields = ["error", "error_description"].map(|name| json[name].as_str());
        let mut text = Vec::from_iter(fields.into_iter().flatten()).join(": ");
        let (secret, credentials) = (self.client_secret.expose(), self.credentials.expose());
        for hidden in [credentials, &url_encoded(secret), secret] {
            if !hidden.is_empty() {
                text = text.replace(hidden, "[hidden]");
            }
        }
        let text = text.replace(char::is_control, " ");
        match String::from_iter(text.chars().take(QUOTE_CHARS_MAX)) {
            text if text.is_empty() => text,
            text => format!(" ({text})"),
        }
    }

    pub fn error(&self, failure: Failure) -> ClientError {
        let what = format!("the token endpoint {}", self.server);
        match failure.is_retriable {
            true => ClientError::Io {
                address: what,
                source: io::Error::other(failure.reason),
            },
            false => ClientError::Invalid {
                what,
                reason: failure.reason,
            },
        }
    }
}

/// The scheme, host and port of an HTTP URL.
fn server_of(url: &str) -> Option<String> {
    let url: Uri = url.parse().ok()?;
    let scheme = url
        .scheme_str()
        .filter(|it| matches!(*it, "http" | "https"))?;
    let address = url.authority()?.as_str().rsplit('@').next()?;
    Some(format!("{scheme}://{address}"))
}

fn url_encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

/// Returns the token's lifetime: the shorter of `expires_in`, which may be a string, and the time
/// until the JWT's `exp`. A past `exp` is ignored, as this machine's clock is probably wrong.
fn lifetime(expires_in: &Value, token: &str, now_ms: i64) -> Duration {
    let stated = (expires_in.as_f64()).or_else(|| expires_in.as_str()?.parse().ok());
    let claimed = || {
        let payload = token.split('.').nth(1)?.trim_end_matches('=');
        let claims = BASE64_URL_SAFE_NO_PAD.decode(payload).ok()?;
        let claims: Value = serde_json::from_slice(&claims).ok()?;
        Some(claims["exp"].as_f64()? - now_ms as f64 / 1000.0)
    };
    let seconds = [stated, claimed()].into_iter().flatten();
    let times = seconds.filter_map(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let shortest = times.filter(|time| !time.is_zero()).min();
    shortest.unwrap_or(LIFETIME_DEFAULT).min(LIFETIME_MAX)
}
