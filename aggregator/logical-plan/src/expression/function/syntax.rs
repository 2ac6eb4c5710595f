//! Finds the function that an expression calls. SQL gives many functions a syntax of their own,
//! such as `EXTRACT(HOUR FROM t)` or `t + INTERVAL '1' DAY`.

use streamgauge_common::diagnostic::did_you_mean;
use streamgauge_common::expr::{
    Access, Argument, BinaryOperator, CastKind, Clause, Expr, FormKind, FunctionCall,
    IntervalLiteral, Matching, OnNull, SqlType, TypeKind, UnaryOperator,
};
use streamgauge_common::timestamp::interval;

use super::calendar::{DAY_MS, TimeUnit, UNITS};
use super::pointers::NEEDS_END;
use super::{Function, Parameter, Returns, similar, table};
use crate::expression::compile::{
    CompileError, check_clauses, escape_letter, is_aggregate, parse, refuse,
};
use crate::expression::dialect::{WITH_TIME_ZONE, aggregate_synonyms, number, synonym_names};
use crate::expression::function::pointers::with_pointer;
use crate::expression::{WINDOW_FUNCTIONS, aggregate_functions};

/// The functions that read a clock or draw a random number.
const NOT_DETERMINISTIC: [&str; 10] = [
    "now",
    "today",
    "yesterday",
    "random",
    "proctime",
    "current_row_timestamp",
    "current_watermark",
    "rand",
    "rand_integer",
    "uuid",
];

/// A call, with its arguments in the order of the function's parameters and its defaults filled in.
pub struct Invocation {
    pub function: &'static Function,
    pub arguments: Vec<Expr>,
    /// The type after RETURNING, to which the result is cast.
    pub returning: Option<SqlType>,
    pub on_null: Option<OnNull>,
    /// The zone that `with_time_zone` has attached to an argument.
    pub zone: Option<Expr>,
}

type Found = Result<Option<Invocation>, CompileError>;

impl Invocation {
    /// Resolves an expression to a scalar function call. `None` if it is not one.
    pub fn of(expr: &Expr) -> Found {
        let mut found = Invocation::as_written(expr)?;
        if let Some(Invocation {
            function,
            arguments,
            zone,
            ..
        }) = &mut found
        {
            for (at, argument) in arguments.iter_mut().enumerate() {
                if takes_zone(function, at)
                    && let Some([time, attached]) = with_time_zone(argument)
                {
                    (*argument, *zone) = (time, Some(attached));
                }
            }
        }
        Ok(found)
    }

    /// The first argument that is a time.
    pub fn time_argument(&self) -> Option<&Expr> {
        let mut all = self.function.parameters().zip(&self.arguments);
        all.find_map(|(parameter, argument)| (parameter == Parameter::Time).then_some(argument))
    }

    /// The arguments to which the time zone of a query applies.
    pub fn zoned_arguments(&self) -> impl Iterator<Item = &Expr> {
        let all = self.arguments.iter().enumerate();
        all.filter(move |(at, _)| takes_zone(self.function, *at))
            .map(|it| it.1)
    }

    fn as_written(expr: &Expr) -> Found {
        let named = |name, arguments| by_name(expr, name, arguments).map(Some);
        let operands = || Vec::from_iter(expr.operands().into_iter().cloned());
        match expr {
            Expr::Call(call) if !is_aggregate(&call.name) => written_call(expr, call).map(Some),
            Expr::Form(written) => match &written.kind {
                FormKind::Function(name) => named(name, operands()),
                FormKind::Reversed(name) => named(name, operands().into_iter().rev().collect()),
                FormKind::TrimCharacters => Ok(None),
                FormKind::Extract(unit) => {
                    named("extract", [vec![Expr::word(unit)], operands()].concat())
                }
                FormKind::FloorTo(unit) => form(
                    &table::FLOOR_TO,
                    [operands(), vec![Expr::word(unit)]].concat(),
                ),
                FormKind::CeilTo(unit) => form(
                    &table::CEIL_TO,
                    [operands(), vec![Expr::word(unit)]].concat(),
                ),
            },
            Expr::Matches {
                how: Matching::SimilarTo,
                value,
                pattern,
                escape,
                negated,
            } => similar_to(value, *negated, pattern, escape.as_deref()),
            Expr::Array {
                elements,
                has_keyword: true,
            } => match elements.len() {
                0 => form(&table::EMPTY_ARRAY, Vec::new()),
                count if table::ARRAY.arity().contains(&count) => form(&table::ARRAY, operands()),
                count => Err(wrong_count(expr, "ARRAY", table::ARRAY.arity(), count)),
            },
            Expr::Cast(kind, value, target) => cast_to_time(expr, *kind, value, target),
            Expr::Binary(_, BinaryOperator::AtTimeZone, _) => {
                form(&table::AT_TIME_ZONE, operands())
            }
            Expr::Binary(left, op, right) => match bit_function(expr, left, op, right)? {
                Some(name) => named(name, operands()),
                None => interval_arithmetic(left, op, right),
            },
            Expr::Unary(UnaryOperator::BitNot, _) => named("bitnot", operands()),
            Expr::Access(collection, access) => subscript(collection, access),
            _ => Ok(None),
        }
    }

    /// Creates a call from a complete argument list, without adding defaults.
    pub fn new(function: &'static Function, arguments: Vec<Expr>) -> Invocation {
        Invocation {
            function,
            arguments,
            returning: None,
            on_null: None,
            zone: None,
        }
    }
}

/// True if a time zone applies to argument `at`: a time, or the first argument of `epoch_ms` or of
/// a function with a time format.
fn takes_zone(function: &Function, at: usize) -> bool {
    use Parameter::{InputFormat, OutputFormat, Time};
    function.parameter(at) == Some(Time)
        || at == 0
            && (matches!(function.parameter(1), Some(InputFormat | OutputFormat))
                || function.name() == "epoch_ms")
}

/// The time and the zone, if `expr` is a call of `with_time_zone`.
fn with_time_zone(expr: &Expr) -> Option<[Expr; 2]> {
    match expr {
        Expr::Call(call) if call.is_named(WITH_TIME_ZONE) => match call.plain()?[..] {
            [time, zone] => Some([time.clone(), zone.clone()]),
            _ => None,
        },
        _ => None,
    }
}

fn form(function: &'static Function, arguments: Vec<Expr>) -> Found {
    Ok(Some(Invocation::new(function, arguments)))
}

/// Resolves a call in ordinary `name(arguments)` syntax.
fn written_call(expr: &Expr, call: &FunctionCall) -> Result<Invocation, CompileError> {
    let name = call.name.clone();
    let is = |known: &str| name.eq_ignore_ascii_case(known);
    let takes_returning = is("json_value") || is("json_query");
    let takes_on_null = is("json_object") || is("json_array");
    let (mut returning, mut on_null) = (None, None);
    for clause in &call.clauses {
        match clause {
            Clause::Returning(target) if takes_returning => returning = Some(target.clone()),
            Clause::OnNull(choice) if takes_on_null => on_null = Some(*choice),
            _ => {}
        }
    }
    let known_clauses = usize::from(returning.is_some() || on_null.is_some());
    let mut arguments = Vec::new();
    for argument in check_clauses(call, expr, known_clauses)? {
        match (argument, is("json_object")) {
            (Argument::Value(value), false) => arguments.push(value.clone()),
            (Argument::Named { name, sign, value }, true)
                if sign == "VALUE" && name.quote == Some('\'') =>
            {
                arguments.extend([Expr::text(&name.value, expr.position()), value.clone()]);
            }
            (_, true) => return Err(refuse(expr, "write json_object('key' VALUE x, …)")),
            (Argument::Star(_), _) => {
                return Err(refuse(
                    expr,
                    format!("'*' is not a valid argument for '{name}'"),
                ));
            }
            (_, false) => return Err(refuse(expr, "named arguments are not supported")),
        }
    }
    if is("map") && arguments.len() % 2 == 1 {
        return Err(refuse(expr, "each key needs a value: MAP['a', 1, 'b', 2]"));
    }
    let mut invocation = by_name(expr, &name, arguments)?;
    match (invocation.function.returns, returning) {
        (Returns::JsonText, Some(target)) if matches!(target.kind, TypeKind::Array(_)) => {
            invocation.function = &table::JSON_LIST
        }
        (_, returning) => invocation.returning = returning,
    }
    invocation.on_null = on_null;
    Ok(invocation)
}

/// Chooses among the overloads of a name: by the number of arguments, and then by whether a format
/// is given.
fn by_name(expr: &Expr, name: &str, mut arguments: Vec<Expr>) -> Result<Invocation, CompileError> {
    let arity = Function::arity_of(name).ok_or_else(|| unknown_function(expr, name))?;
    let count = arguments.len();
    let has_its_format = |function: &&Function| {
        let mut given = function.parameters().zip(&arguments);
        given.any(|(parameter, argument)| {
            parameter == Parameter::InputFormat && argument.as_text().is_some()
        })
    };
    let fitting = || Function::named(name).filter(|function| function.arity().contains(&count));
    let Some(function) = fitting().find(has_its_format).or(fitting().next()) else {
        let mut error = wrong_count(expr, name, arity, count);
        if count == 0 && name.eq_ignore_ascii_case("unix_timestamp") {
            error = not_deterministic(expr, name);
        }
        return Err(error);
    };
    let given_defaults = count - function.arity().start();
    for default in function.defaults.iter().skip(given_defaults) {
        arguments.push(parse(default)?);
    }
    Ok(Invocation::new(function, arguments))
}

fn wrong_count(
    expr: &Expr,
    name: &str,
    arity: std::ops::RangeInclusive<usize>,
    count: usize,
) -> CompileError {
    let wanted = match arity.into_inner() {
        (least, most) if least == most => least.to_string(),
        (least, most) => format!("{least} to {most}"),
    };
    let mut error = refuse(
        expr,
        format!("'{name}' takes {wanted} argument(s), got {count}"),
    );
    let usages: Vec<&str> = Function::named(name).map(|known| known.usage).collect();
    error.suggestion = (!usages.is_empty()).then(|| format!("write {}", usages.join(" or ")));
    error
}

fn unknown_function(expr: &Expr, name: &str) -> CompileError {
    if NOT_DETERMINISTIC.contains(&name.to_ascii_lowercase().as_str()) {
        return not_deterministic(expr, name);
    }
    let mut error = refuse(expr, format!("unknown function '{name}'"));
    error.suggestion = nearest_function(name);
    with_pointer(error, name)
}

/// Suggests the scalar or aggregate function whose name is most like this one.
pub(crate) fn nearest_function(name: &str) -> Option<String> {
    if WINDOW_FUNCTIONS.contains(&&*name.to_ascii_lowercase()) {
        return Some("in SQL, it is a window function if OVER (…) follows".to_owned());
    }
    let lower = name.to_ascii_lowercase();
    if [
        "distinct_count",
        "count_unique",
        "unique",
        "nunique",
        "dcount",
    ]
    .contains(&&*lower)
    {
        return Some("write count(DISTINCT field)".to_owned());
    }
    if let Some(Ok(rank @ 10..100_u8)) = lower.strip_prefix('p').map(str::parse) {
        return Some(format!("write approx_percentile(field, 0.{rank})"));
    }
    let spelled_out = [
        ("average", "avg"),
        ("total", "sum"),
        ("minimum", "min"),
        ("maximum", "max"),
    ];
    if let Some((_, short)) = spelled_out
        .iter()
        .find(|it| it.0.eq_ignore_ascii_case(name))
    {
        return Some(format!("did you mean '{short}'?"));
    }
    let own = Function::all().flat_map(Function::names);
    let own = own.chain(aggregate_functions().map(|known| known.name));
    let known = Vec::from_iter(own.chain(synonym_names()).chain(aggregate_synonyms()));
    did_you_mean(name, known.iter().copied()).or_else(|| {
        let likeness =
            |known: &str| strsim::jaro_winkler(&name.to_lowercase(), &known.to_lowercase());
        let nearest = known
            .iter()
            .max_by(|one, other| likeness(one).total_cmp(&likeness(other)))?;
        let is_near = likeness(nearest) >= 0.85 && nearest.len() > 4;
        is_near.then(|| format!("the nearest known one is '{nearest}'"))
    })
}

fn not_deterministic(expr: &Expr, name: &str) -> CompileError {
    let is_clock = ["now", "today", "yesterday", "unix_timestamp"]
        .iter()
        .any(|it| it.eq_ignore_ascii_case(name));
    let reason = match is_clock {
        true => NEEDS_END,
        false => "results must be the same whenever they are computed",
    };
    with_pointer(
        refuse(expr, format!("{name}() is not supported: {reason}")),
        name,
    )
}

fn similar_to(text: &Expr, is_negated: bool, pattern: &Expr, escape: Option<&Expr>) -> Found {
    let written = pattern
        .as_text()
        .ok_or_else(|| refuse(pattern, "the SIMILAR TO pattern must be a string literal"))?;
    let regex = similar::to_regex(written, escape_letter(escape)?);
    let regex = regex.map_err(|reason| refuse(pattern, reason))?;
    let function = match is_negated {
        true => &table::NOT_SIMILAR_TO,
        false => &table::SIMILAR_TO,
    };
    form(
        function,
        vec![text.clone(), Expr::text(regex, pattern.position())],
    )
}

impl Function {
    /// True for `t + INTERVAL …` and `CAST(t AS TIMESTAMP)`, which silently truncate to
    /// milliseconds.
    pub fn truncates_times(&self) -> bool {
        *self == table::ADD_INTERVAL || *self == table::CAST_TO_TIMESTAMP
    }
}

fn cast_to_time(expr: &Expr, kind: CastKind, time: &Expr, target: &SqlType) -> Found {
    let is_lenient = kind.is_lenient();
    let precision = match target.kind {
        TypeKind::Date if is_lenient => return form(&table::TO_DATE, vec![time.clone()]),
        TypeKind::Date => return form(&table::CAST_TO_DATE, vec![time.clone()]),
        TypeKind::Timestamp { precision, .. } | TypeKind::TimestampLtz { precision } => precision,
        _ => return Ok(None),
    };
    match precision {
        None | Some(3..=9) if is_lenient => form(&table::TO_TIMESTAMP, vec![time.clone()]),
        None | Some(3..=9) => form(&table::CAST_TO_TIMESTAMP, vec![time.clone()]),
        Some(0) => {
            let exact = Expr::Cast(kind, Box::new(time.clone()), SqlType::timestamp());
            form(&table::FLOOR_TO, vec![exact, Expr::word("SECOND")])
        }
        Some(_) => Err(refuse(
            expr,
            "the precision of a timestamp must be 0, or 3 to 9",
        )),
    }
}

/// The name of the function that implements a bit operator. Rejects `^`, and mixed bit operators
/// without parentheses, since SQL dialects disagree on their meaning and precedence.
fn bit_function(
    expr: &Expr,
    left: &Expr,
    operator: &BinaryOperator,
    right: &Expr,
) -> Result<Option<&'static str>, CompileError> {
    use BinaryOperator::{BitAnd, BitOr, BitXor, ShiftLeft as Left, ShiftRight as Right};
    let refusal = |reason: &str, advice: &str| CompileError {
        suggestion: Some(advice.to_owned()),
        ..refuse(expr, reason)
    };
    let name = match operator {
        BitAnd => "bitand",
        BitOr => "bitor",
        Left if right.as_text().is_some_and(|it| it.contains('/')) => "ip_in_subnet",
        Left => "shiftleft",
        Right => "shiftright",
        BitXor => {
            let advice = "write power(a, b) or bitxor(a, b)";
            return Err(refusal("the operator '^' is not supported", advice));
        }
        _ => return Ok(None),
    };
    let is_other = |operand: &Expr| {
        matches!(operand, Expr::Binary(_, op @ (BitAnd | BitOr | Left | Right), _)
            if op != operator)
    };
    match is_other(left) || is_other(right) {
        true => Err(refusal(
            "different bit operators need parentheses",
            "write, for example, (flags >> 4) & 15",
        )),
        false => Ok(Some(name)),
    }
}

/// Resolves `t + INTERVAL '1' HOUR`, also with `-` or with the interval multiplied by a factor.
fn interval_arithmetic(left: &Expr, operator: &BinaryOperator, right: &Expr) -> Found {
    let (time, (interval, factor), sign) = match (operator, scaled(left), scaled(right)) {
        (BinaryOperator::Plus, _, Some(scaled)) => (left, scaled, 1),
        (BinaryOperator::Minus, _, Some(scaled)) => (left, scaled, -1),
        (BinaryOperator::Plus, Some(scaled), None) => (right, scaled, 1),
        _ => return Ok(None),
    };
    let (unit, count) = read_interval(interval, factor.is_some(), with_time_zone(time).is_some())
        .ok_or_else(|| {
        let mut error = refuse(&interval.value, format!("{interval} is not an interval"));
        error.suggestion = Some("write an interval such as INTERVAL '1' MINUTE".to_owned());
        error
    })?;
    let mut count = number(sign * count);
    if let Some(factor) = factor {
        count = Expr::Binary(
            Box::new(count),
            BinaryOperator::Multiply,
            Box::new(factor.clone()),
        );
    }
    form(
        &table::ADD_INTERVAL,
        vec![Expr::word(unit), count, time.clone()],
    )
}

/// Splits `interval * factor` into its parts. A plain interval has no factor.
fn scaled(expr: &Expr) -> Option<(&IntervalLiteral, Option<&Expr>)> {
    match expr {
        Expr::Interval(interval) => Some((interval, None)),
        Expr::Nested(inner) => scaled(inner),
        Expr::Binary(left, BinaryOperator::Multiply, right) => match (&**left, &**right) {
            (Expr::Interval(interval), factor) | (factor, Expr::Interval(interval)) => {
                Some((interval, Some(factor)))
            }
            _ => None,
        },
        _ => None,
    }
}

/// Returns the largest unit that divides the interval, and the number of these units. With a
/// factor, which may be fractional, the unit is at most a second. With a time zone, days and hours
/// are not converted into each other.
fn read_interval(
    interval: &IntervalLiteral,
    has_factor: bool,
    has_zone: bool,
) -> Option<(&'static str, i64)> {
    let value = interval.value.as_text()?;
    let (from, to) = interval.units.as_ref()?;
    if let Some(months) = interval::months(value, from, to) {
        return Some(("MONTH", months));
    }
    let total_ms = interval::milliseconds(value, from, to)?;
    if has_zone && interval::is_in_days(from) && total_ms % DAY_MS == 0 {
        return Some(("DAY", total_ms / DAY_MS));
    }
    UNITS.iter().rev().find_map(|(name, unit)| match unit {
        TimeUnit::Milliseconds(DAY_MS..) if has_zone => None,
        TimeUnit::Milliseconds(1001..) if has_factor => None,
        TimeUnit::Milliseconds(unit) if total_ms % unit == 0 => Some((*name, total_ms / unit)),
        _ => None,
    })
}

/// Resolves a subscript, member or slice of a computed value, such as `split(s, ',')[1]`.
fn subscript(collection: &Expr, access: &Access) -> Found {
    let collection = collection.clone();
    let index = match access {
        Access::Index(index) => index.clone(),
        Access::Member(name) => Expr::text(&name.value, collection.position()),
        Access::Slice(from, to) => {
            let from = from.clone().unwrap_or_else(|| number(1));
            let to = to.clone().unwrap_or_else(|| number(i64::MAX));
            return form(&table::SLICE, vec![collection, from, to]);
        }
    };
    if index.to_string() == "0" {
        return Err(refuse(
            &index,
            "arrays count from 1 in SQL: the first element is [1]",
        ));
    }
    form(&table::SUBSCRIPT, vec![collection, index])
}
