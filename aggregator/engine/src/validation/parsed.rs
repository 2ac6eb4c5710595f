//! A cache of the declarations that were parsed last.
//!
//! The controller, the supervisor and the tasks each read a job's stored text, dozens of times in
//! all while the job starts. Parsing takes milliseconds, and depends on nothing but the text.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::query::declaration::Declaration;

/// Bounds of the cache. A parsed declaration is many times as large as its text.
const ENTRIES_MAX: usize = 48;
const TEXT_BYTES_MAX: usize = 48 << 10;

/// See the top of this file.
pub(super) struct Parsed(Mutex<Entries>);

/// The least recently used first.
type Entries = VecDeque<(String, Arc<Declaration>)>;

impl Parsed {
    pub const fn new() -> Parsed {
        Parsed(Mutex::new(VecDeque::new()))
    }

    /// Errors are not cached. No lock is held while `parse` runs.
    pub fn get_or_parse<E>(
        &self,
        text: &str,
        parse: impl FnOnce() -> Result<Declaration, E>,
    ) -> Result<Declaration, E> {
        if let Some(known) = self.get(text) {
            return Ok(Declaration::clone(&known));
        }
        parse().inspect(|declaration| self.insert(text, declaration))
    }

    fn get(&self, text: &str) -> Option<Arc<Declaration>> {
        let mut entries = self.lock();
        let at = entries.iter().rposition(|(known, _)| known == text)?;
        let entry = entries.remove(at)?;
        let declaration = Arc::clone(&entry.1);
        entries.push_back(entry);
        Some(declaration)
    }

    fn insert(&self, text: &str, declaration: &Declaration) {
        if text.len() > TEXT_BYTES_MAX {
            return;
        }
        let entry = (text.to_owned(), Arc::new(declaration.clone()));
        let mut entries = self.lock();
        entries.push_back(entry);
        while entries.len() > ENTRIES_MAX || text_bytes(&entries) > TEXT_BYTES_MAX {
            entries.pop_front();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn text_bytes(entries: &Entries) -> usize {
    entries.iter().map(|(text, _)| text.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns true if the declaration had to be parsed.
    fn is_parsed(cache: &Parsed, topic: usize, comment_bytes: usize) -> bool {
        let comment = "-".repeat(comment_bytes);
        let text = format!("topic: t{topic}\nfrom: {{ topic: s }}\n#{comment}\n");
        let mut is_parsed = false;
        let declaration = cache.get_or_parse(&text, || {
            is_parsed = true;
            Declaration::parse_all(&text, "t").map(|mut all| all.remove(0))
        });
        assert_eq!(declaration.unwrap().topic, format!("t{topic}"));
        is_parsed
    }

    #[test]
    fn the_least_recently_used_declaration_is_evicted() {
        let cache = Parsed::new();
        assert!((0..ENTRIES_MAX).all(|topic| is_parsed(&cache, topic, 0)));
        assert!(!is_parsed(&cache, 0, 0));
        assert!(is_parsed(&cache, ENTRIES_MAX, 0));
        assert!(!is_parsed(&cache, 0, 0));
        assert!(is_parsed(&cache, 1, 0));
    }

    #[test]
    fn long_texts_are_bounded_by_their_size() {
        let cache = Parsed::new();
        assert!((0..2).all(|topic| is_parsed(&cache, topic, TEXT_BYTES_MAX / 2)));
        assert!((0..2).all(|_| is_parsed(&cache, 2, TEXT_BYTES_MAX)));
        assert!(!is_parsed(&cache, 1, TEXT_BYTES_MAX / 2));
        assert!(is_parsed(&cache, 0, TEXT_BYTES_MAX / 2));
    }
}
