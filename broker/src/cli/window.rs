//! `topic window`: prints the source records from which a result was computed.

use clap::Args;
use serde_json::{Map, Value};
use streamgauge_node::services::records::ShownRecord;
use streamgauge_web::monitoring::window::WindowRecords;

use super::ask::{self, AnswerArgs, Format, parse, print_json};
use super::backtest::timestamp;
use super::error::CommandError;
use super::terminal::{print, printable, table, time_text};
use super::topic::{key_value, row};

#[derive(Debug, Args)]
pub(super) struct WindowArgs {
    /// The derived topic that contains the result.
    topic: String,
    /// The window_start of the result.
    #[arg(long, value_name = "TIMESTAMP", value_parser = timestamp)]
    start: i64,
    /// The window_end of the result. Required only for session windows.
    #[arg(long, value_name = "TIMESTAMP", value_parser = timestamp)]
    end: Option<i64>,
    /// The value of a group column, such as shop=amber. Repeat for each group column.
    #[arg(short, long, value_name = "COLUMN=VALUE", value_parser = key_value)]
    group: Vec<(String, String)>,
    #[command(flatten)]
    answer: AnswerArgs,
}

impl WindowArgs {
    fn target(&self) -> String {
        let columns = self.group.iter().cloned();
        let group: Map<String, Value> = columns
            .map(|(column, value)| (column, Value::from(value)))
            .collect();
        let end = self.end.map_or(String::new(), |end| format!("&end={end}"));
        format!(
            "/api/topics/{}/window?start={}{end}&group={}",
            ask::encoded(&self.topic),
            self.start,
            ask::encoded(&Value::from(group).to_string())
        )
    }
}

pub(super) async fn run(args: &WindowArgs) -> Result<(), CommandError> {
    let json = ask::get(&args.answer.connect, &args.target()).await?;
    if args.answer.format == Format::Json {
        return print_json(&json);
    }
    let found: WindowRecords = parse(&json)?;
    print(&table(&rows(&found.records)))?;
    eprintln!("{}", note(&found));
    Ok(())
}

fn rows(records: &[ShownRecord]) -> Vec<Vec<String>> {
    let mut rows = vec![row(["TIME", "PARTITION", "OFFSET", "KEY", "VALUE"])];
    let text = |text: &Option<String>| text.as_deref().map_or("-".to_owned(), printable);
    rows.extend(records.iter().map(|record| {
        vec![
            time_text(record.time_ms),
            record.partition.to_string(),
            record.offset.to_string(),
            text(&record.key),
            text(&record.value),
        ]
    }));
    rows
}

fn note(found: &WindowRecords) -> String {
    let records = if found.count == 1 {
        "record"
    } else {
        "records"
    };
    let mut note = format!(
        "{} {records} from {} to {}",
        found.count,
        time_text(found.start_ms),
        time_text(found.end_ms)
    );
    if found.count > found.records.len() as u64 {
        note.push_str(&format!("; the first {} are shown", found.records.len()));
    }
    if !found.is_complete {
        note.push_str("; there may be more, since not all of the source was searched");
    }
    if found.is_approximate {
        note.push_str("; the job may have counted other copies of a key, from other partitions");
    }
    note
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: WindowArgs,
    }

    #[test]
    fn a_window_is_named_as_its_result_names_it() {
        let line = "window sums --start 2025-11-22T10:00:00.000Z -g shop=a&b -g country=DE";
        let Line { args } = Line::try_parse_from(line.split(' ')).unwrap();
        let target = args.target();
        let request =
            streamgauge_web::monitoring::ApiRequest::new("GET", &target, Default::default());
        let request = request.unwrap();
        assert_eq!(request.path, ["api", "topics", "sums", "window"]);
        assert_eq!(request.parameter("start"), Some("1763805600000"));
        assert_eq!(request.parameter("end"), None);
        let group: Value = serde_json::from_str(request.parameter("group").unwrap()).unwrap();
        assert_eq!(group, serde_json::json!({ "shop": "a&b", "country": "DE" }));
    }

    #[test]
    fn the_note_says_what_is_missing() {
        let found = WindowRecords {
            start_ms: 0,
            end_ms: 60_000,
            count: 3,
            is_complete: false,
            is_approximate: false,
            records: Vec::new(),
        };
        assert_eq!(
            note(&found),
            "3 records from 1970-01-01T00:00:00.000Z to 1970-01-01T00:01:00.000Z; the first 0 are \
             shown; there may be more, since not all of the source was searched"
        );
    }
}
