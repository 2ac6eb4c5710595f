//! The conversions that the compiler adds (`compile/coerce.rs`): times to a common form, and typed
//! values to text in Flink's format. Also array casts.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::timestamp::clock::{is_wall_clock, local_text, offset_ms};
use streamgauge_common::timestamp::{Epoch, TimeReading, read_timestamp};
use streamgauge_common::value::{Value, sortable_text};
use streamgauge_formats::decode::children;

use super::arguments::{Arguments, Fallible, Outcome, string};
use super::calendar::{time_of, to_milliseconds};
use super::nested::{json_of, unescaped, value_of};
use super::{Call, Constant, Function, Parameter, Returns};
use crate::expression::compute::cast;
use crate::expression::{CastTarget, Node};

/// A canonical representation of times, in which equal times have equal bytes. When `Date`, `Local`
/// and `Utc` are mixed, the one declared last applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimeForm {
    /// A date such as `2026-03-02` if the time is midnight, and otherwise like `Utc`.
    Date,
    /// `2026-03-02 10:01:00`, as Flink's JSON format writes a timestamp without a zone.
    Local,
    /// A [`Value::Timestamp`], or its text form if the time has sub-millisecond digits.
    Utc,
    /// Like `Utc`, but a number that is not otherwise a time is read as epoch milliseconds.
    JoinKey,
    /// See [`Value::sortable_time`]. Numbers stay numbers.
    Sortable,
    /// See [`Value::sortable`].
    SortableOrNumber,
    /// See [`Value::sortable_for_max`].
    SortableForMax,
    /// Like `Utc` for an epoch time and for [`Value::open_end`]. Other strings are unchanged.
    Epoch,
    /// Like `Epoch`, but a number that is not an epoch time becomes a value that all time functions
    /// reject, since its unit is unknown. The exceptions are 0, which is the same in all units, and
    /// dates such as 20260302.
    OnlyEpoch,
}

impl TimeForm {
    /// Converts a time to this form. `None` if the value is not a time and needs no conversion.
    pub fn convert(self, value: &Value<'_>) -> Option<Value<'static>> {
        match self {
            TimeForm::Sortable => return value.sortable_time(),
            TimeForm::SortableOrNumber => return value.sortable(),
            TimeForm::SortableForMax => return value.sortable_for_max(),
            TimeForm::OnlyEpoch if value.is_number() && Epoch::of(value).is_none() => {
                let date = || read_timestamp(&value.to_text()).map(Value::Timestamp);
                let zero = (*value == Value::Int(0)).then_some(Value::Timestamp(0));
                return Some(zero.or_else(date).unwrap_or(Value::Bool(false)));
            }
            TimeForm::OnlyEpoch => return TimeForm::Epoch.convert(value),
            _ => {}
        }
        let digits;
        let (time, below) = match (Epoch::of(value), self) {
            // Truncate to milliseconds, since the other side of a join may be the time field, which
            // has no finer precision.
            (Some(epoch), TimeForm::JoinKey) => (epoch.milliseconds, ""),
            (Some(epoch), _) => {
                digits = epoch.below_millisecond();
                (epoch.milliseconds, &*digits)
            }
            (None, TimeForm::Epoch) if !value.is_number() => (value.open_end()?, ""),
            (None, _) => value.instant().or_else(|| {
                let any = || time_of(value).map(to_milliseconds);
                let Some(number) = value.to_number() else {
                    return Some((any()?, ""));
                };
                // First try the number as the digits of a date, such as 20260302100100.
                let date = TimeReading::default().read(&number, -1).ok();
                Some((date.or(any().filter(|_| self == TimeForm::JoinKey))?, ""))
            })?,
        };
        let text = || sortable_text(time, below);
        Some(match (self, below) {
            (TimeForm::Local, _) => string(local_text(&text(), 0)),
            (TimeForm::Date, "") if time % 86_400_000 == 0 => {
                string(text().split('T').next().unwrap_or_default())
            }
            (_, "") => Value::Timestamp(time),
            _ => string(text() + "Z"),
        })
    }
}

impl Call {
    /// Builds a call that converts the times in an array to `form`.
    pub(crate) fn times_in_form(array: Node, form: TimeForm) -> Node {
        static TIMES: Function = Function::new(
            "array(times)",
            &[Parameter::Array],
            Returns::Array,
            |call| {
                let Some(Constant::TimeForm(form)) = call.call.constants.first() else {
                    return Ok(Value::Null);
                };
                let elements = call.elements(0)?.into_iter();
                call.array(elements.map(|element| form.convert(&element).unwrap_or(element)))
            },
        );
        Call::node(&TIMES, vec![array], vec![Constant::TimeForm(form)])
    }

    /// Builds a call that identifies a series by the record's key. For the key of a job's result,
    /// it leaves out the window bounds and the row's time and id.
    pub(crate) fn series_of_key(key: Node) -> Node {
        const OF_RESULT: [&str; 4] = ["window_start", "window_end", "row_time", "row_id"];
        static SERIES: Function = Function::new(
            "series(key)",
            &[Parameter::Element],
            Returns::Scalar,
            |call| {
                let key = call.value(0);
                let json = json_of(key).filter(|it| OF_RESULT.iter().any(|name| it.contains(name)));
                let Some(members) = json.and_then(children) else {
                    return Ok(key.clone());
                };
                let own = members.into_iter().filter(|it| !OF_RESULT.contains(&it.0));
                Ok(string(Vec::from_iter(own.map(|it| it.1)).join(",")))
            },
        );
        Call::node(&SERIES, vec![key], Vec::new())
    }

    /// Builds a call that casts the elements of an array. See [`Constant::Elements`].
    pub fn cast_of_array(array: Node, target: CastTarget, levels: usize, is_lenient: bool) -> Node {
        static CAST: Function =
            Function::new("cast(array)", &[Parameter::Array], Returns::Array, |call| {
                let Some(&Constant::Elements(target, levels, is_lenient)) =
                    call.call.constants.first()
                else {
                    return Ok(Value::Null);
                };
                match call.cast_elements(call.value(0), target, levels) {
                    Err(_) if is_lenient => Ok(Value::Null),
                    result => result,
                }
            });
        let element = Node::Cast(Box::new(Node::Literal(Value::Null)), target, false);
        let declared = (0..levels).fold(element.declared_type(), |inner, _| {
            DeclaredType::Array(inner.into())
        });
        let constants = vec![Constant::Elements(target, levels, is_lenient)];
        Call::typed(&CAST, vec![array], constants, declared)
    }

    /// Builds a call that formats a value of type `declared` like Flink's `CAST(x AS STRING)`.
    pub(crate) fn text_of(value: Node, declared: DeclaredType) -> Node {
        static TEXT: Function =
            Function::new("cast(x)", &[Parameter::Element], Returns::Text, |call| {
                let mut text = String::new();
                if let Some(Constant::Type(declared)) = call.call.constants.first() {
                    call.append_as(&mut text, call.value(0), declared)?;
                }
                Ok(string(text))
            });
        Call::node(&TEXT, vec![value], vec![Constant::Type(declared)])
    }
}

impl Arguments<'_, '_> {
    fn cast_elements(
        &self,
        value: &Value<'_>,
        target: CastTarget,
        levels: usize,
    ) -> Outcome<'static> {
        if levels == 0 || value.is_null() {
            return cast(value.reborrow(), target).map(Value::into_owned);
        }
        let json = json_of(value).filter(|json| json.starts_with('['));
        let elements = json.and_then(children);
        let elements = elements
            .ok_or_else(|| self.error(format!("needs an array, got {}", value.type_name())))?;
        self.check_elements(elements.len())?;
        let (mut converted, mut bytes) = (Vec::new(), 0);
        for (_, json) in elements {
            let element = self.cast_elements(&value_of(json), target, levels - 1)?;
            bytes += element.payload_bytes();
            self.check_growth(bytes)?;
            converted.push(element);
        }
        self.array(converted)
    }

    pub(super) fn append_as(
        &self,
        out: &mut String,
        value: &Value<'_>,
        declared: &DeclaredType,
    ) -> Fallible<()> {
        let digits = declared.digits();
        let is_timestamp = digits.is_some() || matches!(value, Value::Timestamp(_));
        if is_timestamp && let Some(mut time) = TimeForm::Utc.convert(value) {
            let is_local = matches!(value, Value::String(text) if is_wall_clock(text));
            if let Some((zone, (utc, below))) = self.call.zone().zip(time.instant())
                && !is_local
            {
                time = string(sortable_text(utc + offset_ms(zone, utc), below));
            }
            let text = time.to_text();
            let digits = digits.unwrap_or(3) as usize;
            return self.append(out, &local_text(text.trim_end_matches('Z'), digits));
        }
        let text = match (value, value.to_f64()) {
            (Value::List(json) | Value::Object(json), _) => {
                return self.append_nested(out, json, declared);
            }
            (Value::Null | Value::Bool(_), _) => value.to_json().to_uppercase().into(),
            (_, Some(number)) if *declared == DeclaredType::Double || !number.is_finite() => {
                double_text(number).into()
            }
            (Value::Int(_) | Value::Decimal(_), _) if declared.scale() > Some(0) => {
                let (text, scale) = (value.to_text(), declared.scale().unwrap_or(0) as usize);
                let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
                format!("{whole}.{fraction:0<scale$}").into()
            }
            _ => value.to_text(),
        };
        self.append(out, &text)
    }

    /// Appends an array as `[1, 2]`, a map as `{a=1, b=2}`, or a row as `(1, 2)`.
    fn append_nested(&self, out: &mut String, json: &str, declared: &DeclaredType) -> Fallible<()> {
        let members = children(json).unwrap_or_default();
        let of_members = members.iter().map(|it| (it.0, it.1, declared.element()));
        let (open, close, members): (_, _, Vec<_>) = match declared {
            _ if json.starts_with('[') => ("[", "]", of_members.collect()),
            DeclaredType::Row(fields) => {
                let of_fields = fields.iter().map(|(name, declared)| {
                    let member = members.iter().rfind(|it| unescaped(it.0) == *name);
                    ("", member.map_or("null", |it| it.1), declared)
                });
                ("(", ")", of_fields.collect())
            }
            _ => ("{", "}", of_members.collect()),
        };
        out.push_str(open);
        for (at, (name, json, declared)) in members.into_iter().enumerate() {
            out.push_str(if at > 0 { ", " } else { "" });
            if open == "{" {
                out.extend([&*unescaped(name), "="]);
            }
            self.append_as(out, &value_of(json), declared)?;
        }
        self.append(out, close)
    }
}

/// Formats a double like Java's `Double.toString`.
fn double_text(number: f64) -> String {
    if !number.is_finite() {
        return Value::Double(number).to_json().replace('"', "");
    }
    let text = match number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        true => number.to_string(),
        false => format!("{number:E}"),
    };
    let (digits, exponent) = text.split_at(text.find('E').unwrap_or(text.len()));
    let fraction = if digits.contains('.') { "" } else { ".0" };
    format!("{digits}{fraction}{exponent}")
}
