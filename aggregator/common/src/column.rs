//! The identity of a column, apart from its names.

use std::collections::BTreeSet;
use std::sync::Arc;

/// The column that a name is bound to. The scope of its operator has the type.
#[derive(Clone, Debug, PartialEq)]
pub struct ColumnId {
    pub column: FlowColumn,
    /// The step of a pattern whose events have it.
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

/// A value that expressions of a flow use.
#[derive(Clone, Debug, PartialEq)]
pub enum FlowColumn {
    /// A value from the record of the input with this number.
    Of(usize, Origin),
    WindowStart,
    WindowEnd,
}

/// The place of a value in a record.
#[derive(Clone, Debug, PartialEq)]
pub enum Origin {
    /// A field of the value, or the whole value.
    Path(Vec<PathStep>),
    /// The key, a header or the like.
    Own(Metadata),
    EventTime,
    /// The bytes of the record's key, whatever its format.
    RawKey,
    /// The identity of a row in its relation, which stays the same when the row is revised.
    RowKey,
}

impl Origin {
    /// The field of this name.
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

/// The names of the planner's own columns and inputs in one query. Result keys show some of them,
/// so they keep their released prefix. They avoid the query's own names that have it too.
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

    /// True for a name that is internal unless the query has it.
    pub fn is_reserved(name: &str) -> bool {
        name.starts_with(InternalNames::PREFIX)
    }

    pub fn contains(&self, name: &str) -> bool {
        InternalNames::is_reserved(name) && !self.taken.contains(name)
    }

    /// This reserved name, or a longer one if the query has it.
    pub fn free(&self, name: &str) -> String {
        let mut name = name.to_owned();
        while self.taken.contains(&name) {
            name.push('_');
        }
        name
    }
}
