//! Keeps the public keys of a token issuer up to date, from a file or a web server.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::{Request, Uri};
use streamgauge_config::security::{Stores, TokenConfig};
use streamgauge_process::clock;
use streamgauge_process::logging;
use streamgauge_security::token::{Expected, KeySet, TokenError, Verified};
use streamgauge_transport::tls::http::{Client, Proxy};
use streamgauge_transport::tls::{Renewing, Trust};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// The minimum interval between fetches of the keys, which a token with an unknown key triggers.
const FETCH_PAUSE: Duration = Duration::from_secs(2);
const FETCH_RETRY: Duration = Duration::from_secs(30);
const FETCH_TIME_MAX: Duration = Duration::from_secs(10);
const KEYS_BYTES_MAX: usize = 1 << 20;

pub struct TokenKeys {
    expected: Expected,
    source: Source,
}

enum Source {
    File(Renewing<KeySet>),
    Web {
        keys: watch::Receiver<Fetched>,
        wanted: Arc<Notify>,
    },
}

#[derive(Default)]
struct Fetched {
    /// The keys from the last successful fetch.
    keys: KeySet,
    has_failed: bool,
}

impl TokenKeys {
    /// Loads the keys from a file, which must be readable, or starts fetching them from a web
    /// server in the background, so that an outage does not keep the broker from starting.
    pub fn new(config: &TokenConfig) -> Result<Self, String> {
        let source = match config.keys_url.strip_prefix("file:") {
            Some(path) => {
                let path = PathBuf::from(path.strip_prefix("//").unwrap_or(path));
                Source::File(Renewing::new(vec![path.clone()], move || {
                    let json = std::fs::read(&path).map_err(|error| error.to_string());
                    let keys = json.and_then(|json| KeySet::parse(&json));
                    keys.map_err(|reason| format!("{}: {reason}", path.display()))
                })?)
            }
            None => {
                let url = config.keys_url.parse::<Uri>().ok();
                let url = url
                    .filter(|url| matches!(url.scheme_str(), Some("http" | "https")))
                    .ok_or("sasl.oauthbearer.jwks.endpoint.url must be file:, https: or http:")?;
                let ((fetched, keys), wanted) =
                    (watch::channel(Fetched::default()), Arc::default());
                let refresh = Duration::from_millis(config.keys_refresh_ms);
                drop(tokio::spawn(follow(
                    client(config)?,
                    url,
                    refresh,
                    fetched,
                    Arc::clone(&wanted),
                )));
                Source::Web { keys, wanted }
            }
        };
        Ok(Self {
            expected: config.expected.clone(),
            source,
        })
    }

    pub async fn verify(&self, token: &str) -> Result<Verified, TokenError> {
        let verify = |keys: &KeySet| keys.verify(token, &self.expected, clock::now_ms());
        let (mut keys, wanted) = match &self.source {
            Source::File(keys) => return verify(&*keys.current().await),
            Source::Web { keys, wanted } => (keys.clone(), wanted),
        };
        let verified = verify(&keys.borrow_and_update().keys);
        if verified != Err(TokenError::UnknownKey) {
            return verified;
        }
        // Fetch the keys again, since the issuer may have a new one. The fetch's timeout bounds the
        // wait.
        wanted.notify_one();
        drop(keys.changed().await);
        let fetched = keys.borrow();
        match verify(&fetched.keys) {
            Err(TokenError::UnknownKey) if fetched.has_failed => Err(TokenError::KeysUnavailable),
            verified => verified,
        }
    }
}

fn client(config: &TokenConfig) -> Result<Client, String> {
    let trust = trust(&config.stores);
    let proxy = Proxy::at(config.proxy_url.as_ref());
    let proxy = proxy.map_err(|reason| format!("streamgauge.jwks.proxy.url: {reason}"))?;
    Ok(Client { trust, proxy })
}

/// The TLS trust for fetching keys. An unreadable store falls back to the system's certificates
/// rather than stopping the broker, because earlier releases ignored these options.
fn trust(stores: &Stores) -> Trust {
    if stores.trusted.is_none() && stores.keys.is_none() {
        return Trust::System;
    }
    Trust::of(stores).unwrap_or_else(|reason| {
        logging::warn!(
            %reason,
            "the ssl options of sasl.jaas.config are ignored, and the system's CA certificates are used"
        );
        Trust::System
    })
}

/// Refreshes the keys until all receivers are dropped. While fetches fail, the last keys stay in
/// use.
async fn follow(
    client: Client,
    url: Uri,
    refresh: Duration,
    keys: watch::Sender<Fetched>,
    wanted: Arc<Notify>,
) {
    loop {
        let fetched = timeout(FETCH_TIME_MAX, fetch(&client, &url)).await;
        let next = match fetched.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(fetched) => {
                keys.send_replace(Fetched {
                    keys: fetched,
                    has_failed: false,
                });
                refresh
            }
            Err(error) => {
                logging::error!(%url, %error, "the keys for tokens cannot be fetched");
                keys.send_modify(|fetched| fetched.has_failed = true);
                refresh.min(FETCH_RETRY)
            }
        };
        sleep(FETCH_PAUSE).await;
        tokio::select! {
            () = keys.closed() => return,
            () = wanted.notified() => {}
            () = sleep(next.saturating_sub(FETCH_PAUSE)) => {}
        }
    }
}

async fn fetch(
    client: &Client,
    url: &Uri,
) -> Result<KeySet, Box<dyn std::error::Error + Send + Sync>> {
    let response = client.send(Request::get(url).body(Bytes::new())?).await?;
    if !response.status().is_success() {
        return Err(format!("the server has answered {}", response.status()).into());
    }
    Ok(KeySet::parse(&response.body(KEYS_BYTES_MAX).await?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trust_store_that_cannot_be_read_leaves_the_systems_in_use() {
        let missing =
            |name: &str| (name == "ssl.truststore.location").then(|| "/no.jks".to_owned());
        assert!(matches!(
            trust(&Stores::from_settings(missing)),
            Trust::System
        ));
    }
}
