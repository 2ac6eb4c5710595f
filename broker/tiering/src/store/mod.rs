//! The object store: S3, a compatible server, or a folder. Errors are messages for the operator.

mod credentials;
pub mod gated;
mod http;
pub mod overlay;
pub mod paced;
mod s3;

#[cfg(test)]
mod s3_tests;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStore, ObjectStoreExt};
use streamgauge_config::BrokerConfig;
use streamgauge_config::remote::{StoreConfig, URL, drill_dir};
use tokio::sync::OnceCell;

/// The timeout for each part of a download, a listing or a deletion.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(120);
/// The minimum rate of an upload to S3, in bytes per second. A slower or stalled upload fails.
const UPLOAD_RATE_MIN: u64 = 4 << 10;
const REDIRECTED: &str = "the store redirects to another address; check streamgauge.remote.region \
                          and streamgauge.remote.endpoint";
const NO_BUCKET: &str = "NoSuchBucket";

pub type Reply<'a, T> = BoxFuture<'a, Result<T, String>>;

/// An object store. Every request ends in bounded time, and a failed one may still take effect.
pub trait Store: Send + Sync {
    /// The object is durable when this succeeds.
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Reply<'a, ()>;

    /// Like [`Self::put`], without joining the parts first where the store allows that.
    fn put_parts<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> Reply<'a, ()> {
        self.put(name, parts.concat().into())
    }

    fn get<'a>(&'a self, name: &'a str, bytes: Range<u64>) -> Reply<'a, Bytes>;

    /// Reads adjacent ranges, in one request where that is cheaper. Each range gets its own buffer,
    /// so that the cache can free it separately.
    fn get_run<'a>(&'a self, name: &'a str, ranges: &'a [Range<u64>]) -> Reply<'a, Vec<Bytes>> {
        Box::pin(get_each(self, name, ranges))
    }

    /// The names of all objects below a folder.
    fn list<'a>(&'a self, folder: &'a str) -> Reply<'a, Vec<String>>;

    fn top_folders(&self) -> Reply<'_, Vec<String>>;

    /// Deletes objects. It is not an error if one does not exist.
    fn delete(&self, names: Vec<String>) -> Reply<'_, ()>;
}

/// Opens a cluster's folder in the configured store. In a drill, writes go to the drill's
/// directory.
pub fn open(config: &BrokerConfig, cluster_id: &str) -> Arc<dyn Store> {
    let store = ConfiguredStore::of(config, cluster_id);
    match drill_store(config, cluster_id) {
        Some(upper) => Arc::new(overlay::Overlay {
            lower: store,
            upper,
        }),
        None => Arc::new(store),
    }
}

/// The store that receives a drill's writes, or `None` if no drill is configured.
pub fn drill_store(config: &BrokerConfig, cluster_id: &str) -> Option<ConfiguredStore> {
    let folder = StoreConfig::Folder(drill_dir(&config.settings)?);
    Some(ConfiguredStore::new(Some(folder), cluster_id))
}

/// A cluster's folder in the configured store, or the whole store if the cluster id is empty. It is
/// opened by the first request, so a broker can start while the store is down.
pub struct ConfiguredStore {
    config: Option<StoreConfig>,
    cluster_id: String,
    variables: credentials::Variables,
    opened: OnceCell<Opened>,
}

struct Opened {
    store: Arc<dyn ObjectStore>,
    /// For S3: a client of the same store that deletes in bulk, with DeleteObjects.
    bulk: Option<Arc<dyn ObjectStore>>,
}

impl ConfiguredStore {
    pub fn of(config: &BrokerConfig, cluster_id: &str) -> Self {
        Self::new(config.remote().store, cluster_id)
    }

    fn new(config: Option<StoreConfig>, cluster_id: &str) -> Self {
        Self {
            config,
            cluster_id: cluster_id.to_owned(),
            variables: Box::new(|name| std::env::var(name).ok()),
            opened: OnceCell::new(),
        }
    }

    fn is_s3(&self) -> bool {
        matches!(self.config, Some(StoreConfig::S3(_)))
    }

    async fn open(&self) -> Result<&Arc<dyn ObjectStore>, String> {
        let config = self.config.as_ref();
        let config = config.ok_or_else(|| format!("this broker has no {URL}"))?;
        if let StoreConfig::Folder(folder) = config {
            // Require the folder to exist. An upload would create it, perhaps where a mount is
            // missing.
            let path = folder.clone();
            if blocking(move || path.is_dir()).await != Ok(true) {
                return Err(format!(
                    "{} is no readable folder; create or mount it, let the broker read it, or \
                     correct {URL}",
                    folder.display()
                ));
            }
        }
        Ok(&self
            .opened
            .get_or_try_init(|| self.connect(config))
            .await?
            .store)
    }

    async fn connect(&self, config: &StoreConfig) -> Result<Opened, String> {
        let cluster_id = [self.cluster_id.as_str()];
        Ok(match config {
            StoreConfig::Folder(folder) => {
                let folder = folder.clone();
                let files = blocking(move || LocalFileSystem::new_with_prefix(folder)).await?;
                let files = files.map_err(describe)?;
                let files = files.with_fsync(true).with_automatic_cleanup(true);
                let store = Arc::new(PrefixStore::new(files, Path::from_iter(cluster_id)));
                Opened { store, bulk: None }
            }
            StoreConfig::S3(s3) => {
                let prefix = Path::from_iter(s3.prefix.split('/').chain(cluster_id));
                let builder = s3::builder(s3, &self.variables).await?;
                let bulk = builder.clone().build().map_err(describe)?;
                let builder = builder.with_credentials(Arc::clone(bulk.credentials()));
                let store = builder
                    .with_disable_bulk_delete(true)
                    .build()
                    .map_err(describe)?;
                Opened {
                    store: Arc::new(PrefixStore::new(store, prefix.clone())),
                    bulk: Some(Arc::new(PrefixStore::new(bulk, prefix))),
                }
            }
        })
    }
}

impl Store for ConfiguredStore {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Reply<'a, ()> {
        self.put_parts(name, vec![content])
    }

    fn put_parts<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> Reply<'a, ()> {
        Box::pin(async move {
            let (store, path) = (self.open().await?, Path::from(name));
            let bytes: u64 = parts.iter().map(|it| it.len() as u64).sum();
            let seconds = if self.is_s3() {
                bytes / UPLOAD_RATE_MIN
            } else {
                0
            };
            let put = within(
                UPLOAD_TIME_MAX + Duration::from_secs(seconds),
                store.put(&path, parts.into_iter().collect()),
            );
            put.await?.map(drop).map_err(describe)
        })
    }

    fn get<'a>(&'a self, name: &'a str, bytes: Range<u64>) -> Reply<'a, Bytes> {
        Box::pin(async move {
            if self.is_s3() {
                return Ok(self
                    .get_run(name, &[bytes])
                    .await?
                    .pop()
                    .unwrap_or_default());
            }
            let (store, path) = (self.open().await?, Path::from(name));
            let get = within(REQUEST_TIME_MAX, store.get_range(&path, bytes));
            get.await?.map_err(|error| describe_get(name, error))
        })
    }

    fn get_run<'a>(&'a self, name: &'a str, ranges: &'a [Range<u64>]) -> Reply<'a, Vec<Bytes>> {
        match self.is_s3() {
            true => Box::pin(async move { s3::get_run(&**self.open().await?, name, ranges).await }),
            false => Box::pin(get_each(self, name, ranges)),
        }
    }

    fn list<'a>(&'a self, folder: &'a str) -> Reply<'a, Vec<String>> {
        Box::pin(async move {
            let mut listing = self.open().await?.list(Some(&Path::from(folder)));
            let mut names = Vec::new();
            while let Some(object) = within(REQUEST_TIME_MAX, listing.next()).await? {
                names.push(object.map_err(describe)?.location.into());
            }
            Ok(names)
        })
    }

    fn top_folders(&self) -> Reply<'_, Vec<String>> {
        Box::pin(async move {
            let listing = self.open().await?.list_with_delimiter(None);
            let listing = within(REQUEST_TIME_MAX, listing).await?.map_err(describe)?;
            Ok(listing
                .common_prefixes
                .into_iter()
                .map(String::from)
                .collect())
        })
    }

    fn delete(&self, names: Vec<String>) -> Reply<'_, ()> {
        Box::pin(async move {
            let store = self.open().await?;
            let bulk = self.opened.get().and_then(|it| it.bulk.as_ref());
            match bulk.filter(|_| names.len() > 1) {
                Some(bulk) if delete_all(&**bulk, &names).await.is_ok() => Ok(()),
                // Fall back to single deletions, since not every S3-compatible server has
                // DeleteObjects.
                _ => delete_all(&**store, &names).await,
            }
        })
    }
}

async fn delete_all(store: &dyn ObjectStore, names: &[String]) -> Result<(), String> {
    let paths: Vec<_> = names.iter().map(|it| Ok(Path::parse(it)?)).collect();
    let mut deleted = store.delete_stream(stream::iter(paths).boxed());
    while let Some(outcome) = within(REQUEST_TIME_MAX, deleted.next()).await? {
        match outcome {
            Ok(_) | Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(describe(error)),
        }
    }
    Ok(())
}

async fn get_each<S: Store + ?Sized>(
    store: &S,
    name: &str,
    ranges: &[Range<u64>],
) -> Result<Vec<Bytes>, String> {
    let mut parts = Vec::with_capacity(ranges.len());
    for range in ranges {
        parts.push(store.get(name, range.clone()).await?);
    }
    Ok(parts)
}

async fn within<T>(time_max: Duration, request: impl Future<Output = T>) -> Result<T, String> {
    let answer = tokio::time::timeout(time_max, request).await;
    answer.map_err(|_| format!("the store has not answered in {} s", time_max.as_secs()))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let done = within(REQUEST_TIME_MAX, tokio::task::spawn_blocking(work)).await?;
    done.map_err(|error| error.to_string())
}

fn describe_get(name: &str, error: Error) -> String {
    match error {
        Error::NotFound { .. } if !error.to_string().contains(NO_BUCKET) => {
            format!("object {name} is missing")
        }
        error => describe(error),
    }
}

fn describe(error: Error) -> String {
    explain(&error.to_string().replace('\n', " "))
}

/// Replaces a server's XML error document with its code, its message, and the settings to check.
fn explain(error: &str) -> String {
    let element = |name: &str| {
        let (_, rest) = error.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0)
    };
    if error.to_lowercase().contains(" redirect") {
        return REDIRECTED.to_owned();
    }
    let Some(code) = element("Code") else {
        return error.to_owned();
    };
    let remedy = match code {
        "InvalidAccessKeyId" => "; check streamgauge.remote.access.key.id",
        "SignatureDoesNotMatch" => "; check streamgauge.remote.secret.access.key",
        "AccessDenied" => {
            "; streamgauge.remote.access.key.id or the broker's role needs the rights to get, \
             put, list and delete below streamgauge.remote.url"
        }
        "ExpiredToken" => "; renew the session token, or use streamgauge.remote.credentials.file",
        NO_BUCKET => "; create the bucket, or correct streamgauge.remote.url",
        "AuthorizationHeaderMalformed" | "PermanentRedirect" => "; check streamgauge.remote.region",
        _ => "",
    };
    let message = element("Message").map_or_else(String::new, |it| format!(" ({it})"));
    format!("the store answers {code}{message}{remedy}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_the_server_names_the_setting_and_has_no_xml() {
        for (code, setting) in [
            ("InvalidAccessKeyId", "remote.access.key.id"),
            ("SignatureDoesNotMatch", "remote.secret.access.key"),
            (NO_BUCKET, URL),
        ] {
            let xml = format!("<Error><Code>{code}</Code><Message>No.</Message></Error>");
            let said = explain(&format!("Generic S3 error: {xml}"));
            assert!(said.starts_with(&format!("the store answers {code} (No.); ")));
            assert!(said.ends_with(setting), "{said}");
        }
        assert_eq!(explain("connection refused"), "connection refused");
    }
}
