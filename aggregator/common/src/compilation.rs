//! The state that all expressions of one plan share while they are compiled.

use std::sync::{Arc, Mutex, PoisonError};

use jiff::tz::TimeZone;

use crate::regexp::{Regex, RegexBudget};

/// Clones refer to the same state. The default is for an expression that belongs to no plan.
#[derive(Clone, Debug, Default)]
pub struct Compilation {
    budget: Option<Arc<Mutex<RegexBudget>>>,
    /// True for a job version whose state format lacks `StateFormat::has_level_35_defaults`.
    pub has_level_34_state: bool,
    /// True with `bad_values: reject`, under which aggregates must not skip bad values.
    pub rejects_bad_values: bool,
    /// The time zone that a statement sets. `None` is UTC.
    pub zone: Option<TimeZone>,
}

impl Compilation {
    pub fn begin() -> Compilation {
        Compilation {
            budget: Some(Arc::new(Mutex::new(RegexBudget::for_declaration()))),
            ..Compilation::default()
        }
    }

    /// Compiles a pattern against the plan's memory budget. Without a plan, this handle gets its
    /// own.
    pub fn regex(&mut self, pattern: &str) -> Result<Regex, String> {
        let begin = || Arc::new(Mutex::new(RegexBudget::for_declaration()));
        let budget = self.budget.get_or_insert_with(begin).lock();
        budget
            .unwrap_or_else(PoisonError::into_inner)
            .compile(pattern)
    }
}
