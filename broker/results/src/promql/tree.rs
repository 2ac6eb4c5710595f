//! The syntax tree of a query. The parser has checked its types.

use std::fmt;
use std::sync::Arc;

use streamgauge_common::regexp::Regex;

use super::aggregate::Aggregation;
use super::binary::Operator;
use super::function::Function;
use super::selector::Selector;
use super::value::{Labels, METRIC_NAME};

/// A parsed expression.
#[derive(Debug)]
pub struct Query {
    /// Shared with the threads that evaluate it.
    pub(super) tree: Arc<Tree>,
}

#[derive(Debug)]
pub(super) struct Tree {
    pub root: Node,
    pub selections: Vec<Selection>,
    /// True if a function or aggregation orders the series.
    pub is_ordered: bool,
}

#[derive(Debug)]
pub(super) enum Node {
    Number(f64),
    String(String),
    /// A string argument that is a regular expression.
    Pattern(Regex),
    /// An instant selector, by its position in [`Tree::selections`].
    Selector(usize),
    /// A range selector.
    Range {
        selection: usize,
        range_ms: i64,
    },
    Subquery(Box<Subquery>),
    Negated(Box<Node>),
    Binary(Box<Binary>),
    Aggregate(Box<Aggregate>),
    Call {
        function: &'static Function,
        arguments: Vec<Node>,
    },
}

#[derive(Debug)]
pub(super) struct Selection {
    pub selector: Selector,
    pub at: Option<At>,
}

/// The time of the modifier `@`.
#[derive(Debug, Clone, Copy)]
pub(super) enum At {
    TimeMs(i64),
    Start,
    End,
}

#[derive(Debug)]
pub(super) struct Subquery {
    pub of: Node,
    pub range_ms: i64,
    pub step_ms: i64,
    pub offset_ms: i64,
    pub at: Option<At>,
}

#[derive(Debug)]
pub(super) struct Binary {
    pub operator: Operator,
    /// True with the `bool` modifier: a comparison returns 0 or 1 instead of filtering.
    pub is_bool: bool,
    /// `on` is [`Grouping::By`], and `ignoring` is [`Grouping::Without`].
    pub matching: Grouping,
    pub cardinality: Cardinality,
    pub left: Node,
    pub right: Node,
}

/// The cardinality of vector matching. The lists are the labels to copy from the "one" side.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Cardinality {
    OneToOne,
    /// `group_left`
    ManyToOne(Vec<String>),
    /// `group_right`
    OneToMany(Vec<String>),
}

#[derive(Debug)]
pub(super) struct Aggregate {
    pub aggregation: &'static Aggregation,
    pub grouping: Grouping,
    pub parameter: Option<Node>,
    pub of: Node,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Grouping {
    By(Vec<String>),
    Without(Vec<String>),
}

impl Grouping {
    pub fn keeps(&self, label: &str) -> bool {
        match self {
            Grouping::By(wanted) => wanted.iter().any(|other| other == label),
            Grouping::Without(unwanted) => {
                label != METRIC_NAME && unwanted.iter().all(|other| other != label)
            }
        }
    }

    /// The labels that identify the group of a series.
    pub fn key(&self, labels: &Labels) -> Labels {
        let kept = labels.iter().filter(|(name, _)| self.keeps(name));
        kept.map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    Scalar,
    Vector,
    Range,
    String,
}

impl fmt::Display for Type {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Type::Scalar => "a scalar",
            Type::Vector => "an instant vector",
            Type::Range => "a range vector",
            Type::String => "a string",
        })
    }
}

impl Node {
    pub fn value_type(&self) -> Type {
        match self {
            Node::Number(_) => Type::Scalar,
            Node::String(_) | Node::Pattern(_) => Type::String,
            Node::Selector(_) | Node::Aggregate(_) => Type::Vector,
            Node::Range { .. } | Node::Subquery(_) => Type::Range,
            Node::Negated(inner) => inner.value_type(),
            Node::Binary(binary) => match binary.left.value_type() {
                Type::Scalar => binary.right.value_type(),
                other => other,
            },
            Node::Call { function, .. } => function.returns,
        }
    }
}
