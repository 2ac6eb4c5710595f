//! The client's side of OAUTHBEARER (RFC 7628): a token from a file or from an OAuth endpoint
//! (KIP-768), and SASL extensions (KIP-342).

mod cache;
mod endpoint;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use streamgauge_security::Secret;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::error::ClientError;
use cache::Cache;
use endpoint::{Endpoint, URL};

/// The supported OAuth properties, under their Java names where those exist.
pub(super) const KNOWN: &str = "https.ca.location https.ca.pem sasl.login.callback.handler.class \
    sasl.oauthbearer.client.credentials.client.id \
    sasl.oauthbearer.client.credentials.client.secret sasl.oauthbearer.extensions \
    sasl.oauthbearer.grant.type sasl.oauthbearer.header.urlencode \
    sasl.oauthbearer.jwt.retriever.class sasl.oauthbearer.method sasl.oauthbearer.scope \
    sasl.oauthbearer.token.endpoint.url";

/// The options of the login module in `sasl.jaas.config`.
type Options = BTreeMap<String, Secret>;

#[derive(Debug)]
pub(super) struct Bearer {
    source: Source,
    extensions: BTreeMap<String, String>,
}

#[derive(Debug)]
enum Source {
    /// The path of a token file. It is read at each login, since another program renews it.
    File(String),
    /// A token endpoint. The cache is locked during a request, so concurrent logins share a token.
    Endpoint(Box<Endpoint>, Mutex<Cache>),
}

impl Bearer {
    pub fn from_settings(
        get: &impl Fn(&str) -> Option<String>,
        options: &Options,
    ) -> Result<Bearer, String> {
        let url = get(URL).unwrap_or_default();
        let source = match url.strip_prefix("file:") {
            Some(path) => {
                read_token(path)?;
                Source::File(path.to_owned())
            }
            None => {
                let endpoint = Endpoint::from_settings(get, options)?;
                Source::Endpoint(Box::new(endpoint), Mutex::default())
            }
        };
        let extensions = extensions(get, options)?;
        Ok(Bearer { source, extensions })
    }

    /// Builds the initial SASL message, with a currently valid token.
    pub async fn message(&self) -> Result<Secret, ClientError> {
        let mut message = format!("n,,\x01auth=Bearer {}\x01", self.token().await?.expose());
        for (name, value) in &self.extensions {
            message += &format!("{name}={value}\x01");
        }
        Ok(Secret::new(message + "\x01"))
    }

    async fn token(&self) -> Result<Secret, ClientError> {
        match &self.source {
            Source::File(path) => {
                let path = path.clone();
                let read = spawn_blocking(move || read_token(&path)).await;
                let read = read.unwrap_or_else(|error| Err(error.to_string()));
                read.map_err(|reason| ClientError::Invalid {
                    what: "the token file".to_owned(),
                    reason,
                })
            }
            Source::Endpoint(endpoint, cache) => {
                let (mut cache, asked_at) = (cache.lock().await, Instant::now());
                if cache.is_due(asked_at) {
                    let outcome = endpoint.request_token().await;
                    cache.store(outcome, asked_at, Instant::now());
                }
                let token = cache.token(Instant::now());
                token.map_err(|failure| endpoint.error(failure))
            }
        }
    }

    /// Schedules an early renewal after a broker has rejected the token, which may be revoked.
    pub async fn note_refusal(&self) {
        if let Source::Endpoint(_, cache) = &self.source {
            cache.lock().await.renew_soon(Instant::now());
        }
    }
}

fn read_token(path: &str) -> Result<Secret, String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))?;
    Ok(Secret::new(text.trim()))
}

/// Parses the SASL extensions. Errors do not quote the settings, since a missing quotation mark can
/// put a secret anywhere in them.
fn extensions(
    get: &impl Fn(&str) -> Option<String>,
    options: &Options,
) -> Result<BTreeMap<String, String>, String> {
    let mut all = BTreeMap::new();
    let list = get("sasl.oauthbearer.extensions").unwrap_or_default();
    for pair in list.split(',').filter(|pair| !pair.trim().is_empty()) {
        let (name, value) = pair
            .split_once('=')
            .ok_or("sasl.oauthbearer.extensions must look like name=value,name=value")?;
        all.insert(name.trim().to_owned(), value.trim().to_owned());
    }
    for (option, value) in options {
        if let Some(name) = option.strip_prefix("extension_") {
            all.insert(name.to_owned(), value.expose().to_owned());
        }
    }
    for (name, value) in &all {
        if name.is_empty() || name == "auth" || !name.bytes().all(|it| it.is_ascii_alphabetic()) {
            return Err("the name of a SASL extension has only letters, and is not `auth`".into());
        }
        let is_allowed = |byte: u8| byte.is_ascii_graphic() || b" \t\r\n".contains(&byte);
        if value.is_empty() || !value.bytes().all(is_allowed) {
            return Err("the value of a SASL extension must be printable ASCII, not empty".into());
        }
    }
    Ok(all)
}
