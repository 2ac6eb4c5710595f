//! The syntax tree of an expression, which the logical plan, the compiler and the export all read.
//!
//! The tree preserves which of several equivalent spellings was used, because its text names result
//! columns and identifies aggregates in stored state. So the output of `display.rs` must never
//! change.

mod call;
mod column;
mod display;
mod operands;
mod operator;
pub mod source;
mod sql_type;

pub use call::{Argument, Clause, Form, FormKind, FunctionCall, OnNull, OrderKey};
pub use column::{ColumnName, Name};
pub use operator::{BinaryOperator, CastKind, Matching, Quantifier, Test, UnaryOperator};
pub use sql_type::{SqlType, TypeKind};

#[derive(Clone, Debug, PartialEq)]
pub enum Expr {
    /// A column, or a keyword such as the DAY of `TIMESTAMPADD(DAY, 1, t)`.
    Column(Box<ColumnName>),
    Literal(Literal, Position),
    /// `DATE '2026-03-02'`. For the ODBC form `{d '2026-03-02'}`, `odbc` holds the `d`.
    TypedLiteral {
        sql_type: SqlType,
        value: Box<Expr>,
        odbc: Option<&'static str>,
    },
    Interval(Box<IntervalLiteral>),
    /// An expression in parentheses.
    Nested(Box<Expr>),
    Unary(UnaryOperator, Box<Expr>),
    Binary(Box<Expr>, BinaryOperator, Box<Expr>),
    Is {
        value: Box<Expr>,
        test: Test,
        negated: bool,
    },
    InList {
        value: Box<Expr>,
        list: Vec<Expr>,
        negated: bool,
    },
    Between {
        value: Box<Expr>,
        low: Box<Expr>,
        high: Box<Expr>,
        negated: bool,
    },
    Matches {
        value: Box<Expr>,
        how: Matching,
        pattern: Box<Expr>,
        escape: Option<Box<Expr>>,
        negated: bool,
    },
    /// `value > ANY(array)`.
    Quantified {
        value: Box<Expr>,
        operator: BinaryOperator,
        quantifier: Quantifier,
        array: Box<Expr>,
    },
    Case {
        position: Position,
        operand: Option<Box<Expr>>,
        branches: Vec<(Expr, Expr)>,
        otherwise: Option<Box<Expr>>,
    },
    Cast(CastKind, Box<Expr>, SqlType),
    Call(Box<FunctionCall>),
    Form(Box<Form>),
    /// `has_keyword` is true for `ARRAY[1]`, and false for `[1]`.
    Array {
        elements: Vec<Expr>,
        has_keyword: bool,
    },
    Row(Vec<Expr>),
    /// A member, an element or a slice of a computed value.
    Access(Box<Expr>, Box<Access>),
    /// Valid SQL that the engine cannot evaluate. The compiler reports an error if the query uses
    /// it.
    Unsupported {
        text: String,
        reason: String,
        position: Position,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub enum Literal {
    Null,
    Boolean(bool),
    /// `is_long` is true if the literal has the suffix `L`, as in `5L`.
    Number {
        digits: String,
        is_long: bool,
    },
    Text(String),
}

#[derive(Clone, Debug, PartialEq)]
pub struct IntervalLiteral {
    pub value: Expr,
    /// The first and last unit, as in `DAY TO HOUR`. `None` if the units are part of the value's
    /// text.
    pub units: Option<(String, String)>,
    /// The text after the value.
    pub suffix: String,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Access {
    Member(Name),
    Index(Expr),
    Slice(Option<Expr>, Option<Expr>),
}

/// The line and the column of a node in its file. A generated node may have none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position(pub Option<(usize, usize)>);

/// All positions compare equal, so that they do not affect the equality of expressions.
impl PartialEq for Position {
    fn eq(&self, _: &Position) -> bool {
        true
    }
}

impl Expr {
    pub fn number(digits: impl ToString, position: Position) -> Expr {
        Expr::Literal(
            Literal::Number {
                digits: digits.to_string(),
                is_long: false,
            },
            position,
        )
    }

    pub fn text(text: impl Into<String>, position: Position) -> Expr {
        Expr::Literal(Literal::Text(text.into()), position)
    }

    /// Builds a column expression from an unquoted name.
    pub fn word(word: &str) -> Expr {
        ColumnName::of(&[Name::bare(word)], Position::default()).into()
    }

    pub fn call(name: &str, arguments: Vec<Expr>, position: Position) -> Expr {
        let arguments = arguments.into_iter().map(Argument::Value).collect();
        FunctionCall {
            name: name.to_owned(),
            position,
            arguments,
            ..FunctionCall::default()
        }
        .into()
    }

    pub fn binary(self, operator: BinaryOperator, right: Expr) -> Expr {
        Expr::Binary(Box::new(self), operator, Box::new(right))
    }

    /// Wraps this expression in `IS NULL`, or in `IS NOT NULL` if `negated`.
    pub fn null_test(self, negated: bool) -> Expr {
        Expr::Is {
            value: Box::new(self),
            test: Test::Null,
            negated,
        }
    }

    pub fn unnested(&self) -> &Expr {
        match self {
            Expr::Nested(inner) => inner.unnested(),
            other => other,
        }
    }

    /// The value of a string literal.
    pub fn as_text(&self) -> Option<&str> {
        match self {
            Expr::Literal(Literal::Text(text), _) => Some(text),
            _ => None,
        }
    }

    /// The digits of a numeric literal.
    pub fn as_number(&self) -> Option<&str> {
        match self {
            Expr::Literal(Literal::Number { digits, .. }, _) => Some(digits),
            _ => None,
        }
    }

    /// The name, if the expression is a single unqualified name.
    pub fn as_name(&self) -> Option<&str> {
        match self {
            Expr::Column(column) if !column.is_keyword => column.name(),
            _ => None,
        }
    }

    /// True for identifiers with only dots between them.
    pub fn is_dotted_name(&self) -> bool {
        matches!(self, Expr::Column(it) if !it.is_keyword && !it.has_subscripts)
    }

    /// The target of a cast, or the type of a typed literal.
    pub fn written_type(&self) -> Option<&TypeKind> {
        match self {
            Expr::Cast(.., sql_type) | Expr::TypedLiteral { sql_type, .. } => Some(&sql_type.kind),
            _ => None,
        }
    }

    /// The position of the expression's first name or literal.
    pub fn position(&self) -> Position {
        let own = match self {
            Expr::Column(column) => column.position.0,
            Expr::Call(call) => call.position.0,
            Expr::Interval(interval) => interval.value.position().0,
            Expr::TypedLiteral { value, .. } => value.position().0,
            Expr::Literal(_, position)
            | Expr::Case { position, .. }
            | Expr::Unsupported { position, .. } => position.0,
            _ => None,
        };
        Position(
            self.operands()
                .into_iter()
                .filter_map(|it| it.position().0)
                .chain(own)
                .min(),
        )
    }
}
