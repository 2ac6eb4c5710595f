//! Syntax tree nodes for function and aggregate calls.

use super::{Expr, Name, Position, SqlType};

/// `name(arguments)`, with its clauses.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FunctionCall {
    /// The name as it is written, with any quotes.
    pub name: String,
    pub position: Position,
    /// The first argument list of a parametric call, as in ClickHouse's `quantile(0.9)(x)`.
    pub parameters: Option<Vec<Argument>>,
    /// `Some(true)` for DISTINCT, and `Some(false)` for ALL.
    pub distinct: Option<bool>,
    pub arguments: Vec<Argument>,
    pub clauses: Vec<Clause>,
    pub within_group: Vec<OrderKey>,
    pub filter: Option<Expr>,
    /// The text of IGNORE NULLS or RESPECT NULLS. The compiler rejects this and `over`.
    pub nulls: Option<String>,
    pub over: Option<String>,
    /// True for `{fn name(…)}`.
    pub is_odbc: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Argument {
    Value(Expr),
    /// `*` or `t.*`, with the qualifiers that precede the star.
    Star(Vec<Name>),
    /// `start => t`, or `'key' VALUE x`. `sign` is the text between the name and the value.
    Named {
        name: Name,
        sign: String,
        value: Expr,
    },
}

/// A clause after the arguments, within their parentheses.
#[derive(Clone, Debug, PartialEq)]
pub enum Clause {
    OrderBy(Vec<OrderKey>),
    Separator(Expr),
    Returning(SqlType),
    OnNull(OnNull),
    Unsupported(String),
}

/// Whether a JSON constructor writes a NULL member or element as `null`, or omits it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum OnNull {
    Null,
    Absent,
}

#[derive(Clone, Debug, PartialEq)]
pub struct OrderKey {
    pub expr: Expr,
    pub is_descending: bool,
    pub nulls_first: Option<bool>,
    /// The text that follows the expression, such as `DESC`.
    pub suffix: String,
}

/// A call with keywords among its operands, such as `POSITION(a IN b)`.
#[derive(Clone, Debug, PartialEq)]
pub struct Form {
    pub kind: FormKind,
    pub operands: Vec<Expr>,
    /// The text before each operand. The last operand is followed by `suffix` and a closing
    /// parenthesis.
    pub prefixes: Vec<String>,
    pub suffix: String,
}

#[derive(Clone, Debug, PartialEq)]
pub enum FormKind {
    /// The function of this name, with the operands as its arguments.
    Function(&'static str),
    /// Like `Function`, with the operands in reverse order, as in `TRIM(characters FROM text)`.
    Reversed(&'static str),
    /// `TRIM(text, characters)`.
    TrimCharacters,
    /// `Extract`, `FloorTo` and `CeilTo` each hold their unit of time.
    Extract(String),
    FloorTo(String),
    CeilTo(String),
}

impl FunctionCall {
    pub fn is_named(&self, name: &str) -> bool {
        self.name
            .trim_matches(['"', '`'])
            .eq_ignore_ascii_case(name)
    }

    pub fn is_distinct(&self) -> bool {
        self.distinct == Some(true)
    }

    /// The arguments, without `*` and named ones.
    pub fn values(&self) -> Vec<&Expr> {
        self.arguments.iter().filter_map(Argument::value).collect()
    }

    /// The arguments of a plain call. `None` if it has any clause, modifier, `*` or named argument.
    pub fn plain(&self) -> Option<Vec<&Expr>> {
        let is_plain = self.distinct.is_none()
            && self.clauses.is_empty()
            && self.parameters.is_none()
            && self.within_group.is_empty()
            && self.filter.is_none()
            && self.nulls.is_none()
            && self.over.is_none();
        is_plain.then(|| self.arguments.iter().map(Argument::value).collect())?
    }

    /// The keys of the call's ORDER BY, if that is its only clause. Empty otherwise.
    pub fn order_keys(&self) -> &[OrderKey] {
        match &self.clauses[..] {
            [Clause::OrderBy(keys)] => keys,
            _ => &[],
        }
    }

    /// The `step` of `count(step)` and `count(step.*)`, which count the events of a pattern's step.
    pub fn counted_name(&self) -> Option<String> {
        let is_count = self.is_named("count") && self.distinct.is_none() && self.clauses.is_empty();
        match &self.arguments[..] {
            [only] if is_count => Some(only.to_string().trim_end_matches(".*").to_owned()),
            _ => None,
        }
    }
}

impl Argument {
    /// The argument's expression. `None` for `*` and for a named argument.
    pub fn value(&self) -> Option<&Expr> {
        match self {
            Argument::Value(value) => Some(value),
            _ => None,
        }
    }
}

impl From<FunctionCall> for Expr {
    fn from(call: FunctionCall) -> Expr {
        Expr::Call(Box::new(call))
    }
}
