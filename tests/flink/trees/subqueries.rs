//! Random queries with subqueries in their expressions.

use streamgauge_tests::random::Random;

use super::Shape;
use super::queries::{L, Query, R, select};

/// The shapes that Flink can run as they are written.
pub const OF_FLINK: [Shape; 8] = [
    |random| rows_where(&membership("IN", random)),
    |random| rows_where(&membership("NOT IN", random)),
    |random| rows_where(&existence("EXISTS", random)),
    |random| rows_where(&existence("NOT EXISTS", random)),
    |random| rows_where(&format!("l.v = 0 OR {}", membership("IN", random))),
    |random| rows_where(&format!("l.v >= {} - 2", total("MAX(r.v)", random))),
    correlated_totals,
    in_having,
];

pub const OTHERS: [Shape; 6] = [
    |random| {
        let word = random.one_of(&["EXISTS", "NOT EXISTS"]);
        rows_where(&format!("l.v = 0 OR {}", existence(word, random)))
    },
    quantified,
    conditions_as_columns,
    correlated_by_inequality,
    first_match,
    two_levels,
];

fn rows_where(condition: &str) -> Query {
    select(
        &["l.id", "l.v"],
        &format!("FROM {L} AS l WHERE {condition}"),
    )
}

fn inner(random: &mut Random) -> String {
    format!(
        "FROM {} AS r",
        random.one_of(&[R, R, "{upserts}", "{events}"])
    )
}

/// Flink reads the table of IN twice, and then fails to plan it if it has upserts.
fn membership(word: &str, random: &mut Random) -> String {
    let filter = random.one_of(&["r.v > 2 AND MOD(r.id, 3) = 0", "r.k = l.k AND r.v < 8"]);
    let table = random.one_of(&[R, "{events}"]);
    format!("l.v {word} (SELECT r.v FROM {table} AS r WHERE {filter})")
}

fn existence(word: &str, random: &mut Random) -> String {
    let on = random.one_of(&["r.k = l.k AND r.v = l.v", "r.k = l.k AND r.v > l.v + 2"]);
    format!("{word} (SELECT 1 {} WHERE {on})", inner(random))
}

fn total(aggregate: &str, random: &mut Random) -> String {
    format!("(SELECT {aggregate} {})", inner(random))
}

fn correlated_totals(random: &mut Random) -> Query {
    let [count, sum] = [("COUNT(*)", "r.v = l.v"), ("SUM(r.v)", "r.k = l.k")]
        .map(|(aggregate, on)| format!("(SELECT {aggregate} {} WHERE {on})", inner(random)));
    select(&["l.id", &count, &sum], &format!("FROM {L} AS l"))
}

fn in_having(random: &mut Random) -> Query {
    let condition = match random.one_in(2) {
        true => format!("COUNT(*) > 10 + {}", total("MAX(r.v)", random)),
        false => format!(
            "MOD(SUM(id), 10) IN (SELECT r.v {} WHERE r.v > 2)",
            inner(random)
        ),
    };
    let rest = format!("FROM {L} AS l GROUP BY v HAVING {condition}");
    select(&["v", "SUM(id)"], &rest)
}

fn quantified(random: &mut Random) -> Query {
    let comparison = random.one_of(&["> ANY", ">= ALL", "<> ANY", "< ALL"]);
    let rows = format!("SELECT r.v {} WHERE r.k = l.k AND r.v > 2", inner(random));
    rows_where(&format!("l.v {comparison} ({rows})"))
}

/// The subquery of IN has NULLs.
fn conditions_as_columns(random: &mut Random) -> Query {
    let member = format!("l.v IN (SELECT r.v FROM {R} AS r WHERE r.k = l.k)");
    let columns = ["l.id", &member, &existence("EXISTS", random)];
    select(&columns, &format!("FROM {L} AS l"))
}

fn correlated_by_inequality(random: &mut Random) -> Query {
    let count = format!("(SELECT COUNT(*) {} WHERE r.v > l.v)", inner(random));
    select(&["l.id", &count], &format!("FROM {L} AS l"))
}

fn first_match(random: &mut Random) -> Query {
    let rest = "WHERE r.k = l.k ORDER BY r.v DESC, r.id LIMIT 1";
    let first = format!("(SELECT r.id {} {rest})", inner(random));
    select(&["l.id", &first], &format!("FROM {L} AS l"))
}

fn two_levels(random: &mut Random) -> Query {
    let below = format!("SELECT m.v FROM {R} AS m WHERE m.k = l.k AND m.v > l.v");
    let rows = format!(
        "SELECT 1 {} WHERE r.k = l.k AND r.v IN ({below})",
        inner(random)
    );
    rows_where(&format!("EXISTS ({rows})"))
}
