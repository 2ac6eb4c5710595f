//! The HTTP client for servers that the operator configures: alert receivers, token issuers and
//! schema registries. Requests are rare, so each uses a new connection.

use std::error::Error as _;

use bytes::Bytes;
use hyper::header::{AUTHORIZATION, CONNECTION, HeaderMap, HeaderValue, LOCATION};
use hyper::{Method, Request, StatusCode};
use reqwest::Url;
use reqwest::redirect::Policy;
use streamgauge_security::Secret;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::web::CONNECT_TIME_MAX;
use super::{Trust, provider, remedy};

const REDIRECTS_MAX: usize = 10;
const POOLED_CONNECTIONS_MAX: usize = 32;

#[derive(Debug, Clone)]
pub struct Client {
    pub trust: Trust,
    pub proxy: Proxy,
}

#[derive(Debug, Clone, Default)]
pub enum Proxy {
    #[default]
    None,
    /// The proxy's URL, which may contain a user and a password.
    Url(Secret),
    /// The proxy configured by `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
    Environment,
}

impl Proxy {
    /// The proxy at `url`, if there is one. The error does not quote the URL.
    pub fn at(url: Option<&Secret>) -> Result<Proxy, String> {
        let Some(url) = url else {
            return Ok(Proxy::None);
        };
        match Url::parse(url.expose()) {
            Ok(parsed) if matches!(parsed.scheme(), "http" | "https") => {
                Ok(Proxy::Url(url.clone()))
            }
            _ => Err("the proxy is not a URL such as http://proxy:3128".to_owned()),
        }
    }
}

/// The error for a request that got no response. `reason` omits the URL's path and query, which can
/// be secrets.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct Error {
    pub reason: String,
    /// Whether the server may have processed the request.
    pub may_have_arrived: bool,
}

pub struct Response(reqwest::Response);

impl Client {
    /// Sends a request and follows redirects. The caller must apply a timeout.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response, Error> {
        let (mut head, body) = request.into_parts();
        let url = Url::parse(&head.uri.to_string());
        let mut url = url.map_err(|error| unsent(format!("the URL is invalid: {error}")))?;
        let close = HeaderValue::from_static("close");
        head.headers.insert(CONNECTION, close);
        for _ in 0..=REDIRECTS_MAX {
            let mut request = reqwest::Request::new(head.method.clone(), url.clone());
            request.headers_mut().clone_from(&head.headers);
            *request.body_mut() = (!body.is_empty()).then(|| body.clone().into());
            let response = self.send_once(request).await?;
            let Some(next) = redirect_target(&response, &head.method) else {
                return Ok(Response(response));
            };
            if url.scheme() == "https" && next.scheme() != "https" {
                return Err(unsent(
                    "a redirect from https to http is not followed".into(),
                ));
            }
            // Drop the credentials for good on a cross-origin redirect. reqwest's own redirect
            // handling would restore the header on the following hop.
            if next.origin() != url.origin() {
                head.headers.remove(AUTHORIZATION);
            }
            url = next;
        }
        Err(unsent(format!(
            "there are more than {REDIRECTS_MAX} redirects"
        )))
    }

    async fn send_once(&self, request: reqwest::Request) -> Result<reqwest::Response, Error> {
        let server = request.url().origin().ascii_serialization();
        let tls = match self.trust.config().await {
            Ok(config) => ClientConfig::clone(&config),
            Err(reason) if request.url().scheme() == "https" => {
                return Err(unsent(format!("no TLS with {server}: {reason}")));
            }
            // Use an empty trust store, so that plain HTTP works on a machine without CA
            // certificates.
            Err(_) => trusting_nobody().map_err(unsent)?,
        };
        let route = match self.proxy {
            Proxy::None => "",
            Proxy::Url(_) => " through the proxy",
            Proxy::Environment => " with the environment's proxy settings",
        };
        let failed = |error: reqwest::Error| Error {
            may_have_arrived: !error.is_connect() && !error.is_builder(),
            reason: format!("{server}{route}: {}", cause(error)),
        };
        let client = self.build(tls, 0).map_err(failed)?;
        client.execute(request).await.map_err(failed)
    }

    /// A client that keeps its connections, for a server that gets many requests. It follows no
    /// redirects.
    pub async fn pooled(&self, needs_tls: bool) -> Result<reqwest::Client, String> {
        let tls = match needs_tls {
            true => ClientConfig::clone(&*self.trust.config().await?),
            false => trusting_nobody()?,
        };
        self.build(tls, POOLED_CONNECTIONS_MAX).map_err(cause)
    }

    fn build(&self, tls: ClientConfig, idle_max: usize) -> reqwest::Result<reqwest::Client> {
        let builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .user_agent(concat!("streamgauge/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_TIME_MAX)
            .pool_max_idle_per_host(idle_max)
            .redirect(Policy::none());
        match &self.proxy {
            Proxy::None => builder.no_proxy().build(),
            Proxy::Url(url) => builder.proxy(reqwest::Proxy::all(url.expose())?).build(),
            Proxy::Environment => builder.build(),
        }
    }
}

impl Response {
    pub fn status(&self) -> StatusCode {
        self.0.status()
    }

    pub fn headers(&self) -> &HeaderMap {
        self.0.headers()
    }

    /// Reads the whole body. Fails if it is longer than `bytes_max`.
    pub async fn body(mut self, bytes_max: usize) -> Result<Vec<u8>, String> {
        let mut body = Vec::new();
        while let Some(chunk) = self.0.chunk().await.map_err(cause)? {
            if body.len() + chunk.len() > bytes_max {
                return Err(format!("the response is longer than {bytes_max} bytes"));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }
}

/// The URL of a redirect that should be followed. 301 to 303 are followed only for GET, since they
/// would turn a POST into a GET without its body, which could appear to succeed.
fn redirect_target(response: &reqwest::Response, method: &Method) -> Option<Url> {
    match response.status().as_u16() {
        307 | 308 => {}
        301..=303 if method == Method::GET => {}
        _ => return None,
    }
    let location = response.headers().get(LOCATION)?.to_str().ok()?;
    response.url().join(location).ok()
}

fn unsent(reason: String) -> Error {
    Error {
        reason,
        may_have_arrived: false,
    }
}

fn trusting_nobody() -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(provider().into())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let builder = builder.with_root_certificates(RootCertStore::empty());
    Ok(builder.with_no_client_auth())
}

/// Describes an error by its innermost cause. The outer errors only name the layers of the client.
pub fn cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    match std::iter::successors(error.source(), |&source| source.source()).last() {
        Some(source) => remedy::explained(&source),
        None => error.to_string(),
    }
}
