//! Keeps the public keys of a token issuer up to date, from a file or a web server.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::Uri;
use streamgauge_config::security::TokenConfig;
use streamgauge_process::clock;
use streamgauge_process::logging;
use streamgauge_security::token::{Expected, KeySet, TokenError, Verified};
use streamgauge_transport::tls::{Renewing, Trust, web};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// A token with an unknown key has the keys fetched again, but not more often than this.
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
        keys: watch::Receiver<KeySet>,
        wanted: Arc<Notify>,
    },
}

impl TokenKeys {
    /// A file must be readable now. A web server that is down does not keep the broker from
    /// starting.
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
                let ((fetched, keys), wanted) = (watch::channel(KeySet::default()), Arc::default());
                let refresh = Duration::from_millis(config.keys_refresh_ms);
                drop(tokio::spawn(follow(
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
        let verified = verify(&keys.borrow_and_update());
        if verified != Err(TokenError::UnknownKey) {
            return verified;
        }
        // The issuer may have a new key. The fetch has a time limit.
        wanted.notify_one();
        drop(keys.changed().await);
        verify(&keys.borrow())
    }
}

/// Fetches the keys until nobody needs them. While that fails, the last ones stay in use.
async fn follow(url: Uri, refresh: Duration, keys: watch::Sender<KeySet>, wanted: Arc<Notify>) {
    loop {
        let fetched = timeout(FETCH_TIME_MAX, fetch(&url)).await;
        let next = match fetched.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(fetched) => {
                keys.send_replace(fetched);
                refresh
            }
            Err(error) => {
                logging::error!(%url, %error, "the keys for tokens cannot be fetched");
                keys.send_modify(|_| ());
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

async fn fetch(url: &Uri) -> Result<KeySet, Box<dyn std::error::Error + Send + Sync>> {
    let (mut sender, request) = web::open(url, &Trust::System).await?;
    let response = sender.send_request(request.body(Full::default())?).await?;
    if !response.status().is_success() {
        return Err(format!("the server has answered {}", response.status()).into());
    }
    let body = Limited::new(response.into_body(), KEYS_BYTES_MAX)
        .collect()
        .await?;
    Ok(KeySet::parse(&body.to_bytes())?)
}
