//! Code that only the state of earlier releases reaches. Add no feature here.
//!
//! | file | is reached by |
//! |---|---|
//! | `chain` | flat joins and patterns of the [legacy planner](crate::declaration::planner) |
//! | `timeline` | the same jobs, for their state |
//! | `temporal.rs` | the lookups in that planner's trees |
//! | `debezium.rs` | the scans of Debezium's events in those trees |
//! | `subquery.rs`, `correlation.rs`, `lateral.rs` | the subqueries in that planner's SQL |
//! | `first_release` | the batches and snapshots that the first release has left in internal topics |
//!
//! **Why it stays.** A replay must number its outputs as the release that wrote the log did, and
//! brokers of both releases take a job over from each other until metadata.version is 32. From then
//! on, [`Migration`](crate::version::Migration) moves most jobs away. It leaves those whose state
//! no cut can replace and whose sources may have lost the records behind it: lookups, patterns,
//! sessions after a join, and trees with unbounded state.
//!
//! **When it can go.** Once a release refuses to start below level 32 or with a version that has
//! the legacy planner's mark. The branches on `has_legacy_planner` go with it. `first_release` can
//! go once every job of that release has written a checkpoint with a later one.
//!
//! Each file is declared with `#[path]` by the module that it extends. So it can use that module's
//! private items, and the dependencies between the other folders keep their direction.
