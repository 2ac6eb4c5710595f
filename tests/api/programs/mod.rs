//! Small programs as an outsider would write them against the release f1dc039e.
//!
//! They use only the four released crates. If one stops compiling, restore what it uses instead of
//! editing it. The exception is a change that CHANGELOG.md names.

mod broker;
mod declaration;
mod log;
mod public_paths;
mod types;
