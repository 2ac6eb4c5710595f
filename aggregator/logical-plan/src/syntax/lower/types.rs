//! Reads the type of a cast or of a literal.

use sqlparser::tokenizer::Token as TokenKind;
use streamgauge_common::expr::{SqlType, TypeKind};

use crate::syntax::cursor::Cursor;
use crate::syntax::token::{Token, text_of};

/// Each standard type, with its comma-separated synonyms in other dialects.
const SYNONYMS: [(&str, &str); 7] = [
    ("SMALLINT", "INT2,Int16"),
    (
        "BIGINT",
        "INT4,INT8,Int32,INT64,UInt8,UInt16,UInt32,SIGNED,SIGNED INTEGER",
    ),
    ("DECIMAL", "UInt64,UBIGINT,HUGEINT"),
    ("DOUBLE PRECISION", "FLOAT4,FLOAT8,Float32,FLOAT64"),
    ("VARCHAR", "CHARACTER VARYING"),
    ("CHAR", "CHARACTER"),
    ("TIMESTAMP", "DATETIME,TIMESTAMP_NTZ"),
];

pub(super) fn sql_type(tokens: &[Token]) -> SqlType {
    let array = |element: &[Token], before: &str, after: &str| {
        let element = sql_type(element);
        let spelling = format!("{before}{element}{after}");
        SqlType::new(TypeKind::Array(Some(element.into())), &spelling)
    };
    let found = match tokens {
        [element @ .., open, close] if open.spells("[") && close.spells("]") => {
            Some(array(element, "", "[]"))
        }
        [_, .., last] if last.is("ARRAY") => Some(array(&tokens[..tokens.len() - 1], "", " ARRAY")),
        [first, open, element @ .., close] if first.is("ARRAY") && open.spells("<") => {
            // `>>` closes the element's type too.
            let own = close.spells(">>").then(|| close.sign(TokenKind::Gt));
            let element = Vec::from_iter(element.iter().cloned().chain(own));
            close
                .text()
                .ends_with('>')
                .then(|| array(&element, "ARRAY<", ">"))
        }
        _ => scalar(tokens),
    };
    found.unwrap_or_else(|| SqlType::new(TypeKind::Unsupported, &text_of(tokens).text))
}

fn scalar(tokens: &[Token]) -> Option<SqlType> {
    let mut cursor = Cursor::new(tokens);
    let first = cursor.next("").ok().filter(|it| !it.is_quoted())?;
    let mut name = first.text().to_ascii_uppercase();
    let mut second = ["PRECISION", "VARYING", "INTEGER"].into_iter();
    name.extend(
        second
            .find(|it| cursor.take(it))
            .into_iter()
            .flat_map(|it| [" ", it]),
    );
    if name == "INTERVAL" {
        let spelling = text_of(tokens).text.to_ascii_uppercase();
        return Some(SqlType::new(TypeKind::Interval, &spelling));
    }
    let mut numbers = Vec::new();
    while cursor.take(if numbers.is_empty() { "(" } else { "," }) {
        let sign = if cursor.take("-") { "-" } else { "" };
        numbers.push(format!(
            "{sign}{}",
            cursor.next("").ok()?.text().to_ascii_uppercase()
        ));
    }
    (numbers.is_empty() || cursor.take(")")).then_some(())?;
    let mut zones = ["WITH TIME ZONE", "WITHOUT TIME ZONE"].into_iter();
    let zone = zones.find(|it| name.starts_with("TIME") && cursor.take(it));
    cursor.peek().is_none().then_some(())?;
    let spelled = |name: &str, numbers: &[String]| {
        let list = (!numbers.is_empty()).then(|| format!("({})", numbers.join(",")));
        let zone = zone.map(|it| format!(" {it}"));
        [Some(name.to_owned()), list, zone]
            .into_iter()
            .flatten()
            .collect::<String>()
    };
    for (standard, synonyms) in SYNONYMS {
        if let Some(own) = synonyms
            .split(',')
            .find(|it| it.eq_ignore_ascii_case(&name))
        {
            let of_standard = match standard {
                "DECIMAL" => vec!["38".to_owned(), "0".to_owned()],
                _ => numbers.clone(),
            };
            let kind = kind(standard, &of_standard, zone)?;
            let standard = SqlType::new(kind, &spelled(standard, &of_standard));
            return Some(SqlType::new(
                TypeKind::Synonym(standard.into()),
                &spelled(own, &numbers),
            ));
        }
    }
    let written = if name == "TIMESTAMP_LTZ" {
        first.text()
    } else {
        &name
    };
    Some(SqlType::new(
        kind(&name, &numbers, zone)?,
        &spelled(written, &numbers),
    ))
}

fn kind(name: &str, numbers: &[String], zone: Option<&str>) -> Option<TypeKind> {
    let first = numbers.first().map(|it| it.parse::<u64>());
    let length = first.clone().map(|it| it.unwrap_or(0));
    Some(match (name, numbers) {
        ("TINYINT", []) => TypeKind::TinyInt,
        ("SMALLINT", []) => TypeKind::SmallInt,
        ("BIGINT" | "INT" | "INTEGER", []) => TypeKind::Integer,
        ("DECIMAL" | "NUMERIC" | "DEC", [] | [_] | [_, _]) => TypeKind::Decimal {
            scale: match numbers.get(1) {
                Some(scale) => Some(scale.parse().ok()?),
                None => first.transpose().ok()?.map(|_| 0),
            },
        },
        ("DOUBLE" | "FLOAT", _) | ("DOUBLE PRECISION", []) => TypeKind::Double,
        ("REAL", []) => TypeKind::Real,
        ("BOOLEAN" | "BOOL", []) => TypeKind::Boolean,
        ("VARCHAR" | "STRING" | "TEXT", []) => TypeKind::String,
        ("VARCHAR", [_]) => TypeKind::Varchar(length?),
        ("CHAR", [] | [_]) => TypeKind::Char(length.unwrap_or(1)),
        ("DATE", []) => TypeKind::Date,
        ("TIME" | "TIMETZ", [] | [_]) => TypeKind::Time {
            is_plain: name == "TIME" && numbers.is_empty() && zone.is_none(),
        },
        ("TIMESTAMP" | "TIMESTAMPTZ", [] | [_]) => TypeKind::Timestamp {
            precision: first.transpose().ok()?,
            has_zone: name == "TIMESTAMPTZ" || zone == Some("WITH TIME ZONE"),
        },
        ("TIMESTAMP_LTZ", [] | [_]) => TypeKind::TimestampLtz {
            precision: first.map(|it| it.unwrap_or(u64::MAX)),
        },
        ("JSON" | "JSONB" | "UUID", []) => TypeKind::Unchanged,
        _ => return None,
    })
}
