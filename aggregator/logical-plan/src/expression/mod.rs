//! SQL expressions over a record, compiled to a small tree that is evaluated without allocating in
//! the common cases.
//!
//! The language is SQL's (see `parse`). Names are fields of the record's JSON value:
//! `amount`, `customer.country`, `items[1].price` (arrays count from 1, as in SQL and Flink). A
//! name in double quotes may contain any characters. The record's own columns are `_key`,
//! `_timestamp` (milliseconds), `_partition`, `_offset`, `_topic` and `header('name')`; in double
//! quotes, such a name is an ordinary field.
//!
//! NULL follows SQL's three-valued logic. Numbers are exact: `/` divides decimals (`5 / 2` is
//! `2.5`, because JSON does not distinguish `5` from `5.0`). A numeric string is converted wherever
//! a number is required, and timestamp strings are compared as instants. Any other value of the
//! wrong type is an error that makes the record bad, unless `from.bad_values` makes it NULL. In the
//! tables that a script declares, integers are a separate type: see `declared.rs`.
//!
//! The same language serves for expressions over the columns of a result
//! ([`compile_over_results`]).

mod columns;
pub mod compile;
mod compute;
pub mod containment;
pub mod declared;
pub mod dialect;
mod evaluate;
pub mod function;
mod legacy;
pub mod lineage;
mod literal_set;
pub mod naming;
pub mod ranges;
pub mod scalar;
pub mod time_field;

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::naming::TimeField;

pub use crate::syntax::is_bare_name;
pub use columns::Column;
pub use compile::conjuncts::Conjunct;
pub use compile::matches::{MatchExpression, Register, RegisterKind};
pub use compile::operands::time_literal;
pub use compile::zone::{is_over_time_zone, passes_wall_clock};
pub use compile::{
    AggregateCall, CompileError, InnerAggregates, ResultName, TIME_AS_NUMBER, aggregate_functions,
    compile, compile_aggregate, compile_over_results, compile_rule, is_aggregate,
    is_aggregate_call, names_clock, over_any_results, result_type,
};
pub use containment::{Containment, Domain, Interval, Point};
pub use declared::is_integer_average;
pub use dialect::function_synonyms;
pub use evaluate::GAVE_NULL;
use function::Call;
pub use function::calendar::{find_zone, keyword_of};
pub use function::nested::{unescaped, value_of};
pub use function::zone::is_wall_clock;
pub use function::{
    AT_TIME_ZONE, COMMON_POINT_FIELDS, Flink, FunctionReference, GREATEST, Invocation, LEAST,
    LENGTH, MOD, POINT_FIELDS, Parameter, Returns, Signature, TimeForm, WITH_TIME_ZONE,
    binary_digits_in_flink, number_in_flink, scalar_function_reference, scalar_functions,
};
pub(crate) use naming::without_own_names;
pub use scalar::{
    NamedScalar, OUTER_VALUE, SEVERAL_ROWS, SINGLE_VALUE, SUBQUERY_CALL, Scalar, quoted,
};

pub use streamgauge_common::expr::source::{
    EXPRESSION_BYTES_MAX, EXPRESSION_DEPTH_MAX, EXPRESSION_TOKENS_MAX,
};

/// The non-aggregate window functions. The SQL front end extracts them from expressions.
pub const WINDOW_FUNCTIONS: [&str; 9] = [
    "row_number",
    "rank",
    "dense_rank",
    "percent_rank",
    "cume_dist",
    "ntile",
    "lag",
    "lead",
    "nth_value",
];

/// An expression's type, as far as it is known before any record is seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StaticType {
    /// Depends on the record.
    Unknown,
    Boolean,
    Number,
    String,
}

impl StaticType {
    pub fn name(self) -> &'static str {
        match self {
            StaticType::Unknown => "of unknown type",
            StaticType::Boolean => "a boolean",
            StaticType::Number => "a number",
            StaticType::String => "a string",
        }
    }
}

/// A compiled expression. Belongs to the [`Projection`](streamgauge_formats::decode::Projection)
/// that it was compiled with.
#[derive(Clone, Debug)]
pub struct Expression {
    pub node: Node,
    pub text: String,
    pub static_type: StaticType,
}

impl Expression {
    /// The canonical SQL text.
    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn static_type(&self) -> StaticType {
        self.static_type
    }

    /// The slot of the field, if the expression is a field and nothing else.
    pub fn field_slot(&self) -> Option<usize> {
        match &self.node {
            Node::Field { slot, .. } => Some(*slot),
            _ => None,
        }
    }

    /// True if both compile to the same tree, and so give the same value. Their SQL may differ.
    pub fn is_same(&self, other: &Expression) -> bool {
        self.node == other.node
    }

    /// An expression that reads the record's whole value.
    pub fn whole_value() -> Expression {
        Expression {
            node: Node::WholeValue,
            text: "value".to_string(),
            static_type: StaticType::String,
        }
    }

    /// Wraps a generated node as an expression without SQL text.
    #[inline]
    pub fn of_node(node: Node) -> Expression {
        Expression {
            node,
            text: String::new(),
            static_type: StaticType::Unknown,
        }
    }

    /// The subject of the first comparison in a condition: its left operand, or the right one if
    /// the left is a literal. Fields in slots below `first_slot` are chosen only if there is no
    /// other subject. `None` if there is no comparison.
    #[inline]
    pub fn compared(&self, first_slot: usize) -> Option<Expression> {
        let is_wanted = |node: &Node| match node {
            Node::Field { slot, .. } => *slot >= first_slot,
            _ => true,
        };
        let found = self.node.compared(&is_wanted);
        let node = found.or_else(|| self.node.compared(&|_| true))?;
        Some(Expression::of_node(node.clone()))
    }

    /// The name of the field, if the expression is a field and nothing else.
    pub fn field_name(&self) -> Option<&str> {
        match &self.node {
            Node::Field { name, .. } => Some(name),
            _ => None,
        }
    }

    /// For a threshold condition such as `x > 5`: the field name, whether the condition holds above
    /// the threshold, and the threshold. `None` for any other expression.
    pub fn limit(&self) -> Option<(&str, bool, f64)> {
        self.node.limit()
    }

    /// The first [threshold](Expression::limit) on `field` among the operands of AND and OR.
    pub fn limit_on(&self, field: &str) -> Option<(bool, f64)> {
        let mut open = vec![&self.node];
        while let Some(node) = open.pop() {
            if let Node::And(parts) | Node::Or(parts) = node {
                open.extend(parts.iter().rev());
            } else if let Some((_, is_above, value)) = node.limit().filter(|it| it.0 == field) {
                return Some((is_above, value));
            }
        }
        None
    }

    /// True if the condition, once true, stays true while each slot changes only as `trend` allows.
    pub fn stays_true(&self, trend: &dyn Fn(usize) -> Option<Trend>) -> bool {
        let trend_of = |node: &Node| match node {
            Node::Field { slot, .. } => trend(*slot),
            _ => {
                let mut is_constant = true;
                node.visit(&mut |it| {
                    is_constant &= !matches!(it, Node::Field { slot, .. }
                        if trend(*slot) != Some(Trend::Constant));
                });
                is_constant.then_some(Trend::Constant)
            }
        };
        let stays_above = |high: &Node, low: &Node| {
            trend_of(high).is_some_and(|it| it != Trend::Falling)
                && trend_of(low).is_some_and(|it| it != Trend::Rising)
        };
        let mut open = vec![&self.node];
        while let Some(node) = open.pop() {
            use Comparison::{Greater, GreaterOrEqual, Less, LessOrEqual};
            match node {
                Node::And(parts) | Node::Or(parts) => open.extend(parts),
                Node::Compare(Greater | GreaterOrEqual, high, low)
                | Node::Compare(Less | LessOrEqual, low, high)
                    if stays_above(high, low) => {}
                _ if trend_of(node) == Some(Trend::Constant) => {}
                _ => return false,
            }
        }
        true
    }

    /// Returns an error if the static type shows that the expression is not a number.
    pub fn must_be_number(&self) -> Result<(), CompileError> {
        match self.static_type {
            StaticType::Number | StaticType::Unknown => Ok(()),
            other => Err(CompileError::new(format!(
                "must be a number, but is {}",
                other.name()
            ))),
        }
    }

    /// Returns an error if the static type shows that the expression is not a boolean.
    pub fn must_be_condition(&self) -> Result<(), CompileError> {
        match self.static_type {
            StaticType::Boolean | StaticType::Unknown => Ok(()),
            other => Err(CompileError::new(format!(
                "must be a condition, but is {}",
                other.name()
            ))),
        }
    }
}

/// The direction in which a value can change over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trend {
    Constant,
    Rising,
    Falling,
}

/// Why an expression could not be evaluated for a record. The record is then bad.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{subject}: {reason}")]
pub struct EvaluationError {
    /// The field, or the part of the expression, that failed.
    pub subject: String,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    DistinctFrom,
    NotDistinctFrom,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arithmetic {
    Add,
    Subtract,
    /// Subtraction whose operands may also be two times.
    Difference,
    Multiply,
    Divide,
    /// Division that truncates towards zero.
    DivideIntegers,
    Modulo,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CastTarget {
    BigInt,
    /// The number of fraction digits; `None` keeps them all.
    Decimal(Option<u32>),
    Double,
    String,
    /// A cast to BOOLEAN that accepts the same values as Flink's.
    Truth,
    /// A time conversion that only the compiler adds. Values that are not times are unchanged.
    Time(TimeForm),
    SmallInt,
    TinyInt,
    /// A text that is cut to this many characters.
    Varchar(u32),
    /// A text that is cut, or padded with spaces, to this many characters.
    Char(u32),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Node {
    Literal(Value<'static>),
    Field {
        slot: usize,
        name: Box<str>,
        declared: DeclaredType,
    },
    /// A field that is read as a whole, so that it may also evaluate to an object or a list.
    Nested(Box<Node>),
    /// The job's time field, parsed into a timestamp in the same way as the event time.
    EventTime(Box<Node>, TimeField),
    Key,
    /// The record's whole value, as a string or bytes.
    WholeValue,
    Timestamp,
    Partition,
    Offset,
    Topic,
    Header(Box<str>),
    Not(Box<Node>),
    And(Vec<Node>),
    Or(Vec<Node>),
    Compare(Comparison, Box<Node>, Box<Node>),
    /// `IS NULL`, or `IS NOT NULL` if the flag is true.
    IsNull(Box<Node>, bool),
    /// `IS [NOT] TRUE/FALSE`: the operand, the expected truth value, and whether it is negated.
    IsTruth(Box<Node>, bool, bool),
    InList {
        needle: Box<Node>,
        list: Vec<Node>,
        /// A hash set of the literals in `list`, for faster lookups.
        set: Option<literal_set::LiteralSet>,
        negated: bool,
    },
    Between {
        value: Box<Node>,
        low: Box<Node>,
        high: Box<Node>,
        negated: bool,
    },
    Like {
        text: Box<Node>,
        pattern: LikePattern,
        negated: bool,
    },
    Arithmetic(Arithmetic, Box<Node>, Box<Node>),
    Negate(Box<Node>),
    Concat(Vec<Node>),
    Case {
        /// The `x` of `CASE x WHEN …`, which is compared with each branch's value. If `None`, each
        /// branch has a condition instead.
        operand: Option<Box<Node>>,
        branches: Vec<(Node, Node)>,
        otherwise: Box<Node>,
    },
    Cast(Box<Node>, CastTarget, bool),
    Call(Box<Call>),
}

impl Node {
    /// The kind of the result, if the node is a call.
    fn returns(&self) -> Option<Returns> {
        match self {
            Node::Call(call) => Some(call.function.returns),
            _ => None,
        }
    }

    /// The node without the time conversion that the compiler may have wrapped it in.
    #[inline]
    pub fn as_written(&self) -> &Node {
        match self {
            Node::Cast(written, CastTarget::Time(_), _) => written,
            other => other,
        }
    }

    /// True if the node always evaluates to a [`Value::Timestamp`] or NULL.
    fn is_timestamp(&self) -> bool {
        match self {
            Node::Call(call) => {
                call.function.returns == Returns::Timestamp && !call.may_give_wall_clock()
            }
            other => matches!(other, Node::Literal(Value::Timestamp(_))),
        }
    }

    /// See [`Expression::limit`].
    fn limit(&self) -> Option<(&str, bool, f64)> {
        let Node::Compare(comparison, left, right) = self else {
            return None;
        };
        let is_greater = match comparison {
            Comparison::Greater | Comparison::GreaterOrEqual => true,
            Comparison::Less | Comparison::LessOrEqual => false,
            _ => return None,
        };
        match (&**left, &**right) {
            (Node::Field { name, .. }, Node::Literal(number)) => {
                Some((name, is_greater, number.to_f64()?))
            }
            (Node::Literal(number), Node::Field { name, .. }) => {
                Some((name, !is_greater, number.to_f64()?))
            }
            _ => None,
        }
    }

    /// See [`Expression::compared`].
    fn compared(&self, is_wanted: &dyn Fn(&Node) -> bool) -> Option<&Node> {
        let found: &Node = match self {
            Node::Compare(_, left, right) => match **left {
                Node::Literal(_) => right,
                _ => left,
            },
            Node::Between { value, .. } => value,
            Node::InList { needle, .. } => needle,
            Node::Like { text, .. } => text,
            Node::Not(inner) | Node::IsTruth(inner, ..) => return inner.compared(is_wanted),
            Node::And(parts) | Node::Or(parts) => {
                return parts.iter().find_map(|part| part.compared(is_wanted));
            }
            _ => return None,
        };
        Some(found.as_written()).filter(|found| is_wanted(found))
    }
}

/// A LIKE pattern: literal characters, `_` and `%`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LikePattern(pub(crate) Vec<LikeStep>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LikeStep {
    Char(char),
    /// A character of ILIKE, in lower case.
    Caseless(char),
    AnyChar,
    AnyText,
}
