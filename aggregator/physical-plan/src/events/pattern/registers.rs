//! The state of a partial match: only those values of its events that expressions read.

use std::collections::VecDeque;

use streamgauge_aggregates::accumulator::{Accumulator, AggregateFunction, Position};
use streamgauge_common::bounds::check_row;
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_signed, put_unsigned};
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::{Field, Row};
use streamgauge_logical_plan::expression::{Expression, Register, RegisterKind};

/// An event to add to the registers.
#[derive(Clone, Copy)]
pub struct Event<'e> {
    pub row: &'e Row<'e>,
    pub position: Position,
}

/// The contents of a pattern's registers in one partial match.
#[derive(Clone, Debug)]
pub struct Registers {
    /// The time of the first event.
    pub start_ms: i64,
    pub last: Position,
    contents: Box<[Content]>,
}

#[derive(Clone, Debug)]
enum Content {
    /// The first or last values, as many as the register's offset requires.
    Values(VecDeque<Value<'static>>),
    Aggregate(Box<Accumulator>),
}

impl Registers {
    /// Creates empty registers for a match whose first event is at `first`.
    pub fn new(registers: &[Register], first: Position) -> Registers {
        let contents = registers.iter().map(|register| match register.kind {
            RegisterKind::Aggregate(function) => {
                Content::Aggregate(Box::new(Accumulator::new(function)))
            }
            _ => Content::Values(VecDeque::new()),
        });
        Registers {
            start_ms: first.event_time,
            last: first,
            contents: contents.collect(),
        }
    }

    /// Checks that the register arguments of `step` can be evaluated and fit the row size limit.
    pub fn check(registers: &[Register], step: usize, event: Event<'_>) -> Result<(), String> {
        let mut bytes = 0;
        for register in registers.iter().filter(|register| takes(register, step)) {
            bytes += payload_bytes(&arguments(register, event)?);
            check_row(bytes)?;
        }
        Ok(())
    }

    /// Adds an event that has passed [`Registers::check`]. Returns by how many bytes the registers
    /// may have grown, roughly.
    #[inline]
    pub fn add(&mut self, registers: &[Register], step: usize, event: Event<'_>) -> usize {
        self.last = event.position;
        let mut bytes = 0;
        for (register, content) in registers.iter().zip(&mut self.contents) {
            if takes(register, step)
                && let Ok(arguments) = arguments(register, event)
            {
                bytes += size_of::<Value>() + payload_bytes(&arguments);
                content.add(register.kind, arguments, event.position);
            }
        }
        bytes
    }

    /// A row with the values of the `used` registers.
    pub fn row(&self, registers: &[Register], used: &[usize]) -> Row<'_> {
        let mut row = Row::new();
        row.fields
            .resize_with(registers.len(), || Field::Value(Value::Null));
        for at in used {
            row.fields[*at] = Field::Value(match registers[*at].kind {
                RegisterKind::Start => time_text(self.start_ms),
                RegisterKind::End => time_text(self.last.event_time),
                kind => self.contents[*at].value(kind),
            });
        }
        row
    }

    /// Like [`Registers::row`], but as if `step` had matched the event (SQL's running semantics).
    pub fn row_with<'r>(
        &'r self,
        registers: &'r [Register],
        used: &[usize],
        step: usize,
        event: Event<'r>,
    ) -> Result<Row<'r>, String> {
        let mut row = self.row(registers, used);
        row.bad_values_are_null = event.row.bad_values_are_null;
        for at in used {
            let register = &registers[*at];
            row.fields[*at] = match register.kind {
                RegisterKind::Current => current(register, event)?,
                RegisterKind::End => Field::Value(time_text(event.position.event_time)),
                kind if takes(register, step) => {
                    let mut content = self.contents[*at].clone();
                    content.add(kind, arguments(register, event)?, event.position);
                    Field::Value(content.value(kind).into_owned())
                }
                _ => continue,
            };
        }
        Ok(row)
    }

    #[inline]
    pub fn accumulator(&self, at: usize) -> Option<&Accumulator> {
        match self.contents.get(at)? {
            Content::Aggregate(accumulator) => Some(accumulator),
            Content::Values(_) => None,
        }
    }

    /// See [`Accumulator::has_overflowed`].
    #[inline]
    pub fn has_overflowed(&self) -> bool {
        let mut accumulators = (0..self.contents.len()).filter_map(|at| self.accumulator(at));
        accumulators.any(Accumulator::has_overflowed)
    }

    /// Approximate memory use in bytes.
    pub fn bytes(&self) -> usize {
        let of_value = |value: &Value<'_>| size_of::<Value>() + value.payload_bytes();
        let each = self.contents.iter().map(|content| match content {
            Content::Values(values) => values.iter().map(of_value).sum(),
            Content::Aggregate(accumulator) => size_of::<Accumulator>() + accumulator.heap_bytes(),
        });
        size_of_val(&*self.contents) + each.sum::<usize>()
    }

    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.start_ms);
        self.last.encode(out);
        let mut encoded = Vec::new();
        for content in &self.contents {
            match content {
                Content::Aggregate(accumulator) => accumulator.encode(out),
                Content::Values(values) => {
                    put_unsigned(out, values.len() as u64);
                    for value in values {
                        encoded.clear();
                        value.encode_typed(&mut encoded);
                        put_bytes(out, &encoded);
                    }
                }
            }
        }
    }

    pub fn decode(
        registers: &[Register],
        reader: &mut Reader<'_>,
    ) -> Result<Registers, CodecError> {
        let start_ms = reader.signed()?;
        let mut decoded = Registers {
            start_ms,
            ..Registers::new(registers, Position::decode(reader)?)
        };
        for content in &mut decoded.contents {
            match content {
                Content::Aggregate(accumulator) => {
                    **accumulator = Accumulator::decode(accumulator.function(), reader)?
                }
                Content::Values(values) => {
                    for _ in 0..reader.count()? {
                        let value = Value::decode(&mut reader.bytes()?);
                        values.push_back(
                            value
                                .map_err(|_| reader.invalid("not a value"))?
                                .into_owned(),
                        );
                    }
                }
            }
        }
        Ok(decoded)
    }
}

impl Content {
    fn add(&mut self, kind: RegisterKind, [value, by]: [Value<'_>; 2], position: Position) {
        match (self, kind) {
            (Content::Aggregate(accumulator), _) => accumulator.add_at(&value, &by, position),
            (Content::Values(values), RegisterKind::First(offset)) if values.len() <= offset => {
                values.reserve_exact(1);
                values.push_back(value.into_owned());
            }
            (Content::Values(values), RegisterKind::Last(offset)) => {
                values.truncate(offset);
                values.reserve_exact(1);
                values.push_front(value.into_owned());
            }
            (Content::Values(_), _) => {}
        }
    }

    fn value(&self, kind: RegisterKind) -> Value<'_> {
        match (self, kind) {
            (Content::Aggregate(accumulator), _) => accumulator.result(),
            (Content::Values(values), RegisterKind::First(offset) | RegisterKind::Last(offset)) => {
                values.get(offset).map_or(Value::Null, Value::reborrow)
            }
            (Content::Values(_), _) => Value::Null,
        }
    }
}

/// True if the register stores values from the events that `step` matches.
fn takes(register: &Register, step: usize) -> bool {
    let keeps = !matches!(
        register.kind,
        RegisterKind::Current | RegisterKind::Start | RegisterKind::End
    );
    keeps && register.step.is_none_or(|own| own == step)
}

/// Evaluates a `Current` register. A field is copied as is, so conditions can test for objects.
fn current<'r>(register: &'r Register, event: Event<'r>) -> Result<Field<'r>, String> {
    match register.argument.as_ref().and_then(Expression::field_slot) {
        Some(slot) => Ok(event.row.field(slot).clone()),
        None => arguments(register, event).map(|[value, _]| Field::Value(value)),
    }
}

fn arguments<'r>(register: &'r Register, event: Event<'r>) -> Result<[Value<'r>; 2], String> {
    let present = |is_present| {
        if is_present {
            Value::Int(1)
        } else {
            Value::Null
        }
    };
    let Some(argument) = &register.argument else {
        return Ok([present(true), Value::Null]);
    };
    let value = match register.kind {
        RegisterKind::Aggregate(AggregateFunction::Count) => {
            argument.is_present(event.row).map(present)
        }
        _ => argument.evaluate(event.row),
    };
    let value = value.map_err(|error| error.to_string())?;
    if matches!(register.kind, RegisterKind::Aggregate(function) if function.needs_numbers())
        && !value.is_null()
        && value.to_number().is_none()
        && !event.row.tolerate_bad_value()
    {
        return Err(format!(
            "{}: needs a number, got {}",
            argument.text(),
            value.name_as_no_number()
        ));
    }
    let by = register
        .by
        .as_ref()
        .map_or(Ok(Value::Null), |by| by.evaluate(event.row));
    Ok([value, by.map_err(|error| error.to_string())?])
}

fn payload_bytes(arguments: &[Value<'_>; 2]) -> usize {
    arguments.iter().map(Value::payload_bytes).sum()
}

fn time_text(time_ms: i64) -> Value<'static> {
    Value::String(timestamp_text(time_ms).into())
}
