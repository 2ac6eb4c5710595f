//! Tests of `streamgauge_catalog` that need the crates above it.

mod version_migration;
