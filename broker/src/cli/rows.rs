//! `topic rows`: the current rows of a table, or of another derived topic of upserts.

use clap::{Args, value_parser};
use indexmap::{IndexMap, IndexSet};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::ask::{self, AnswerArgs, Format, parse, print_json};
use super::error::CommandError;
use super::terminal::{print, table};
use super::topic::key_value;

/// The maximum of `--limit`, since the rows are held in memory until all are read.
const ROWS_MAX: i64 = 1_000_000;
/// The most rows that the broker returns in one page of results.
const PAGE_ROWS_MAX: usize = 10_000;

#[derive(Debug, Args)]
pub(super) struct RowsArgs {
    /// The derived topic that contains the table.
    topic: String,
    /// Print only the rows with this value of a group column, such as shop=amber. Can be repeated.
    #[arg(short, long, value_name = "COLUMN=VALUE", value_parser = key_value)]
    group: Vec<(String, String)>,
    /// Print only the rows whose key contains this text, in upper or lower case.
    #[arg(long = "match", value_name = "TEXT")]
    part: Option<String>,
    /// The maximum number of rows to print.
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..=ROWS_MAX))]
    limit: u32,
    #[command(flatten)]
    answer: AnswerArgs,
}

/// A row by column name. Values stay raw JSON, since a decimal may have more digits than a float.
type Row = IndexMap<String, Box<RawValue>>;

#[derive(Deserialize)]
struct Topic {
    #[serde(default)]
    has_rows: bool,
}

#[derive(Deserialize)]
struct Page {
    results: Vec<Row>,
    next: Option<String>,
}

pub(super) async fn run(args: &RowsArgs) -> Result<(), CommandError> {
    let mut client = args.answer.connect.connect_briefly().await?;
    let path = format!("/api/topics/{}", ask::encoded(&args.topic));
    let topic: Topic = parse(&ask::call_with(&mut client, "GET", &path, None).await?)?;
    if !topic.has_rows {
        return Err(CommandError::Refused(format!(
            "no job writes a table to topic '{0}'; to read its records: streamgauge consume {0}",
            args.topic
        )));
    }
    let limit = args.limit as usize;
    let mut target = format!("{path}/results?limit={}", limit.min(PAGE_ROWS_MAX));
    for (column, value) in &args.group {
        target += &format!("&group.{}={}", ask::encoded(column), ask::encoded(value));
    }
    if let Some(part) = &args.part {
        target += &format!("&match={}", ask::encoded(part));
    }
    let (mut rows, mut next) = (Vec::new(), Some(target));
    while let Some(target) = next.take_if(|_| rows.len() < limit) {
        let page: Page = parse(&ask::call_with(&mut client, "GET", &target, None).await?)?;
        rows.extend(page.results);
        next = page.next;
    }
    let has_more = next.is_some() || rows.len() > limit;
    rows.truncate(limit);
    match args.answer.format {
        Format::Json => print_json(&serde_json::to_vec(&rows).unwrap_or_default())?,
        Format::Text if rows.is_empty() => eprintln!("no rows"),
        Format::Text => print(&table(&cells(&rows)))?,
    }
    if has_more {
        eprintln!("these are the first {limit} rows; raise --limit for more");
    }
    Ok(())
}

/// The cells of the table: a header with the column names, then a line for each row.
fn cells(rows: &[Row]) -> Vec<Vec<String>> {
    let names: IndexSet<&String> = rows.iter().flat_map(Row::keys).collect();
    let cell = |row: &Row, name: &String| match row.get(name).map(|value| value.get()) {
        None | Some("null") => "-".to_owned(),
        Some(json) => serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()),
    };
    let heading = names.iter().copied().cloned().collect();
    let lines = rows.iter();
    let lines = lines.map(|row| names.iter().map(|name| cell(row, name)).collect());
    std::iter::once(heading).chain(lines).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_may_have_different_columns_and_keep_their_digits() {
        let json = r#"[{"shop":"a\"b","sum":12345678901234567890.10},{"shop":null,"top":[1]}]"#;
        let rows: Vec<Row> = serde_json::from_str(json).unwrap();
        let expected = [
            ["shop", "sum", "top"],
            ["a\"b", "12345678901234567890.10", "-"],
            ["-", "-", "[1]"],
        ];
        assert_eq!(cells(&rows), expected);
    }
}
