//! A compiled pattern, and the caches of its searches.
//!
//! The library would keep a cache for each pattern, clone and thread, of up to a few megabytes.
//! Here each thread has one set of caches for all patterns, within one bound. Dropping a pattern
//! frees its caches in all threads, which may be idle by then.

use std::fmt;
use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use foldhash::fast::RandomState;
use indexmap::IndexMap;
use regex_automata::meta::{self, BuildError, Cache};
use regex_automata::util::interpolate;
use regex_automata::util::primitives::NonMaxUsize;
use regex_automata::{Input, PatternID};
use smallvec::SmallVec;

use crate::testing::Knob;

/// The memory limit of a thread's search caches, not counting the most recently used one.
const CACHES_BYTES_MAX: Knob<usize> = Knob {
    production: 32 << 20,
    test: 1 << 20,
};

/// A compiled pattern. Clones share the automata and the caches.
#[derive(Clone)]
pub struct Regex(Arc<Automata>);

/// A reference to a pattern that does not keep its automata alive.
pub(super) struct WeakRegex(Weak<Automata>);

struct Automata {
    pattern: Box<str>,
    regex: meta::Regex,
    /// The caches of the threads that have searched with this pattern.
    threads: Mutex<Vec<Weak<Mutex<Caches>>>>,
}

/// The capture groups of a match.
pub struct Groups<'t> {
    text: &'t str,
    /// The start and end offset of each group.
    slots: SmallVec<Option<NonMaxUsize>, 16>,
}

impl Regex {
    /// Compiles a pattern. `bytes_max` limits the size of each of its automata.
    pub fn build(pattern: &str, bytes_max: usize) -> Result<Regex, Box<BuildError>> {
        let limits = meta::Config::new()
            .nfa_size_limit(Some(bytes_max))
            .onepass_size_limit(Some(bytes_max))
            .hybrid_cache_capacity(2 * bytes_max);
        let regex = meta::Builder::new().configure(limits).build(pattern)?;
        Ok(Regex(Arc::new(Automata {
            pattern: pattern.into(),
            regex,
            threads: Mutex::default(),
        })))
    }

    pub fn as_str(&self) -> &str {
        &self.0.pattern
    }

    pub(super) fn downgrade(&self) -> WeakRegex {
        WeakRegex(Arc::downgrade(&self.0))
    }

    /// The memory of the automata, without the caches of searches.
    pub(super) fn memory_bytes(&self) -> usize {
        self.0.regex.memory_usage()
    }

    /// The number of capture groups, including group 0 for the whole match.
    pub fn captures_len(&self) -> usize {
        self.0.regex.captures_len()
    }

    pub fn capture_names(&self) -> impl Iterator<Item = Option<&str>> {
        self.0.regex.group_info().pattern_names(PatternID::ZERO)
    }

    pub fn is_match(&self, text: &str) -> bool {
        self.search(|regex, cache| regex.is_match_with(cache, &Input::new(text).earliest(true)))
    }

    /// The first match at or after byte `at`. Anchors still refer to the whole text.
    pub fn find_at(&self, text: &str, at: usize) -> Option<Range<usize>> {
        let input = Input::new(text).range(at..);
        Some(
            self.search(|regex, cache| regex.search_with(cache, &input))?
                .range(),
        )
    }

    /// Like [`Regex::find_at`], with the groups.
    pub fn captures_at<'t>(&self, text: &'t str, at: usize) -> Option<Groups<'t>> {
        let (input, mut slots) = (Input::new(text).range(at..), SmallVec::new());
        slots.resize(2 * self.captures_len(), None);
        self.search(|regex, cache| regex.search_slots_with(cache, &input, &mut slots))?;
        Some(Groups { text, slots })
    }

    /// Appends a replacement, in which `$1` and `${name}` stand for groups.
    pub fn expand(&self, groups: &Groups<'_>, replacement: &str, out: &mut String) {
        let number = |name: &str| self.0.regex.group_info().to_index(PatternID::ZERO, name);
        let append = |number, out: &mut String| out.extend(groups.get(number));
        interpolate::string(replacement, append, number, out);
    }

    /// Replaces all matches as Go does: an empty match directly after another match is ignored.
    pub fn replace_all(&self, text: &str, replacement: &str) -> String {
        let (mut out, mut last_end, mut next) = (String::new(), None, Some(0));
        while let Some(groups) = next.and_then(|at| self.captures_at(text, at)) {
            let found = groups.range();
            if last_end != Some(found.end) {
                out.extend(text.get(last_end.unwrap_or(0)..found.start));
                self.expand(&groups, replacement, &mut out);
            }
            (last_end, next) = (Some(found.end), Regex::resume(text, &found));
        }
        out.extend(text.get(last_end.unwrap_or(0)..));
        out
    }

    /// The byte offset at which to search for the next match after `found`, if any.
    pub fn resume(text: &str, found: &Range<usize>) -> Option<usize> {
        match found.is_empty() {
            true => (found.end + 1..=text.len()).find(|at| text.is_char_boundary(*at)),
            false => Some(found.end),
        }
    }

    #[inline]
    fn search<T>(&self, search: impl FnOnce(&meta::Regex, &mut Cache) -> T) -> T {
        CACHES.with(|thread| {
            let (caches, key) = (&mut *locked(thread), self.0.key());
            let at = (caches.all.get_index_of(&key)).unwrap_or_else(|| caches.add(&self.0, thread));
            let entry = &mut caches.all[at];
            let found = search(&self.0.regex, &mut entry.cache);
            let bytes = size_of::<Entry>() + entry.cache.memory_usage();
            caches.bytes = caches.bytes - std::mem::replace(&mut entry.bytes, bytes) + bytes;
            if caches.bytes - bytes > CACHES_BYTES_MAX.get() {
                caches.evict(key, bytes);
            }
            found
        })
    }
}

impl Automata {
    /// The key of the pattern's caches. It is unique, since they do not outlive the pattern.
    fn key(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }
}

impl Drop for Automata {
    fn drop(&mut self) {
        for thread in locked(&self.threads).iter().filter_map(Weak::upgrade) {
            let mut caches = locked(&thread);
            caches.bytes -= caches.all.swap_remove(&self.key()).map_or(0, |it| it.bytes);
        }
    }
}

impl WeakRegex {
    pub fn upgrade(&self) -> Option<Regex> {
        self.0.upgrade().map(Regex)
    }
}

impl<'t> Groups<'t> {
    /// The text of a group. `None` if it did not participate in the match, or does not exist.
    pub fn get(&self, number: usize) -> Option<&'t str> {
        self.text.get(self.range_of(number)?)
    }

    /// The byte range of the whole match.
    pub fn range(&self) -> Range<usize> {
        self.range_of(0).unwrap_or_default()
    }

    fn range_of(&self, number: usize) -> Option<Range<usize>> {
        let [start, end] = self.slots.as_chunks::<2>().0.get(number)?;
        Some((*start)?.get()..(*end)?.get())
    }
}

impl PartialEq for Regex {
    fn eq(&self, other: &Regex) -> bool {
        self.as_str() == other.as_str()
    }
}

impl fmt::Debug for Regex {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Regex").field(&self.as_str()).finish()
    }
}

thread_local! {
    static CACHES: Arc<Mutex<Caches>> = Arc::default();
}

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct Caches {
    /// The cache of each pattern, by [`Automata::key`].
    all: IndexMap<usize, Entry, RandomState>,
    bytes: usize,
}

struct Entry {
    cache: Cache,
    bytes: usize,
}

impl Caches {
    /// Adds a pattern's cache and returns its index. `thread` is the lock around `self`.
    #[cold]
    fn add(&mut self, automata: &Automata, thread: &Arc<Mutex<Caches>>) -> usize {
        let (mut threads, thread) = (locked(&automata.threads), Arc::downgrade(thread));
        threads.retain(|it| it.strong_count() > 0 && !it.ptr_eq(&thread));
        threads.push(thread);
        drop(threads);
        let cache = automata.regex.create_cache();
        let entry = Entry { cache, bytes: 0 };
        self.all.insert_full(automata.key(), entry).0
    }

    /// Evicts random caches other than `kept` until the rest fit. With LRU, patterns that are used
    /// in rotation would all lose theirs.
    #[cold]
    fn evict(&mut self, kept: usize, kept_bytes: usize) {
        let (random, mut draws) = (RandomState::default(), 0_usize);
        while self.bytes - kept_bytes > CACHES_BYTES_MAX.get() {
            draws += 1;
            let at = random.hash_one(draws) as usize % self.all.len();
            if self.all.get_index(at).is_some_and(|(key, _)| *key != kept) {
                self.bytes -= self.all.swap_remove_index(at).map_or(0, |it| it.1.bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::regexp::RegexBudget;

    #[test]
    fn the_caches_of_a_thread_stay_within_their_bound() {
        let (mut budget, text) = (RegexBudget::for_declaration(), "ab".repeat(5_000));
        let compile = |at| budget.compile(&format!("(.*)(b|x{at}y{{100}})")).unwrap();
        let patterns = Vec::from_iter((0..20).map(compile));
        for regex in &patterns {
            assert_eq!(regex.captures_at(&text, 0).unwrap().get(2), Some("b"));
        }
        let each = CACHES.with(|it| Vec::from_iter(locked(it).all.values().map(|it| it.bytes)));
        let (sum, largest) = (each.iter().sum::<usize>(), each.iter().max().unwrap());
        assert!(
            patterns.len() * largest > 2 * CACHES_BYTES_MAX.get(),
            "{each:?}"
        );
        assert!(sum - largest <= CACHES_BYTES_MAX.get(), "{each:?}");
    }

    #[test]
    fn dropping_a_pattern_frees_its_cache_in_another_thread() {
        let regex = Regex::build("a+b", 1 << 20).unwrap();
        let held = || CACHES.with(|it| locked(it).bytes);
        let before = held();
        assert!(regex.is_match("aab") && held() > before);
        std::thread::spawn(move || drop(regex)).join().unwrap();
        assert_eq!(held(), before);
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn searches_find_what_the_library_finds(
            pattern in r"\^?((a|ü|\.|\(a\)|\(ü\|b\)|\(\?<n>b\)|\\b\(\))[*+?]?){0,3}\$?",
            text in "[abü ]{0,6}",
        ) {
            let (own, theirs) = (Regex::build(&pattern, 1 << 20), regex::Regex::new(&pattern));
            prop_assert_eq!(own.is_ok(), theirs.is_ok());
            if let (Ok(own), Ok(theirs)) = (own, theirs) {
                prop_assert_eq!(own.is_match(&text), theirs.is_match(&text));
                prop_assert_eq!(own.find_at(&text, 0), theirs.find(&text).map(|it| it.range()));
                let with = "<$1|${n}|$0|$9$$>";
                prop_assert_eq!(own.replace_all(&text, with), theirs.replace_all(&text, with));
            }
        }
    }
}
