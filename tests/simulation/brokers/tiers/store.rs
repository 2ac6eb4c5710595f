//! The object store that all simulated brokers share.
//!
//! A request takes effect when the store gets to it, whether or not its caller still waits or
//! lives. So requests overtake each other, and those of a killed broker arrive after its restart.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use streamgauge_tests::random::Random;
use streamgauge_tiering::{Reply, Store};
use tokio::sync::oneshot;

use crate::host::{sleep_ms, world_ms};
use crate::tally::Tally;

/// A longer list takes several requests, so a deletion may fail halfway.
const DELETED_AT_ONCE: usize = 4;

/// Clones are handles to the same store.
#[derive(Clone)]
pub struct SimulatedStore(Arc<Mutex<State>>);

pub struct State {
    pub objects: BTreeMap<String, Bytes>,
    /// The names whose upload or deletion in the last step can alter what a restore gives.
    pub changed: Vec<String>,
    pub tally: Tally,
    random: Random,
    is_troubled: bool,
    down_until_ms: i64,
    /// By the time at which they take effect, and then in the order in which they were sent.
    under_way: BTreeMap<(i64, u64), Effect>,
    sent: u64,
}

/// The objects as they are, without faults or delays, and only for reading.
#[derive(Clone, Copy)]
pub struct View<'a>(&'a BTreeMap<String, Bytes>);

type Effect = Box<dyn FnOnce(&mut State) + Send>;

/// What becomes of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Prompt,
    Slow,
    Refused,
    /// It takes effect, and then the caller gets an error.
    AnswerLost,
    /// The caller gets an error, and then it takes effect.
    Late,
}

impl SimulatedStore {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            objects: BTreeMap::new(),
            changed: Vec::new(),
            tally: Tally::default(),
            random: Random::new(seed),
            is_troubled: false,
            down_until_ms: 0,
            under_way: BTreeMap::new(),
            sent: 0,
        })))
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn request<T: Send + 'static>(
        &self,
        effect: impl FnOnce(&mut State, Fate) -> Result<T, String> + Send + 'static,
    ) -> Reply<'static, T> {
        let mut state = self.lock();
        let fate = state.draw_fate();
        let random = &mut state.random;
        let (applied_after_ms, fails_after_ms) = match fate {
            Fate::Prompt => (Some(random.below(20)), None),
            Fate::Slow => (Some(random.below(2_000)), None),
            Fate::Refused => (None, Some(random.below(100))),
            Fate::AnswerLost => (Some(random.below(20)), Some(100 + random.below(500))),
            Fate::Late => (Some(600 + random.below(8_000)), Some(random.below(500))),
        };
        let (sender, answer) = oneshot::channel();
        if let Some(delay_ms) = applied_after_ms {
            state.sent += 1;
            let place = (world_ms() + delay_ms as i64, state.sent);
            let apply = move |state: &mut State| drop(sender.send(effect(state, fate)));
            state.under_way.insert(place, Box::new(apply));
        }
        Box::pin(async move {
            if let Some(delay_ms) = fails_after_ms {
                sleep_ms(delay_ms).await;
                return Err("the simulated store has failed".to_owned());
            }
            answer.await.expect("the store outlives the brokers")
        })
    }
}

impl State {
    /// Whether requests meet faults and outages.
    pub fn set_troubled(&mut self, is_troubled: bool) {
        self.is_troubled = is_troubled;
    }

    pub fn is_idle(&self) -> bool {
        self.under_way.is_empty()
    }

    pub fn view(&self) -> View<'_> {
        View(&self.objects)
    }

    /// Carries out the requests that are due. An outage may begin.
    pub fn advance(&mut self) {
        self.changed.clear();
        let now_ms = world_ms();
        if now_ms >= self.down_until_ms && self.random.one_in(2_000) {
            self.down_until_ms = now_ms + 500 + self.random.below(3_000) as i64;
        }
        let later = self.under_way.split_off(&(now_ms + 1, 0));
        for effect in std::mem::replace(&mut self.under_way, later).into_values() {
            effect(self);
        }
    }

    fn remove(&mut self, name: String) {
        if self.objects.remove(&name).is_none() {
            return;
        }
        self.tally.objects_deleted += u64::from(is_extent(&name));
        // A restore takes the last manifest or image of a folder.
        let folder = name.rsplit_once('/').map_or("", |(folder, _)| folder);
        let is_replaced = !is_extent(&name) && self.view().below(folder).last() > Some(&name);
        if !is_replaced {
            self.changed.push(name);
        }
    }

    fn draw_fate(&mut self) -> Fate {
        match self.random.below(12) {
            _ if !self.is_troubled => Fate::Prompt,
            0 => Fate::Late,
            _ if world_ms() < self.down_until_ms => Fate::Refused,
            1 => Fate::Refused,
            2 => Fate::AnswerLost,
            3 => Fate::Slow,
            _ => Fate::Prompt,
        }
    }
}

pub fn is_manifest(name: &str) -> bool {
    name.contains("/manifests/")
}

/// Whether this is an object with batches or a page. The tally counts only those.
fn is_extent(name: &str) -> bool {
    matches!(name.rsplit_once('.'), Some((_, "log" | "backup" | "page")))
}

impl Store for SimulatedStore {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Reply<'a, ()> {
        let name = name.to_owned();
        self.request(move |state, fate| {
            if is_extent(&name) {
                state.tally.uploads += 1;
                state.tally.unanswered_uploads += u64::from(fate == Fate::AnswerLost);
                state.tally.late_uploads += u64::from(fate == Fate::Late);
            } else {
                state.changed.push(name.clone());
            }
            let old = state.objects.insert(name.clone(), content.clone());
            assert!(old.is_none_or(|old| old == content), "{name} is replaced");
            Ok(())
        })
    }

    fn get<'a>(&'a self, name: &'a str, bytes: Range<u64>) -> Reply<'a, Bytes> {
        let name = name.to_owned();
        self.request(move |state, _| state.view().read(&name, bytes))
    }

    fn list<'a>(&'a self, folder: &'a str) -> Reply<'a, Vec<String>> {
        let folder = folder.to_owned();
        self.request(move |state, _| Ok(Vec::from_iter(state.view().below(&folder).cloned())))
    }

    fn top_folders(&self) -> Reply<'_, Vec<String>> {
        self.request(|state, _| Ok(state.view().folders()))
    }

    fn delete(&self, names: Vec<String>) -> Reply<'_, ()> {
        Box::pin(async move {
            for some in names.chunks(DELETED_AT_ONCE) {
                let some = some.to_vec();
                let deleting = self.request(move |state, _| {
                    for name in some {
                        state.remove(name);
                    }
                    Ok(())
                });
                deleting.await?;
            }
            Ok(())
        })
    }
}

impl<'a> View<'a> {
    fn read(self, name: &str, bytes: Range<u64>) -> Result<Bytes, String> {
        match self.0.get(name) {
            Some(object) => Ok(object.slice(bytes.start as usize..bytes.end as usize)),
            None => Err(format!("object {name} is missing")),
        }
    }

    fn below(self, folder: &str) -> impl Iterator<Item = &'a String> + use<'a> {
        // '0' follows '/'.
        let names = format!("{folder}/")..format!("{folder}0");
        self.0.range(names).map(|(name, _)| name)
    }

    fn folders(self) -> Vec<String> {
        let paths = self.0.keys().filter_map(|it| it.split_once('/'));
        let folders = BTreeSet::from_iter(paths.map(|(top, _)| top));
        Vec::from_iter(folders.into_iter().map(str::to_owned))
    }
}

impl Store for View<'_> {
    fn put<'a>(&'a self, name: &'a str, _: Bytes) -> Reply<'a, ()> {
        Box::pin(ready(Err(format!("a reader has put {name}"))))
    }

    fn get<'a>(&'a self, name: &'a str, bytes: Range<u64>) -> Reply<'a, Bytes> {
        Box::pin(ready(self.read(name, bytes)))
    }

    fn list<'a>(&'a self, folder: &'a str) -> Reply<'a, Vec<String>> {
        Box::pin(ready(Ok(Vec::from_iter(self.below(folder).cloned()))))
    }

    fn top_folders(&self) -> Reply<'_, Vec<String>> {
        Box::pin(ready(Ok(self.folders())))
    }

    fn delete(&self, names: Vec<String>) -> Reply<'_, ()> {
        Box::pin(ready(Err(format!("a reader has deleted {names:?}"))))
    }
}
