//! The identity of a column, apart from its names.

use std::collections::BTreeSet;
use std::sync::Arc;

/// The column that a name is bound to. Its type is stored in the scope of its operator.
#[derive(Clone, Debug, PartialEq)]
pub struct ColumnId {
    pub column: FlowColumn,
    /// For a column of a pattern, the step whose events it is read from.
    pub step: Option<usize>,
}

/// A step of a path into a JSON value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PathStep {
    /// A member of an object.
    Field(String),
    /// An element of an array, counted from 1 as in SQL and Flink.
    Element(u32),
}

/// A column that expressions can read: a value from an input's record, or a window bound.
#[derive(Clone, Debug, PartialEq)]
pub enum FlowColumn {
    /// A value from the record of the input with this number.
    Of(usize, Origin),
    WindowStart,
    WindowEnd,
}

/// Where in a record a value comes from.
#[derive(Clone, Debug, PartialEq)]
pub enum Origin {
    /// A field of the value, or the whole value.
    Path(Vec<PathStep>),
    /// Record metadata, such as the key or a header.
    Own(Metadata),
    EventTime,
    /// The bytes of the record's key, whatever its format.
    RawKey,
    /// The identity of a row in its relation, which stays the same when the row is revised.
    RowKey,
}

impl Origin {
    /// The origin of the top-level field `name`.
    pub fn named(name: &str) -> Origin {
        Origin::Path(vec![PathStep::Field(name.to_owned())])
    }
}

/// The parts of a record beside its value.
#[derive(Clone, Debug, PartialEq)]
pub enum Metadata {
    Key,
    Timestamp,
    Partition,
    Offset,
    Topic,
    Header(Box<str>),
}

/// The names of planner-generated columns and inputs in one query. Some appear in result keys, so
/// the `$` prefix must not change. They avoid any of the query's own names that have that prefix.
#[derive(Clone, Debug, Default)]
pub struct InternalNames {
    taken: Arc<BTreeSet<String>>,
}

impl InternalNames {
    const PREFIX: char = '$';

    pub fn avoiding(taken: BTreeSet<String>) -> InternalNames {
        InternalNames {
            taken: Arc::new(taken),
        }
    }

    /// True if `name` has the prefix of generated names. The query itself may still define it.
    pub fn is_reserved(name: &str) -> bool {
        name.starts_with(InternalNames::PREFIX)
    }

    pub fn contains(&self, name: &str) -> bool {
        InternalNames::is_reserved(name) && !self.taken.contains(name)
    }

    /// Returns the reserved `name`, with underscores appended if the query already uses it.
    pub fn free(&self, name: &str) -> String {
        let mut name = name.to_owned();
        while self.taken.contains(&name) {
            name.push('_');
        }
        name
    }
}
