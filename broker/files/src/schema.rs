//! Infers each column's type and its number or date format from the column statistics.
//!
//! A flag takes precedence, then the topic's type. A format that is ambiguous within a column is
//! taken from the other columns, then from the topic. If it is still ambiguous, the error names the
//! flag to set, since a guess could change values. An ambiguous type becomes text.
//!
//! The values of a typed file, such as JSON or Parquet, are not converted, except for the event
//! time.

use indexmap::IndexMap;
use streamgauge_batch::adhoc::table::{has_word, names_code};
use streamgauge_common::value::read_number;

use crate::column_stats::Spelling::{
    self, AmbiguousComma, AmbiguousPoint, Boolean, Code, Comma, Date, Instant, JsonBoolean,
    JsonNumber, LocalTime, Nested, Placeholder, Point, Text, Whole,
};
use crate::column_stats::{ColumnStats, Example, ORDERS, Profile};
use crate::error::{Error, flag, quoted};
use crate::options::{Conventions, DateOrder, Decimal, Options, Type, name_of};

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
/// Words in a column's name that mark it as an identifier, which may mix numbers and text.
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
    /// True if the scan has shown that each cell converts.
    pub is_valid: bool,
    pub remarks: Vec<String>,
}

impl Column {
    /// A column without remarks whose cells always convert.
    fn plain(conversion: Conversion, kind: Option<Type>) -> Column {
        Column {
            conversion,
            kind,
            is_valid: true,
            remarks: Vec::new(),
        }
    }
}

pub(crate) struct Inference<'i> {
    pub stats: &'i ColumnStats,
    pub options: &'i Options,
    /// The topic's conventions, to which the decisions are added.
    pub topic: &'i mut Conventions,
    pub has_semicolons: bool,
    pub warnings: &'i mut Vec<String>,
}

impl Inference<'_> {
    pub fn columns(mut self) -> Result<IndexMap<String, Column>, Error> {
        let (mut columns, mut problems) = (IndexMap::new(), Vec::new());
        for (name, profile) in &self.stats.columns {
            let warned = self.warnings.len();
            let mut decided = self.column(name, profile);
            let has_remark = decided.is_err() || self.warnings.len() > warned;
            if has_remark && !self.options.is_read(name) {
                self.warnings.truncate(warned);
                decided = decided.or(Ok(Column::plain(Conversion::Text, Some(Type::Text))));
            }
            match decided {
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

    /// Returns the type that each column would get as the event time, for choosing among them.
    /// Replaces `warnings` with those for time columns that cannot be read without a flag.
    pub fn candidates(mut self) -> IndexMap<String, Type> {
        let (mut types, mut unreadable) = (IndexMap::new(), Vec::new());
        for (name, profile) in &self.stats.columns {
            let is_time = self.is_kept(name, profile) && has_times(name, profile);
            let kind = match is_time {
                true => self
                    .order(name, profile, &mut Vec::new())
                    .map(|_| Some(Type::Time)),
                false => self.column(name, profile).map(|it| it.kind),
            };
            match kind {
                Ok(kind) => types.extend(kind.map(|it| (name.clone(), it))),
                Err(problem) if is_time && self.options.is_read(name) => unreadable.push(format!(
                    "column {} is not the event time, since it {problem}",
                    quoted(name)
                )),
                Err(_) => {}
            }
        }
        *self.warnings = unreadable;
        types
    }

    /// Whether the column's values stay unconverted: they are typed, and nothing overrides the
    /// type.
    fn is_kept(&self, name: &str, profile: &Profile) -> bool {
        !profile.is_untyped
            && self.options.type_of(name).is_none()
            && !self.topic.imposes(name)
            && self.options.time.first().is_none_or(|it| it != name)
    }

    fn kept(&mut self, name: &str, profile: &Profile) -> Column {
        let kind = match profile.count(&[Nested]) {
            _ if profile.values() == 0 => None,
            1.. => None,
            0 if has_times(name, profile) && profile.short_date.is_none() => Some(Type::Time),
            0 => self.of_json(name, profile),
        };
        let is_string = |it: Type| matches!(it, Type::Text | Type::Time);
        match self.topic.types.get(name).copied().zip(kind) {
            Some((old, new)) if old == new || is_string(old) && is_string(new) => {}
            Some((old, new)) => self.warnings.push(format!(
                "column {} has the type {} in earlier records, and here {}; help: convert it with {}",
                quoted(name),
                name_of(old),
                name_of(new),
                flag("type", &format!("{name}={}", name_of(old)))
            )),
            None => self.topic.types.extend(kind.map(|it| (name.to_owned(), it))),
        }
        Column::plain(Conversion::None, kind)
    }

    fn column(&mut self, name: &str, profile: &Profile) -> Result<Column, String> {
        if self.is_kept(name, profile) {
            return Ok(self.kept(name, profile));
        }
        let mut remarks = Vec::new();
        let (of_flag, of_topic) = (
            self.options.type_of(name),
            self.topic.types.get(name).copied(),
        );
        if of_flag.is_some() && !self.topic.imposes(name) {
            self.topic
                .imposed
                .get_or_insert_default()
                .push(name.to_owned());
        }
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
            (None, None) => self.infer(name, profile, &mut remarks),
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

    fn infer(&mut self, name: &str, profile: &Profile, remarks: &mut Vec<String>) -> Option<Type> {
        let values = profile.values();
        let are_all = |spellings| profile.count(spellings) == values;
        // Also true if all other cells have one and the same text, which may mean a missing value.
        let are_most = |spellings| {
            let count = profile.count(spellings);
            count * 2 > values || count > 0 && profile.examples_except(spellings).count() == 1
        };
        let mixed = |spellings| {
            let odd = || profile.examples_except(spellings).take(1);
            let null = String::from_iter(odd().map(|it| flag("null", &it.text)));
            let both = pair(profile.examples(spellings).take(1).chain(odd()));
            format!("{both}; help: if the second is a missing value, use {null}")
        };
        let as_number = || flag("type", &format!("{name}=number"));
        let kind = match () {
            () if values == 0 => return None,
            () if may_be_no_dates(name, profile) => Type::Text,
            () if are_all(TIMES) => Type::Time,
            () if profile.times_of_day == values => Type::Text,
            () if !profile.is_untyped => return self.of_json(name, profile),
            () if are_most(TIMES) => self.as_text(name, &mixed(TIMES)),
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
            () if are_all(NUMBERS) => match (profile.colliding_versions(), &profile.units[..]) {
                (Some((short, long)), _) => self.as_text(
                    name,
                    &format!(
                        "{short} and {long}; help: if they are equal, use {}",
                        as_number()
                    ),
                ),
                (_, [(_, one), (_, other)]) => self.as_text(
                    name,
                    &format!(
                        "two units, {one} and {other}; help: drop them with {}",
                        as_number()
                    ),
                ),
                _ => Type::Number,
            },
            () if are_most(NUMBERS) && !has_word(name, IDENTIFIERS) => {
                self.as_text(name, &mixed(NUMBERS))
            }
            () => Type::Text,
        };
        Some(kind)
    }

    fn as_text(&mut self, name: &str, evidence: &str) -> Type {
        let name = quoted(name);
        self.warnings
            .push(format!("column {name} is text, since it has {evidence}"));
        Type::Text
    }

    /// The type of a column of typed values, or `None` if mixed. Warns if it could mislead a query.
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
                let mut examples = profile.examples(NUMBERS);
                let needs_reading = examples.any(|it| read_number(&it.text).is_none());
                if profile.count(NUMBERS) == values && !is_label && needs_reading {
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
                    .stats
                    .columns
                    .values()
                    .filter(|it| it.count(NUMBERS) == it.values());
                let of_file = unanimous(numbers.filter_map(proven_decimal));
                let usual =
                    (!self.has_semicolons && !has(AmbiguousComma)).then_some(Decimal::Point);
                // Do not read `1.200` as a decimal if the column also has whole numbers: a writer
                // that pads 1.2 to 1.200 would write 950 as 950.000.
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
            .stats
            .columns
            .values()
            .filter(|it| it.short_date.is_some() && it.count(TIMES) == it.values());
        // Consult only columns with the same date shape. A month name or a dot implies one order,
        // which is no evidence for other shapes.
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

/// True if other columns may decide how the numbers or the dates of a column are read.
pub(crate) fn is_ambiguous(profile: &Profile) -> bool {
    let has_open_numbers = profile.count(AMBIGUOUS) > 0 && proven_decimal(profile).is_none();
    profile.is_untyped && (has_open_numbers || profile.short_date.is_some())
}

fn has_times(name: &str, profile: &Profile) -> bool {
    (1..=profile.count(TIMES)).contains(&profile.values()) && !may_be_no_dates(name, profile)
}

/// Whether apparent dates may really be versions such as `10.11.12` or codes such as `20-11-45`.
fn may_be_no_dates(name: &str, profile: &Profile) -> bool {
    let is_short = profile.count(&[Date]) > 0
        && profile
            .examples(TIMES)
            .all(|it| it.text.len() <= 8 && !it.text.contains('/'));
    !has_word(name, DATE_WORDS)
        && (is_short && !profile.is_untyped
            || profile.count(&[Date]) > 0 && has_word(name, "version firmware build os code"))
}

/// The decimal separator and the date order, each if all unambiguous columns agree on it.
pub(crate) fn proven_spellings<'p>(
    profiles: impl Iterator<Item = &'p Profile> + Clone,
) -> (Option<Decimal>, Option<DateOrder>) {
    let numbers = profiles
        .clone()
        .filter(|it| it.is_untyped && it.count(NUMBERS) == it.values());
    // Consult only dates with `/` or `-`. A month name or a dot implies one order, which is no
    // evidence for other columns.
    let is_open = |date: &Example| shape(&date.text).all(|it| "/-".contains(it));
    let dates = profiles
        .filter(|it| it.short_date.as_ref().is_some_and(is_open) && it.count(TIMES) == it.values());
    (
        unanimous(numbers.filter_map(proven_decimal)),
        unanimous(dates.filter_map(|it| unanimous(likely_orders(it)))),
    )
}

/// The first two non-digit characters of a date, which identify its format.
fn shape(date: &str) -> impl Iterator<Item = char> {
    date.chars().filter(|it| !it.is_ascii_digit()).take(2)
}

/// The ambiguous spelling whose numbers have a fraction if `decimal` is the separator.
fn with_fraction(decimal: Decimal) -> Spelling {
    match decimal {
        Decimal::Point => AmbiguousPoint,
        Decimal::Comma => AmbiguousComma,
    }
}

/// The decimal separator, if the column's own values determine it.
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
