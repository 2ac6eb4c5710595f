//! Tests of `streamgauge_physical_plan` that need the crates above it.

pub mod alert;
mod alert_annotation;
mod alert_backtest;
mod alert_evidence;
mod alert_expression;
mod alert_refresh;
mod alert_table;
mod legacy_columns;
mod plan;
mod plan_lineage;
mod plan_reader;
