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
//! | current planner | no mark | `"planner":2` |
//!
//! Every serialized field with a declaration converts by [`as_stored`] or [`if_any_as_stored`]. So
//! a text means the same to every broker, whatever that knows of the cluster's level.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::bindings::Bindings;
use super::legacy;

const LEGACY: Option<u8> = Some(1);
/// Stored in metadata and checkpoints, so it must not change.
const CURRENT: Option<u8> = Some(2);

/// True if the legacy planner compiles this text. It compiles all jobs of the first release.
pub fn is_legacy(text: &str) -> bool {
    legacy::is_marked(text) || Bindings::of(text).planner == LEGACY
}

/// The same declaration for the legacy planner.
pub fn marked(text: &str) -> String {
    with(LEGACY, text)
}

/// The same declaration for the current planner, unless it is of the first release.
pub fn unmarked(text: &str) -> String {
    with(None, text)
}

/// The text as it is written to a log or sent to a broker.
pub fn stored(text: &str) -> String {
    with(if is_legacy(text) { None } else { CURRENT }, text)
}

/// The inverse of [`stored`].
pub fn loaded(text: &str) -> String {
    match Bindings::of(text).planner {
        CURRENT => unmarked(text),
        _ => marked(text),
    }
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
        assert_eq!([loaded(" "), stored("")], [" ", ""]);
    }
}
