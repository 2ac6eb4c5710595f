//! Says which planner compiles a version of a job.
//!
//! A version that was created below metadata.version 32 has the state of the *legacy planner*.
//! In memory, its text has a mark among its [bindings](super::bindings), so the parser needs
//! nothing but the text. On disk and between brokers it is the other way round, because earlier
//! releases wrote no mark and refuse one:
//!
//! | | in memory | stored or sent |
//! |---|---|---|
//! | legacy planner | `"planner":1` | no mark |
//! | planner of level 32 | `"planner":2` | the same |
//! | the same with bound names | `"planner":3` | the same |
//! | current planner, with exact times | no mark | `"planner":4` |
//!
//! Every serialized field with a declaration converts by [`as_stored`] or [`if_any_as_stored`]. So
//! a text means the same to every broker, whatever that knows of the cluster's level.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::bindings::Bindings;
use super::legacy;

/// The meaning that a release gave to a text. Its number is stored in metadata and checkpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Semantics(u8);

impl Semantics {
    pub const LEGACY: Semantics = Semantics(1);
    pub const LEVEL_32: Semantics = Semantics(2);
    pub const BOUND_NAMES: Semantics = Semantics(3);
    pub const CURRENT: Semantics = Semantics(4);

    /// Later than [`Semantics::CURRENT`] if a later release has stored the text.
    pub fn of(text: &str) -> Semantics {
        match legacy::is_marked(text) {
            true => Semantics::LEGACY,
            false => Bindings::of(text)
                .planner
                .map_or(Semantics::CURRENT, Semantics),
        }
    }

    pub fn is_legacy(self) -> bool {
        self == Semantics::LEGACY
    }

    /// False if names and expressions are matched by their spelling.
    pub fn binds_names(self) -> bool {
        self > Semantics::LEVEL_32
    }

    /// False if operators compare event times in whole milliseconds, and need one in each row.
    pub fn has_exact_times(self) -> bool {
        self > Semantics::BOUND_NAMES
    }

    /// The same declaration with these semantics, unless it is of the first release.
    pub fn apply_to(self, text: &str) -> String {
        with((self != Semantics::CURRENT).then_some(self.0), text)
    }
}

impl Default for Semantics {
    fn default() -> Semantics {
        Semantics::CURRENT
    }
}

/// The same declaration for the newest planner that all brokers at this metadata.version have.
/// Brokers choose by their table of features instead.
pub fn for_level(text: &str, level: i16) -> String {
    match level {
        ..32 => Semantics::LEGACY,
        32 => Semantics::LEVEL_32,
        _ => Semantics::CURRENT,
    }
    .apply_to(text)
}

/// The same declaration for the planner of another one.
pub fn like(text: &str, other: &str) -> String {
    Semantics::of(other).apply_to(text)
}

/// True if the legacy planner compiles this text. It compiles all jobs of the first release.
pub fn is_legacy(text: &str) -> bool {
    Semantics::of(text).is_legacy()
}

/// The same declaration for the legacy planner.
pub fn marked(text: &str) -> String {
    Semantics::LEGACY.apply_to(text)
}

/// The same declaration for the current planner, unless it is of the first release.
pub fn unmarked(text: &str) -> String {
    with(None, text)
}

/// The text as it is written to a log or sent to a broker.
pub fn stored(text: &str) -> String {
    with((!is_legacy(text)).then(|| Semantics::of(text).0), text)
}

/// The inverse of [`stored`].
pub fn loaded(text: &str) -> String {
    Bindings::of(text)
        .planner
        .map_or(Semantics::LEGACY, Semantics)
        .apply_to(text)
}

fn with(planner: Option<u8>, text: &str) -> String {
    let bindings = Bindings::of(text);
    // The first release's mark must stay last, and an empty text declares no job.
    if bindings.planner == planner || legacy::is_marked(text) || text.trim().is_empty() {
        return text.to_owned();
    }
    Bindings {
        planner,
        ..bindings
    }
    .apply_to(text)
}

/// For `#[serde(with)]` on a declaration.
pub mod as_stored {
    use super::*;

    pub fn serialize<S: Serializer>(text: &str, to: S) -> Result<S::Ok, S::Error> {
        stored(text).serialize(to)
    }

    pub fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<String, D::Error> {
        Ok(loaded(&String::deserialize(from)?))
    }
}

/// For `#[serde(default, with)]` on an optional declaration.
pub mod if_any_as_stored {
    use super::*;

    pub fn serialize<S: Serializer>(text: &Option<String>, to: S) -> Result<S::Ok, S::Error> {
        text.as_deref().map(stored).serialize(to)
    }

    pub fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<Option<String>, D::Error> {
        Ok(Option::<String>::deserialize(from)?.as_deref().map(loaded))
    }
}

#[cfg(test)]
mod tests {
    use super::super::bindings::unbound;
    use super::*;

    #[test]
    fn a_text_of_an_earlier_release_is_legacy_and_is_stored_again_as_it_was() {
        let bound = "a\n\n# streamgauge: bindings {\"tables\":[\"t\"]}\n";
        for earlier in ["a", "a\n", bound, &legacy::marked("a")] {
            assert!(is_legacy(&loaded(earlier)), "{earlier}");
            assert_eq!(stored(&loaded(earlier)), earlier);
        }
        for current in ["a", "a\n", bound] {
            assert_eq!(loaded(&stored(current)), current);
            assert_eq!(unbound(&marked(current)), unbound(current));
        }
        for mark in [2, 3, 5] {
            let text = with(Some(mark), "a");
            assert_eq!(Semantics::of(&loaded(&text)), Semantics(mark));
            assert_eq!(stored(&loaded(&text)), text);
        }
        assert_eq!([loaded(" "), stored("")], [" ", ""]);
    }
}
