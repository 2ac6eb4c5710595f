//! The compiled patterns of the process. Validation and planning compile a declaration many times,
//! and a template compiles its patterns for each rendering.
//!
//! A pattern is found for as long as anything uses it. Of the others, the cache keeps only the
//! newest few megabytes, since no request is charged for what it leaves behind.

use std::collections::VecDeque;
use std::sync::Mutex;

use super::search::{Regex, WeakRegex, locked};
use super::{Compiled, DECLARATION_BYTES_MAX, PATTERN_BYTES_MAX};

/// The sum of the charges of all entries, which suffices for the largest declaration.
const CHARGED_BYTES_MAX: usize = DECLARATION_BYTES_MAX + 2 * PATTERN_BYTES_MAX;
/// The memory of the patterns that the cache itself keeps alive.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// Compiles a pattern, unless the cache has it.
pub(super) fn compiled(pattern: &str) -> Compiled {
    static CACHE: Mutex<Cache> = Mutex::new(Cache(VecDeque::new()));
    let known = locked(&CACHE).get(pattern);
    known.unwrap_or_else(|| {
        let compiled = Compiled::new(pattern);
        locked(&CACHE).insert(pattern, compiled)
    })
}

/// The entries, newest first.
#[derive(Default)]
struct Cache(VecDeque<Entry>);

struct Entry {
    pattern: Box<str>,
    regex: Result<WeakRegex, String>,
    charged_bytes: usize,
    /// Keeps `regex` alive.
    kept: Option<Regex>,
}

impl Cache {
    fn get(&self, pattern: &str) -> Option<Compiled> {
        let entry = self.0.iter().find(|it| *it.pattern == *pattern)?;
        let regex = match &entry.regex {
            Ok(regex) => Ok(regex.upgrade()?),
            Err(reason) => Err(reason.clone()),
        };
        let bytes = entry.charged_bytes;
        Some(Compiled { regex, bytes })
    }

    /// Returns `compiled`, or the copy that another thread has inserted meanwhile.
    fn insert(&mut self, pattern: &str, compiled: Compiled) -> Compiled {
        if let Some(known) = self.get(pattern) {
            return known;
        }
        let regex = compiled.regex.as_ref();
        self.0.push_front(Entry {
            pattern: pattern.into(),
            regex: regex.map(Regex::downgrade).map_err(String::clone),
            charged_bytes: compiled.bytes,
            kept: regex.ok().cloned(),
        });
        let (mut charged_bytes, mut kept_bytes) = (0, 0);
        self.0.retain_mut(|entry| {
            kept_bytes += entry.kept.as_ref().map_or(0, Regex::memory_bytes);
            entry.kept.take_if(|_| kept_bytes > KEPT_BYTES_MAX);
            if entry.regex.as_ref().is_ok_and(|it| it.upgrade().is_none()) {
                return false;
            }
            charged_bytes += entry.pattern.len() + entry.charged_bytes.min(PATTERN_BYTES_MAX);
            charged_bytes <= CHARGED_BYTES_MAX
        });
        compiled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_finds_the_patterns_in_use_and_keeps_few_others() {
        let patterns = Vec::from_iter((0..12).map(|at| format!("{at}b{{20000}}")));
        let mut cache = Cache::default();
        let in_use = cache.insert(&patterns[0], Compiled::new(&patterns[0]));
        for pattern in &patterns[1..] {
            cache.insert(pattern, Compiled::new(pattern));
        }
        assert!(cache.get(&patterns[0]).is_some() && cache.get(&patterns[11]).is_some());
        drop(in_use);
        let found = patterns.iter().filter_map(|it| cache.get(it)?.regex.ok());
        let bytes: usize = found.map(|it| it.memory_bytes()).sum();
        assert!(bytes <= KEPT_BYTES_MAX, "{bytes}");
    }
}
