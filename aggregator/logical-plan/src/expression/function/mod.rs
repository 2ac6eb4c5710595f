//! The scalar functions.
//!
//! A function is one entry in `table/`. The compiler, the evaluator, the reference page, the test
//! of its example and the Flink export all read that entry.
//!
//! A function must depend only on its arguments and give bit-identical results on every broker,
//! since any broker may replay a job's merge log.

pub mod arguments;
pub(crate) mod calendar;
pub mod canonical;
mod concatenation;
mod constant;
mod conversion;
pub mod definition;
mod histogram;
mod json_path;
mod monotone;
pub(crate) mod nested;
pub mod order;
pub(crate) mod pointers;
mod printf;
mod reshape;
mod similar;
mod syntax;
pub mod table;
mod time_format;
pub(crate) mod zone;

use std::ops::RangeInclusive;

use streamgauge_aggregates::accumulator::counter::series_value;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::value::Value;

use super::Node;
use crate::expression::function::order::array_key;
pub(super) use arguments::{Arguments, append_text};
pub(super) use calendar::TimeUnit;
pub use constant::Constant;
pub use conversion::TimeForm;
pub(crate) use definition::Function;
pub(super) use definition::{ARGUMENTS_MAX, Body};
pub use definition::{Flink, Parameter, Returns};
pub use histogram::{COMMON_POINT_FIELDS, POINT_FIELDS};
pub use syntax::Invocation;
pub(crate) use syntax::nearest_function;
pub use table::{
    AT_TIME_ZONE, GREATEST, LEAST, LENGTH, MOD, WITH_TIME_ZONE, binary_digits_in_flink,
    number_in_flink,
};
pub(crate) use table::{HASH, NULLIF, TO_TIMESTAMP};
pub(super) use table::{Subnets, read_address, read_subnet};

/// A compiled call.
#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    pub function: &'static Function,
    /// The non-constant arguments, which may read the record.
    pub arguments: Vec<Node>,
    /// The arguments that were read when the call was compiled, such as patterns.
    pub constants: Vec<Constant>,
    /// The type of the result. `None` until the compiler has converted the arguments.
    pub declared: Option<DeclaredType>,
}

impl Call {
    pub fn node(
        function: &'static Function,
        arguments: Vec<Node>,
        constants: Vec<Constant>,
    ) -> Node {
        Node::Call(Box::new(Call {
            function,
            arguments,
            constants,
            declared: None,
        }))
    }

    /// The arguments that are evaluated for each row.
    #[inline]
    pub fn evaluated(&self) -> &[Node] {
        match (self.constants.first(), self.arguments.first()) {
            (Some(Constant::Subnets(_)), Some(address)) => std::slice::from_ref(address),
            _ => &self.arguments,
        }
    }

    /// Builds a compiler-generated call with a known result type, so its arguments are not
    /// converted.
    fn typed(
        function: &'static Function,
        arguments: Vec<Node>,
        constants: Vec<Constant>,
        declared: DeclaredType,
    ) -> Node {
        Node::Call(Box::new(Call {
            function,
            arguments,
            constants,
            declared: Some(declared),
        }))
    }

    /// Builds a call that encodes the arguments of `count(DISTINCT a, b)` as one value, or NULL if
    /// any of them is NULL.
    pub fn tuple(arguments: Vec<Node>) -> Node {
        static TUPLE: Function = Function::new(
            "count(a, b, …)",
            &[Parameter::Alike],
            Returns::Bytes,
            |call| {
                let mut bytes = Vec::new();
                call.values
                    .iter()
                    .for_each(|value| value.encode(&mut bytes));
                call.check_growth(bytes.len())?;
                Ok(Value::Bytes(bytes.into()))
            },
        );
        Call::node(&TUPLE, arguments, Vec::new())
    }

    /// Builds a call that encodes a list element with its sort keys, in the format described in
    /// `accumulator/multiset.rs`. The arguments are the element, then each key's flags and value.
    pub(super) fn sort_entry(arguments: Vec<Node>) -> Node {
        static ENTRY: Function = Function::new(
            "order(element, flags, key, …)",
            &[Parameter::Element],
            Returns::Bytes,
            |call| {
                let mut bytes = Vec::new();
                call.value(0).encode_typed(&mut bytes);
                for [flags, key] in call.values_from(1).as_chunks().0 {
                    bytes.push(match flags {
                        Value::Int(flags) => *flags as u8,
                        _ => 0,
                    });
                    array_key(key).as_ref().unwrap_or(key).encode(&mut bytes);
                }
                call.check_growth(bytes.len())?;
                Ok(Value::Bytes(bytes.into()))
            },
        )
        .repeated(1)
        .accepts_null_from(1);
        Call::node(&ENTRY, arguments, Vec::new())
    }

    /// Builds a call that encodes the [`series_value`] of a counter. The arguments are its start
    /// time, its replica if `has_replica`, and the values that identify the series.
    pub fn series(arguments: Vec<Node>, has_replica: bool) -> Node {
        fn series(call: &Arguments<'_, '_>, has_replica: bool) -> arguments::Outcome<'static> {
            let start = (!call.value(0).is_null()).then(|| call.time(0));
            let start_ms = start.transpose()?.map(calendar::to_milliseconds);
            let names = call.values_from(1 + usize::from(has_replica));
            let bytes = series_value(start_ms, has_replica.then(|| call.value(1)), names);
            call.check_growth(bytes.len())?;
            Ok(Value::Bytes(bytes.into()))
        }
        static SERIES: Function = Function::new(
            "increase(start, series, …)",
            &[Parameter::Time, Parameter::Element],
            Returns::Bytes,
            |call| series(call, false),
        )
        .optional(1)
        .repeated(1)
        .accepts_null_from(0);
        static REPLICATED: Function = Function::new(
            "increase(start, replica, series, …)",
            &[Parameter::Time, Parameter::Element],
            Returns::Bytes,
            |call| series(call, true),
        )
        .repeated(1)
        .accepts_null_from(0);
        let function = if has_replica { &REPLICATED } else { &SERIES };
        Call::node(function, arguments, Vec::new())
    }
}

/// The name of a scalar or aggregate function, and the number of arguments that it accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signature {
    pub name: &'static str,
    pub arguments: RangeInclusive<usize>,
}

/// The signatures of all scalar functions, with one for each name or alias.
pub fn scalar_functions() -> impl Iterator<Item = Signature> {
    Function::all().flat_map(|function| {
        function.names().filter_map(move |name| {
            let is_first = Function::named(name).next() == Some(function);
            let arguments = Function::arity_of(name).filter(|_| is_first)?;
            Some(Signature { name, arguments })
        })
    })
}

/// The documentation of one form of a scalar function.
#[derive(Clone, Copy, Debug)]
pub struct FunctionReference {
    /// The section of the reference page, such as `string`.
    pub section: &'static str,
    /// The signature with parameter names, such as `mod(x, y)`.
    pub usage: &'static str,
    pub aliases: &'static [&'static str],
    /// The description of the result, in Markdown.
    pub summary: &'static str,
    /// An example call that reads no record field.
    pub example: &'static str,
    /// The value of the example, as JSON.
    pub result: &'static str,
    /// True if `export flink` translates it.
    pub is_exported: bool,
}

/// The documentation of all scalar functions, in the order of the reference page.
pub fn scalar_function_reference() -> impl Iterator<Item = FunctionReference> {
    table::SECTIONS.iter().flat_map(|(section, functions)| {
        functions.iter().map(|function| FunctionReference {
            section,
            usage: function.usage,
            aliases: function.aliases,
            summary: function.summary,
            example: function.example.0,
            result: function.example.1,
            is_exported: !matches!(function.flink, Flink::Unsupported),
        })
    })
}

impl Function {
    /// True for the functions that parse a time, and return NULL if the argument is not one.
    pub(crate) fn parses_time(&self) -> bool {
        self.parameters()
            .take(2)
            .any(|it| it == Parameter::InputFormat)
            || ["to_timestamp", "to_date", "unix_timestamp"]
                .iter()
                .any(|it| self.usage.starts_with(it))
    }

    pub fn all() -> impl Iterator<Item = &'static Function> {
        table::SECTIONS.iter().flat_map(|(_, functions)| *functions)
    }

    /// The overloads of a name, in any letter case.
    pub fn named(name: &str) -> impl Iterator<Item = &'static Function> {
        Function::all().filter(move |function| function.is_named(name))
    }

    /// The numbers of arguments that the overloads of a name accept. `None` for an unknown name.
    fn arity_of(name: &str) -> Option<RangeInclusive<usize>> {
        let arities = Function::named(name).map(Function::arity);
        arities.reduce(|one, other| *one.start().min(other.start())..=*one.end().max(other.end()))
    }
}
