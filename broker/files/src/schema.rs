//! Decides the type and the spelling of each column from its survey.
//!
//! A flag goes first, then the topic's type. A spelling that the column leaves open comes from the
//! other columns, and then from the topic. Whatever remains open is an error that names its flag.

use indexmap::IndexMap;
use streamgauge_engine::adhoc::table::{has_word, names_code};

use crate::error::{Error, flag, quoted};
use crate::options::{Conventions, DateOrder, Decimal, Options, Type, name_of};
use crate::survey::Spelling::{
    self, AmbiguousComma, AmbiguousPoint, Boolean, Code, Comma, Date, Instant, JsonBoolean,
    JsonNumber, LocalTime, Nested, Placeholder, Point, Text, Whole,
};
use crate::survey::{Example, ORDERS, Profile, Survey};

const NUMBERS: &[Spelling] = &[
    Point,
    Comma,
    AmbiguousPoint,
    AmbiguousComma,
    Whole,
    JsonNumber,
];
const AMBIGUOUS: &[Spelling] = &[AmbiguousPoint, AmbiguousComma];
const TIMES: &[Spelling] = &[Instant, LocalTime, Date];
const BOOLEANS: &[Spelling] = &[Boolean, JsonBoolean];
/// Columns with these words may mix numbers and texts.
const IDENTIFIERS: &str = "id no nr code sku ref reference key name ticket";
const DATE_WORDS: &str = "date day time datetime timestamp datum dt";
const PROBLEMS_SHOWN_MAX: usize = 20;

/// How the cells of a column become JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conversion {
    /// JSON stays as it is, and any other cell is NULL.
    None,
    Text,
    Boolean,
    Number(Decimal),
    Time {
        order: DateOrder,
        is_date: bool,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct Column {
    pub conversion: Conversion,
    /// `None` without values, or with values of several types.
    pub kind: Option<Type>,
    /// True if the survey has shown that each cell converts.
    pub is_valid: bool,
    pub remarks: Vec<String>,
}

pub(crate) struct Inference<'i> {
    pub survey: &'i Survey,
    pub options: &'i Options,
    /// The topic's conventions, to which the decisions are added.
    pub topic: &'i mut Conventions,
    pub has_semicolons: bool,
    pub warnings: &'i mut Vec<String>,
}

impl Inference<'_> {
    pub fn columns(mut self) -> Result<IndexMap<String, Column>, Error> {
        let (mut columns, mut problems) = (IndexMap::new(), Vec::new());
        for (name, profile) in &self.survey.columns {
            match self.column(name, profile) {
                Ok(column) => drop(columns.insert(name.clone(), column)),
                Err(problem) => problems.push(format!("column {} {problem}", quoted(name))),
            }
        }
        let count = problems.len();
        problems.truncate(PROBLEMS_SHOWN_MAX);
        match count {
            0 => Ok(columns),
            1 => Err(Error::Invalid(problems.concat())),
            _ => Err(Error::Invalid(format!(
                "{count} columns are ambiguous:\n  {}",
                problems.join("\n  ")
            ))),
        }
    }

    fn column(&mut self, name: &str, profile: &Profile) -> Result<Column, String> {
        let mut remarks = Vec::new();
        let (of_flag, of_topic) = (
            self.options.type_of(name),
            self.topic.types.get(name).copied(),
        );
        let is_event_time = self.options.time == [name];
        let has_pattern = is_event_time && self.options.time_format.is_some();
        let is_epoch = profile.count(NUMBERS) > profile.compact_dates;
        let kind = match (of_flag, of_topic) {
            (None, _) if has_pattern || is_event_time && !is_epoch => Some(Type::Time),
            (Some(kind), _) => Some(kind),
            _ if profile.count(&[Nested]) > 0 => None,
            (_, Some(Type::Number)) if profile.count(&[Code]) > 0 => {
                let (code, remedy) = (pair(profile.examples(&[Code])), either(name, Type::Number));
                return Err(format!(
                    "has numbers in earlier records, and here {code}; {remedy}"
                ));
            }
            (_, Some(kind)) => Some(kind),
            (None, None) => self.infer(name, profile, &mut remarks)?,
        };
        if let Some((old, new)) = of_topic.zip(kind).filter(|(old, new)| old != new) {
            let (name, old, new) = (quoted(name), name_of(old), name_of(new));
            self.warnings.push(format!(
                "column {name} changes its type from {old} to {new}"
            ));
        }
        let are_all = |spellings| profile.count(spellings) == profile.values();
        let (conversion, is_valid) = match kind {
            None => (Conversion::None, true),
            Some(Type::Text) => (Conversion::Text, true),
            Some(Type::Boolean) => (Conversion::Boolean, are_all(BOOLEANS)),
            Some(Type::Number) => {
                self.check_units(name, profile, &mut remarks)?;
                let decimal = self.decimal(name, profile, &mut remarks)?;
                (
                    Conversion::Number(decimal),
                    are_all(NUMBERS) && self.options.decimal.is_none(),
                )
            }
            Some(Type::Time) => {
                let order = match has_pattern {
                    true => DateOrder::Ymd,
                    false => self.order(name, profile, &mut remarks)?,
                };
                let is_compact =
                    are_all(&[Whole]) && profile.examples(&[Whole]).all(|it| it.text.len() == 8);
                let is_date = !has_pattern && (are_all(&[Date]) || is_compact);
                (Conversion::Time { order, is_date }, false)
            }
        };
        let placeholders =
            Vec::from_iter(profile.examples(&[Placeholder]).map(|it| quoted(&it.text)));
        if !placeholders.is_empty() && kind.map_or(profile.is_untyped, |it| it != Type::Text) {
            remarks.push(format!("NULL for {}", placeholders.join(" and ")));
        }
        self.topic
            .types
            .extend(kind.map(|it| (name.to_owned(), it)));
        Ok(Column {
            conversion,
            kind,
            is_valid,
            remarks,
        })
    }

    fn infer(
        &mut self,
        name: &str,
        profile: &Profile,
        remarks: &mut Vec<String>,
    ) -> Result<Option<Type>, String> {
        let values = profile.values();
        let are_all = |spellings| profile.count(spellings) == values;
        // One text beside numbers, however frequent, may stand for a missing value.
        let are_most = |spellings| {
            let count = profile.count(spellings);
            count * 2 > values || count > 0 && profile.examples_except(spellings).count() == 1
        };
        let mixed = |kind: Type, spellings| {
            let odd = || profile.examples_except(spellings).take(1);
            let null = String::from_iter(odd().map(|it| flag("null", &it.text)));
            let both = pair(profile.examples(spellings).take(1).chain(odd()));
            Err(format!(
                "has {both}; {}, or with {null} if that is a missing value",
                either(name, kind)
            ))
        };
        let kind = match () {
            () if values == 0 => return Ok(None),
            () if may_be_no_dates(name, profile) => Type::Text,
            () if are_all(TIMES) => Type::Time,
            () if profile.times_of_day == values => Type::Text,
            () if are_most(TIMES) => return mixed(Type::Time, TIMES),
            () if !profile.is_untyped => return Ok(self.of_json(name, profile)),
            () if are_all(BOOLEANS) => Type::Boolean,
            () if names_code(name) && profile.count(&[Point, Comma]) == 0 => Type::Text,
            () if has_word(name, "version firmware") && !are_all(&[Whole]) => Type::Text,
            () if profile.count(&[Code]) > 0 && profile.count(&[Point, Comma]) == 0 => {
                let code = profile
                    .examples(&[Code])
                    .next()
                    .filter(|_| profile.count(&[Text]) == 0);
                remarks.extend(code.map(|it| format!("to keep {it}")));
                Type::Text
            }
            () if profile.compact_dates == values && has_word(name, DATE_WORDS) => Type::Time,
            () if are_all(NUMBERS) => match profile.colliding_versions() {
                Some((short, long)) => {
                    return Err(format!(
                        "has {short} and {long}, which are equal as numbers; {}",
                        either(name, Type::Number)
                    ));
                }
                None => Type::Number,
            },
            () if are_most(NUMBERS) && !has_word(name, IDENTIFIERS) => {
                return mixed(Type::Number, NUMBERS);
            }
            () => Type::Text,
        };
        Ok(Some(kind))
    }

    /// A file that has types keeps them, with a warning where they would mislead a query.
    fn of_json(&mut self, name: &str, profile: &Profile) -> Option<Type> {
        let (values, column) = (profile.values(), quoted(name));
        let (kind, own): (_, &[Spelling]) = match [JsonNumber, JsonBoolean]
            .map(|it| profile.count(&[it]))
        {
            [(1..), _] => (Type::Number, &[JsonNumber]),
            [_, (1..)] => (Type::Boolean, &[JsonBoolean]),
            _ => {
                let is_label =
                    names_code(name) || has_word(name, IDENTIFIERS) || has_word(name, "version");
                if profile.count(NUMBERS) == values && !is_label {
                    self.warnings.push(format!(
                        "column {column} has numbers as texts, such as {}, which sort as texts; \
                         help: convert them with {}",
                        pair(profile.examples(NUMBERS)),
                        flag("type", &format!("{name}=number"))
                    ));
                }
                return Some(Type::Text);
            }
        };
        if profile.count(own) == values {
            return Some(kind);
        }
        let both = pair(
            profile
                .examples(own)
                .take(1)
                .chain(profile.examples_except(own)),
        );
        self.warnings.push(format!(
            "column {column} has several types, as in {both}; {}",
            either(name, kind)
        ));
        None
    }

    fn check_units(
        &mut self,
        name: &str,
        profile: &Profile,
        remarks: &mut Vec<String>,
    ) -> Result<(), String> {
        let Some((unit, example)) = profile.units.first() else {
            return Ok(());
        };
        remarks.push(format!("without '{unit}'"));
        let earlier = self.topic.units.insert(name.to_owned(), unit.clone());
        let other = match (profile.units.get(1), earlier.filter(|it| it != unit)) {
            _ if self.options.type_of(name).is_some() => return Ok(()),
            (Some((_, other)), _) => other.to_string(),
            (_, Some(earlier)) => format!("{} in earlier records", quoted(&earlier)),
            _ => return Ok(()),
        };
        Err(format!(
            "has two units, {example} and {other}; {}",
            either(name, Type::Number)
        ))
    }

    fn decimal(
        &mut self,
        name: &str,
        profile: &Profile,
        remarks: &mut Vec<String>,
    ) -> Result<Decimal, String> {
        const REMEDY: &str = "decide with --decimal point or --decimal comma";
        let has = |spelling| profile.count(&[spelling]) > 0;
        let decimal = match self.options.decimal.or(proven_decimal(profile)) {
            Some(decimal) => decimal,
            None if has(Point) => {
                let both = pair(
                    profile
                        .examples(&[Point])
                        .take(1)
                        .chain(profile.examples(&[Comma])),
                );
                return Err(format!("has both decimal separators, in {both}; {REMEDY}"));
            }
            None if profile.count(AMBIGUOUS) == 0 => return Ok(Decimal::Point),
            None => {
                let numbers = self
                    .survey
                    .columns
                    .values()
                    .filter(|it| it.count(NUMBERS) == it.values());
                let of_file = unanimous(numbers.filter_map(proven_decimal));
                let usual =
                    (!self.has_semicolons && !has(AmbiguousComma)).then_some(Decimal::Point);
                // A writer that pads 1.2 to 1.200 would pad 950 too.
                let is_plausible = |it: &Decimal| {
                    !(has(with_fraction(*it)) && has(Whole) && profile.has_round_thousand)
                };
                let found = of_file
                    .or(self.topic.decimal)
                    .or(usual)
                    .filter(is_plausible);
                if found.is_some_and(|it| !has(with_fraction(it))) && !has(Whole) {
                    self.warnings.push(format!(
                        "column {} has {}, read as thousands like the numbers of other columns or \
                         files; help: if it has decimals, use --decimal",
                        quoted(name),
                        pair(profile.examples(AMBIGUOUS))
                    ));
                }
                found.ok_or_else(|| {
                    let both = pair(
                        profile
                            .examples(AMBIGUOUS)
                            .chain(profile.examples(&[Whole])),
                    );
                    format!(
                        "has {both}, where the separator may mark decimals or thousands; {REMEDY}"
                    )
                })?
            }
        };
        if profile.count(&[Point, Comma, AmbiguousPoint, AmbiguousComma]) > 0 {
            remarks.push(format!("decimal {}", name_of(decimal)));
            self.topic.decimal = Some(decimal);
        }
        Ok(decimal)
    }

    fn order(
        &mut self,
        name: &str,
        profile: &Profile,
        remarks: &mut Vec<String>,
    ) -> Result<DateOrder, String> {
        let Some(date) = &profile.short_date else {
            return Ok(self.options.date_order.unwrap_or(DateOrder::Dmy));
        };
        let own = likely_orders(profile);
        let dates = self
            .survey
            .columns
            .values()
            .filter(|it| it.short_date.is_some() && it.count(TIMES) == it.values());
        // A named month or a dot leaves one order, and says nothing about other columns.
        let proofs = dates.filter(|it| {
            it.short_date
                .as_ref()
                .is_some_and(|it| shape(&it.text).eq(shape(&date.text)))
        });
        let of_file = unanimous(proofs.filter_map(|it| unanimous(likely_orders(it))));
        let inherited = of_file
            .or(self.topic.date_order)
            .filter(|it| profile.misfits[*it as usize].is_none());
        let of_topic = self.topic.date_order.filter(|it| {
            profile.is_unusual[*it as usize] && profile.misfits[*it as usize].is_none()
        });
        let order = match self
            .options
            .date_order
            .or(of_topic)
            .or(unanimous(own.clone()))
            .or(inherited)
        {
            Some(order) => order,
            None if own.is_empty() => {
                let both = pair(profile.misfits.iter().flatten());
                let remedy = flag("type", &format!("{name}=text"));
                return Err(format!(
                    "has dates in two orders, {both}; repair the file, or keep them with {remedy}"
                ));
            }
            None => {
                let others = profile.examples(TIMES).filter(|it| it.text != date.text);
                let flags = Vec::from_iter(own.iter().map(|it| flag("date-order", &name_of(*it))));
                return Err(format!(
                    "has {}, where the order of day and month is ambiguous; decide with {}",
                    pair([date].into_iter().chain(others)),
                    flags.join(" or ")
                ));
            }
        };
        remarks.push(["day first", "month first", "year first"][order as usize].to_owned());
        if !shape(&date.text).any(char::is_alphabetic) {
            self.topic.date_order = Some(order);
        }
        Ok(order)
    }
}

/// A version such as `10.11.12`, or a code such as `20-11-45`, reads as a date too.
fn may_be_no_dates(name: &str, profile: &Profile) -> bool {
    let is_short = profile.count(&[Date]) > 0
        && profile
            .examples(TIMES)
            .all(|it| it.text.len() <= 8 && !it.text.contains('/'));
    !has_word(name, DATE_WORDS)
        && (is_short && !profile.is_untyped
            || profile.count(&[Date]) > 0 && has_word(name, "version firmware build os code"))
}

/// The first two signs of a date, other than digits.
fn shape(date: &str) -> impl Iterator<Item = char> {
    date.chars().filter(|it| !it.is_ascii_digit()).take(2)
}

/// The ambiguous numbers that have a fraction with this decimal separator.
fn with_fraction(decimal: Decimal) -> Spelling {
    match decimal {
        Decimal::Point => AmbiguousPoint,
        Decimal::Comma => AmbiguousComma,
    }
}

/// The separator that a column shows by itself.
fn proven_decimal(profile: &Profile) -> Option<Decimal> {
    match [Point, Comma, AmbiguousPoint, AmbiguousComma].map(|it| profile.count(&[it]) > 0) {
        [true, false, ..] => Some(Decimal::Point),
        [false, true, ..] => Some(Decimal::Comma),
        [false, false, true, false] if profile.has_ungrouped && !profile.has_round_thousand => {
            Some(Decimal::Point)
        }
        _ => None,
    }
}

/// The orders that fit all dates of a column. An unusual one counts only if no other fits.
fn likely_orders(profile: &Profile) -> Vec<DateOrder> {
    let fitting = ORDERS
        .into_iter()
        .filter(|it| profile.misfits[*it as usize].is_none());
    let (unusual, usual): (Vec<_>, Vec<_>) =
        fitting.partition(|it| profile.is_unusual[*it as usize]);
    if usual.is_empty() { unusual } else { usual }
}

fn unanimous<T: PartialEq>(votes: impl IntoIterator<Item = T>) -> Option<T> {
    let mut votes = votes.into_iter();
    votes.next().filter(|first| votes.all(|it| it == *first))
}

fn pair<'e>(examples: impl Iterator<Item = &'e Example>) -> String {
    Vec::from_iter(examples.take(2).map(Example::to_string)).join(" and ")
}

fn either(column: &str, kind: Type) -> String {
    let [text, other] =
        [Type::Text, kind].map(|it| flag("type", &format!("{column}={}", name_of(it))));
    format!("decide with {text} or {other}")
}
