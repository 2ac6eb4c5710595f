//! Evaluation: SQL's three-valued logic over one decoded row.

use std::borrow::Cow;
use std::cmp::Ordering;

use streamgauge_common::bounds::ROW_BYTES_MAX;
use streamgauge_common::diagnostic::shortened;
use streamgauge_common::value::{Value, long_number};
use streamgauge_formats::decode::{Field, Row, text_or_bytes};

use super::compute::{arithmetic, cast, check_divisor};
use super::function::{ARGUMENTS_MAX, Arguments, Body, Call, MOD, append_text};
use super::{Arithmetic, Comparison, EvaluationError, Expression, LikePattern, LikeStep, Node};

/// The suffix of the message that reports a failed lenient conversion.
pub const GAVE_NULL: &str = "gave NULL";

const THROUGH: &str = "the path leads through";

impl Expression {
    /// Evaluates the expression for a row. Strings borrow from the row or expression if possible.
    #[inline]
    pub fn evaluate<'r>(&'r self, row: &'r Row<'_>) -> Result<Value<'r>, EvaluationError> {
        row.held_bytes.set(0);
        evaluate(&self.node, row)
    }

    /// Evaluates the expression and passes the value to `look`, without copying a field or literal.
    #[inline]
    pub fn look<T>(
        &self,
        row: &Row<'_>,
        look: impl FnOnce(&Value<'_>) -> T,
    ) -> Result<T, EvaluationError> {
        match in_place(&self.node, row) {
            Some(value) => Ok(look(value)),
            None => Ok(look(&self.evaluate(row)?)),
        }
    }

    /// Evaluates a predicate. Returns true for TRUE, and false for FALSE and NULL.
    #[inline]
    pub fn evaluate_predicate(&self, row: &Row<'_>) -> Result<bool, EvaluationError> {
        row.held_bytes.set(0);
        Ok(truth(&self.node, row)? == Some(true))
    }

    /// Like [`Expression::evaluate_predicate`]. With `ends_at_null`, an `AND` short-circuits at a
    /// NULL operand, so later operands cannot raise an error.
    #[inline]
    pub fn passes(&self, row: &Row<'_>, ends_at_null: bool) -> Result<bool, EvaluationError> {
        fn holds(node: &Node, row: &Row<'_>) -> Result<bool, EvaluationError> {
            match node {
                Node::And(parts) => {
                    (parts.iter()).try_fold(true, |all, part| Ok(all && holds(part, row)?))
                }
                _ => Ok(truth(node, row)? == Some(true)),
            }
        }
        if !ends_at_null {
            return self.evaluate_predicate(row);
        }
        row.held_bytes.set(0);
        holds(&self.node, row)
    }

    /// True if the value is not NULL. Objects and arrays are present, although they are not
    /// scalars.
    #[inline]
    pub fn is_present(&self, row: &Row<'_>) -> Result<bool, EvaluationError> {
        row.held_bytes.set(0);
        Ok(!is_null(&self.node, row)?)
    }
}

impl EvaluationError {
    /// True for the error of `throw_if`, whose only purpose is to fail.
    pub fn is_thrown(&self) -> bool {
        self.subject == "THROW_IF"
    }

    /// True if a field path does not match the record's structure, as opposed to a bad value.
    #[inline]
    pub fn is_of_path(&self) -> bool {
        self.reason.starts_with(THROUGH)
    }
}

pub(super) fn error(subject: &str, reason: impl Into<String>) -> EvaluationError {
    EvaluationError {
        subject: subject.to_string(),
        reason: reason.into(),
    }
}

/// Replaces an evaluation error by `null` and counts it, if the row is an aggregation result (see
/// [`Row::errors_are_null`]) or a record with `from.bad_values: null`. This applies per node, so
/// that an error in one operand does not decide a whole condition.
#[inline]
fn or_null<T>(
    result: Result<T, EvaluationError>,
    null: T,
    row: &Row<'_>,
) -> Result<T, EvaluationError> {
    match result {
        Err(error) if !error.is_thrown() && row.tolerate(&error) => Ok(null),
        result => result,
    }
}

fn evaluate<'r>(node: &'r Node, row: &'r Row<'_>) -> Result<Value<'r>, EvaluationError> {
    let held = row.held_bytes.get();
    let mut value = try_evaluate(node, row);
    // Release the bytes of the operands, which have been dropped. The result is counted below,
    // since the caller holds it while evaluating its other operands.
    row.held_bytes.set(held);
    let computed_bytes = match &value {
        // Rebuild a small result. Moving the whole value would stall the CPU on the narrower stores
        // that have just written it.
        Ok(Value::Int(number)) => return Ok(Value::Int(*number)),
        Ok(Value::Timestamp(time)) => return Ok(Value::Timestamp(*time)),
        Ok(Value::String(Cow::Borrowed(text))) => return Ok(Value::String(Cow::Borrowed(text))),
        Ok(
            Value::String(Cow::Owned(text))
            | Value::List(Cow::Owned(text))
            | Value::Object(Cow::Owned(text)),
        ) => Some(text.len()),
        Ok(Value::Bytes(Cow::Owned(bytes))) => Some(bytes.len()),
        _ => None,
    };
    if let Some(Err(error)) = computed_bytes.map(|bytes| hold(bytes, row)) {
        value = Err(error);
    }
    or_null(value, Value::Null, row)
}

/// Adds the bytes of a computed string to `held_bytes`. Fails if that would exceed the limit.
fn hold(bytes: usize, row: &Row<'_>) -> Result<(), EvaluationError> {
    let held = row.held_bytes.get().saturating_add(bytes as u64);
    if held > ROW_BYTES_MAX as u64 {
        return Err(error(
            "expression",
            "its texts are longer than 16 MiB together",
        ));
    }
    row.held_bytes.set(held);
    Ok(())
}

/// Concatenates the parts. The result is NULL if one of them is.
fn concat<'v>(
    parts: impl Iterator<Item = Result<Value<'v>, EvaluationError>>,
    row: &Row<'_>,
) -> Result<Value<'static>, EvaluationError> {
    let (held, mut text) = (row.held_bytes.get(), String::new());
    for part in parts {
        let part = part?;
        if part.is_null() {
            return Ok(Value::Null);
        }
        row.held_bytes.set(held);
        hold(text.len() + part.payload_bytes(), row)?;
        append_text(&part, &mut text);
    }
    Ok(Value::String(Cow::Owned(text)))
}

/// Evaluates `||` for two non-NULL values, which may be arrays or strings.
fn concat_any(call: &Arguments<'_, '_>, row: &Row<'_>) -> Result<Value<'static>, EvaluationError> {
    if call.concatenates_arrays() {
        return call.concatenated_arrays();
    }
    let operands = call.values.iter().zip(&call.call.arguments);
    let parts = operands.enumerate().map(|(at, operand)| {
        match (call.typed_text(at), operand) {
            (Some(text), _) => text,
            // Evaluate the field as a scalar, which fails: an array or object field cannot be
            // concatenated with a string.
            (None, (Value::List(_) | Value::Object(_), Node::Nested(field))) => {
                evaluate(field, row).map(Value::into_owned)
            }
            (None, (value, _)) => Ok(value.reborrow()),
        }
    });
    concat(parts, row)
}

/// Borrows the value of a field or a literal. `None` if the node must be evaluated.
#[inline]
fn in_place<'r>(node: &'r Node, row: &'r Row<'_>) -> Option<&'r Value<'r>> {
    let field = match node {
        Node::Literal(value) => return Some(value),
        Node::Nested(inner) => field_of(inner, row)?,
        _ => field_of(node, row)?,
    };
    match field {
        Field::Value(value) => Some(value),
        _ => None,
    }
}

/// Evaluates a read-only operand. Fields and literals, the most common operands, are borrowed.
#[inline]
fn operand<'r>(node: &'r Node, row: &'r Row<'_>) -> Result<Cow<'r, Value<'r>>, EvaluationError> {
    match in_place(node, row) {
        Some(value) => Ok(Cow::Borrowed(value)),
        None => evaluate(node, row).map(Cow::Owned),
    }
}

fn try_evaluate<'r>(node: &'r Node, row: &'r Row<'_>) -> Result<Value<'r>, EvaluationError> {
    let record = row.record();
    Ok(match node {
        Node::Literal(value) => value.reborrow(),
        Node::Field { slot, name, .. } => field_value(row.field(*slot), name)?,
        Node::Nested(inner) => match field_of(inner, row) {
            Some(Field::Nested(json)) => Value::of_nested(Cow::Borrowed(json)),
            _ => evaluate(inner, row)?,
        },
        Node::EventTime(inner, field) => {
            let value = evaluate(inner, row)?;
            field
                .read(&value, record.timestamp)
                .map_or(value, Value::Timestamp)
        }
        Node::Key => match &row.key {
            Some(key) => key.reborrow(),
            None => text_or_bytes(record.key),
        },
        Node::WholeValue => match &row.value_as_json {
            Some(json) => Value::String(Cow::Borrowed(json)),
            None => text_or_bytes(record.value),
        },
        Node::Timestamp => Value::Int(record.timestamp),
        Node::Partition => Value::Int(record.partition.into()),
        Node::Offset => Value::Int(record.offset),
        Node::Topic => Value::String(Cow::Borrowed(&row.topic)),
        // If several headers have this name, the last one counts, as in Kafka's `lastHeader`.
        Node::Header(name) => text_or_bytes(
            row.headers
                .iter()
                .rev()
                .find(|(header, _)| *header == &**name)
                .and_then(|(_, value)| *value),
        ),
        Node::Not(_)
        | Node::And(_)
        | Node::Or(_)
        | Node::Compare(..)
        | Node::IsNull(..)
        | Node::IsTruth(..)
        | Node::InList { .. }
        | Node::Between { .. }
        | Node::Like { .. } => truth(node, row)?.map_or(Value::Null, Value::Bool),
        Node::Arithmetic(operator, left, right) => {
            let (left, right) = (operand(left, row)?, operand(right, row)?);
            if row.errors_are_null {
                check_divisor(*operator, &left, &right)?;
            }
            return arithmetic(*operator, &left, &right);
        }
        Node::Negate(inner) => match evaluate(inner, row)? {
            Value::Double(value) => Value::Double(-value),
            value => arithmetic(Arithmetic::Subtract, &Value::Int(0), &value)?,
        },
        Node::Concat(parts) => concat(parts.iter().map(|part| evaluate(part, row)), row)?,
        Node::Case {
            operand,
            branches,
            otherwise,
        } => evaluate(chosen(operand.as_deref(), branches, otherwise, row)?, row)?,
        Node::Cast(inner, _, true)
            if field_of(inner, row).is_some_and(|field| field_value(field, "").is_err()) =>
        {
            Value::Null
        }
        Node::Cast(inner, target, true) => {
            let value = evaluate(inner, row)?;
            cast(value.clone(), *target).unwrap_or_else(|_| unconverted("TRY_CAST", &value, row))
        }
        Node::Cast(inner, target, false) => cast(evaluate(inner, row)?, *target)?,
        Node::Call(call) => {
            return match call.function.body {
                Body::FirstNotNull => first_not_null(&call.arguments, row),
                _ if call.evaluated().len() <= 3 => apply::<3>(call, row),
                _ if call.evaluated().len() <= 8 => apply::<8>(call, row),
                _ => apply::<ARGUMENTS_MAX>(call, row),
            };
        }
    })
}

/// Counts a failed lenient conversion and returns NULL. Blank strings are not counted.
#[cold]
fn unconverted(function: &str, value: &Value<'_>, row: &Row<'_>) -> Value<'static> {
    if !value.to_text().trim().is_empty() {
        let example = shortened(&value.to_json());
        row.unconverted
            .add(1, &format_args!("{function} of {example} {GAVE_NULL}"));
    }
    Value::Null
}

fn first_not_null<'r>(nodes: &'r [Node], row: &'r Row<'_>) -> Result<Value<'r>, EvaluationError> {
    let before = row.unconverted.count.get();
    for node in nodes {
        // Do not count failed conversions in earlier arguments, since they have a fallback.
        row.unconverted.count.set(before);
        let value = evaluate(node, row)?;
        if !value.is_null() {
            return Ok(value);
        }
    }
    Ok(Value::Null)
}

/// Converts the timestamps among `values` to strings, to retry a function that rejected them: their
/// static type is string. `None` if there are no timestamps.
#[cold]
fn timestamps_as_text<'r>(values: &[Value<'r>]) -> Option<Vec<Value<'r>>> {
    let is_timestamp = |value: &Value<'_>| matches!(value, Value::Timestamp(_));
    let converted = values.iter().map(|value| match is_timestamp(value) {
        true => Value::String(value.to_text().into_owned().into()),
        false => value.clone(),
    });
    values.iter().any(is_timestamp).then(|| converted.collect())
}

/// Evaluates up to `N` arguments onto the stack, and applies the function to them. Never inlined,
/// since the largest array would then be part of every frame of the recursion.
#[inline(never)]
fn apply<'r, const N: usize>(
    call: &'r Call,
    row: &'r Row<'_>,
) -> Result<Value<'r>, EvaluationError> {
    let held = row.held_bytes.get();
    let mut values = [const { Value::Null }; N];
    for (value, argument) in values.iter_mut().zip(call.evaluated()) {
        match in_place(argument, row) {
            Some(own) => *value = own.reborrow(),
            None => *value = evaluate(argument, row)?,
        }
        if matches!(call.function.body, Body::ConcatAny) && value.is_null() {
            return Ok(Value::Null);
        }
    }
    row.held_bytes.set(held);
    let values = values.get(..call.evaluated().len()).unwrap_or_default();
    if let (true, [left, right]) = (row.errors_are_null && *call.function == MOD, values) {
        check_divisor(Arithmetic::Modulo, left, right)?;
    }
    let arguments = Arguments {
        call,
        values,
        estimates: &row.estimates,
    };
    let mut strict = values.iter().take(call.function.strict_arguments);
    match call.function.body {
        Body::Concat => concat(values.iter().map(|value| Ok(value.reborrow())), row),
        Body::ConcatAny => concat_any(&arguments, row),
        Body::Values(compute) if !strict.any(Value::is_null) => {
            let value = compute(&arguments);
            // Rebuild an integer result to avoid a CPU stall, as in `evaluate`.
            if let Ok(Value::Int(number)) = value {
                return Ok(Value::Int(number));
            }
            let value = value.or_else(|error| {
                let values = timestamps_as_text(values).ok_or_else(|| error.clone())?;
                let values = &values;
                compute(&Arguments {
                    values,
                    ..arguments
                })
                .map_err(|_| error)
            })?;
            Ok(match (value, values) {
                (Value::Null, [text, ..]) if call.function.parses_time() => {
                    unconverted(call.function.name(), text, row)
                }
                (value, _) => value,
            })
        }
        _ => Ok(Value::Null),
    }
}

fn field_of<'r>(node: &Node, row: &'r Row<'_>) -> Option<&'r Field<'r>> {
    match node {
        Node::Field { slot, .. } => Some(row.field(*slot)),
        _ => None,
    }
}

#[inline]
fn field_value<'r>(field: &'r Field<'_>, name: &str) -> Result<Value<'r>, EvaluationError> {
    Ok(match field {
        Field::Value(value) => value.reborrow(),
        Field::Instant(time) => {
            Value::String(streamgauge_common::timestamp::timestamp_text(*time).into())
        }
        Field::Array => return Err(not_single(name, "an array")),
        Field::Object => return Err(not_single(name, "an object")),
        Field::Nested(json) => {
            let kind = Value::of_nested(Cow::Borrowed(json)).type_name();
            return Err(not_single(name, kind));
        }
        Field::NoContainer(kind) => {
            return Err(error(name, format!("{THROUGH} {kind}")));
        }
        Field::NumberOutOfRange(text) => long_number(text).ok_or_else(|| match *text {
            "" => error(name, "the number needs more than 38 digits"),
            _ => error(name, "the number is NaN or infinite"),
        })?,
    })
}

fn not_single(name: &str, kind: &str) -> EvaluationError {
    error(name, format!("is {kind}, not a single value"))
}

/// Selects the result node of a CASE: from the first branch whose condition is true or whose value
/// equals the operand, and otherwise from ELSE.
fn chosen<'n>(
    operand: Option<&Node>,
    branches: &'n [(Node, Node)],
    otherwise: &'n Node,
    row: &Row<'_>,
) -> Result<&'n Node, EvaluationError> {
    let operand = operand.map(|operand| evaluate(operand, row)).transpose()?;
    for (condition, result) in branches {
        let is_chosen = match &operand {
            None => truth(condition, row)?,
            Some(operand) => compare_with(EQUAL, operand, [condition; 2], row)?,
        };
        if is_chosen == Some(true) {
            return Ok(result);
        }
    }
    Ok(otherwise)
}

/// Evaluates a condition. `None` is SQL's UNKNOWN.
fn truth(node: &Node, row: &Row<'_>) -> Result<Option<bool>, EvaluationError> {
    let held = row.held_bytes.get();
    let truth = try_truth(node, row);
    row.held_bytes.set(held);
    or_null(truth, None, row)
}

fn try_truth(node: &Node, row: &Row<'_>) -> Result<Option<bool>, EvaluationError> {
    Ok(match node {
        Node::Not(inner) => truth(inner, row)?.map(|value| !value),
        Node::And(parts) => junction(parts, row, false)?,
        Node::Or(parts) => junction(parts, row, true)?,
        Node::Compare(comparison, left, right) => {
            let how = (*comparison, true);
            match (in_place(left, row), in_place(right, row)) {
                (Some(one), Some(other)) => compare(how, one, other, [left, right])?,
                _ => compare(
                    how,
                    &evaluate(left, row)?,
                    &evaluate(right, row)?,
                    [left, right],
                )?,
            }
        }
        Node::IsNull(inner, negated) => Some(is_null(inner, row)? != *negated),
        Node::IsTruth(inner, wanted, negated) => {
            Some((truth(inner, row)? == Some(*wanted)) != *negated)
        }
        Node::InList {
            needle,
            list,
            set,
            negated,
        } => {
            let needle = operand(needle, row)?;
            if let Some(found) = set.as_ref().and_then(|set| set.contains(&needle)) {
                return Ok(found.map(|found| found != *negated));
            }
            let mut found = Some(false);
            for item in list {
                match compare_with(EQUAL, &needle, [item; 2], row)? {
                    Some(true) => {
                        found = Some(true);
                        break;
                    }
                    None => found = None,
                    Some(false) => {}
                }
            }
            found.map(|found| found != *negated)
        }
        Node::Between {
            value,
            low,
            high,
            negated,
        } => {
            let (node, value) = (&**value, evaluate(value, row)?);
            let at_least = (Comparison::GreaterOrEqual, true);
            let above = compare_with(at_least, &value, [node, low], row)?;
            let within = if above == Some(false) {
                above
            } else {
                match compare_with((Comparison::LessOrEqual, true), &value, [node, high], row)? {
                    Some(true) => above,
                    below => below,
                }
            };
            within.map(|within| within != *negated)
        }
        Node::Like {
            text,
            pattern,
            negated,
        } => match &*operand(text, row)? {
            Value::Null => None,
            Value::String(text) => Some(pattern.matches(text) != *negated),
            value @ (Value::Timestamp(_) | Value::Int(_)) => {
                Some(pattern.matches(&value.to_text()) != *negated)
            }
            other => {
                return Err(error(
                    "LIKE",
                    format!("needs a string, got {}", other.type_name()),
                ));
            }
        },
        other => match &*operand(other, row)? {
            Value::Null => None,
            Value::Bool(value) => Some(*value),
            value => {
                let subject = if let Node::Field { name, .. } = other {
                    name
                } else {
                    "condition"
                };
                return Err(error(
                    subject,
                    format!("needs a boolean, got {}", value.type_name()),
                ));
            }
        },
    })
}

/// Evaluates AND (`absorbing` is false) or OR (`absorbing` is true). A part with the absorbing
/// value decides the result at once. Otherwise the result is unknown if any part is.
fn junction(
    parts: &[Node],
    row: &Row<'_>,
    absorbing: bool,
) -> Result<Option<bool>, EvaluationError> {
    let mut result = Some(!absorbing);
    for part in parts {
        match truth(part, row)? {
            Some(value) if value == absorbing => return Ok(Some(absorbing)),
            Some(_) => {}
            None => result = None,
        }
    }
    Ok(result)
}

/// Evaluates `IS NULL`. Objects, arrays and numbers with too many digits are not NULL.
fn is_null(node: &Node, row: &Row<'_>) -> Result<bool, EvaluationError> {
    if let Some(Field::Object | Field::Array | Field::Nested(_) | Field::NumberOutOfRange(_)) =
        field_of(node, row)
    {
        return Ok(false);
    }
    // Apply the same rule to the chosen branch, since an aggregate's FILTER compiles to a CASE.
    if let Node::Case {
        operand,
        branches,
        otherwise,
    } = node
    {
        let result = chosen(operand.as_deref(), branches, otherwise, row)?;
        return is_null(result, row);
    }
    // Do not count a failed conversion here: a query that tests it for NULL expects failures.
    let before = row.unconverted.count.get();
    let is_null = operand(node, row)?.is_null();
    row.unconverted.count.set(before);
    Ok(is_null)
}

/// A comparison operator, and whether a number compared with a time is read as an epoch time.
pub(super) type Comparing = (Comparison, bool);

/// The equality that IN and CASE use.
pub(super) const EQUAL: Comparing = (Comparison::Equal, false);

/// Evaluates the second operand and compares `left`, which is already computed, with it.
fn compare_with(
    how: Comparing,
    left: &Value<'_>,
    operands: [&Node; 2],
    row: &Row<'_>,
) -> Result<Option<bool>, EvaluationError> {
    let compared = compare(how, left, &*operand(operands[1], row)?, operands);
    or_null(compared, None, row)
}

pub(super) fn compare(
    (comparison, infers_units): Comparing,
    left: &Value<'_>,
    right: &Value<'_>,
    operands: [&Node; 2],
) -> Result<Option<bool>, EvaluationError> {
    if left.is_null() || right.is_null() {
        let same = left.is_null() && right.is_null();
        return Ok(match comparison {
            Comparison::DistinctFrom => Some(!same),
            Comparison::NotDistinctFrom => Some(same),
            _ => None,
        });
    }
    // Compare numeric strings as numbers only for ordering. For equality, their text must match.
    if comparison.holds(Ordering::Less) != comparison.holds(Ordering::Greater)
        && let Some(order) = left.compare_numeric_texts(right)
        && !operands.into_iter().any(Node::is_declared_text)
    {
        return Ok(Some(comparison.holds(order)));
    }
    let as_times = || infers_units.then(|| left.compare_with_epoch(right))?;
    let order = left.compare_as_written(right).or_else(as_times);
    let order = order.ok_or_else(|| error("comparison", incomparable(left, right)))?;
    Ok(Some(comparison.holds(order)))
}

/// The reason why two values cannot be compared.
pub(super) fn incomparable(left: &Value<'_>, right: &Value<'_>) -> String {
    let name = |value: &Value<'_>, other: &Value<'_>| match other.is_number() {
        true => value.name_as_no_number(),
        false => value.type_name(),
    };
    let (left, right) = (name(left, right), name(right, left));
    format!("cannot compare {left} with {right}")
}

impl Comparison {
    #[inline]
    pub fn holds(self, order: Ordering) -> bool {
        match self {
            Comparison::Equal | Comparison::NotDistinctFrom => order == Ordering::Equal,
            Comparison::NotEqual | Comparison::DistinctFrom => order != Ordering::Equal,
            Comparison::Less => order == Ordering::Less,
            Comparison::LessOrEqual => order != Ordering::Greater,
            Comparison::Greater => order == Ordering::Greater,
            Comparison::GreaterOrEqual => order != Ordering::Less,
        }
    }
}

/// Folds a character to lower case for ILIKE.
pub fn lower(letter: char) -> char {
    letter.to_lowercase().next().unwrap_or(letter)
}

impl LikePattern {
    /// Matches greedily, and backtracks only to the last `%`. There is no recursion, and the time
    /// is at most proportional to text length times pattern length.
    pub fn matches(&self, text: &str) -> bool {
        let steps = &self.0;
        let (mut at, mut rest) = (0, text.chars());
        let mut retry: Option<(usize, std::str::Chars<'_>)> = None;
        loop {
            let before = rest.clone();
            match (steps.get(at), rest.next()) {
                (Some(LikeStep::AnyText), _) if at + 1 == steps.len() => return true,
                (Some(LikeStep::AnyText), _) => {
                    rest = before.clone();
                    retry = Some((at + 1, before));
                    at += 1;
                }
                (None, None) => return true,
                (Some(LikeStep::AnyChar), Some(_)) => at += 1,
                (Some(LikeStep::Char(wanted)), Some(found)) if *wanted == found => at += 1,
                (Some(LikeStep::Caseless(wanted)), Some(found)) if *wanted == lower(found) => {
                    at += 1
                }
                _ => {
                    let Some((step, from)) = &mut retry else {
                        return false;
                    };
                    if from.next().is_none() {
                        return false;
                    }
                    // Search for the pattern's next character: much faster than retrying at each
                    // position.
                    let text = from.as_str();
                    let found = match steps.get(*step) {
                        Some(LikeStep::Char(wanted)) => text.find(*wanted),
                        // Also stop at non-ASCII letters, since their lower case can be ASCII.
                        Some(LikeStep::Caseless(wanted)) => text.bytes().position(|byte| {
                            !byte.is_ascii() || char::from(byte.to_ascii_lowercase()) == *wanted
                        }),
                        _ => Some(0),
                    };
                    match found.and_then(|found| text.get(found..)) {
                        Some(text) => *from = text.chars(),
                        None => return false,
                    }
                    at = *step;
                    rest = from.clone();
                }
            }
        }
    }
}
