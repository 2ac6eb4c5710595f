//! The settings of TLS, SASL and ACLs, in typed form.
//!
//! As in Kafka, the prefix `listener.name.NAME.` scopes a setting to one listener, and
//! `listener.name.NAME.MECHANISM.` to one of its mechanisms. The HTTP port has the name `HTTP`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use streamgauge_security::sasl::Mechanism;
use streamgauge_security::subject::MappingRules;
use streamgauge_security::token::Expected;
use streamgauge_security::{Authorizer, Principal, Secret, jaas};

use super::broker::{Listener, Reader};
use super::definition::ConfigValue;
use super::settings::{StaticSettings, scope_of};

pub const HTTP: &str = "HTTP";
/// The listener name of the `http.listeners` that use TLS.
pub const HTTPS: &str = "HTTPS";
const KEYS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";

#[derive(Clone, Debug)]
pub struct SecurityConfig {
    /// The security of each of `listeners`, in the same order.
    pub listeners: Vec<ListenerSecurity>,
    pub http: ListenerSecurity,
    pub http_login_required: bool,
    pub http_viewers: Vec<Principal>,
    /// `None` if ACLs are not enforced.
    pub authorizer: Option<Authorizer>,
    pub peer_certs_dir: Option<PathBuf>,
    pub audit_enable: bool,
    pub connection_failed_authentication_delay_ms: u64,
    pub sasl_server_max_receive_size: usize,
    pub max_connection_creation_rate: u32,
    pub quota_window_seconds: f64,
    pub controller_quota_window_seconds: f64,
}

/// A listener's TLS and authentication settings.
#[derive(Clone, Debug)]
pub struct ListenerSecurity {
    pub name: String,
    pub tls: Option<TlsConfig>,
    /// The enabled SASL mechanisms. Empty on a listener without SASL.
    pub mechanisms: BTreeMap<Mechanism, MechanismConfig>,
    pub tokens: Option<TokenConfig>,
}

#[derive(Clone, Debug)]
pub struct MechanismConfig {
    /// The users of `sasl.jaas.config`, with their passwords.
    pub users: Vec<(String, Secret)>,
    /// Whether the users stored in the cluster's metadata can log in as well.
    pub takes_stored_users: bool,
    pub connections_max_reauth_ms: Option<i64>,
}

#[derive(Clone, Debug)]
pub struct TokenConfig {
    pub keys_url: String,
    pub keys_refresh_ms: u64,
    pub expected: Expected,
    /// For TLS with the server of `keys_url`: the `ssl.*` options of the login module.
    pub stores: Stores,
    pub proxy_url: Option<Secret>,
}

#[derive(Clone, Debug)]
pub struct TlsConfig {
    pub stores: Stores,
    pub client_auth: ClientAuth,
    pub versions: Vec<String>,
    /// The allowed cipher suites. Empty allows all safe ones.
    pub cipher_suites: Vec<String>,
    pub mapping_rules: MappingRules,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    None,
    Requested,
    Required,
}

/// A key store and a trust store, of a broker or of a client.
#[derive(Clone, Debug, Default)]
pub struct Stores {
    pub keys: Option<Store>,
    pub keys_password: Secret,
    /// The password of an encrypted key in PEM.
    pub key_password: Secret,
    pub trusted: Option<Store>,
    pub trusted_password: Secret,
}

#[derive(Clone, Debug)]
pub enum Store {
    File(PathBuf),
    /// PEM text given directly in the settings.
    Text(Secret),
}

impl Stores {
    pub fn from_settings(get: impl Fn(&str) -> Option<String>) -> Self {
        let secret = |name| Secret::new(get(name).unwrap_or_default());
        let file = |name| get(name).map(|path| Store::File(path.into()));
        let text = |pem| Store::Text(Secret::new(pem));
        let chain = get("ssl.keystore.certificate.chain").unwrap_or_default();
        Self {
            keys: file("ssl.keystore.location")
                .or(get("ssl.keystore.key").map(|key| text(key + "\n" + &chain))),
            keys_password: secret("ssl.keystore.password"),
            key_password: secret("ssl.key.password"),
            trusted: file("ssl.truststore.location")
                .or(get("ssl.truststore.certificates").map(text)),
            trusted_password: secret("ssl.truststore.password"),
        }
    }

    pub fn files(&self) -> Vec<PathBuf> {
        let files = self
            .keys
            .iter()
            .chain(&self.trusted)
            .filter_map(|store| match store {
                Store::File(path) => Some(path.clone()),
                Store::Text(_) => None,
            });
        files.collect()
    }
}

impl ListenerSecurity {
    /// Whether a client can connect without authenticating.
    pub fn admits_strangers(&self) -> bool {
        let needs_certificate = |tls: &TlsConfig| tls.client_auth == ClientAuth::Required;
        self.mechanisms.is_empty() && !self.tls.as_ref().is_some_and(needs_certificate)
    }
}

/// Whether other machines may reach this host of a listener.
pub(super) fn is_public(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host != "localhost" && !address.is_ok_and(|address| address.is_loopback())
}

/// A view of the settings that applies the overrides of one listener, or one of its mechanisms.
struct Scoped<'a> {
    settings: &'a StaticSettings,
    /// The scopes to search, narrowest first.
    scopes: Vec<String>,
}

impl<'a> Scoped<'a> {
    fn new(settings: &'a StaticSettings, listener: &str, mechanism: Option<Mechanism>) -> Self {
        let narrow =
            mechanism.map(|mechanism| scope_of(&format!("{listener}.{}", mechanism.name())));
        Self {
            settings,
            scopes: narrow.into_iter().chain([scope_of(listener)]).collect(),
        }
    }

    fn own(&self, name: &str) -> Option<ConfigValue> {
        self.scopes
            .iter()
            .find_map(|scope| self.settings.scoped_value(scope, name))
    }

    fn value(&self, name: &str) -> Option<ConfigValue> {
        self.own(name).or_else(|| self.settings.value(name))
    }

    fn text(&self, name: &str) -> Option<String> {
        self.value(name).map(|value| value.to_string())
    }

    fn integer(&self, name: &str) -> i64 {
        self.value(name)
            .and_then(|value| value.as_integer())
            .unwrap_or_default()
    }

    fn list(&self, name: &str) -> Vec<String> {
        match self.value(name) {
            Some(ConfigValue::List(list)) => list,
            _ => Vec::new(),
        }
    }
}

impl Reader<'_> {
    pub(super) fn security(
        &mut self,
        listeners: &[Listener],
        protocols: &BTreeMap<String, String>,
        http_listeners: &[Listener],
    ) -> SecurityConfig {
        self.check_scopes(listeners);
        let secured = listeners.iter().map(|Listener { name, .. }| {
            self.listener_security(name, protocols.get(name).map_or("", String::as_str))
        });
        let listeners: Vec<ListenerSecurity> = secured.collect();
        let login_required = self
            .settings
            .value("http.login.required")
            .and_then(|set| set.as_bool());
        let authorizer = Authorizer {
            super_users: self.principals("super.users"),
            allows_without_acl: self.bool("allow.everyone.if.no.acl.found"),
        };
        let enforces = self
            .text("authorizer.class.name")
            .is_some_and(|name| !name.is_empty());
        // A public HTTP port needs a login by default if any Kafka listener does, since an open
        // listener beside secured ones is likely on a private network.
        let is_open = match http_listeners
            .iter()
            .any(|listener| is_public(&listener.host))
        {
            true => listeners.iter().all(ListenerSecurity::admits_strangers),
            false => listeners.iter().any(ListenerSecurity::admits_strangers),
        };
        SecurityConfig {
            http: self.http_security(http_listeners, &listeners),
            http_login_required: login_required.unwrap_or(!is_open),
            http_viewers: self.principals("http.viewers"),
            listeners,
            authorizer: enforces.then_some(authorizer),
            peer_certs_dir: self.text("streamgauge.peer.certs.dir").map(PathBuf::from),
            audit_enable: self.bool("streamgauge.audit.enable"),
            connection_failed_authentication_delay_ms: self
                .number("connection.failed.authentication.delay.ms"),
            sasl_server_max_receive_size: self.number("sasl.server.max.receive.size"),
            max_connection_creation_rate: self.number("max.connection.creation.rate"),
            // Subtract one sample, because Kafka does not count the one in progress.
            quota_window_seconds: (self.integer("quota.window.num") - 1).max(1) as f64
                * self.integer("quota.window.size.seconds") as f64,
            controller_quota_window_seconds: self.integer("controller.quota.window.num") as f64
                * self.integer("controller.quota.window.size.seconds") as f64,
        }
    }

    fn listener_security(&mut self, name: &str, protocol: &str) -> ListenerSecurity {
        let has_sasl = protocol.starts_with("SASL");
        let enabled = Scoped::new(self.settings, name, None).list("sasl.enabled.mechanisms");
        let enabled = enabled
            .iter()
            .filter(|_| has_sasl)
            .filter_map(|name| Mechanism::named(name));
        let mechanisms: BTreeMap<_, _> = enabled
            .map(|one| (one, self.mechanism(name, one)))
            .collect();
        if has_sasl && mechanisms.is_empty() {
            self.conflict(
                Some("listeners"),
                format!("listener {name} needs sasl.enabled.mechanisms other than GSSAPI"),
            );
        }
        let takes_tokens = mechanisms.contains_key(&Mechanism::OauthBearer);
        let tokens = self.tokens(name).filter(|_| takes_tokens);
        if takes_tokens && tokens.is_none() {
            let reason =
                format!("OAUTHBEARER on listener {name} needs {KEYS_URL}: tokens must be signed");
            self.conflict(Some("sasl.enabled.mechanisms"), reason);
        }
        ListenerSecurity {
            name: name.to_owned(),
            tls: protocol.ends_with("SSL").then(|| self.tls(name, has_sasl)),
            mechanisms,
            tokens,
        }
    }

    /// The security of the HTTP port. It accepts the passwords and tokens of the other listeners,
    /// unless it has its own.
    fn http_security(
        &mut self,
        http: &[Listener],
        others: &[ListenerSecurity],
    ) -> ListenerSecurity {
        let mut plain = self.mechanism(HTTP, Mechanism::Plain);
        if Scoped::new(self.settings, HTTP, Some(Mechanism::Plain))
            .own("sasl.jaas.config")
            .is_none()
        {
            let known = others
                .iter()
                .flat_map(|listener| listener.mechanisms.values());
            plain
                .users
                .extend(known.flat_map(|mechanism| mechanism.users.clone()));
            plain.takes_stored_users = true;
        }
        let has_tls = http.iter().any(|listener| listener.name == HTTPS);
        // Unless HTTP has its own key URL, copy another listener's token settings, which may be
        // stricter than the common ones.
        let has_own = Scoped::new(self.settings, HTTP, Some(Mechanism::OauthBearer))
            .own(KEYS_URL)
            .is_some();
        let of_others = others.iter().find_map(|listener| listener.tokens.clone());
        ListenerSecurity {
            name: HTTP.to_owned(),
            tls: has_tls.then(|| self.tls(HTTP, true)),
            mechanisms: BTreeMap::from([(Mechanism::Plain, plain)]),
            tokens: if has_own {
                self.tokens(HTTP)
            } else {
                of_others
            },
        }
    }

    fn tls(&mut self, listener: &str, has_login: bool) -> TlsConfig {
        let scoped = Scoped::new(self.settings, listener, None);
        let stores = Stores::from_settings(|name| scoped.text(name));
        if stores.keys.is_none() {
            self.conflict(
                Some("listeners"),
                format!("listener {listener} needs ssl.keystore.location"),
            );
        }
        // On a listener with logins, only its own `ssl.client.auth` can require a certificate
        // (KIP-684).
        let client_auth = match has_login {
            true => scoped.own("ssl.client.auth"),
            false => scoped.value("ssl.client.auth"),
        };
        let rules = "ssl.principal.mapping.rules";
        let mapping_rules = MappingRules::parse(&scoped.text(rules).unwrap_or_default())
            .map_err(|reason| self.conflict(Some(rules), format!("{rules}: {reason}")));
        TlsConfig {
            stores,
            client_auth: match client_auth.map(|value| value.to_string()).as_deref() {
                Some("required") => ClientAuth::Required,
                Some("requested") => ClientAuth::Requested,
                _ => ClientAuth::None,
            },
            versions: scoped.list("ssl.enabled.protocols"),
            cipher_suites: scoped.list("ssl.cipher.suites"),
            mapping_rules: mapping_rules.unwrap_or_default(),
        }
    }

    fn mechanism(&mut self, listener: &str, mechanism: Mechanism) -> MechanismConfig {
        let scoped = Scoped::new(self.settings, listener, Some(mechanism));
        let name = "sasl.jaas.config";
        let options = scoped.text(name).and_then(|text| {
            let wrong = |error| {
                self.conflict(
                    Some(name),
                    format!("{name} of listener {listener}: {error}"),
                )
            };
            jaas::options(&text).map_err(wrong).ok()
        });
        let users = options
            .into_iter()
            .flatten()
            .filter_map(|(option, password)| {
                Some((option.strip_prefix("user_")?.to_owned(), password))
            });
        let users: Vec<_> = users.collect();
        MechanismConfig {
            // As in Kafka, if PLAIN has a list of users, no other user can log in with it.
            takes_stored_users: mechanism != Mechanism::Plain || users.is_empty(),
            users,
            connections_max_reauth_ms: Some(scoped.integer("connections.max.reauth.ms"))
                .filter(|ms| *ms > 0),
        }
    }

    fn tokens(&self, listener: &str) -> Option<TokenConfig> {
        let scoped = Scoped::new(self.settings, listener, Some(Mechanism::OauthBearer));
        // Ignore parse errors here, since `mechanism` reports them.
        let options = scoped.text("sasl.jaas.config");
        let options = options.and_then(|text| jaas::options(&text).ok());
        let option = |name: &str| Some(options.as_ref()?.get(name)?.expose().to_owned());
        Some(TokenConfig {
            stores: Stores::from_settings(option),
            proxy_url: scoped.text("streamgauge.jwks.proxy.url").map(Secret::new),
            keys_url: scoped.text(KEYS_URL)?,
            keys_refresh_ms: scoped
                .integer("sasl.oauthbearer.jwks.endpoint.refresh.ms")
                .unsigned_abs(),
            expected: Expected {
                issuer: scoped.text("sasl.oauthbearer.expected.issuer"),
                audiences: scoped.list("sasl.oauthbearer.expected.audience"),
                subject_claim: scoped.text("sasl.oauthbearer.sub.claim.name")?,
                clock_skew_ms: scoped.integer("sasl.oauthbearer.clock.skew.seconds") * 1000,
            },
        })
    }

    /// Parses a list of principals. Semicolons separate them, since certificate subjects have
    /// commas.
    fn principals(&mut self, name: &str) -> Vec<Principal> {
        let text = self.text(name).unwrap_or_default();
        let mut principals = Vec::new();
        for part in text
            .split(';')
            .map(str::trim)
            .filter(|part| !part.is_empty())
        {
            match Principal::parse(part).filter(|principal| !principal.name.contains(",User:")) {
                Some(principal) => principals.push(principal),
                None => self.conflict(
                    Some(name),
                    format!("{name} holds {part:?}, expected User:NAME;User:NAME"),
                ),
            }
        }
        principals
    }

    /// Rejects scoped settings that no listener would read: a typo could leave a listener
    /// unprotected.
    fn check_scopes(&mut self, listeners: &[Listener]) {
        let settings = self.settings;
        for (scope, name) in settings.scoped_names() {
            let is_of_listener = name.starts_with("ssl.") || name == "sasl.enabled.mechanisms";
            let mut names = listeners
                .iter()
                .map(|listener| listener.name.as_str())
                .chain([HTTP]);
            let is_read = names.any(|listener| {
                Mechanism::EACH.into_iter().any(|mechanism| {
                    let mechanism = (!is_of_listener).then_some(mechanism);
                    Scoped::new(settings, listener, mechanism)
                        .scopes
                        .contains(scope)
                })
            });
            if !is_read {
                self.conflict(
                    None,
                    format!("{name} is set for the listener {scope}, which is not in listeners"),
                );
            }
        }
    }
}
