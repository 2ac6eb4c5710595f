//! Detects that this broker runs on an old copy of its data directory.
//!
//! Such a copy has the directory id of the original, but lacks later votes and acknowledgements.
//! So a directory also has a generation, which advances at each start and every few seconds. The
//! broker makes each generation durable and then announces it to its peers, which save it too.
//!
//! A starting broker requests from each peer the last generation that the peer has seen of it, and
//! accepts no Raft messages from a peer that has not responded. If the directory has never reached
//! that generation, the broker exits. Copies of all brokers from one moment agree with each other.

mod history;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use streamgauge_process::ids::{self, base64};
use streamgauge_process::{blocking, clock, logging};
use streamgauge_replica::peers::directory::replacement_epoch;
use streamgauge_storage::checkpoint::{CheckpointError, read_file, replace_file};
use streamgauge_storage::disk::Disk;
use tokio::sync::{Notify, watch};
use uuid::Uuid;

use self::history::{Generation, History};
use super::Cluster;
use super::request::{GENERATION, decode_json, encode_json};
use crate::controller::Controller;

/// The JSON file in the data directory that stores the `History`.
const FILE_NAME: &str = "generations";

const ADVANCE_INTERVAL: Duration = Duration::from_secs(5);

/// How long a starting broker waits for all peers to respond before it accepts Raft messages.
/// Otherwise it could vote for an outdated peer just before another peer refuses it.
const GRACE_MS: i64 = 1_000;
const ANSWER_TIME_MAX: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
struct Request {
    #[serde(with = "base64")]
    directory_id: Uuid,
    /// The sender's generation. `None` until the peer has responded once, so that an old copy
    /// cannot overwrite the generation that the peer has recorded.
    generation: Option<Generation>,
}

#[derive(Serialize, Deserialize)]
struct Answer {
    /// The directory id of the responding broker.
    #[serde(with = "base64")]
    directory_id: Uuid,
    /// The last generation that the responding broker had recorded for the requester's directory.
    seen: Option<Generation>,
}

/// Clears the peers' generations in a stopped broker's directory. The directories that remain for a
/// recovery may be copies from different times, and must not reject each other.
pub fn forget_peers(disk: &dyn Disk, directory: &Path) -> Result<(), CheckpointError> {
    let path = directory.join(FILE_NAME);
    let mut history = read(disk, &path)?;
    history.forget_peers();
    // Numbers and strings cannot fail to serialise.
    replace_file(
        disk,
        &path,
        &serde_json::to_vec(&history).unwrap_or_default(),
    )
}

fn read(disk: &dyn Disk, path: &Path) -> Result<History, CheckpointError> {
    let Some(bytes) = read_file(disk, path)? else {
        return Ok(History::default());
    };
    serde_json::from_slice(&bytes).map_err(|error| CheckpointError::Malformed {
        path: path.to_owned(),
        reason: error.to_string(),
    })
}

/// This broker's state for exchanging generations with its peers.
pub(super) struct Generations {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    directory_id: Uuid,
    initial_voters: Vec<i32>,
    grace_ends_ms: i64,
    state: Mutex<State>,
    /// The last generation that this process has made durable.
    durable: watch::Sender<Option<Generation>>,
    /// Triggers a save before `ADVANCE_INTERVAL` has elapsed.
    save_soon: Notify,
}

struct State {
    history: History,
    /// The peers that were known at startup and have not responded yet.
    awaited: BTreeSet<i32>,
    has_answer: bool,
    is_outdated: bool,
}

impl Cluster {
    /// Reads the directory's generations. Must be called before other brokers can connect. Returns
    /// the task that exchanges generations, which ends after it has called [`Self::disown`].
    pub fn check_generations(
        self: &Arc<Self>,
        disk: Arc<dyn Disk>,
        directory: &Path,
        controller: Controller,
        initial_voters: Vec<i32>,
    ) -> Result<impl Future<Output = ()> + Send + use<>, CheckpointError> {
        let path = directory.join(FILE_NAME);
        let history = read(&*disk, &path)?;
        let generations = Arc::new(Generations {
            disk,
            path,
            directory_id: controller.directory_id(),
            initial_voters,
            grace_ends_ms: clock::steady_ms() + GRACE_MS,
            state: Mutex::new(State {
                history,
                awaited: BTreeSet::new(),
                has_answer: false,
                is_outdated: false,
            }),
            durable: watch::Sender::new(None),
            save_soon: Notify::new(),
        });
        let awaited = generations.peers(self, &controller);
        generations.state().awaited = awaited;
        drop(self.generations.set(Arc::clone(&generations)));
        let cluster = Arc::clone(self);
        Ok(async move {
            tokio::select! {
                biased;
                () = generations.announce(&cluster, &controller) => {}
                () = generations.advance(&cluster) => {}
            }
        })
    }

    /// Whether this broker may take Raft messages from the peer.
    pub fn accepts_raft_from(&self, peer: i32) -> bool {
        self.generations.get().is_none_or(|generations| {
            let state = generations.state();
            generations.is_open(&state) && !state.awaited.contains(&peer)
        })
    }

    /// Handles a peer's generation request. Returns `None` if `payload` is another kind of request.
    pub fn serve_generation(&self, from: i32, payload: &[u8]) -> Option<Bytes> {
        let request: Request = decode_json(GENERATION, payload)?;
        let generations = self.generations.get()?;
        let history = &mut generations.state().history;
        let seen = history.seen(from, request.directory_id);
        if let Some(generation) = request.generation
            && history.note(from, request.directory_id, generation)
        {
            generations.save_soon.notify_one();
        }
        let directory_id = generations.directory_id;
        let answer = Answer { directory_id, seen };
        // Numbers and strings cannot fail to serialise.
        Some(serde_json::to_vec(&answer).unwrap_or_default().into())
    }
}

impl Generations {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_open(&self, state: &State) -> bool {
        !state.is_outdated && (state.awaited.is_empty() || clock::steady_ms() >= self.grace_ends_ms)
    }

    /// Returns the peers to query, or none while a new directory has not joined the cluster.
    fn peers(&self, cluster: &Cluster, controller: &Controller) -> BTreeSet<i32> {
        let has_begun = !self.state().history.is_empty();
        controller.read(|image| {
            if !has_begun && image.cluster_id().is_empty() {
                return BTreeSet::new();
            }
            let brokers = image.brokers().map(|known| known.node_id);
            let brokers = brokers.chain(self.initial_voters.iter().copied());
            brokers.filter(|id| *id != cluster.node_id).collect()
        })
    }

    /// Announces each generation to the connected peers. Returns if the directory is outdated.
    async fn announce(&self, cluster: &Cluster, controller: &Controller) {
        // Watch this broker's leader table, because each new connection changes it.
        let (mut table, mut metadata) = (cluster.table.subscribe(), controller.changes());
        let mut durable = self.durable.subscribe();
        // The peers that have responded, each with the last generation sent to it.
        let mut told = BTreeMap::new();
        while !self.state().is_outdated {
            table.mark_unchanged();
            metadata.mark_unchanged();
            let latest = *durable.borrow_and_update();
            let mut due = self.peers(cluster, controller);
            due.retain(|peer| cluster.is_alive(*peer) && told.get(peer) != Some(&latest));
            if due.is_empty() {
                tokio::select! {
                    biased;
                    _ = durable.changed() => {}
                    _ = table.changed() => {}
                    Ok(()) = metadata.changed() => {}
                }
                continue;
            }
            let exchanges: Vec<_> = due
                .into_iter()
                .map(|peer| {
                    self.exchange(
                        cluster,
                        controller,
                        peer,
                        latest.filter(|_| told.contains_key(&peer)),
                    )
                })
                .collect();
            let outcomes = join_all(exchanges).await;
            told.extend(outcomes.iter().flatten().copied());
            if outcomes.contains(&None) {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Sends `generation` to a peer, and checks the generation that the peer has recorded. Returns
    /// `None` if the request fails, or if the response shows that this directory is outdated.
    async fn exchange(
        &self,
        cluster: &Cluster,
        controller: &Controller,
        peer: i32,
        generation: Option<Generation>,
    ) -> Option<(i32, Option<Generation>)> {
        let request = Request {
            directory_id: self.directory_id,
            generation,
        };
        let request = encode_json(GENERATION, &request);
        let answer = cluster.peers()?.request(peer, request, ANSWER_TIME_MAX);
        let answer = answer.await.ok()?;
        // Treat an unparsable response as from a peer that could not read the request, and so has
        // recorded no generation.
        let answer = serde_json::from_slice::<Answer>(&answer).ok();
        // Ignore a peer that runs on a replaced directory, so that it cannot make this broker exit.
        let known = controller.read(|image| image.directory_of(peer));
        let answer = answer.filter(|Answer { directory_id, .. }| {
            known.is_none_or(|known| {
                known == *directory_id
                    || replacement_epoch(known) < replacement_epoch(*directory_id)
            })
        });
        let seen = answer.and_then(|answer| answer.seen);
        let mut state = self.state();
        if seen.is_some_and(|seen| !state.history.includes(seen)) {
            state.is_outdated = true;
            cluster.disown(&format!(
                "the data directory is an old copy: broker {peer} has seen a later state of it, \
                 so its votes could lose acknowledged records; start the broker on an empty \
                 directory, or restore all brokers from one backup (docs/operations/backup.md)"
            ));
            return None;
        }
        state.awaited.remove(&peer);
        if !std::mem::replace(&mut state.has_answer, true) {
            self.save_soon.notify_one();
        }
        Some((peer, generation))
    }

    /// Advances the generation, and saves it with those of the peers. Never returns.
    async fn advance(&self, cluster: &Cluster) {
        // Save nothing until a peer accepts the directory, so that a rejected copy never changes.
        while !self.state().has_answer {
            self.save_soon.notified().await;
        }
        while !self.is_open(&self.state()) {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        let (run_id, mut was_failing) = (ids::new_id(), false);
        loop {
            let is_first = self.durable.borrow().is_none();
            // Skip periodic saves on a nearly full disk, to keep its reserve for more urgent
            // writes.
            if is_first || !cluster.space.get().is_some_and(|space| space.is_low()) {
                let saved = self.save_next(run_id).await;
                if let (Err(error), false) = (&saved, was_failing) {
                    logging::warn!(%error, "the data directory's generation could not be saved");
                }
                was_failing = saved.is_err();
            }
            let _ = tokio::time::timeout(ADVANCE_INTERVAL, self.save_soon.notified()).await;
        }
    }

    async fn save_next(&self, run_id: Uuid) -> Result<(), String> {
        let (generation, bytes) = {
            let history = &mut self.state().history;
            let generation = history.advance(run_id);
            (generation, serde_json::to_vec(history))
        };
        let bytes = bytes.map_err(|error| error.to_string())?;
        let (disk, path) = (Arc::clone(&self.disk), self.path.clone());
        let write = move || replace_file(&*disk, &path, &bytes).map_err(|error| error.to_string());
        let written = blocking::run(write).await;
        written.map_err(|error| error.to_string())??;
        self.durable.send_replace(Some(generation));
        Ok(())
    }
}
