//! Parses URLs, secrets, `http_config` and `tls_config`. Error messages never include secrets.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::header::HeaderValue;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use streamgauge_config::security::{Store, Stores};
use streamgauge_security::Secret;
use streamgauge_transport::tls::Trust;
use streamgauge_transport::tls::http::Proxy;

use super::{Reader, Scope, keys};
use crate::receivers::Endpoint;
use crate::receivers::file::address;
use crate::receivers::settings::ConfigError;

/// Characters to percent-encode in a URL. Go accepts them unencoded and encodes them itself.
const UNSAFE: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'<')
    .add(b'>')
    .add(b'"')
    .add(b'`')
    .add(b'^');

impl<'f> Reader<'f> {
    /// Returns the setting `name`, or the contents of the file in `name_file`. An unreadable file
    /// is recorded as the integration's fault, and gives an empty string.
    pub(super) fn secret(
        &mut self,
        scope: Scope<'f>,
        name: &str,
    ) -> Result<Option<String>, ConfigError> {
        let in_file = format!("{name}_file");
        let given = match (scope.own(name), scope.own(&in_file)) {
            (None, None) => (scope.get(name), scope.get(&in_file)),
            own => own,
        };
        match given {
            (Some(_), Some(node)) => Err(ConfigError::at(
                node,
                format!("has both {name} and {in_file}"),
            )),
            (None, Some(node)) => {
                let text = self.files.read(&node.place.text);
                let text = text.inspect_err(|it| self.fault(node, &format!("{in_file}: {it}")));
                Ok(Some(text.unwrap_or_default().trim().to_owned()))
            }
            (_, None) => scope.text(name),
        }
    }

    /// Builds an endpoint from the URL in the setting `name` and the applicable `http_config`.
    pub(super) fn endpoint(
        &mut self,
        scope: Scope<'f>,
        name: &str,
        default: Option<&str>,
    ) -> Result<Endpoint, ConfigError> {
        let text = self.secret(scope, name)?.or(default.map(str::to_owned));
        let text = text.ok_or_else(|| scope.missing(&format!("{name} or {name}_file")))?;
        let (url, login) = without_login(text.trim());
        let url = match url.contains("{{") {
            true => Err("a template in a URL is not supported".to_owned()),
            false => address(&utf8_percent_encode(&url, UNSAFE).to_string()),
        };
        if let Err(reason) = &url {
            let reason = format!("{name}: {reason}");
            match scope.get(name).filter(|node| node.place.text == text) {
                // Do not reject `<secret>`: Alertmanager prints secrets that way, and can load its
                // own output.
                Some(node) if !text.starts_with("http") && text != "<secret>" => {
                    return Err(ConfigError::at(node, reason));
                }
                _ if self.integration.fault.is_some() => {}
                node => self.fault(node.unwrap_or(scope.node), &reason),
            }
        }
        let mut endpoint = Endpoint {
            url: url.unwrap_or_default(),
            authorization: login.and_then(|login| self.header(scope, basic(&login))),
            trust: Trust::System,
            proxy: Proxy::None,
        };
        let Some(node) = scope.own("http_config").or(self.global.get("http_config")) else {
            return Ok(endpoint);
        };
        let http = self.scope(node, &keys::HTTP);
        if let Some(text) = self.authorization(http)? {
            endpoint.authorization = self.header(http, text);
        }
        endpoint.trust = self.trust(http)?;
        endpoint.proxy = match http.text("proxy_url")?.map(Secret::new) {
            None if http.flag("proxy_from_environment", false)? => Proxy::Environment,
            url => Proxy::at(url.as_ref())
                .map_err(|reason| ConfigError::at(http.get("proxy_url").unwrap_or(node), reason))?,
        };
        self.fixed(http, "follow_redirects", true, "307 and 308 are followed")?;
        Ok(endpoint)
    }

    /// Warns if a flag does not have the only value that is supported.
    fn fixed(
        &mut self,
        scope: Scope<'f>,
        name: &str,
        only: bool,
        so: &str,
    ) -> Result<(), ConfigError> {
        if let Some(node) = scope.get(name)
            && scope.flag(name, only)? != only
        {
            let reason = format!("{name}: {} is not supported; {so}", !only);
            self.notes.warn(ConfigError::at(node, reason));
        }
        Ok(())
    }

    fn authorization(&mut self, http: Scope<'f>) -> Result<Option<String>, ConfigError> {
        let token = self.secret(http, "bearer_token")?;
        match (http.get("basic_auth"), http.get("authorization"), token) {
            (None, None, token) => Ok(token.map(|token| format!("Bearer {token}"))),
            (Some(node), None, None) => {
                let login = self.scope(node, &keys::BASIC_AUTH);
                let parts = [
                    self.secret(login, "username")?,
                    self.secret(login, "password")?,
                ];
                Ok(Some(basic(
                    parts.map(Option::unwrap_or_default).join(":").as_bytes(),
                )))
            }
            (None, Some(node), None) => {
                let header = self.scope(node, &keys::AUTHORIZATION);
                let scheme = header.text("type")?.unwrap_or("Bearer".to_owned());
                Ok(self
                    .secret(header, "credentials")?
                    .map(|it| format!("{scheme} {it}")))
            }
            _ => Err(http.missing("at most one of basic_auth, authorization and bearer_token")),
        }
    }

    pub(super) fn header(&mut self, scope: Scope<'f>, text: String) -> Option<HeaderValue> {
        let wrong = |_| self.fault(scope.node, "the credentials must be one line of text");
        let mut header = HeaderValue::try_from(text).map_err(wrong).ok()?;
        header.set_sensitive(true);
        Some(header)
    }

    /// Builds the TLS configuration from the `tls_config` in `scope`.
    pub(super) fn trust(&mut self, scope: Scope<'f>) -> Result<Trust, ConfigError> {
        let Some(node) = scope.get("tls_config") else {
            return Ok(Trust::System);
        };
        let tls = self.scope(node, &keys::TLS);
        let remedy = "the server is verified, so name its certificate in ca_file";
        self.fixed(tls, "insecure_skip_verify", false, remedy)?;
        let store = |pem: String| Store::Text(Secret::new(pem));
        let stores = Stores {
            trusted: self.secret(tls, "ca")?.map(store),
            keys: match (self.secret(tls, "key")?, self.secret(tls, "cert")?) {
                (Some(key), Some(chain)) => Some(store(format!("{key}\n{chain}"))),
                (None, None) => None,
                _ => return Err(tls.missing("both cert_file and key_file, or neither")),
            },
            ..Stores::default()
        };
        if stores.trusted.is_none() && stores.keys.is_none() || self.integration.fault.is_some() {
            return Ok(Trust::System);
        }
        Trust::of(&stores).map_err(|reason| ConfigError::at(node, reason).within("tls_config"))
    }
}

fn basic(login: &[u8]) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(login))
}

/// Splits a URL into the URL without credentials and its decoded `user:password`, if any.
fn without_login(url: &str) -> (String, Option<Vec<u8>>) {
    let split = url.split_once("://").and_then(|(scheme, rest)| {
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (login, host) = authority.rsplit_once('@')?;
        let colon = (!login.contains(':')).then_some(b':');
        let login = percent_decode_str(login).chain(colon).collect();
        Some((format!("{scheme}://{host}{path}"), Some(login)))
    });
    split.unwrap_or_else(|| (url.to_owned(), None))
}
