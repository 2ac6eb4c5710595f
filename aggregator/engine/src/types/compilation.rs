//! The state that all expressions of one plan share while they are compiled.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use regex::Regex;

use super::regexp::RegexBudget;

/// Clones refer to the same state. The default is for an expression that belongs to no plan.
#[derive(Clone, Debug, Default)]
pub(crate) struct Compilation(Option<Arc<Mutex<(RegexBudget, Typing)>>>);

/// The parts of a plan's expressions in which the legacy planner can give other values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Typing {
    /// True if a conversion can change a visible value. The legacy planner adds none.
    pub has_conversions: bool,
    /// The texts of the divisions without a fraction. The legacy planner knows fewer types.
    pub integer_divisions: BTreeSet<String>,
    /// True if a number that the legacy planner takes for milliseconds may be in another unit.
    pub infers_units: bool,
    /// True if a path begins with a field that the legacy planner takes for the name of a table.
    pub has_field_of_table_name: bool,
}

impl Compilation {
    pub fn begin() -> Compilation {
        Compilation(Some(Arc::new(Mutex::new((
            RegexBudget::for_declaration(),
            Typing::default(),
        )))))
    }

    /// Compiles a pattern within the plan's budget, or else within that of this handle alone.
    pub fn regex(&mut self, pattern: &str) -> Result<Regex, String> {
        if let Some(mut shared) = self.lock() {
            return shared.0.compile(pattern);
        }
        *self = Compilation::begin();
        self.regex(pattern)
    }

    pub fn note(&self, change: impl FnOnce(&mut Typing)) {
        if let Some(mut shared) = self.lock() {
            change(&mut shared.1);
        }
    }

    pub fn typing(&self) -> Typing {
        self.lock().map(|it| it.1.clone()).unwrap_or_default()
    }

    fn lock(&self) -> Option<MutexGuard<'_, (RegexBudget, Typing)>> {
        Some(
            self.0
                .as_ref()?
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }
}

impl Typing {
    /// True if a value can differ from that under the legacy planner.
    pub fn differs_from(&self, legacy: &Typing) -> bool {
        self.has_conversions || self.integer_divisions != legacy.integer_divisions
    }
}
