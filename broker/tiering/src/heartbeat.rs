//! Each broker keeps a heartbeat object in the store. From it, a restore detects that the cluster
//! is still running, and a broker on a copied data directory detects that the original is. It also
//! holds what the metadata and the manifests lack: the broker's static retention settings, and the
//! end offsets of partitions that await an upload.
//!
//! ```text
//! name    heartbeats/EPOCH/DIRECTORY-ID/SESSION-SEQUENCE-ID-BYTES
//!         heartbeats/EPOCH/starting-DIRECTORY-ID/…      while the broker looks for its original
//! body    JSON
//! ```
//!
//! A session is one run of a broker. Its sequence rises only after a successful upload, so the
//! delayed requests of a dead session advance it by at most one. No clocks are compared.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::store_claim::Epoch;
use streamgauge_config::{ConfigMap, topic_definition};
use streamgauge_process::ids::to_base64;
use streamgauge_process::{blocking, logging};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::epochs::Fence;
use crate::names::{partition_path, random_id};
use crate::store::Store;
use crate::store::gated::Gate;
use crate::{document, images};

/// The topic configs that decide which records are deleted.
pub const RETENTION_CONFIGS: [&str; 5] = [
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "min.compaction.lag.ms",
    "delete.retention.ms",
];

const SUBJECT: &str = "the broker's heartbeat";
const INTERVAL_MIN: Duration = Duration::from_millis(250);
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Extra time, on top of half an interval, that [`is_alive`] allows for the requests of two
/// heartbeats.
const SLACK: Duration = Duration::from_secs(2);
const READ_ATTEMPTS: usize = 5;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Heartbeat {
    pub directory_id: String,
    directory: String,
    interval_ms: u64,
    /// The broker's static settings for [`RETENTION_CONFIGS`].
    pub settings: ConfigMap,
    /// The last stable offset of each partition that has records left to upload, keyed by its
    /// folder.
    pub unsaved_ends: BTreeMap<String, i64>,
}

pub fn folder_of(epoch: Epoch) -> String {
    format!("heartbeats/{epoch}")
}

/// Reads the heartbeats in a folder, with retries, since a running broker may replace its own
/// meanwhile. An unreadable one is returned with no directory id and the longest interval.
pub async fn read(store: &dyn Store, folder: &str) -> Result<Vec<Heartbeat>, String> {
    let mut attempts = 1..READ_ATTEMPTS;
    'listing: loop {
        let mut found = Vec::new();
        for name in store.list(folder).await? {
            let body = match document::get(store, &name).await {
                Err(_) if attempts.next().is_some() => continue 'listing,
                body => body.unwrap_or_default(),
            };
            found.push(serde_json::from_slice(&body).unwrap_or(Heartbeat {
                interval_ms: u64::MAX,
                ..Heartbeat::default()
            }));
        }
        return Ok(found);
    }
}

/// Whether a broker is still sending heartbeats to `folder`. Polls for long enough to observe two.
pub async fn is_alive(
    store: &dyn Store,
    folder: &str,
    known: &[Heartbeat],
) -> Result<bool, String> {
    let Some(interval_ms) = known.iter().map(|it| it.interval_ms).max() else {
        return Ok(false);
    };
    let interval = Duration::from_millis(interval_ms).clamp(INTERVAL_MIN, INTERVAL_MAX);
    let (mut sessions, time) = (Sessions::default(), interval * 5 / 2 + SLACK);
    logging::info!(
        seconds = time.as_secs(),
        "checking that the earlier user of the remote store has stopped"
    );
    sessions.any_advances(&store.list(folder).await?);
    let deadline = Instant::now() + time;
    while Instant::now() < deadline {
        sleep(interval / 4).await;
        if sessions.any_advances(&store.list(folder).await?) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The sequence at which each session was first seen.
#[derive(Default)]
struct Sessions(BTreeMap<String, u64>);

impl Sessions {
    /// Processes a listing. Returns whether any session's sequence has risen by at least two since
    /// it was first seen, which proves that the session is running.
    fn any_advances(&mut self, names: &[String]) -> bool {
        let mut beats = Vec::from_iter(names.iter().filter_map(|name| parse(name)));
        // The highest sequence of a session comes first.
        beats.sort_unstable_by(|left, right| right.cmp(left));
        beats.into_iter().any(|(session, sequence)| {
            let first = self.0.entry(session.to_owned()).or_insert(sequence);
            sequence.saturating_sub(*first) >= 2
        })
    }
}

fn parse(name: &str) -> Option<(&str, u64)> {
    let mut parts = name.rsplit('/').next()?.split('-');
    Some((parts.next()?, parts.next()?.parse().ok()?))
}

/// Allows writes to the store through `gate`, and sends heartbeats. Closes the gate instead if this
/// broker's data directory is a copy of another's.
pub async fn run(node: &Node, store: &dyn Store, gate: &watch::Sender<Gate>) {
    let interval = node
        .config
        .remote()
        .task_interval
        .clamp(INTERVAL_MIN, INTERVAL_MAX);
    let mut changes = node.controller.changes();
    let epoch = loop {
        changes.borrow_and_update();
        if let Some(epoch) = images::epoch_of(node) {
            break epoch;
        }
        // Open the gate: the cluster has no objects yet, and must write to claim its folder.
        gate.send_replace(Gate::Open);
        if changes.changed().await.is_err() {
            return;
        }
    };
    let own = own_heartbeat(node, interval).await;
    let mut sender = Sender {
        fence: Fence { store, epoch },
        folder: format!("{}/{}", folder_of(epoch), own.directory_id),
        own,
        session: format!("{:016x}", random_id()),
        sequence: 0,
        earlier: None,
        others: Sessions::default(),
    };
    let status = node.topics.remote_status();
    let original = loop {
        sender.own.unsaved_ends = unsaved_ends(node);
        match sender.step(gate).await {
            Ok(Some(original)) => break original,
            Ok(None) => status.clear(SUBJECT),
            Err(reason) => {
                status.fail(SUBJECT, &reason, None);
                if sender.earlier.is_none() {
                    gate.send_replace(Gate::Closed(reason));
                }
            }
        }
        sleep(interval).await;
    };
    let reason = format!(
        "this data directory is a copy of {original}, so this broker uploads and deletes nothing; \
         if it is to replace the original, remove that, and restart this broker"
    );
    status.fail(SUBJECT, &reason, None);
    gate.send_replace(Gate::Closed(reason));
}

async fn own_heartbeat(node: &Node, interval: Duration) -> Heartbeat {
    let definitions = RETENTION_CONFIGS.into_iter().filter_map(topic_definition);
    let names = definitions.flat_map(|it| it.synonyms).map(|it| it.name);
    let settings = names.filter_map(|name| {
        Some((
            name.to_owned(),
            node.config.settings.get(name)?.text.clone(),
        ))
    });
    let settings = settings.collect();
    let directory_id = node.controller.read(|image| image.directory_of(node.id()));
    let directory = node.directory.clone();
    let directory = blocking::run(move || directory.canonicalize().unwrap_or(directory)).await;
    Heartbeat {
        directory_id: to_base64(directory_id.unwrap_or_default()),
        directory: directory.unwrap_or_default().display().to_string(),
        interval_ms: interval.as_millis() as u64,
        settings,
        unsaved_ends: BTreeMap::new(),
    }
}

fn unsaved_ends(node: &Node) -> BTreeMap<String, i64> {
    let mut ends = BTreeMap::new();
    for topic in node.topics.all() {
        let tiering = topic.config().tiering;
        for partition in topic.handles() {
            let view = partition.view();
            let (saved, end) = (
                view.reader().remote().map_or(0, |it| it.reach()),
                view.last_stable_offset(),
            );
            if (tiering.is_enabled || tiering.is_backed_up) && view.is_serving() && saved < end {
                ends.insert(partition_path(view.key()), end);
            }
        }
    }
    ends
}

struct Sender<'a> {
    fence: Fence<'a>,
    folder: String,
    own: Heartbeat,
    session: String,
    sequence: u64,
    /// The names of earlier sessions' heartbeats. `None` until those sessions are known to have
    /// ended.
    earlier: Option<Vec<String>>,
    others: Sessions,
}

impl Sender<'_> {
    /// Sends one heartbeat. If this broker is a copy of another, returns a description of the
    /// original.
    async fn step(&mut self, gate: &watch::Sender<Gate>) -> Result<Option<String>, String> {
        const RUNNING: &str = "that of a running broker";
        let (store, folder) = (self.fence.store, &self.folder);
        self.fence.check().await?;
        if self.earlier.is_none() {
            let known = read(store, folder).await?;
            gate.send_replace(Gate::Pending);
            for other in &known {
                if self.is_copy_of(other).await {
                    return Ok(Some(other.directory.clone()));
                }
            }
            let earlier = store.list(folder).await?;
            if !known.is_empty() && self.watch(&known).await? {
                return Ok(Some(RUNNING.to_owned()));
            }
            self.earlier = Some(earlier);
        }
        let newest = self.put(folder, &self.session, self.sequence).await;
        gate.send_replace(Gate::Open);
        let newest = newest?;
        self.sequence += 1;
        let is_own = |name: &String| parse(name).is_some_and(|it| it.0 == self.session);
        let (mut outdated, others): (Vec<_>, Vec<_>) =
            store.list(folder).await?.into_iter().partition(is_own);
        // Check again for other sessions, since two copies that start together both pass the first
        // check.
        if self.others.any_advances(&others) {
            return Ok(Some(RUNNING.to_owned()));
        }
        outdated.retain(|name| *name != newest);
        outdated.extend(
            others
                .into_iter()
                .filter(|name| self.earlier.iter().flatten().any(|it| it == name)),
        );
        store.delete(outdated).await.map(|()| None)
    }

    /// Runs [`is_alive`] on this broker's folder. Meanwhile it writes heartbeats to a `starting-`
    /// folder, from which a restore detects that this broker is running.
    async fn watch(&self, known: &[Heartbeat]) -> Result<bool, String> {
        let (store, session) = (self.fence.store, format!("{:016x}", random_id()));
        let folder = format!(
            "{}/starting-{}",
            folder_of(self.fence.epoch),
            self.own.directory_id
        );
        let pause = INTERVAL_MIN.max(Duration::from_millis(self.own.interval_ms / 4));
        let mut watching = std::pin::pin!(is_alive(store, &self.folder, known));
        let mut sequence = 0;
        let is_alive = loop {
            self.put(&folder, &session, sequence).await?;
            sequence += 1;
            if let Ok(is_alive) = timeout(pause, &mut watching).await {
                break is_alive?;
            }
        };
        store.delete(store.list(&folder).await?).await?;
        Ok(is_alive)
    }

    async fn put(&self, folder: &str, session: &str, sequence: u64) -> Result<String, String> {
        let body = serde_json::to_vec(&self.own).map_err(|error| error.to_string())?;
        document::put(
            self.fence.store,
            &format!("{folder}/{session}-{sequence}"),
            body,
        )
        .await
    }

    /// Whether `other` names a different data directory on this machine with the same directory id.
    /// This detects an original even while it is stopped.
    async fn is_copy_of(&self, other: &Heartbeat) -> bool {
        let (own, id) = (
            PathBuf::from(&self.own.directory),
            self.own.directory_id.clone(),
        );
        let other = PathBuf::from(&other.directory);
        let check = blocking::run(move || {
            let properties = std::fs::read_to_string(other.join("meta.properties"));
            properties.is_ok_and(|it| it.contains(&id))
                && other.canonicalize().is_ok_and(|it| it != own)
        });
        check.await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::memory_store::{FIRST_EPOCH, MemoryStore};

    fn sender<'a>(store: &'a MemoryStore, session: &str) -> Sender<'a> {
        Sender {
            fence: Fence {
                store,
                epoch: FIRST_EPOCH,
            },
            folder: format!("{}/a-b", folder_of(FIRST_EPOCH)),
            own: Heartbeat::default(),
            session: session.to_owned(),
            sequence: 0,
            earlier: None,
            others: Sessions::default(),
        }
    }

    /// Returns once the sender has found its original.
    async fn run(mut sender: Sender<'_>, gate: &watch::Sender<Gate>) {
        while sender.step(gate).await.unwrap().is_none() {
            sleep(INTERVAL_MIN).await;
        }
    }

    #[test]
    fn delayed_requests_of_a_dead_session_do_not_count() {
        let mut sessions = Sessions::default();
        let mut advances = |names: &[&str]| {
            sessions.any_advances(&Vec::from_iter(
                names.iter().map(|it| format!("a-b/{it}-0-9")),
            ))
        };
        assert!(!advances(&["a-2", "a-10"]));
        assert!(!advances(&["a-2", "a-11", "a-11", "b-70"]));
        assert!(advances(&["a-12"]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_yields_to_a_running_original_and_a_restart_goes_on() {
        let store = MemoryStore::claimed();
        let [first, second] = [(); 2].map(|()| watch::Sender::new(Gate::Pending));
        let copy = async {
            sleep(INTERVAL_MAX).await;
            run(sender(&store, "b"), &second).await;
        };
        tokio::select! {
            () = run(sender(&store, "a"), &first) => panic!("the original has yielded"),
            () = copy => assert_eq!(*second.borrow(), Gate::Pending),
        }
        assert_eq!(sender(&store, "c").step(&second).await, Ok(None));
        assert_eq!(*second.borrow(), Gate::Open);
        assert_eq!(
            read(&store, &folder_of(FIRST_EPOCH)).await.unwrap().len(),
            1
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_broker_is_alive_while_it_starts_after_a_damaged_heartbeat() {
        let (store, folder) = (MemoryStore::claimed(), folder_of(FIRST_EPOCH));
        store.insert(&format!("{folder}/a-b/a-7-0-8"), "not JSON".into());
        let (mut sender, gate) = (sender(&store, "b"), watch::Sender::new(Gate::Pending));
        let known = [Heartbeat::default()];
        let both = tokio::join!(sender.step(&gate), is_alive(&store, &folder, &known));
        assert_eq!(both, (Ok(None), Ok(true)));
    }
}
