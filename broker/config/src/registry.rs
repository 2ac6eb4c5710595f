//! The settings of an external schema registry. After their prefix they have the names that
//! Confluent's clients use.

use hyper::Uri;
use streamgauge_security::Secret;

use super::broker::Reader;
use super::security::{Store, Stores};

const REGISTRY_URL: &str = "streamgauge.schema.registry.url";
const USER_INFO: &str = "streamgauge.schema.registry.basic.auth.user.info";
const TOKEN: &str = "streamgauge.schema.registry.bearer.auth.token";

#[derive(Clone, Debug)]
pub struct RegistryConfig {
    /// The servers of one registry, each without a slash at its end.
    pub urls: Vec<String>,
    /// `user:password`
    pub user_info: Option<Secret>,
    pub token: Option<Secret>,
    pub stores: Stores,
    pub proxy_url: Option<Secret>,
}

impl Reader<'_> {
    /// Reads the settings of the external registry. `None` if jobs use the built-in one.
    pub(super) fn external_registry(&mut self) -> Option<RegistryConfig> {
        let urls = self.list(REGISTRY_URL);
        let user_info = self.text(USER_INFO);
        let token = self.text(TOKEN);
        let file = |name| self.text(name).map(|path| Store::File(path.into()));
        let secret = |name| Secret::new(self.text(name).unwrap_or_default());
        let stores = Stores {
            keys: file("streamgauge.schema.registry.ssl.keystore.location"),
            keys_password: secret("streamgauge.schema.registry.ssl.keystore.password"),
            key_password: secret("streamgauge.schema.registry.ssl.key.password"),
            trusted: file("streamgauge.schema.registry.ssl.truststore.location"),
            trusted_password: secret("streamgauge.schema.registry.ssl.truststore.password"),
        };
        let proxy_url = self.text("streamgauge.schema.registry.proxy.url");
        if urls.iter().any(|url| url.contains('@')) {
            let reason =
                format!("is shown to clients; help: put user and password into {USER_INFO}");
            self.conflict(Some(REGISTRY_URL), reason);
        } else if let Some(url) = urls.iter().find(|url| !is_web_address(url)) {
            self.conflict(
                Some(REGISTRY_URL),
                format!("'{url}' is not a URL such as https://registry:8081"),
            );
        }
        if user_info.as_ref().is_some_and(|text| !text.contains(':')) {
            self.conflict(Some(USER_INFO), "must be user:password");
        }
        if user_info.is_some() && token.is_some() {
            self.conflict(Some(TOKEN), format!("cannot be combined with {USER_INFO}"));
        }
        let has_secrets = user_info.is_some() || token.is_some() || proxy_url.is_some();
        if urls.is_empty() && (has_secrets || !stores.files().is_empty()) {
            self.conflict(
                None,
                format!("the settings of an external registry need {REGISTRY_URL}"),
            );
        }
        (!urls.is_empty()).then(|| RegistryConfig {
            urls: urls
                .iter()
                .map(|url| url.trim_end_matches('/').to_owned())
                .collect(),
            user_info: user_info.map(Secret::new),
            token: token.map(Secret::new),
            stores,
            proxy_url: proxy_url.map(Secret::new),
        })
    }
}

pub(super) fn is_web_address(url: &str) -> bool {
    url.parse::<Uri>().is_ok_and(|url| {
        matches!(url.scheme_str(), Some("http" | "https")) && url.query().is_none()
    })
}
