//! The definition of a scalar function: one entry of the function table.

use std::fmt;
use std::ops::RangeInclusive;

use super::arguments::{Arguments, Outcome};
use crate::expression::StaticType;

/// The maximum number of arguments in a call.
pub(crate) const ARGUMENTS_MAX: usize = 64;
/// The higher argument limit for a list of subnets, whose literals are not evaluated per row.
const SUBNETS_MAX: usize = 10_000;

type Compute = for<'r> fn(&Arguments<'_, 'r>) -> Outcome<'r>;

/// A scalar function with one signature. Entries with the same name are overloads.
pub struct Function {
    /// The signature with parameter names, such as `mod(x, y)`. It uniquely identifies the entry.
    pub usage: &'static str,
    pub aliases: &'static [&'static str],
    /// The name in messages, for a form that has its own syntax and cannot be called by name.
    keyword: Option<&'static str>,
    pub parameters: &'static [Parameter],
    /// The number of trailing parameters that a call may omit.
    optional: usize,
    /// The number of trailing parameters that a call may repeat.
    repeated: usize,
    /// The default values of the trailing parameters, as SQL literals.
    pub defaults: &'static [&'static str],
    pub returns: Returns,
    pub body: Body,
    /// The number of leading evaluated arguments for which a NULL makes the result NULL.
    pub(in crate::expression) strict_arguments: usize,
    pub flink: Flink,
    pub summary: &'static str,
    /// An expression, and its value as JSON.
    pub example: (&'static str, &'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parameter {
    /// A scalar that may be returned as the result, as in `coalesce`.
    Alike,
    /// Like `Alike`, but the arguments are also compared by order, as in `greatest`.
    Ordered,
    Condition,
    Text,
    /// A single value of any type, which is converted to text.
    AsText,
    Bytes,
    Number,
    /// A number. In an expression over aggregation results, zero makes the result NULL.
    Divisor,
    /// A whole number: INT in Flink.
    Integer,
    /// A whole number: BIGINT in Flink.
    Long,
    /// A whole number or a text.
    LongOrText,
    /// The position in an array, or the key in a map.
    Subscript,
    /// A timestamp, a timestamp string, or an epoch number: see `compile/epochs.rs`.
    Time,
    /// The name of a time zone.
    Zone,
    /// A text such as `10.0.0.0/8`.
    Subnet,
    /// A text that holds JSON, an object or an array.
    Json,
    /// An array or an object, or a string with the JSON of one.
    Collection,
    Array,
    Map,
    /// A value of any type that is, or becomes, an element of an array.
    Element,
    /// A value of any type that is written as JSON.
    Serialized,

    // The remaining parameters must be literals, and are compiled to a `Constant`.
    /// A regular expression.
    Pattern,
    JsonPath,
    /// A pattern for formatting times.
    OutputFormat,
    /// A pattern for parsing times.
    InputFormat,
    PrintfFormat,
    /// A keyword such as `HOUR`, as the unit of a duration.
    Unit,
    /// A keyword such as `DOW`, as a field of a time.
    Part,
    /// The name of a time zone.
    LiteralZone,
    /// A positive interval, which has either months or a fixed length.
    Width,
    /// A string or number literal from this list, in any letter case.
    Choice(&'static [&'static str]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Returns {
    /// The type of the arguments.
    Alike,
    Boolean,
    Integer,
    /// A number of the same kind as the arguments: exact, or a double.
    Number,
    Double,
    Text,
    /// A string that often contains a number, so it has no static type.
    Scalar,
    /// A string that may contain a time.
    TimeText,
    /// A text such as `2026-03-02`.
    Date,
    Timestamp,
    Bytes,
    Array,
    Map,
    /// An element of an array, or a value of a map.
    Element,
    /// An object or an array that is cast to text.
    JsonText,
    /// Like `JsonText`, but embedded without quotes when passed to a [`Parameter::Serialized`].
    Json,
}

#[derive(Clone, Copy)]
pub enum Body {
    /// Computes the result from the values of all arguments.
    Values(Compute),
    /// Evaluates the arguments only up to the first that is not NULL.
    FirstNotNull,
    /// String concatenation, with the same implementation and size limit as `||`.
    Concat,
    /// Like `Concat`, unless the values are arrays: see `concatenation.rs`.
    ConcatAny,
    /// Compiles to a CASE.
    Case,
    /// Compiles to a read of a record header.
    Header,
}

/// How a call is written in Flink SQL.
#[derive(Clone, Copy, Debug)]
pub enum Flink {
    SameName,
    Named(&'static str),
    /// A template in which `{0}` is replaced by the first argument, and so on.
    Template(&'static str),
    /// A prefix, the separators to cycle through between the arguments, and a suffix.
    Joined(&'static str, &'static [&'static str], &'static str),
    /// Builds the SQL from the arguments' SQL. Returns `None` if Flink cannot express this call.
    Computed(fn(&[String]) -> Option<String>),
    /// The translation depends on the time type of the arguments: see `flink-export/time.rs`.
    OfTimes,
    /// The translation depends on the arguments' types or literals: see `flink-export/call.rs`.
    OfArguments,
    Unsupported,
}

impl Function {
    /// Defines a function that returns NULL if any argument is NULL, and has the same name in
    /// Flink. `usage` begins with that name.
    pub const fn new(
        usage: &'static str,
        parameters: &'static [Parameter],
        returns: Returns,
        compute: Compute,
    ) -> Function {
        Function::with_body(usage, parameters, returns, Body::Values(compute))
    }

    pub(super) const fn with_body(
        usage: &'static str,
        parameters: &'static [Parameter],
        returns: Returns,
        body: Body,
    ) -> Function {
        Function {
            usage,
            aliases: &[],
            keyword: None,
            parameters,
            optional: 0,
            repeated: 0,
            defaults: &[],
            returns,
            body,
            strict_arguments: ARGUMENTS_MAX,
            flink: Flink::SameName,
            summary: "",
            example: ("", ""),
        }
    }

    pub const fn aliases(mut self, aliases: &'static [&'static str]) -> Function {
        self.aliases = aliases;
        self
    }

    /// Marks a function with special syntax, which `syntax.rs` selects instead of a name lookup.
    pub const fn syntax(mut self, keyword: &'static str) -> Function {
        self.keyword = Some(keyword);
        self
    }

    pub(super) const fn optional(mut self, count: usize) -> Function {
        self.optional = count;
        self
    }

    pub const fn defaults(mut self, literals: &'static [&'static str]) -> Function {
        self.defaults = literals;
        self.optional(literals.len())
    }

    pub(super) const fn repeated(mut self, count: usize) -> Function {
        self.repeated = count;
        self
    }

    /// Passes NULL arguments from `position` on to the body, instead of returning NULL.
    pub(super) const fn accepts_null_from(mut self, position: usize) -> Function {
        self.strict_arguments = position;
        self
    }

    pub const fn flink(mut self, spelling: Flink) -> Function {
        self.flink = spelling;
        self
    }

    pub(super) const fn doc(mut self, summary: &'static str) -> Function {
        self.summary = summary;
        self
    }

    pub const fn example(mut self, sql: &'static str, json: &'static str) -> Function {
        self.example = (sql, json);
        self
    }

    pub fn name(&self) -> &'static str {
        let called = || self.usage.split('(').next().unwrap_or_default();
        self.keyword.unwrap_or_else(called)
    }

    /// The names by which it can be called.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        let own = self.keyword.is_none().then(|| self.name());
        own.into_iter().chain(self.aliases.iter().copied())
    }

    /// True if [`Function::names`] has `name`, ignoring case. The first byte rejects most names.
    pub fn is_named(&self, name: &str) -> bool {
        let initial = |text: &str| text.bytes().next().map(|it| it.to_ascii_lowercase());
        (initial(self.usage) == initial(name) || !self.aliases.is_empty())
            && self.names().any(|known| known.eq_ignore_ascii_case(name))
    }

    pub fn arity(&self) -> RangeInclusive<usize> {
        let count = self.parameters.len();
        let most = match self.parameters.last() {
            _ if self.repeated == 0 => count,
            Some(Parameter::Subnet) => SUBNETS_MAX,
            _ => ARGUMENTS_MAX,
        };
        count - self.optional..=most
    }

    /// The parameter for each argument position. Endless if parameters repeat.
    pub fn parameters(&self) -> impl Iterator<Item = Parameter> {
        (0..).map_while(|at| self.parameter(at))
    }

    /// The parameter for argument `at`. Takes constant time, since a call may have thousands.
    pub fn parameter(&self, at: usize) -> Option<Parameter> {
        let fixed = self.parameters.len() - self.repeated;
        let at = match at.checked_sub(fixed) {
            Some(later) => fixed + later.checked_rem(self.repeated)?,
            None => at,
        };
        self.parameters.get(at).copied()
    }
}

impl PartialEq for Function {
    fn eq(&self, other: &Function) -> bool {
        self.usage == other.usage
    }
}

impl fmt::Debug for Function {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.usage)
    }
}

impl Parameter {
    /// The static type that an argument must have.
    pub fn static_type(self) -> StaticType {
        use Parameter::*;
        match self {
            Condition => StaticType::Boolean,
            Text | Zone | Subnet => StaticType::String,
            Number | Divisor | Integer | Long => StaticType::Number,
            _ => StaticType::Unknown,
        }
    }

    /// True if the argument becomes a [`super::Constant`], and is not evaluated.
    pub fn is_constant(self) -> bool {
        use Parameter::*;
        let is_format = matches!(self, OutputFormat | InputFormat | PrintfFormat);
        is_format
            || matches!(
                self,
                Pattern | JsonPath | Unit | Part | LiteralZone | Width | Choice(_)
            )
    }

    /// True if the argument may be an object or an array.
    pub fn may_be_nested(self) -> bool {
        use Parameter::*;
        matches!(self, Json | Collection | Array | Map | Element | Serialized)
    }
}

impl Returns {
    /// The static type of the result. Times count as strings, since results write them as text.
    pub fn static_type(self) -> StaticType {
        use Returns::*;
        match self {
            Boolean => StaticType::Boolean,
            Integer | Number | Double => StaticType::Number,
            Text | TimeText | Date | Timestamp | JsonText | Json => StaticType::String,
            Alike | Scalar | Bytes | Array | Map | Element => StaticType::Unknown,
        }
    }

    pub fn is_time(self) -> bool {
        matches!(self, Returns::Date | Returns::Timestamp)
    }
}
