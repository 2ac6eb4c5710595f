//! The syntax nodes for declared tables, window functions and patterns.

use std::collections::BTreeMap;

use streamgauge_common::compilation::Compilation;
use streamgauge_common::declared::DeclaredType;
use streamgauge_formats::decode::naming::Computed;

use super::build::Word;
use super::expr::Expr;
use super::tree::Item;
use crate::declaration::{Pattern, Text};

/// A table as declared by CREATE TABLE.
#[derive(Clone, Debug, Default)]
pub struct TableDefinition {
    pub name: Text,
    pub columns: Vec<TableColumn>,
    pub primary_key: Vec<String>,
    /// The regex compilation budget, shared by the formats of all tables in the script.
    pub regex_budget: Compilation,
    /// False for a job stored by an earlier release, which accepted any options.
    pub has_strict_options: bool,
    /// The WATERMARK column, and its delay in milliseconds.
    pub watermark: Option<(Text, i64)>,
    /// The option names and values of the WITH clause, without their quotes.
    pub options: Vec<(Text, Text)>,
}

#[derive(Clone, Debug)]
pub struct TableColumn {
    pub name: String,
    pub content: Content,
    /// True if INSERT INTO takes a value for it: a field, or metadata that is not VIRTUAL.
    pub is_persisted: bool,
}

#[derive(Clone, Debug)]
pub enum Content {
    /// A field of the records, with its type.
    Physical(DeclaredType),
    /// An expression over the record.
    Computed(Computed),
    ProcessingTime,
}

#[derive(Clone, Debug)]
pub struct Recognize {
    pub word: Word,
    /// The pattern without its expressions.
    pub pattern: Pattern,
    pub partition_by: Vec<Item>,
    pub time: Expr,
    pub measures: Vec<Item>,
    /// The conditions of DEFINE, by variable.
    pub conditions: BTreeMap<String, Expr>,
    pub alias: Option<String>,
}

/// A window function and its arguments.
#[derive(Clone, Debug)]
pub struct WindowCall {
    pub kind: WindowFunction,
    /// The arguments after the time, in milliseconds, ordered as [`WindowFunction::parameters`].
    pub durations: Vec<i64>,
    /// The column with the event time.
    pub time: Expr,
    /// The function's name, for error positions.
    pub name: Word,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowFunction {
    Tumble,
    Hop,
    Cumulate,
    Session,
}

/// A window table function: `TUMBLE(TABLE orders, DESCRIPTOR(order_time), INTERVAL '1' MINUTE)`.
#[derive(Clone, Debug)]
pub struct TableFunction {
    pub window: WindowCall,
    pub offset_ms: i64,
    /// The columns of PARTITION BY.
    pub partition_by: Vec<Expr>,
}
