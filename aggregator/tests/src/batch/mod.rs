//! Tests of `streamgauge_batch` that need the crates above it.

mod explain_names;
