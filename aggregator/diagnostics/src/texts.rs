//! Finds strings that are ordered alphabetically although they may represent numbers or times, such
//! as `"9 ms"` and `"03/02/2026"`. Only the user can specify how to parse them.
//!
//! [`Order::warning`] checks every kind of ordering. Keys are compared as strings, even if they
//! represent the same time.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::diagnostic::shortened;
use streamgauge_common::timestamp::{Epoch, needs_format};
use streamgauge_common::value::{
    Value, has_unit, is_number_with_comma, is_placeholder, read_number,
};
use streamgauge_formats::decode::children;
use streamgauge_logical_plan::expression::{
    CastTarget, Comparison, GREATEST, LEAST, Node, Returns, TimeForm, value_of,
};
use streamgauge_physical_plan::observed::{Observed, Place, SAMPLES_MAX};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::Kind;

use crate::sites::{Sampler, sample_values, sites};
use crate::{Warning, WarningKind};

/// The maximum number of times per field that are compared with each other.
const TIMES_MAX: usize = 32;
/// A column counts as numeric if it has at most this many distinct placeholders, such as `-`.
const PLACEHOLDERS_MAX: usize = 2;

/// A comparison or sort, with the sample values of its operands.
struct Order<'o> {
    /// The name of the column or clause, for the warning's text.
    place: &'o str,
    /// The names of the operands that are not literals.
    fields: Vec<&'o str>,
    /// The values of each operand.
    values: Vec<Vec<Value<'static>>>,
    /// True if `values` has an example of every form that occurs, rather than just a sample.
    is_complete: bool,
}

/// The warning for a node that orders its operands, or the elements of an array.
pub(crate) fn in_node(place: &str, node: &Node, sample: Sampler<'_>) -> Option<Warning> {
    use Comparison::{Greater, GreaterOrEqual, Less, LessOrEqual};
    let operands: Vec<&Node> = match node {
        Node::Compare(Less | LessOrEqual | Greater | GreaterOrEqual, left, right) => {
            vec![left, right]
        }
        Node::Between {
            value, low, high, ..
        } => vec![value, low, high],
        Node::Call(call) if [&GREATEST, &LEAST].contains(&call.function) => {
            call.arguments.iter().collect()
        }
        Node::Call(call)
            if matches!(
                call.function.name(),
                "array_min" | "array_max" | "array_sort"
            ) =>
        {
            let elements = |array: &Node| Vec::from_iter(sample(array).iter().flat_map(elements));
            return ordered(place, &[call.arguments.first()?], &elements);
        }
        _ => return None,
    };
    ordered(place, &operands, sample)
}

/// The warning for operands that are compared with each other, or for a single sorted operand.
pub fn ordered(place: &str, operands: &[&Node], sample: Sampler<'_>) -> Option<Warning> {
    let fields = operands.iter().filter(|it| !matches!(it, Node::Literal(_)));
    let fields = Vec::from_iter(fields.map(|field| name_of(field).unwrap_or("…")));
    if fields.is_empty() || operands.iter().any(|it| has_chosen_order(it)) {
        return None;
    }
    let values = operands.iter().map(|operand| match operand {
        Node::Literal(value) => vec![value.clone()],
        other => sample(other),
    });
    let order = Order {
        place,
        fields,
        values: values.collect(),
        is_complete: false,
    };
    let literal = operands.iter().find_map(|it| match it {
        Node::Literal(Value::String(text)) if needs_format(text) => Some(text),
        _ => None,
    });
    if let Some(literal) = literal.filter(|_| order.all().any(|it| it.instant().is_some())) {
        let summary = format!("`{place}` compared times as texts");
        let advice = format!(
            "write '{}' with its year first, as in '2026-01-31'",
            shortened(literal)
        );
        return Some(Warning::new(WarningKind::NumbersAsTexts, summary, &advice));
    }
    order.warning()
}

/// The warning for a job version with old state, which orders numeric strings alphabetically.
pub(crate) fn in_old_order(
    plan: &Plan,
    place: &str,
    node: &Node,
    sample: Sampler<'_>,
) -> Option<Warning> {
    let is_old = plan.has_level_34_state && !has_chosen_order(node);
    (is_old && sample(node).iter().any(Value::is_text_of_number)).then(|| {
        let advice = format!(
            "the job has the state of an earlier release, which puts \"9\" above \"30\". This orders \
             them as numbers: streamgauge job reset {} --from earliest",
            plan.topic
        );
        let summary = format!("`{place}` compared numbers as texts");
        Warning::new(WarningKind::NumbersAsTexts, summary, &advice)
    })
}

/// True if the operand's order is intentional: it has a type, or is clearly meant as a string.
fn has_chosen_order(operand: &Node) -> bool {
    let declared = operand.declared_type();
    match operand {
        Node::Literal(text @ Value::String(spelled)) => {
            let is_number = text.is_text_of_number() || has_unit(spelled);
            !is_number && text.instant().is_none() && !needs_format(spelled)
        }
        Node::Cast(written, CastTarget::Time(TimeForm::Epoch | TimeForm::OnlyEpoch), _) => {
            has_chosen_order(written)
        }
        Node::Literal(_) | Node::Cast(..) | Node::EventTime(..) => true,
        Node::Call(call) if call.function.returns == Returns::TimeText => true,
        _ => [&declared, declared.element()].contains(&&DeclaredType::String),
    }
}

fn elements(array: &Value<'_>) -> Vec<Value<'static>> {
    let json = array.to_text();
    let all = children(&json).into_iter().flatten().take(SAMPLES_MAX);
    let all = all.map(|(_, element)| value_of(element).into_owned());
    all.filter(|element| !element.is_null()).collect()
}

/// One example of each form that the values of a sort key have.
#[derive(Clone, Debug, Default)]
pub struct SortedValues {
    examples: Vec<(Form, Value<'static>)>,
    /// The first few distinct strings that parse as neither a number nor a time.
    words: Vec<Value<'static>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Number,
    Time,
    EpochText,
}

impl Form {
    #[inline]
    fn of(value: &Value<'_>, is_time: bool) -> Option<Form> {
        match value {
            _ if is_time => Some(Form::Time),
            Value::String(_) if Epoch::of(value).is_some() => Some(Form::EpochText),
            other => other.to_number().map(|_| Form::Number),
        }
    }
}

fn word(text: &str) -> Value<'static> {
    Value::String(shortened(text).into())
}

impl SortedValues {
    /// Keeps `value` and returns true if it is a new example. `is_time` is true if it is a time.
    pub fn add(&mut self, value: &Value<'_>, is_time: bool) -> bool {
        let is_new = self.lacks(value, is_time);
        match (is_new.then(|| Form::of(value, is_time)), value) {
            (Some(Some(form)), _) => self.examples.push((form, value.clone().into_owned())),
            (Some(None), Value::String(text)) => self.words.push(word(text)),
            _ => {}
        }
        is_new
    }

    /// True if [`SortedValues::add`] would keep the value.
    #[inline]
    pub fn lacks(&self, value: &Value<'_>, is_time: bool) -> bool {
        if self.words.len() > PLACEHOLDERS_MAX || self.examples.len() >= SAMPLES_MAX {
            return false;
        }
        match (Form::of(value, is_time), value) {
            (Some(form), _) => self.examples.iter().all(|(known, _)| *known != form),
            (None, Value::String(text)) => {
                self.words.iter().all(|known| known != value) && !self.words.contains(&word(text))
            }
            _ => false,
        }
    }

    /// The warning about the order of these values, if any. `field` is the sort key's name.
    pub fn warning(&self, field: Option<&str>) -> Option<Warning> {
        let examples = self.examples.iter().map(|(_, example)| example);
        let examples = examples.filter(|_| self.words.len() <= PLACEHOLDERS_MAX);
        let order = Order {
            place: "ORDER BY",
            fields: vec![field.unwrap_or("…")],
            values: vec![self.words.iter().chain(examples).cloned().collect()],
            is_complete: true,
        };
        order.warning()
    }
}

impl Order<'_> {
    fn warning(&self) -> Option<Warning> {
        let found = self.epochs_among_times();
        let found = found.or_else(|| self.times_without_format());
        let found = found.or_else(|| self.infinity_among_words());
        let found = found.or_else(|| self.text_among_numbers());
        let (what, advice) = found.or_else(|| self.numbers_that_need_reading())?;
        let summary = format!("`{}` compared {what}", self.place);
        Some(Warning::new(WarningKind::NumbersAsTexts, summary, &advice))
    }

    fn all(&self) -> impl Iterator<Item = &Value<'static>> {
        self.values.iter().flatten()
    }

    fn texts(&self) -> impl Iterator<Item = &str> {
        self.values.iter().flat_map(|values| texts_in(values))
    }

    /// Wraps each field in `before` and `after`, as in `cast(a as double) and cast(b as double)`.
    fn rewritten(&self, before: &str, after: &str) -> String {
        let all = self.fields.iter().map(|it| format!("{before}{it}{after}"));
        Vec::from_iter(all).join(" and ")
    }

    fn epochs_among_times(&self) -> Option<(&'static str, String)> {
        let is_text = |value: &&Value<'_>| matches!(value, Value::String(_));
        let time = self
            .all()
            .filter(is_text)
            .find(|it| it.instant().is_some())?;
        // Check numbers only for a single operand: a comparison already reads a number as a time.
        let mut epochs = self
            .all()
            .filter(|it| is_text(it) || self.values.len() == 1);
        let epoch = epochs.find(|it| Epoch::of(it).is_some())?;
        let advice = format!(
            "{} and {} are not ordered as times: write {}",
            shortened(&epoch.to_json()),
            shortened(&time.to_json()),
            self.rewritten("cast(", " as timestamp)")
        );
        Some(("times as texts", advice))
    }

    fn times_without_format(&self) -> Option<(&'static str, String)> {
        let mut times = self.values.iter().map(|values| {
            let mut times = texts_in(values)
                .filter(|text| needs_format(text))
                .peekable();
            let example = times.peek().copied();
            example.filter(|_| times.count() * 2 >= values.len())
        });
        let example = times.find_map(|example| example)?;
        let advice = format!(
            "values such as \"{}\" are ordered alphabetically, since their year or the order of \
             their parts is unknown: write {}",
            shortened(example),
            self.rewritten("to_timestamp(", ", 'format')")
        );
        Some(("times as texts", advice))
    }

    /// Finds a word that a job sorts before the string `infinity`, against the alphabet. A job
    /// treats that string as PostgreSQL's last time, and sorts times after all other strings.
    fn infinity_among_words(&self) -> Option<(&'static str, String)> {
        let is_sorted_by_job = self.place == "ORDER BY" && !self.is_complete;
        let infinity = self
            .texts()
            .find(|it| is_sorted_by_job && *it == "infinity")?;
        let word = shortened(self.texts().find(|it| *it > infinity)?);
        let remedy = self.rewritten("cast(", " as string)");
        Some((
            "texts as times",
            format!("\"{infinity}\" is sorted after \"{word}\": write {remedy}"),
        ))
    }

    /// Finds a string among numbers. Strings sort above all numbers, so a single placeholder
    /// becomes the maximum of a whole window.
    fn text_among_numbers(&self) -> Option<(&'static str, String)> {
        let [values] = &self.values[..] else {
            return None;
        };
        let has_numbers = self.all().any(Value::is_number)
            || self.all().any(Value::is_text_of_number) && has_only_placeholders(values);
        let text = self
            .texts()
            .find(|it| has_numbers && read_number(it).is_none() && !matches!(*it, "" | "-"))?;
        let advice = format!(
            "a text such as \"{}\" is greater than every number: write {}",
            shortened(text),
            self.rewritten("try_cast(", " as double)")
        );
        Some(("numbers with texts", advice))
    }

    /// Finds numbers with a unit, a currency or a comma, which `cast` cannot parse.
    fn numbers_that_need_reading(&self) -> Option<(&'static str, String)> {
        let needs_reading =
            |text: &str| has_unit(text) || is_amount(text) || is_number_with_comma(text);
        let are_numbers = self.values.iter().all(|values| {
            let is_number = |text: &&str| needs_reading(text) || read_number(text).is_some();
            texts_in(values).filter(is_number).count() * 2 > values.len()
        });
        let example = self.texts().find(|it| are_numbers && needs_reading(it))?;
        let (before, after, condition) = match has_unit(example) {
            _ if is_amount(example) => (
                "cast(regexp_replace(",
                ", '[^-0-9.]', '') as decimal)",
                "all have one currency and a decimal point",
            ),
            true => (
                "cast(regexp_extract(",
                ", '[-0-9.]+', 0) as double)",
                "all have one unit",
            ),
            false => (
                "cast(replace(",
                ", ',', '.') as double)",
                "it is a decimal comma",
            ),
        };
        let advice = format!(
            "values such as \"{}\" are ordered alphabetically, which puts \"9\" above \"30\": if \
             {condition}, write {}",
            shortened(example),
            self.rewritten(before, after)
        );
        Some(("numbers as texts", advice))
    }
}

fn texts_in<'v>(values: &'v [Value<'static>]) -> impl Iterator<Item = &'v str> {
    values.iter().filter_map(|value| match value {
        Value::String(text) => Some(&**text),
        _ => None,
    })
}

/// True if every non-numeric string is a common placeholder for a missing value.
fn has_only_placeholders(values: &[Value<'static>]) -> bool {
    let is_usual =
        |word: &str| is_placeholder(word) || matches!(word, "" | "unknown" | "unavailable");
    texts_in(values).all(|text| read_number(text).is_some() || is_usual(text))
}

/// True for `$1,120.00` and `9,50 €`.
fn is_amount(text: &str) -> bool {
    const CURRENCIES: [char; 5] = ['$', '€', '£', '¥', '₹'];
    text.contains(CURRENCIES)
        && read_number(&text.replace(CURRENCIES, "").replace([',', '.', ' '], "")).is_some()
}

/// The name of the field that an operand reads directly, or under an aggregate's FILTER.
pub(crate) fn name_of(node: &Node) -> Option<&str> {
    match node.as_written() {
        Node::Field { name, .. } => Some(name),
        Node::Case { branches, .. } => name_of(&branches.first()?.1),
        _ => None,
    }
}

/// A warning for each key whose sample values are times in different formats.
pub(crate) fn times_as_keys(plan: &Plan, observed: &Observed) -> Vec<Warning> {
    // `signs` keeps the separators of an ISO time, except for the dot of its fraction.
    let signs = |text: &str| text.replace(|it: char| it.is_ascii_digit() || it == '.', "");
    let mut warnings = Vec::new();
    for site in sites(plan) {
        for (name, sides) in &site.keys {
            let fields = sides.iter().filter(|side| side.field_slot().is_some());
            let fields = fields.filter(|field| !field.declared_type().is_integer());
            let values = Vec::from_iter(fields.flat_map(|field| {
                let values = sample_values(plan, observed, site.place, &field.node).into_iter();
                values.filter(|it| it.instant().is_some()).take(TIMES_MAX)
            }));
            let differ = |one: &Value<'_>, other: &Value<'_>| {
                let (text, other_text) = (one.to_text(), other.to_text());
                let is_iso = !text.contains(|it: char| it.is_ascii_lowercase());
                one != other && one.instant() == other.instant()
                    || is_iso && signs(&text) != signs(&other_text)
            };
            let mut pairs = values
                .iter()
                .flat_map(|one| values.iter().map(move |it| (one, it)));
            warnings.extend(pairs.find(|(one, other)| differ(one, other)).map(|(one, other)| {
                let advice = format!(
                    "{} and {} are spelled differently, and equal times may not match: write \
                     cast(… as timestamp)",
                    one.to_json(),
                    other.to_json()
                );
                let summary = format!("`{name}` compared times as texts");
                Warning::new(WarningKind::NumbersAsTexts, summary, &advice)
            }));
        }
    }
    warnings
}

/// The warning for a join of numbers with texts such as "2.50", which never match.
pub(crate) fn numbers_as_join_keys(plan: &Plan, observed: &Observed) -> Option<Warning> {
    let mismatch = |one: &[Value<'_>], other: &[Value<'_>], is_text: bool| {
        let is_plain = |text: &Value<'_>| {
            text.to_number()
                .is_some_and(|it| it.to_json() == text.to_text())
        };
        let mut texts = other.iter().filter(|it| it.is_text_of_number());
        let text = texts.find(|it| !(is_text && is_plain(it)))?;
        let number = one.iter().find(|it| it.is_number())?;
        Some((number.to_json(), shortened(&text.to_json())))
    };
    let mut nodes = plan.tree.as_ref()?.nodes.iter().enumerate();
    let (number, text) = nodes.find_map(|(at, node)| {
        let Kind::Join(join) = &node.kind else {
            return None;
        };
        let values = |key: &Node| sample_values(plan, observed, Place::Node(at), key);
        let mut pairs = join.keys[0].0.iter().zip(&join.keys[1].0);
        pairs.find_map(|((left, is_text), (right, _))| {
            let (left, right) = (values(&left.node), values(&right.node));
            mismatch(&left, &right, *is_text).or_else(|| mismatch(&right, &left, *is_text))
        })
    })?;
    let advice = format!(
        "as keys, a number such as {number} never equals a text such as {text}: cast both sides \
         to one type"
    );
    let summary = "a join or a subquery compared numbers with texts".to_owned();
    Some(Warning::new(WarningKind::NumbersAsTexts, summary, &advice))
}
