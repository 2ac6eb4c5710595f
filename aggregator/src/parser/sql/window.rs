//! Flink's windows: the group windows `TUMBLE(t, …)` in GROUP BY, and the table functions
//! `TABLE(TUMBLE(TABLE orders, DESCRIPTOR(t), …))` in FROM.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::interval::interval;
use super::term::{Term, are_equal, arguments, paths, split, split_at};
use super::zone::aligned;
use crate::query::declaration::window::OVERLAP_MAX;
use crate::query::declaration::{Window, WindowKind};
pub(super) use crate::query::logical::WINDOW_COLUMNS;
use crate::windowing::window::Length;

/// A window function and its arguments.
#[derive(Clone, Debug)]
pub(super) struct WindowCall {
    pub(super) kind: Kind,
    /// The arguments after the time, in milliseconds, in the order of [`Kind::parameters`].
    pub(super) durations: Vec<i64>,
    /// The column with the event time.
    pub(super) time: Vec<Term>,
    /// The function's name, as the place of mistakes.
    pub(super) name: Term,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Tumble,
    Hop,
    Cumulate,
    Session,
}

impl Kind {
    const ALL: [Kind; 4] = [Kind::Tumble, Kind::Hop, Kind::Cumulate, Kind::Session];

    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Tumble => "TUMBLE",
            Kind::Hop => "HOP",
            Kind::Cumulate => "CUMULATE",
            Kind::Session => "SESSION",
        }
    }

    /// The names of the durations. The table functions take an `OFFSET` after them.
    fn parameters(self) -> &'static [&'static str] {
        match self {
            Kind::Tumble => &["SIZE"],
            Kind::Hop => &["SLIDE", "SIZE"],
            Kind::Cumulate => &["STEP", "SIZE"],
            Kind::Session => &["GAP"],
        }
    }

    /// The kind that `term` names, if it is called.
    pub(super) fn called(terms: &[Term]) -> Option<Kind> {
        let [name, open, ..] = terms else {
            return None;
        };
        let mut kinds = Kind::ALL.into_iter();
        kinds.find(|kind| name.is(kind.name()) && open.token == Token::LParen)
    }
}

/// Reads a group window, such as `HOP(order_time, INTERVAL '10' SECOND, INTERVAL '1' MINUTE)`.
/// `None` for any other expression.
pub(super) fn group_window(terms: &[Term]) -> Result<Option<WindowCall>, Refusal> {
    let (Some(kind), Some(inner)) = (Kind::called(terms), arguments(terms)) else {
        return Ok(None);
    };
    if kind == Kind::Cumulate {
        let mut refusal = terms[0].refuse("CUMULATE is not a group window");
        refusal.suggestion = Some(
            "use the table function: FROM TABLE(CUMULATE(TABLE orders, DESCRIPTOR(order_time), \
             INTERVAL '1' HOUR, INTERVAL '1' DAY))"
                .to_string(),
        );
        return Err(refusal);
    }
    group_window_of(kind, &terms[0], inner).map(Some)
}

fn group_window_of(kind: Kind, name: &Term, inner: &[Term]) -> Result<WindowCall, Refusal> {
    let given = split(inner);
    let parameters = kind.parameters();
    let [time, durations @ ..] = given.as_slice() else {
        return Err(usage(kind, name));
    };
    if durations.len() != parameters.len() || time.is_empty() {
        return Err(usage(kind, name));
    }
    let durations = durations
        .iter()
        .map(|terms| interval(terms, name))
        .collect::<Result<_, _>>()?;
    Ok(WindowCall {
        kind,
        durations,
        time: time.to_vec(),
        name: name.clone(),
    })
}

fn usage(kind: Kind, name: &Term) -> Refusal {
    let parameters = kind.parameters().iter();
    let parameters: Vec<String> = parameters
        .map(|name| format!("INTERVAL <{}>", name.to_lowercase()))
        .collect();
    name.refuse(format!(
        "{0} in GROUP BY is written {0}(<time column>, {1})",
        kind.name(),
        parameters.join(", ")
    ))
}

/// Reads `TUMBLE_START(…)` and the like, which must have the arguments of the window in GROUP BY.
/// Returns the name of the window's column. `None` for any other expression.
pub(super) fn auxiliary(
    terms: &[Term],
    window: Option<&WindowCall>,
) -> Result<Option<&'static str>, Refusal> {
    let Some(name) = terms.first().filter(|name| !name.is_quoted()) else {
        return Ok(None);
    };
    let upper = name.text().to_ascii_uppercase();
    let Some((kind, column)) = upper.rsplit_once('_') else {
        return Ok(None);
    };
    let mut kinds = Kind::ALL.into_iter();
    let Some(kind) = kinds.find(|known| known.name() == kind) else {
        return Ok(None);
    };
    let column = match column {
        "START" => "window_start",
        "END" => "window_end",
        "ROWTIME" | "PROCTIME" => "window_time",
        _ => return Ok(None),
    };
    let Some(inner) = arguments(terms) else {
        return Ok(None);
    };
    let Some(window) = window else {
        let refusal = name.refuse(format!(
            "{upper} belongs to a window, and GROUP BY has none"
        ));
        return Err(refusal.suggest(format!("add {}(…) with the same arguments", kind.name())));
    };
    let is_same = kind == window.kind && {
        let own = group_window_of(kind, name, inner)?;
        own.durations == window.durations && are_equal(&own.time, &window.time)
    };
    if !is_same {
        let group = window.kind.name();
        let mut refusal = name.refuse(format!("{upper} does not belong to the window {group}"));
        refusal.suggestion = Some(format!("repeat the arguments of {group} in GROUP BY"));
        return Err(refusal);
    }
    Ok(Some(column))
}

/// A window table function: `TUMBLE(TABLE orders, DESCRIPTOR(order_time), INTERVAL '1' MINUTE)`.
#[derive(Clone, Debug)]
pub(super) struct TableFunction {
    pub(super) window: WindowCall,
    pub(super) offset_ms: i64,
    /// The name of the table.
    pub(super) table: Vec<Term>,
    /// The columns of PARTITION BY.
    pub(super) partition_by: Vec<Vec<Term>>,
}

impl TableFunction {
    pub(super) fn has_windows_of(&self, other: &TableFunction) -> bool {
        self.window.kind == other.window.kind
            && self.window.durations == other.window.durations
            && self.offset_ms == other.offset_ms
    }
}

/// True if an expression reads a column that a table function adds.
pub(super) fn has_window_column(terms: &[Term]) -> bool {
    paths(terms).any(|path| matches!(path, [name, ..] if name.is_any(&WINDOW_COLUMNS)))
}

/// Reads the call of a table function.
pub(super) fn table_function(terms: &[Term]) -> Result<TableFunction, Refusal> {
    let Some(name) = terms.first() else {
        return Err(Refusal::default());
    };
    let Some(kind) = Kind::called(terms) else {
        let mut refusal = name.refuse(format!("the table function {} is not known", name.text()));
        refusal.suggestion = Some("known are TUMBLE, HOP, CUMULATE and SESSION".to_string());
        return Err(refusal);
    };
    let inner = arguments(terms).unwrap_or_default();
    let takes_offset = kind != Kind::Session;
    let mut parameters = vec!["DATA", "TIMECOL"];
    parameters.extend(kind.parameters());
    let needed = parameters.len();
    if takes_offset {
        parameters.push("OFFSET");
    }
    let mut given: Vec<Option<&[Term]>> = vec![None; parameters.len()];
    for (at, argument) in split(inner).into_iter().enumerate() {
        let (slot, value) = match argument {
            [name, arrow, value @ ..] if arrow.token == Token::RArrow => {
                let slot = parameters.iter().position(|known| name.is(known));
                let slot = slot.ok_or_else(|| {
                    let mut refusal =
                        name.refuse(format!("{} has no argument {}", kind.name(), name.text()));
                    refusal.suggestion = Some(format!("it has {}", parameters.join(", ")));
                    refusal
                })?;
                (slot, value)
            }
            value => (at, value),
        };
        match given.get_mut(slot) {
            Some(place @ None) if !value.is_empty() => *place = Some(value),
            _ => return Err(table_usage(kind, name)),
        }
    }
    if given.iter().take(needed).any(Option::is_none) {
        return Err(table_usage(kind, name));
    }
    let mut given = given.into_iter().map(Option::unwrap_or_default);
    let (table, partition_by) = data(given.next().unwrap_or_default(), kind, name)?;
    let time = descriptor(given.next().unwrap_or_default(), name)?;
    let mut durations = Vec::new();
    for terms in given.by_ref().take(kind.parameters().len()) {
        durations.push(interval(terms, name)?);
    }
    let offset_ms = match given.next() {
        Some(terms) if !terms.is_empty() => interval(terms, name)?,
        _ => 0,
    };
    Ok(TableFunction {
        window: WindowCall {
            kind,
            durations,
            time: time.to_vec(),
            name: name.clone(),
        },
        offset_ms,
        table: table.to_vec(),
        partition_by,
    })
}

fn table_usage(kind: Kind, name: &Term) -> Refusal {
    let parameters = kind.parameters().iter();
    let parameters: Vec<String> = parameters
        .map(|name| format!("INTERVAL <{}>", name.to_lowercase()))
        .collect();
    name.refuse(format!(
        "{0} in FROM is written TABLE({0}(TABLE <topic>, DESCRIPTOR(<time column>), {1}))",
        kind.name(),
        parameters.join(", ")
    ))
}

/// Reads `TABLE orders PARTITION BY shop`: the table's name and the columns.
fn data<'t>(
    terms: &'t [Term],
    kind: Kind,
    function: &Term,
) -> Result<(&'t [Term], Vec<Vec<Term>>), Refusal> {
    let [first, rest @ ..] = terms else {
        return Err(table_usage(kind, function));
    };
    let is_subquery = first.token == Token::LParen;
    let rest = if is_subquery { terms } else { rest };
    if !(first.is("TABLE") || is_subquery) || rest.is_empty() {
        let mut refusal = first.refuse(format!("{} reads a table", kind.name()));
        refusal.suggestion = Some("write TABLE before its name: TABLE orders".to_string());
        return Err(refusal);
    }
    let end = split_at(rest, |term| term.is("PARTITION"))[0].len();
    let (table, partition) = rest.split_at(end);
    let [partition, by, columns @ ..] = partition else {
        return Ok((table, Vec::new()));
    };
    if kind != Kind::Session || !by.is("BY") {
        let reason = format!("PARTITION BY is not supported in {}", kind.name());
        return Err(partition.refuse(reason));
    }
    let columns = match columns {
        [open, inner @ .., close]
            if open.token == Token::LParen && close.token == Token::RParen =>
        {
            inner
        }
        columns => columns,
    };
    Ok((
        table,
        split(columns).into_iter().map(<[Term]>::to_vec).collect(),
    ))
}

/// Reads `DESCRIPTOR(order_time)`.
fn descriptor<'t>(terms: &'t [Term], function: &Term) -> Result<&'t [Term], Refusal> {
    let at = terms.first().unwrap_or(function);
    match arguments(terms) {
        Some(inner) if at.is("DESCRIPTOR") && split(inner).len() == 1 && !inner.is_empty() => {
            Ok(inner)
        }
        _ => Err(at.refuse("the time column is given as DESCRIPTOR(order_time)")),
    }
}

/// The window as a declaration has it. As in Flink, a week begins on the weekday of the epoch.
pub(super) fn declared(window: &WindowCall, offset_ms: i64) -> Result<Window, Refusal> {
    let refuse = |reason: &str| {
        let reason = format!("{}: {reason}", window.kind.name());
        window.name.refuse(reason)
    };
    if window.durations.iter().any(|duration| *duration <= 0) {
        return Err(refuse("the intervals must be greater than 0"));
    }
    if let [every, size] = window.durations[..]
        && size / every > OVERLAP_MAX
    {
        let reason = "the first interval is so short that a record would be in more than 100,000 \
                      windows";
        return Err(refuse(reason));
    }
    let time = Length::Time;
    let (kind, period_ms) = match (window.kind, &window.durations[..]) {
        (Kind::Tumble, &[size]) => (WindowKind::Tumbling { size: time(size) }, size),
        (Kind::Hop, &[every, size]) => {
            let kind = WindowKind::Hopping {
                size: time(size),
                every: time(every),
            };
            (kind, every)
        }
        (Kind::Cumulate, &[every, size]) if every > size => {
            return Err(refuse(
                "the first interval must not be longer than the second",
            ));
        }
        (Kind::Cumulate, &[every, size]) => {
            let kind = WindowKind::Cumulative {
                size: time(size),
                every: time(every),
            };
            (kind, size)
        }
        (Kind::Session, &[gap_ms]) => {
            let max_ms = None;
            (WindowKind::Session { gap_ms, max_ms }, gap_ms)
        }
        _ => return Err(refuse("has the wrong number of intervals")),
    };
    let in_utc = Window {
        kind,
        // Flink takes offsets of either sign; only the rest after whole periods matters.
        offset_ms: offset_ms.rem_euclid(period_ms),
        time_zone: None,
    };
    aligned(in_utc, &window.name)
}
