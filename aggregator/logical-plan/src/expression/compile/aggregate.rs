//! Compiles the calls of aggregate functions, such as `sum(amount) FILTER (WHERE …)`.

use std::ops::RangeInclusive;

use streamgauge_aggregates::accumulator::combined::Combination;
use streamgauge_aggregates::accumulator::list::Order;
use streamgauge_aggregates::accumulator::{
    AggregateFunction, IN_NUMBER_ORDER, LIST_MAX, MultisetFunction, Share, Statistic, TOP_MAX,
};
use streamgauge_common::decimal::Decimal;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::{Argument, Expr};
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Projection;

use super::call::plain_arguments;
use super::counter::split_named;
use super::{CompileError, Compiler, Scope, parse, refuse, want};
use crate::expression::dialect::{self, is_aggregate_synonym, is_synonym, standard_aggregate};
use crate::expression::function::pointers::with_pointer;
use crate::expression::function::{
    ARGUMENTS_MAX, Call, Function, Parameter, Signature, nearest_function,
};
use crate::expression::naming::orders_numbers;
use crate::expression::scalar::is_value_of_subquery;
use crate::expression::{Expression, Node, Scalar, StaticType, TimeForm};

/// The aggregate functions by name. `count(DISTINCT x)` shares the entry of `count(x)`.
const AGGREGATES: &[(&str, Arguments)] = &[
    ("count", Arguments::One(AggregateFunction::Count)),
    ("count_if", Arguments::Condition),
    ("sum", Arguments::One(AggregateFunction::Sum)),
    ("min", Arguments::One(AggregateFunction::Min)),
    ("max", Arguments::One(AggregateFunction::Max)),
    ("avg", Arguments::One(AggregateFunction::Avg)),
    ("var_pop", Arguments::One(AggregateFunction::VarPop)),
    ("var_samp", Arguments::One(AggregateFunction::VarSamp)),
    ("variance", Arguments::One(AggregateFunction::VarSamp)),
    ("stddev_pop", Arguments::One(AggregateFunction::StddevPop)),
    ("stddev_samp", Arguments::One(AggregateFunction::StddevSamp)),
    ("stddev", Arguments::One(AggregateFunction::StddevSamp)),
    ("first_value", Arguments::One(AggregateFunction::FirstValue)),
    ("last_value", Arguments::One(AggregateFunction::LastValue)),
    (
        "min_by",
        Arguments::Two(AggregateFunction::MinBy, Order::Least),
    ),
    (
        "max_by",
        Arguments::Two(AggregateFunction::MaxBy, Order::Greatest),
    ),
    ("array_agg", Arguments::Array),
    (
        "median",
        Arguments::One(AggregateFunction::Percentile(Share::HALF)),
    ),
    (
        "percentile",
        Arguments::Share(AggregateFunction::Percentile),
    ),
    (
        "top_k",
        Arguments::Limited("k", TOP_MAX, |k| AggregateFunction::TopK { k }),
    ),
    (
        "approx_top_k",
        Arguments::Limited("k", TOP_MAX, |k| AggregateFunction::ApproxTopK { k }),
    ),
    (
        "approx_count_distinct",
        Arguments::One(AggregateFunction::ApproxCountDistinct),
    ),
    (
        "approx_percentile",
        Arguments::Share(AggregateFunction::ApproxPercentile),
    ),
    ("collect", Arguments::One(AggregateFunction::Collect)),
    ("listagg", Arguments::Separated),
    ("json_arrayagg", Arguments::Element),
    ("json_objectagg", Arguments::Member),
    ("increase", Arguments::Counter(AggregateFunction::Increase)),
    ("rate", Arguments::Counter(AggregateFunction::Rate)),
    (
        "time_weighted_avg",
        Arguments::One(AggregateFunction::TimeWeightedAvg),
    ),
    ("locf", Arguments::One(AggregateFunction::Locf)),
    (
        "histogram_increase",
        Arguments::Histogram(AggregateFunction::Combined(Combination::HistogramIncrease)),
    ),
    (
        "histogram_merge",
        Arguments::Histogram(AggregateFunction::Combined(Combination::HistogramMerge)),
    ),
    (
        "percentile_disc",
        Arguments::Share(|p| MultisetFunction::PercentileDisc(p).function()),
    ),
    (
        "percentile_upper",
        Arguments::Share(|p| MultisetFunction::PercentileUpper(p).function()),
    ),
    ("mode", Arguments::One(MultisetFunction::Mode.function())),
    ("bit_and", Arguments::Bits(MultisetFunction::BitAnd)),
    ("bit_or", Arguments::Bits(MultisetFunction::BitOr)),
    ("bit_xor", Arguments::Bits(MultisetFunction::BitXor)),
    ("corr", Arguments::Pair(Statistic::Correlation)),
    ("covar_pop", Arguments::Pair(Statistic::CovariancePop)),
    ("covar_samp", Arguments::Pair(Statistic::CovarianceSamp)),
    ("regr_slope", Arguments::Pair(Statistic::Slope)),
    ("regr_intercept", Arguments::Pair(Statistic::Intercept)),
    ("regr_r2", Arguments::Pair(Statistic::Determination)),
    ("regr_count", Arguments::Pair(Statistic::Count)),
    ("regr_avgx", Arguments::Pair(Statistic::AverageX)),
    ("regr_avgy", Arguments::Pair(Statistic::AverageY)),
    ("regr_sxx", Arguments::Pair(Statistic::SquaresX)),
    ("regr_syy", Arguments::Pair(Statistic::SquaresY)),
    ("regr_sxy", Arguments::Pair(Statistic::Products)),
];

/// The arguments that an aggregate function takes.
#[derive(Clone, Copy)]
enum Arguments {
    /// `f(x)`
    One(AggregateFunction),
    /// `count_if(condition)`
    Condition,
    /// `f(x, y)`, or `f(x, y, limit)` for a list in this order.
    Two(AggregateFunction, Order),
    /// `f(x, k)`, with the name of `k`, its maximum, and a constructor that takes `k`.
    Limited(&'static str, u32, fn(u32) -> AggregateFunction),
    /// `f(x, p)`, with `p` from 0 to 1.
    Share(fn(Share) -> AggregateFunction),
    /// `array_agg(x)` or `array_agg(x, limit)`
    Array,
    /// `listagg(x)` or `listagg(x, 'separator')`
    Separated,
    /// `json_arrayagg(x)`
    Element,
    /// `json_objectagg(key VALUE x)`, whose arguments `respell` has separated by a comma.
    Member,
    /// `f(x, series, …, start => time)`, in which only `x` is required.
    Counter(AggregateFunction),
    /// `f(x)` of whole numbers
    Bits(MultisetFunction),
    /// `f(y, x)`
    Pair(Statistic),
    /// `f(h)`. For a counter, `h` may be `*`, and a series may follow.
    Histogram(AggregateFunction),
}

impl Arguments {
    fn count(self) -> RangeInclusive<usize> {
        match self {
            Arguments::One(_) | Arguments::Condition | Arguments::Element | Arguments::Bits(_) => {
                1..=1
            }
            Arguments::Separated | Arguments::Array => 1..=2,
            Arguments::Two(..) => 2..=3,
            Arguments::Histogram(function) if !function.is_counter() => 1..=1,
            Arguments::Counter(_) | Arguments::Histogram(_) => 1..=ARGUMENTS_MAX,
            Arguments::Limited(..)
            | Arguments::Share(_)
            | Arguments::Member
            | Arguments::Pair(_) => 2..=2,
        }
    }

    fn usage(self, name: &str) -> String {
        match self {
            Arguments::One(AggregateFunction::Count) => {
                "count(*), count(x) or count(DISTINCT x, …)".to_string()
            }
            Arguments::One(_) | Arguments::Element | Arguments::Bits(_) => format!("{name}(x)"),
            Arguments::Pair(_) => format!("{name}(y, x)"),
            Arguments::Separated => format!("{name}(x) or {name}(x, 'separator')"),
            Arguments::Array => format!("{name}(x) or {name}(x, limit)"),
            Arguments::Member => format!("{name}(key VALUE x)"),
            Arguments::Counter(_) => {
                format!("{name}(x), {name}(x, series, …) or {name}(x, series, …, start => time)")
            }
            Arguments::Histogram(function) if function.is_counter() => {
                format!("{name}(*), {name}(h) or {name}(h, series, …)")
            }
            Arguments::Histogram(_) => format!("{name}(h)"),
            Arguments::Condition => format!("{name}(condition)"),
            Arguments::Two(..) => format!("{name}(x, y) or {name}(x, y, limit)"),
            Arguments::Limited(parameter, ..) => format!("{name}(x, {parameter})"),
            Arguments::Share(_) => format!("{name}(x, p)"),
        }
    }
}

/// A compiled aggregate such as `sum(amount) FILTER (WHERE …)`. The filter is folded into the
/// argument.
#[derive(Clone, Debug)]
pub struct AggregateCall {
    pub function: AggregateFunction,
    /// `None` only for `count(*)`.
    pub argument: Option<Expression>,
    /// The second argument of `min_by` and `max_by`, or the key of `json_objectagg`. For its use by
    /// `min` and `max`, see [`streamgauge_aggregates::accumulator::extreme`]. For `increase` and
    /// `rate`, see [`streamgauge_aggregates::accumulator::counter`].
    pub by: Option<Expression>,
    /// The canonical SQL text.
    pub text: String,
}

/// The type of an aggregate's result; `None` if it is a list.
pub fn result_type(
    function: AggregateFunction,
    argument: Option<&Expression>,
) -> Option<StaticType> {
    use AggregateFunction::*;
    match function {
        function if function.is_list() => None,
        function if function.picks() => {
            Some(argument.map_or(StaticType::Unknown, Expression::static_type))
        }
        function if function.is_histogram() => Some(StaticType::Unknown),
        Collect
        | Combined(Combination::Array)
        | Combined(Combination::Multiset(MultisetFunction::Array { .. })) => {
            Some(StaticType::Unknown)
        }
        Combined(_) if function.is_never_number() => Some(StaticType::String),
        _ => Some(StaticType::Number),
    }
}

/// All aggregate functions.
pub fn aggregate_functions() -> impl Iterator<Item = Signature> {
    AGGREGATES.iter().map(|&(name, arguments)| Signature {
        name,
        arguments: arguments.count(),
    })
}

/// True if `name` is an aggregate function.
pub fn is_aggregate(name: &str) -> bool {
    find(name).is_some() || is_aggregate_synonym(name)
}

fn find(name: &str) -> Option<&'static (&'static str, Arguments)> {
    AGGREGATES
        .iter()
        .find(|(known, _)| name.eq_ignore_ascii_case(known))
}

/// True for an aggregate call, false for an expression over other result columns. An unknown
/// function counts as an aggregate, so that [`compile_aggregate`] rejects it and suggests a similar
/// name.
pub fn is_aggregate_call(text: &str) -> Result<bool, CompileError> {
    parse(text).map(|parsed| is_call_of_aggregate(&parsed))
}

fn is_call_of_aggregate(parsed: &Expr) -> bool {
    match parsed {
        Expr::Call(call) => {
            let name = call.name.clone();
            Function::named(&name).next().is_none()
                && !is_synonym(&name)
                && !matches!(dialect::standard(parsed), Ok(Some(_)))
        }
        _ => false,
    }
}

impl Scalar {
    /// See [`is_aggregate_call`].
    pub fn is_aggregate_call(&self) -> Result<bool, CompileError> {
        self.tree().map(is_call_of_aggregate)
    }

    /// See [`compile_aggregate`].
    pub fn compile_aggregate(
        &self,
        projection: &mut Projection,
    ) -> Result<AggregateCall, CompileError> {
        compile_call(self.tree()?, projection)
    }
}

/// Compiles an aggregate call such as `avg(amount)`.
pub fn compile_aggregate(
    text: &str,
    projection: &mut Projection,
) -> Result<AggregateCall, CompileError> {
    compile_call(&parse(text)?, projection)
}

pub(super) fn compile_call(
    parsed: &Expr,
    projection: &mut Projection,
) -> Result<AggregateCall, CompileError> {
    let Expr::Call(call) = parsed else {
        return Err(refuse(
            parsed,
            "is not an aggregate: expected a call such as count(*) or sum(amount)",
        ));
    };
    let name = call.name.clone();
    if is_aggregate(&name)
        && let Some(standard) = standard_aggregate(call)
    {
        return compile_call(&standard.into(), projection);
    }
    let Some((canonical_name, signature)) = find(&name) else {
        let mut error = refuse(parsed, format!("unknown aggregate function '{name}'"));
        error.suggestion = nearest_function(&name);
        return Err(with_pointer(error, &name));
    };
    let mut compiler = Compiler::new(Scope::Record(projection));
    if let Arguments::Histogram(function) = *signature {
        let usage = signature.usage(canonical_name);
        return compiler.histogram(parsed, call, (canonical_name, &usage), function);
    }
    let is_sorted = call.is_distinct() || !call.order_keys().is_empty();
    let statistic = match *signature {
        Arguments::Bits(function) => Some(Some(function.function())),
        Arguments::Pair(statistic) => Some(Some(AggregateFunction::Combined(
            Combination::Bivariate(statistic),
        ))),
        Arguments::Separated | Arguments::Array if is_sorted => Some(None),
        _ => None,
    };
    if let Some(function) = statistic {
        return compiler.statistic(parsed, call, canonical_name, function);
    }
    let (arguments, named) = match signature {
        Arguments::Counter(_) => split_named(call, parsed, ["start", "replica"])?,
        _ => (plain_arguments(call, parsed)?, [None; 2]),
    };
    let (mut counted, mut separator, mut tuple) = (None, ",", Vec::new());
    let (function, argument, by) = match (signature, arguments) {
        (Arguments::Condition, [Argument::Value(condition)]) => {
            counted = Some(compiler.typed(condition, StaticType::Boolean, canonical_name, 1)?);
            (AggregateFunction::Count, None, None)
        }
        (Arguments::One(function), [Argument::Value(argument)]) => {
            (*function, Some(argument), None)
        }
        (Arguments::Counter(function), [Argument::Value(reading), names @ ..])
            if expressions(names).count() == names.len() =>
        {
            tuple.extend(expressions(names));
            (*function, Some(reading), None)
        }
        (Arguments::One(AggregateFunction::Count), [Argument::Star(table)]) if table.is_empty() => {
            (AggregateFunction::Count, None, None)
        }
        (Arguments::One(AggregateFunction::Count), [Argument::Value(first), _, ..])
            if call.is_distinct()
                && arguments.len() <= ARGUMENTS_MAX
                && expressions(arguments).count() == arguments.len() =>
        {
            tuple.extend(expressions(arguments));
            (AggregateFunction::Count, Some(first), None)
        }
        (Arguments::Array, [Argument::Value(element)]) => (
            AggregateFunction::Combined(Combination::Array),
            Some(element),
            None,
        ),
        (Arguments::Array, [Argument::Value(element), Argument::Value(limit)]) => {
            let limit = read_limit(limit, "limit", LIST_MAX)?;
            (AggregateFunction::ArrayAgg { limit }, Some(element), None)
        }
        (Arguments::Two(function, _), [Argument::Value(argument), Argument::Value(by)]) => {
            (*function, Some(argument), Some(by))
        }
        (
            Arguments::Two(_, order),
            [
                Argument::Value(argument),
                Argument::Value(by),
                Argument::Value(limit),
            ],
        ) => {
            let (limit, order) = (read_limit(limit, "limit", TOP_MAX)?, *order);
            (
                AggregateFunction::ListBy { limit, order },
                Some(argument),
                Some(by),
            )
        }
        (
            Arguments::Limited(parameter, most, function),
            [Argument::Value(argument), Argument::Value(limit)],
        ) => {
            let number = read_limit(limit, parameter, *most)?;
            (function(number), Some(argument), None)
        }
        (Arguments::Share(function), [Argument::Value(argument), Argument::Value(share)]) => {
            let number = Decimal::parse(&share.to_string()).ok().and_then(Share::new);
            let Some(number) = number else {
                let reason = format!(
                    "p must be a number from 0 to 1 with at most 9 digits, such as 0.99, but is \
                     '{share}'"
                );
                return Err(refuse(share, reason));
            };
            (function(number), Some(argument), None)
        }
        (Arguments::Separated, [Argument::Value(argument), rest @ ..])
            if matches!(rest, [] | [Argument::Value(_)]) =>
        {
            if let [Argument::Value(given)] = rest {
                separator = given
                    .as_text()
                    .ok_or_else(|| refuse(given, "the separator must be a string literal"))?;
            }
            let separator_bytes = u16::try_from(separator.len())
                .map_err(|_| refuse(parsed, "the separator is too long"))?;
            let text = Combination::Text { separator_bytes };
            (AggregateFunction::Combined(text), Some(argument), None)
        }
        (Arguments::Element, [Argument::Value(element)]) => (
            AggregateFunction::Combined(Combination::JsonArray),
            Some(element),
            None,
        ),
        (Arguments::Member, [Argument::Value(key), Argument::Value(value)]) => (
            AggregateFunction::Combined(Combination::JsonObject),
            Some(value),
            Some(key),
        ),
        _ => {
            let usage = signature.usage(canonical_name);
            return Err(refuse(
                parsed,
                format!("{canonical_name} is written {usage}"),
            ));
        }
    };
    let function = match (function, call.is_distinct()) {
        (function, false) => function,
        (AggregateFunction::Count, true) if argument.is_some() => AggregateFunction::CountDistinct,
        (function, true) => of_distinct_values(function).ok_or_else(|| {
            refuse(
                parsed,
                "DISTINCT is supported only in count, sum, avg, min and max of values, and in \
                     lists",
            )
        })?,
    };
    let is_extreme = matches!(function, AggregateFunction::Min | AggregateFunction::Max);
    let (function, by) = match argument.filter(|_| is_extreme) {
        Some(value) if compiler.is_ordered_by_key(value) => match function {
            AggregateFunction::Min => (AggregateFunction::MinBy, argument),
            _ => (AggregateFunction::MaxBy, argument),
        },
        _ => (function, by),
    };
    let mut filter = None;
    if let Some(condition) = &call.filter {
        let (node, static_type) = compiler.node(condition, 1)?;
        want(condition, static_type, StaticType::Boolean, "FILTER")?;
        filter = Some(node);
    }
    let filter = match (filter, counted) {
        (Some(filter), Some(counted)) => Some(Node::And(vec![filter, counted])),
        (filter, counted) => filter.or(counted),
    };
    let mut expression = |argument: &Expr, is_by: bool| -> Result<Expression, CompileError> {
        let (node, static_type) = match function {
            AggregateFunction::Combined(how) if is_by || how.is_text() => {
                // Convert a `json_objectagg` key or a `listagg` item to text. The item is prefixed
                // with the separator.
                let prefix = if is_by { "" } else { separator };
                let prefix = Node::Literal(Value::String(prefix.to_owned().into()));
                let parts = vec![prefix, compiler.listed(argument)?];
                (Node::Concat(parts), StaticType::String)
            }
            AggregateFunction::CountDistinct if !tuple.is_empty() => {
                let parts = tuple.iter().map(|part| {
                    let (node, _) = compiler.node(part, 1)?;
                    Ok(compiler.as_key(node))
                });
                (
                    Call::tuple(parts.collect::<Result<_, CompileError>>()?),
                    StaticType::Unknown,
                )
            }
            AggregateFunction::Combined(Combination::Array) => {
                let node = compiler.operand(argument, Parameter::Element, canonical_name, 1)?;
                (node, StaticType::Unknown)
            }
            AggregateFunction::Combined(how) if how.is_list() => {
                let node = compiler.operand(argument, Parameter::Serialized, canonical_name, 1)?;
                (node, StaticType::Unknown)
            }
            AggregateFunction::Count => compiler.node(argument, 1)?,
            _ => {
                let (node, static_type) = compiler.node(argument, 1)?;
                let node = match is_value_of_subquery(argument) {
                    true => compiler.as_nested(node),
                    false => compiler.as_declared(node),
                };
                (compiler.as_argument(function, node, is_by), static_type)
            }
        };
        let declared = node.declared_type();
        let is_ordered =
            is_by || matches!(function, AggregateFunction::Min | AggregateFunction::Max);
        let is_nested = declared.is_nested()
            && !is_value_of_subquery(argument)
            && !compiler.is_lenient()
            && matches!(node, Node::Nested(_));
        if is_nested && (function.needs_numbers() || is_ordered) {
            let reason = format!("{canonical_name} cannot take '{argument}' of type {declared}");
            return Err(refuse(argument, reason));
        }
        if function.needs_numbers() {
            compiler.check(
                argument,
                &node,
                static_type,
                StaticType::Number,
                canonical_name,
            )?;
        }
        Ok(compiler.filtered(&filter, node, static_type, parsed))
    };
    let by = by.map(|by| expression(by, true)).transpose()?;
    let argument = match argument {
        Some(argument) => Some(expression(argument, false)?),
        None if filter.is_none() => None,
        None => {
            let one = Node::Literal(Value::Int(1));
            Some(compiler.filtered(&filter, one, StaticType::Number, parsed))
        }
    };
    // A second argument makes `min` and `max` order texts as times or numbers; see
    // `accumulator/extreme.rs`.
    let orders_times = is_extreme
        && !compiler.has_legacy_state()
        && (argument.as_ref()).is_some_and(|it| it.static_type != StaticType::Number);
    let order = match (argument.as_ref()).is_some_and(|it| compiler.orders_numbers(&it.node)) {
        true => IN_NUMBER_ORDER,
        false => Value::Int(1),
    };
    let by = by.or(orders_times.then(|| Expression::of_node(Node::Literal(order))));
    let by = match function.is_counter() {
        // For `time_weighted_avg` and `locf`, all readings of a group form one series.
        true if function.holds_readings() => {
            Some(Expression::of_node(Node::Literal(Value::Int(1))))
        }
        true => compiler.series(parsed, &tuple, named)?,
        false => by,
    };
    // Use the canonical name, so that calls that differ only in its case are the same aggregate.
    let text = parsed.to_string().replacen(&name, canonical_name, 1);
    Ok(AggregateCall {
        function,
        argument,
        by,
        text,
    })
}

pub(super) fn expressions(arguments: &[Argument]) -> impl Iterator<Item = &Expr> {
    arguments.iter().filter_map(Argument::value)
}

fn of_distinct_values(function: AggregateFunction) -> Option<AggregateFunction> {
    match function {
        AggregateFunction::Sum => Some(AggregateFunction::SumDistinct),
        AggregateFunction::Avg => Some(AggregateFunction::AvgDistinct),
        AggregateFunction::Min | AggregateFunction::Max => Some(function),
        _ => None,
    }
}

fn read_limit(limit: &Expr, parameter: &str, most: u32) -> Result<u32, CompileError> {
    let number = limit.to_string().parse().ok();
    let number = number.filter(|number| (1..=most).contains(number));
    number.ok_or_else(|| {
        let reason =
            format!("{parameter} must be a whole number from 1 to {most}, but is '{limit}'");
        refuse(limit, reason)
    })
}

impl Compiler<'_, '_> {
    /// True if MIN or MAX must become `min_by` or `max_by`, because it would order the argument as
    /// text: for an array, or a time field with its own format or zone.
    fn is_ordered_by_key(&mut self, argument: &Expr) -> bool {
        let Ok((node, _)) = self.node(argument, 1) else {
            return false;
        };
        let is_name = argument.is_dotted_name();
        if self.may_give_nested(&node) && !is_value_of_subquery(argument) {
            return true;
        }
        is_name && !self.has_legacy_state() && self.has_own_spelling(&node)
    }

    fn orders_numbers(&self, node: &Node) -> bool {
        self.naming().is_none_or(|it| orders_numbers(it, node))
    }

    /// Normalises the times and arrays in an argument that the aggregate orders or counts by its
    /// bytes.
    fn as_argument(&mut self, function: AggregateFunction, mut node: Node, is_by: bool) -> Node {
        use AggregateFunction::{ApproxCountDistinct, ApproxTopK, Collect, CountDistinct, TopK};
        let declared = node.declared_type();
        let may_be_time =
            matches!(declared, DeclaredType::Unknown | DeclaredType::String) || declared.is_time();
        let may_be_nested = is_by && self.may_give_nested(&node);
        if is_by && may_be_time && !self.has_legacy_state() {
            let form = match self.orders_numbers(&node) {
                true if function == AggregateFunction::MaxBy => TimeForm::SortableForMax,
                true => TimeForm::SortableOrNumber,
                false => TimeForm::Sortable,
            };
            self.convert_time(&mut node, form);
        }
        if may_be_nested {
            node = Call::key_if_nested(node);
        }
        match function {
            CountDistinct | ApproxCountDistinct | Collect | TopK { .. } | ApproxTopK { .. } => {
                self.as_key(node)
            }
            _ => node,
        }
    }

    /// Applies FILTER by making the argument NULL, which every aggregate skips, unless it is true.
    pub(super) fn filtered(
        &self,
        filter: &Option<Node>,
        argument: Node,
        static_type: StaticType,
        call: &Expr,
    ) -> Expression {
        let node = match filter {
            None => argument,
            Some(condition) => Node::Case {
                operand: None,
                branches: vec![(condition.clone(), argument)],
                otherwise: Box::new(Node::Literal(Value::Null)),
            },
        };
        Expression {
            node,
            text: call.to_string(),
            static_type,
        }
    }
}
