//! Tests of `streamgauge_sql` that need the crates above it.

mod declarations;
mod read_limits;
mod read_plain_topic;
mod read_prometheus;
mod source;
mod statements;
