//! The values that an operator computes from a row.

use std::borrow::Cow;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::bounds::check_row;
use streamgauge_common::timestamp::TimeReading;
use streamgauge_common::value::{Value, write_json_string};
use streamgauge_formats::decode::{Field, PathStep, children, text_at};
use streamgauge_logical_plan::expression::function::canonical::canonical_value;
use streamgauge_logical_plan::expression::{Expression, unescaped, value_of};

use super::Loaded;
use crate::events::{failed_in, write_object};

#[derive(Clone, Debug)]
pub enum Output {
    Column(usize),
    /// A column that the operator below has added. See [`Output::place_added`].
    Added(usize),
    /// An expression, with the name to use in its error messages.
    Expression(String, Expression),
    Constant(Value<'static>),
    /// A member or an element of an object or an array.
    Part(Box<Output>, Vec<PathStep>),
    /// An object with the members of the objects in `rest`, then `members`, which override them.
    Object {
        rest: Vec<Output>,
        members: Vec<(String, Output)>,
    },
    /// A placeholder in `members` that omits the member of the same name in `rest`.
    Omitted,
    /// An object of expressions, in which fields keep their original JSON text.
    Record(Vec<(String, Expression)>),
    /// The first of these columns that holds a string or bytes, and so can be a record key.
    FirstKey(Vec<usize>),
    /// The latest of the times in these columns.
    Latest(Vec<usize>),
    /// A value converted to a timestamp by the rules for time fields.
    Instant(Box<Output>),
    /// The event time, in milliseconds.
    Time,
    Partition,
    Offset,
}

impl Output {
    pub fn of(name: &str, expression: Expression) -> Output {
        match expression.field_slot() {
            Some(slot) => Output::Column(slot),
            None => Output::Expression(name.to_owned(), expression),
        }
    }

    pub fn object<N: ToString>(members: impl IntoIterator<Item = (N, Output)>) -> Output {
        let members = members.into_iter();
        Output::Object {
            rest: Vec::new(),
            members: members
                .map(|(name, value)| (name.to_string(), value))
                .collect(),
        }
    }

    pub fn part(self, path: &[PathStep]) -> Output {
        match path {
            [] => self,
            path => Output::Part(Box::new(self), path.to_vec()),
        }
    }

    /// Resolves `Added` columns to slots. They start at `first`, after all other slots.
    pub fn place_added(&mut self, first: usize) {
        match self {
            Output::Added(at) => *self = Output::Column(first + *at),
            Output::Part(whole, _) => whole.place_added(first),
            Output::Object { rest, members } => {
                let all = rest
                    .iter_mut()
                    .chain(members.iter_mut().map(|(_, value)| value));
                all.for_each(|output| output.place_added(first));
            }
            _ => {}
        }
    }

    /// Appends the value to `out` as a column of a row. `text` is a scratch buffer for objects.
    pub fn write(
        &self,
        row: &Loaded<'_>,
        position: Position,
        text: &mut String,
        out: &mut Vec<u8>,
    ) -> Result<(), String> {
        match self {
            Output::Column(slot) => out.extend_from_slice(row.encoded(*slot)),
            Output::Object { .. } | Output::Record(_) => {
                text.clear();
                self.write_json(row, position, text)?;
                Value::Object(Cow::Borrowed(text)).encode(out);
            }
            _ => self.value(row, position)?.encode_typed(out),
        }
        Ok(())
    }

    /// Borrows the value of a plain column; `None` if the output has to be evaluated.
    #[inline]
    fn in_place<'r>(&self, row: &'r Loaded<'_>) -> Option<&'r Value<'r>> {
        let Output::Column(slot) = self else {
            return None;
        };
        match row.row.field(*slot) {
            Field::Value(value) => Some(value),
            _ => None,
        }
    }

    /// Evaluates the output for a row. The error is the reason why the row is unreadable.
    pub fn value<'r>(
        &'r self,
        row: &'r Loaded<'_>,
        position: Position,
    ) -> Result<Value<'r>, String> {
        Ok(match self {
            Output::Column(slot) => match row.row.field(*slot) {
                Field::NoContainer(kind) if row.has_current_planner => {
                    let reason = format!("select: the path leads through {kind}");
                    row.row
                        .tolerate(&reason)
                        .then_some(Value::Null)
                        .ok_or(reason)?
                }
                _ => row.value(*slot),
            },
            Output::Added(_) => unreachable!("added columns have slots by now"),
            Output::Expression(name, expression) => {
                expression.evaluate(&row.row).map_err(failed_in(name))?
            }
            Output::Constant(value) => value.reborrow(),
            Output::Omitted => Value::Null,
            Output::Part(whole, path) => match whole.value(row, position)? {
                Value::Object(Cow::Borrowed(json)) | Value::List(Cow::Borrowed(json)) => {
                    text_at(json, path).map_or(Value::Null, value_of)
                }
                Value::Object(json) | Value::List(json) => {
                    text_at(&json, path).map_or(Value::Null, |part| value_of(part).into_owned())
                }
                _ => Value::Null,
            },
            Output::Object { .. } | Output::Record(_) => {
                let mut json = String::new();
                self.write_json(row, position, &mut json)?;
                Value::Object(json.into())
            }
            Output::FirstKey(slots) => {
                let mut keys = slots.iter().map(|slot| row.value(*slot));
                let key = keys.find(|key| matches!(key, Value::String(_) | Value::Bytes(_)));
                key.unwrap_or(Value::Null)
            }
            Output::Latest(slots) => row.latest_time(slots).map_or(Value::Null, Value::Timestamp),
            Output::Instant(value) => {
                let value = value.value(row, position)?;
                Value::Timestamp(TimeReading::default().read(&value, position.event_time)?)
            }
            Output::Time => Value::Int(position.event_time),
            Output::Partition => Value::Int(position.partition.into()),
            Output::Offset => Value::Int(position.offset),
        })
    }

    fn write_json(
        &self,
        row: &Loaded<'_>,
        position: Position,
        out: &mut String,
    ) -> Result<(), String> {
        if let Output::Record(members) = self {
            return write_object(members, &row.row, |slot| row.text(slot), out);
        }
        let Output::Object { rest, members } = self else {
            match self.in_place(row) {
                Some(value) => value.write_json(out),
                None => self.value(row, position)?.write_json(out),
            }
            return Ok(());
        };
        out.push('{');
        let start = out.len();
        let separate = |out: &mut String| out.push_str(if out.len() > start { "," } else { "" });
        let objects = rest.iter().map(|object| object.value(row, position));
        let objects = objects.collect::<Result<Vec<_>, _>>()?;
        let mut taken = Vec::new();
        for object in &objects {
            let Value::Object(json) = object else {
                continue;
            };
            for (written, value) in children(json).unwrap_or_default() {
                if members.iter().any(|(name, _)| *name == unescaped(written)) {
                    continue;
                }
                // As in Flink, number a name that an earlier topic of the join also has.
                let earlier = taken.iter().filter(|name| **name == written).count();
                let number = earlier.checked_sub(1).map(|number| number.to_string());
                taken.extend((objects.len() > 1).then_some(written));
                separate(out);
                out.extend(["\"", written, number.as_deref().unwrap_or(""), "\":", value]);
            }
        }
        for (name, value) in members {
            if matches!(value, Output::Omitted) {
                continue;
            }
            separate(out);
            write_json_string(name, out);
            out.push(':');
            value.write_json(row, position, out)?;
            check_row(out.len())?;
        }
        out.push('}');
        Ok(())
    }

    /// Replaces `key` by the canonical bytes of these values.
    pub fn encode_key(
        all: &[Output],
        row: &Loaded<'_>,
        position: Position,
        key: &mut Vec<u8>,
    ) -> Result<(), String> {
        key.clear();
        for output in all {
            match output.in_place(row) {
                Some(value) => value.encode(key),
                None => {
                    let value = output.value(row, position)?;
                    let canonical = row.has_current_planner.then(|| canonical_value(&value));
                    canonical.flatten().as_ref().unwrap_or(&value).encode(key);
                }
            }
            check_row(key.len())?;
        }
        Ok(())
    }
}
