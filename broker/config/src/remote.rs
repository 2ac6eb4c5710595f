//! The broker's settings of tiered storage.

use std::path::PathBuf;
use std::time::Duration;

use streamgauge_security::Secret;

use super::broker::Reader;
use super::settings::{BrokerLayers, ConfigImage, StaticSettings};

pub const SYSTEM_ENABLE: &str = "remote.log.storage.system.enable";
pub const URL: &str = "streamgauge.remote.url";
pub const RESTORE: &str = "streamgauge.remote.restore";
pub const RESTORE_FORCE: &str = "streamgauge.remote.restore.force";
pub const RESTORE_SAVE_POINT: &str = "streamgauge.remote.restore.save.point.enable";
pub const DRILL_DIR: &str = "streamgauge.remote.drill.dir";
/// The name of both the topic setting that enables backup and its broker-wide default.
pub const BACKUP: &str = "streamgauge.remote.backup";
const ENDPOINT: &str = "streamgauge.remote.endpoint";
pub const CREDENTIALS: &str = "streamgauge.remote.credentials";
pub const CREDENTIALS_FILE: &str = "streamgauge.remote.credentials.file";
const SESSION_TOKEN: &str = "streamgauge.remote.session.token";
const KMS_KEY: &str = "streamgauge.remote.sse.kms.key.id";
const VIRTUAL_HOSTED: &str = "streamgauge.remote.virtual.hosted.enable";
const KEY_ID: &str = "streamgauge.remote.access.key.id";
const SECRET_KEY: &str = "streamgauge.remote.secret.access.key";
const TRUST_STORE: &str = "streamgauge.remote.ssl.truststore.location";

#[derive(Clone, Debug)]
pub struct RemoteConfig {
    pub is_enabled: bool,
    /// The remote store. `None` if none is configured, so that no topic can be tiered.
    pub store: Option<StoreConfig>,
    pub cache_bytes: usize,
    /// `remote.log.manager.task.interval.ms`, capped at the upload interval.
    pub task_interval: Duration,
    pub upload_interval_ms: i64,
    /// Whether a new cluster begins with the contents of the store.
    pub restores: bool,
}

#[derive(Clone, Debug)]
pub enum StoreConfig {
    Folder(PathBuf),
    S3(S3Config),
}

#[derive(Clone, Debug)]
pub struct S3Config {
    pub bucket: String,
    /// The key prefix, without a slash at either end. It may be empty.
    pub prefix: String,
    pub endpoint: Option<String>,
    pub region: String,
    pub credentials: Credentials,
    pub trust_store: Option<PathBuf>,
    /// Whether the signature of an upload covers its content. Otherwise a checksum does.
    pub signs_payload: bool,
    pub kms_key_id: Option<String>,
    pub is_virtual_hosted: bool,
}

#[derive(Clone, Debug)]
pub enum Credentials {
    Keys {
        id: String,
        secret: Secret,
        session_token: Option<Secret>,
    },
    File(PathBuf),
    /// Credentials from the cloud's instance metadata service.
    Instance,
    WebIdentity,
    Container,
}

/// The limit of a broker's uploads in bytes per second, if it has one. It can change at run time.
pub fn copy_rate(image: &dyn ConfigImage, node_id: i32, settings: &StaticSettings) -> Option<u64> {
    let layers = BrokerLayers::new(image, node_id, settings);
    rate(&layers, "remote.log.manager.copy.max.bytes.per.second")
}

/// The limit of a broker's remote reads in bytes per second, if it has one. It can change at run
/// time.
pub fn fetch_rate(image: &dyn ConfigImage, node_id: i32, settings: &StaticSettings) -> Option<u64> {
    let layers = BrokerLayers::new(image, node_id, settings);
    rate(&layers, "remote.log.manager.fetch.max.bytes.per.second")
}

fn rate(layers: &BrokerLayers<'_>, name: &'static str) -> Option<u64> {
    let rate = layers
        .value(name)?
        .as_integer()
        .filter(|rate| *rate < i64::MAX)?;
    Some(rate.unsigned_abs())
}

/// Whether a restore may take over the store of a running cluster.
pub fn is_restore_forced(settings: &StaticSettings) -> bool {
    is_on(settings, RESTORE_FORCE)
}

/// Whether a restore keeps the objects that follow a missing one, which leaves a gap.
pub fn accepts_gaps(settings: &StaticSettings) -> bool {
    is_on(settings, "streamgauge.remote.restore.accept.gaps")
}

pub fn takes_save_point(settings: &StaticSettings) -> bool {
    is_on(settings, RESTORE_SAVE_POINT)
}

pub fn backs_up_all(settings: &StaticSettings) -> bool {
    is_on(settings, BACKUP)
}

fn is_on(settings: &StaticSettings, name: &str) -> bool {
    settings.value(name).and_then(|it| it.as_bool()) == Some(true)
}

/// The directory to which a restore drill writes, instead of the remote store.
pub fn drill_dir(settings: &StaticSettings) -> Option<PathBuf> {
    settings.get(DRILL_DIR).map(|it| PathBuf::from(&it.text))
}

/// The setting at fault, and why.
type Problem = (&'static str, String);

impl Reader<'_> {
    /// Reads the tiered storage settings, which must have passed [`Self::check_remote`].
    pub(super) fn remote(&self) -> RemoteConfig {
        let cache_bytes = self.integer("streamgauge.remote.cache.bytes");
        let upload_interval_ms = self.integer("streamgauge.remote.upload.interval.ms");
        let interval_ms = self.integer("remote.log.manager.task.interval.ms");
        let interval_ms = interval_ms.min(upload_interval_ms).unsigned_abs();
        RemoteConfig {
            is_enabled: self.bool("remote.log.storage.system.enable"),
            store: self.store().ok().flatten(),
            cache_bytes: usize::try_from(cache_bytes).unwrap_or(usize::MAX),
            task_interval: Duration::from_millis(interval_ms),
            upload_interval_ms,
            restores: self.bool(RESTORE) || self.text(DRILL_DIR).is_some(),
        }
    }

    pub(super) fn check_remote(&mut self) {
        if let Err((name, reason)) = self.store() {
            self.conflict(Some(name), format!("{name} {reason}"));
        }
    }

    fn store(&self) -> Result<Option<StoreConfig>, Problem> {
        let url = self.text(URL);
        if url.is_some() && !self.bool(SYSTEM_ENABLE) {
            return Err((URL, format!("needs {SYSTEM_ENABLE}=true")));
        }
        if let Some(name) = [RESTORE, BACKUP]
            .into_iter()
            .find(|it| url.is_none() && self.bool(it))
        {
            return Err((name, format!("needs {URL}")));
        }
        if url.is_none() && self.text(DRILL_DIR).is_some() {
            return Err((DRILL_DIR, format!("needs {URL}")));
        }
        if let Some(place) = url.as_ref().and_then(|url| url.strip_prefix("s3://")) {
            return self.s3(place).map(|s3| Some(StoreConfig::S3(s3)));
        }
        let login = [
            CREDENTIALS,
            CREDENTIALS_FILE,
            KEY_ID,
            SECRET_KEY,
            SESSION_TOKEN,
        ];
        let mut of_s3 = [ENDPOINT, TRUST_STORE, KMS_KEY].into_iter().chain(login);
        if let Some(name) = of_s3.find(|name| self.settings.get(name).is_some()) {
            return Err((name, format!("needs a {URL} that begins with s3://")));
        }
        match url.as_ref().map(|url| url.strip_prefix("file://")) {
            None => Ok(None),
            Some(Some(path)) if path.starts_with('/') => Ok(Some(StoreConfig::Folder(path.into()))),
            Some(_) => Err((URL, "must be s3://BUCKET/PREFIX or file:///FOLDER".into())),
        }
    }

    fn s3(&self, place: &str) -> Result<S3Config, Problem> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let prefix = prefix.trim_matches('/');
        let mut folders = prefix.split('/').filter(|_| !prefix.is_empty());
        if !is_plain(bucket) || !folders.all(is_plain) {
            let reason = "must be s3://BUCKET/PREFIX, with names of letters, digits and . _ -";
            return Err((URL, reason.into()));
        }
        let endpoint = self.text(ENDPOINT);
        if endpoint.as_deref().is_some_and(|url| !is_server(url)) {
            let reason = "must be a URL such as https://s3.example:9000, without a user";
            return Err((ENDPOINT, reason.into()));
        }
        let region = self.text("streamgauge.remote.region").unwrap_or_default();
        if !is_plain(&region) {
            let reason = "must be a name such as us-east-1";
            return Err(("streamgauge.remote.region", reason.into()));
        }
        Ok(S3Config {
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
            endpoint: endpoint.map(|url| url.trim_end_matches('/').to_owned()),
            region,
            credentials: self.credentials()?,
            trust_store: self.text(TRUST_STORE).map(PathBuf::from),
            signs_payload: self.bool("streamgauge.remote.payload.signing.enable"),
            kms_key_id: self.text(KMS_KEY),
            is_virtual_hosted: self.bool(VIRTUAL_HOSTED),
        })
    }

    fn credentials(&self) -> Result<Credentials, Problem> {
        let given = |name| self.text(name).filter(|it| !it.is_empty());
        // Allow only visible ASCII, since these values are sent in HTTP headers.
        for name in [KEY_ID, SESSION_TOKEN, KMS_KEY] {
            if given(name).is_some_and(|it| !it.bytes().all(|byte| byte.is_ascii_graphic())) {
                return Err((name, "must have only visible ASCII characters".into()));
            }
        }
        let has_keys = [KEY_ID, SECRET_KEY, SESSION_TOKEN]
            .map(given)
            .iter()
            .any(Option::is_some);
        let has_file = given(CREDENTIALS_FILE).is_some();
        match (
            given(CREDENTIALS).filter(|it| it != "keys"),
            given(KEY_ID).zip(given(SECRET_KEY)),
        ) {
            (Some(kind), _) if has_keys || has_file => {
                Err((CREDENTIALS, format!("is {kind}, so no key may be set")))
            }
            _ if has_file && has_keys => Err((CREDENTIALS_FILE, "is set, so no key may be".into())),
            (_, Some((id, secret))) => Ok(Credentials::Keys {
                id,
                secret: Secret::new(secret),
                session_token: given(SESSION_TOKEN).map(Secret::new),
            }),
            (None, None) if !has_file => Err((
                URL,
                format!(
                    "needs {KEY_ID} and {SECRET_KEY}, or {CREDENTIALS_FILE}, or \
                     {CREDENTIALS}=instance, web-identity or container"
                ),
            )),
            (kind, None) => Ok(match (kind.as_deref(), self.text(CREDENTIALS_FILE)) {
                (Some("web-identity"), _) => Credentials::WebIdentity,
                (Some("container"), _) => Credentials::Container,
                (_, Some(file)) => Credentials::File(file.into()),
                (_, None) => Credentials::Instance,
            }),
        }
    }
}

fn is_plain(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    !matches!(name, "" | "." | "..") && name.bytes().all(is_allowed)
}

fn is_server(url: &str) -> bool {
    !url.contains('@') && super::registry::is_web_address(url)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConfigLoader;

    fn store(url: &str, more: &str) -> Result<Option<StoreConfig>, String> {
        let mut loader = ConfigLoader::new();
        loader.yaml(
            "s.yaml",
            &format!("{SYSTEM_ENABLE}: true\n{URL}: {url}\n{more}"),
        );
        let config = loader.finish("here").map_err(|error| error.to_string())?;
        Ok(config.remote().store)
    }

    #[test]
    fn s3_without_keys_is_refused_unless_the_instance_is_named() {
        for more in [String::new(), format!("{KEY_ID}: a")] {
            let refusal = store("s3://b", &more).unwrap_err();
            assert!(refusal.contains("credentials=instance"), "{refusal}");
        }
        let keys = format!("{KEY_ID}: a\n{SECRET_KEY}: b");
        let Ok(Some(StoreConfig::S3(s3))) = store("s3://b/c/d/", &keys) else {
            panic!("keys suffice");
        };
        assert_eq!((&*s3.bucket, &*s3.prefix), ("b", "c/d"));
        assert!(matches!(s3.credentials, Credentials::Keys { .. }));
        assert!(store("s3://b", &format!("{CREDENTIALS}: instance\n{keys}")).is_err());
    }

    #[test]
    fn a_restore_needs_a_store() {
        let mut loader = ConfigLoader::new();
        loader.yaml("s.yaml", &format!("{RESTORE}: true"));
        let refusal = loader.finish("here").unwrap_err().to_string();
        assert!(refusal.contains(&format!("needs {URL}")), "{refusal}");
        assert!(store("file:///a", &format!("{RESTORE}: true")).is_ok());
    }

    #[test]
    fn a_url_names_a_bucket_or_an_absolute_folder() {
        let keys = format!("{KEY_ID}: a\n{SECRET_KEY}: b");
        for url in ["s3://", "s3://b/../c", "s3://u:p@b", "file:///with/keys"] {
            assert!(store(url, &keys).is_err(), "{url}");
        }
        for url in ["file://relative", "/plain", "gs://b"] {
            assert!(store(url, "").is_err(), "{url}");
        }
        assert!(matches!(
            store("file:///a", ""),
            Ok(Some(StoreConfig::Folder(_)))
        ));
    }
}
