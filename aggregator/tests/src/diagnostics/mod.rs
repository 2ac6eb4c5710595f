//! Tests of `streamgauge_diagnostics` that need the crates above it.

mod vanished;
mod warnings;
