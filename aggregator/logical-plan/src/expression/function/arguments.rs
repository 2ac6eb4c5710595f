//! Typed access to the arguments of a function call, and the size limit on its result.

use std::borrow::Cow;
use std::cmp::Ordering;

use jiff::civil::DateTime;
use streamgauge_common::bounds::GROWN_BYTES_MAX;
use streamgauge_common::fault::Fault;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Counter;

use super::calendar::time_of;
use super::{Call, Constant};
use crate::expression::evaluate::incomparable;
use crate::expression::function::order::array_key;
use crate::expression::{EvaluationError, Node};

pub type Fallible<T> = Result<T, EvaluationError>;
pub type Outcome<'r> = Fallible<Value<'r>>;

/// The evaluated arguments of a call. Positions start at 0 and do not count constant arguments.
pub struct Arguments<'c, 'r> {
    pub call: &'c Call,
    pub values: &'c [Value<'r>],
    /// See [`streamgauge_formats::decode::Row::estimates`].
    pub estimates: &'c Counter,
}

impl<'c, 'r> Arguments<'c, 'r> {
    /// The argument at position `at`, or NULL if the call omits it.
    pub fn value(&self, at: usize) -> &'c Value<'r> {
        self.values.get(at).unwrap_or(&Value::Null)
    }

    pub(super) fn values_from(&self, at: usize) -> &'c [Value<'r>] {
        self.values.get(at..).unwrap_or_default()
    }

    /// Reads an argument that the call may omit.
    pub(super) fn optional<T>(
        &self,
        at: usize,
        read: fn(&Self, usize) -> Fallible<T>,
    ) -> Fallible<Option<T>> {
        (at < self.values.len()).then(|| read(self, at)).transpose()
    }

    #[inline]
    pub fn text(&self, at: usize) -> Fallible<&'c str> {
        match self.value(at) {
            Value::String(text) => Ok(text),
            _ => Err(self.wrong_type(at, "a string")),
        }
    }

    /// Returns the substring that `cut` selects from a string argument, or NULL. The result borrows
    /// from the record if the argument does.
    pub fn part_of(&self, at: usize, cut: impl Fn(&str) -> Option<&str>) -> Outcome<'r> {
        let part = match self.value(at) {
            Value::String(Cow::Borrowed(text)) => cut(text).map(Cow::Borrowed),
            _ => cut(self.text(at)?).map(|part| Cow::Owned(part.to_owned())),
        };
        Ok(part.map_or(Value::Null, Value::String))
    }

    /// Reads an argument as bytes. A string gives its UTF-8 encoding.
    pub fn bytes(&self, at: usize) -> Fallible<&'c [u8]> {
        match self.value(at) {
            Value::Bytes(bytes) => Ok(bytes),
            Value::String(text) => Ok(text.as_bytes()),
            _ => Err(self.wrong_type(at, "a string or bytes")),
        }
    }

    pub(super) fn boolean(&self, at: usize) -> Fallible<bool> {
        match self.value(at) {
            Value::Bool(truth) => Ok(*truth),
            _ => Err(self.wrong_type(at, "a boolean")),
        }
    }

    pub fn number(&self, at: usize) -> Fallible<Value<'static>> {
        let value = self.value(at);
        value.to_number().ok_or_else(|| {
            let found = value.name_as_no_number();
            self.error(format!("needs a number, got {found}"))
        })
    }

    pub(super) fn double(&self, at: usize) -> Fallible<f64> {
        Ok(self.number(at)?.to_f64().unwrap_or(f64::NAN))
    }

    pub fn whole(&self, at: usize) -> Fallible<i64> {
        if let Value::Int(whole) = self.value(at) {
            return Ok(*whole);
        }
        let number = self.value(at).to_number();
        let whole = number.and_then(|number| number.as_decimal()?.to_i64());
        whole.ok_or_else(|| self.wrong_type(at, "a whole number"))
    }

    /// Reads an integer argument as a length. Negative values become 0.
    #[inline]
    pub fn count(&self, at: usize) -> Fallible<usize> {
        self.whole(at).map(to_count)
    }

    /// Reads an argument as a date and time: in UTC, or as written for a string without an offset.
    pub(super) fn written_time(&self, at: usize) -> Fallible<DateTime> {
        let reason = "needs a time: ISO-8601 text, or an epoch number";
        time_of(self.value(at)).ok_or_else(|| self.error(reason))
    }

    /// Applies `pick` to the constant argument with index `at`. Fails if `pick` returns `None`.
    pub fn constant<T>(&self, at: usize, pick: fn(&'c Constant) -> Option<T>) -> Fallible<T> {
        let constant = self.call.constants.get(at).and_then(pick);
        constant.ok_or_else(|| self.error("needs a constant argument"))
    }

    pub fn compare(&self, left: &Value<'_>, right: &Value<'_>) -> Fallible<Ordering> {
        if let Some((left, right)) = array_key(left).zip(array_key(right)) {
            return Ok(left.total_cmp(&right));
        }
        let as_times = || left.compare_with_epoch(right);
        let order = left.compare_as_written(right).or_else(as_times);
        order.ok_or_else(|| self.error(incomparable(left, right)))
    }

    /// Like [`Arguments::compare`], but orders numeric strings as numbers, unless an argument is
    /// declared as STRING.
    #[inline]
    pub fn order(&self, left: &Value<'_>, right: &Value<'_>) -> Fallible<Ordering> {
        match left
            .compare_numeric_texts(right)
            .filter(|_| !self.has_declared_text())
        {
            Some(order) => Ok(order),
            None => self.compare(left, right),
        }
    }

    fn has_declared_text(&self) -> bool {
        self.call.arguments.iter().any(Node::is_declared_text)
    }

    /// The key by which an array element is sorted.
    pub fn sort_key<'v>(&self, element: &Value<'v>) -> Value<'v> {
        let number = element
            .spelled_number()
            .filter(|_| !self.has_declared_text());
        let key = number
            .or_else(|| element.sortable_time())
            .or_else(|| array_key(element));
        key.unwrap_or_else(|| element.clone())
    }

    /// Fails if a result of this length exceeds both [`GROWN_BYTES_MAX`] and every argument.
    pub(super) fn check_growth(&self, bytes: usize) -> Fallible<()> {
        let is_as_long = |value: &Value<'_>| value.payload_bytes() >= bytes;
        match bytes <= GROWN_BYTES_MAX || self.values.iter().any(is_as_long) {
            true => Ok(()),
            false => Err(self.error("the result is longer than 1 MiB")),
        }
    }

    /// Appends to a result, within the bound of [`Arguments::check_growth`].
    pub fn append(&self, result: &mut String, part: &str) -> Fallible<()> {
        self.check_growth(result.len().saturating_add(part.len()))?;
        result.push_str(part);
        Ok(())
    }

    /// Concatenates the parts, within the bound of [`Arguments::check_growth`].
    pub fn join(
        &self,
        parts: impl IntoIterator<Item = impl AsRef<str>>,
        separator: &str,
    ) -> Outcome<'r> {
        let mut result = String::new();
        for (at, part) in parts.into_iter().enumerate() {
            self.append(&mut result, if at > 0 { separator } else { "" })?;
            self.append(&mut result, part.as_ref())?;
        }
        Ok(string(result))
    }

    pub(super) fn out_of_range(&self) -> EvaluationError {
        self.error(Fault::YearRange.text())
    }

    pub(super) fn wrong_type(&self, at: usize, wanted: &str) -> EvaluationError {
        let found = self.value(at).type_name();
        self.error(format!("needs {wanted}, got {found}"))
    }

    /// Builds an error for this call. `reason` must not contain record data, since errors are
    /// counted by reason.
    pub fn error(&self, reason: impl Into<String>) -> EvaluationError {
        EvaluationError {
            subject: self.call.function.name().to_uppercase(),
            reason: reason.into(),
        }
    }
}

pub fn string(text: impl Into<String>) -> Value<'static> {
    Value::String(Cow::Owned(text.into()))
}

/// Converts a length or a position to an integer value.
pub(super) fn integer(count: usize) -> Value<'static> {
    Value::Int(i64::try_from(count).unwrap_or(i64::MAX))
}

/// Converts a number to a length. Negative numbers become 0.
pub(super) fn to_count(number: i64) -> usize {
    usize::try_from(number.max(0)).unwrap_or(usize::MAX)
}

/// Appends a value as text: see [`Value::to_text`].
pub(crate) fn append_text(value: &Value<'_>, out: &mut String) {
    match value {
        Value::String(_) | Value::Timestamp(_) => out.push_str(&value.to_text()),
        other => other.write_json(out),
    }
}
