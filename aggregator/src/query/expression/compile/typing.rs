//! Collects the effects of types on the values of expressions, wherever these stand in a job.
//!
//! A plan compiles its expressions against many projections, and keeps only some of them. So the
//! effects are collected for the thread, as the budget of regular expressions is.

use std::cell::RefCell;
use std::collections::BTreeSet;

thread_local! {
    static COLLECTED: RefCell<Option<Typing>> = const { RefCell::new(None) };
}

/// The parts of a job's expressions in which the planners can give different values.
#[derive(Debug, Default)]
pub(crate) struct Typing {
    /// True if a conversion can change a visible value. The legacy planner adds none.
    has_conversions: bool,
    /// Their texts. Both planners have such divisions, but the current one knows more types.
    integer_divisions: BTreeSet<String>,
    /// The operands whose unit is inferred. The legacy planner has those of a source's job.
    inferred_units: usize,
    /// True if a path begins with a field that the legacy planner takes for the name of a table.
    pub(crate) has_field_of_table_name: bool,
}

impl Typing {
    /// Covers all expressions that `compile` compiles. Calls must not be nested.
    pub(crate) fn collect<T>(compile: impl FnOnce() -> T) -> (T, Typing) {
        COLLECTED.set(Some(Typing::default()));
        let compiled = compile();
        (compiled, COLLECTED.take().unwrap_or_default())
    }

    /// True within [`Typing::collect`].
    pub(crate) fn is_collecting() -> bool {
        COLLECTED.with_borrow(Option::is_some)
    }

    /// True if a value can differ from that under the legacy planner.
    pub(crate) fn differs_from(&self, legacy: &Typing) -> bool {
        self.has_conversions || self.integer_divisions != legacy.integer_divisions
    }

    /// True if a number that the legacy planner takes for milliseconds may be in another unit.
    pub(crate) fn infers_more_units(&self, legacy: &Typing) -> bool {
        self.inferred_units > legacy.inferred_units
    }
}

pub(super) fn note_conversion() {
    note(|typing| typing.has_conversions = true);
}

pub(super) fn note_inferred_unit() {
    note(|typing| typing.inferred_units += 1);
}

pub(crate) fn note_field_of_table_name() {
    note(|typing| typing.has_field_of_table_name = true);
}

pub(super) fn note_integer_division(division: &impl ToString) {
    note(|typing| _ = typing.integer_divisions.insert(division.to_string()));
}

fn note(change: impl FnOnce(&mut Typing)) {
    COLLECTED.with_borrow_mut(|collected| {
        if let Some(typing) = collected {
            change(typing);
        }
    });
}
