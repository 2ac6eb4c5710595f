//! Parses Flink's window table functions: `TUMBLE(TABLE orders, DESCRIPTOR(t), …)`.

use sqlparser::tokenizer::Token as TokenKind;

use super::build::Word;
use super::interval::interval;
use super::table_nodes::{TableFunction, WindowCall, WindowFunction};
use super::token::{Token, arguments, split, split_at};
use super::{Parser, Refusal};

impl WindowFunction {
    pub const ALL: [WindowFunction; 4] = [
        WindowFunction::Tumble,
        WindowFunction::Hop,
        WindowFunction::Cumulate,
        WindowFunction::Session,
    ];

    pub fn name(self) -> &'static str {
        match self {
            WindowFunction::Tumble => "TUMBLE",
            WindowFunction::Hop => "HOP",
            WindowFunction::Cumulate => "CUMULATE",
            WindowFunction::Session => "SESSION",
        }
    }

    /// The names of the duration arguments. The table functions take an `OFFSET` after them.
    pub fn parameters(self) -> &'static [&'static str] {
        match self {
            WindowFunction::Tumble => &["SIZE"],
            WindowFunction::Hop => &["SLIDE", "SIZE"],
            WindowFunction::Cumulate => &["STEP", "SIZE"],
            WindowFunction::Session => &["GAP"],
        }
    }

    /// The window function that is called at the start of `tokens`, if any.
    fn called(tokens: &[Token]) -> Option<WindowFunction> {
        let [name, open, ..] = tokens else {
            return None;
        };
        let mut kinds = WindowFunction::ALL.into_iter();
        kinds.find(|kind| name.is(kind.name()) && open.kind == TokenKind::LParen)
    }
}

impl TableFunction {
    pub fn has_windows_of(&self, other: &TableFunction) -> bool {
        self.window.kind == other.window.kind
            && self.window.durations == other.window.durations
            && self.offset_ms == other.offset_ms
    }
}

/// Parses a window table function call. Also returns the tokens of its table argument.
pub(super) fn table_function<'t>(
    tokens: &'t [Token],
    name: &Token,
    parser: &mut Parser,
) -> Result<(TableFunction, &'t [Token]), Refusal> {
    let Some(kind) = WindowFunction::called(tokens) else {
        let mut refusal = name.refuse(format!("the table function {} is not known", name.text()));
        refusal.suggestion = Some("use one of TUMBLE, HOP, CUMULATE and SESSION".to_string());
        return Err(refusal);
    };
    let inner = arguments(tokens).unwrap_or_default();
    let takes_offset = kind != WindowFunction::Session;
    let mut parameters = vec!["DATA", "TIMECOL"];
    parameters.extend(kind.parameters());
    let needed = parameters.len();
    if takes_offset {
        parameters.push("OFFSET");
    }
    let mut given: Vec<Option<&[Token]>> = vec![None; parameters.len()];
    for (at, argument) in split(inner).into_iter().enumerate() {
        let (slot, value) = match argument {
            [name, arrow, value @ ..] if arrow.kind == TokenKind::RArrow => {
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
    for tokens in given.by_ref().take(kind.parameters().len()) {
        durations.push(interval(tokens, name)?);
    }
    let offset_ms = match given.next() {
        Some(tokens) if !tokens.is_empty() => interval(tokens, name)?,
        _ => 0,
    };
    let window = WindowCall {
        kind,
        durations,
        time: parser.expression(time, name)?,
        name: Word::of(name),
    };
    let partition_by = partition_by
        .iter()
        .map(|it| parser.expression(it, name))
        .collect::<Result<_, _>>()?;
    Ok((
        TableFunction {
            window,
            offset_ms,
            partition_by,
        },
        table,
    ))
}

fn table_usage(kind: WindowFunction, name: &Token) -> Refusal {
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
    tokens: &'t [Token],
    kind: WindowFunction,
    function: &Token,
) -> Result<(&'t [Token], Vec<Vec<Token>>), Refusal> {
    let [first, rest @ ..] = tokens else {
        return Err(table_usage(kind, function));
    };
    let is_subquery = first.kind == TokenKind::LParen;
    let rest = if is_subquery { tokens } else { rest };
    if !(first.is("TABLE") || is_subquery) || rest.is_empty() {
        let mut refusal = first.refuse(format!("{} reads a table", kind.name()));
        refusal.suggestion = Some("write TABLE before its name: TABLE orders".to_string());
        return Err(refusal);
    }
    let end = split_at(rest, |token| token.is("PARTITION"))[0].len();
    let (table, partition) = rest.split_at(end);
    let [partition, by, columns @ ..] = partition else {
        return Ok((table, Vec::new()));
    };
    if kind != WindowFunction::Session || !by.is("BY") {
        let reason = format!("PARTITION BY is not supported in {}", kind.name());
        return Err(partition.refuse(reason));
    }
    let columns = match columns {
        [open, inner @ .., close]
            if open.kind == TokenKind::LParen && close.kind == TokenKind::RParen =>
        {
            inner
        }
        columns => columns,
    };
    Ok((
        table,
        split(columns).into_iter().map(<[Token]>::to_vec).collect(),
    ))
}

/// Reads `DESCRIPTOR(order_time)`.
fn descriptor<'t>(tokens: &'t [Token], function: &Token) -> Result<&'t [Token], Refusal> {
    let at = tokens.first().unwrap_or(function);
    match arguments(tokens) {
        Some(inner) if at.is("DESCRIPTOR") && split(inner).len() == 1 && !inner.is_empty() => {
            Ok(inner)
        }
        _ => Err(at.refuse("the time column is given as DESCRIPTOR(order_time)")),
    }
}
