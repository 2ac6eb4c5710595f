//! `topic fields`.

use clap::Args;
use streamgauge_operations::query::Session;
use streamgauge_operations::query::preview::{self, TopicFields};

use super::super::error::CommandError;
use super::super::terminal::{print, printable, table};
use super::super::topic::row;
use super::source::SourceArgs;

#[derive(Debug, Args)]
pub(in crate::cli) struct FieldsArgs {
    /// The name of the topic.
    topic: String,
    #[command(flatten)]
    source: SourceArgs,
}

pub(in crate::cli) async fn fields(args: &FieldsArgs) -> Result<(), CommandError> {
    describe(&mut args.source.session().await?, &args.topic, &args.source).await
}

pub(super) async fn describe(
    session: &mut Session,
    topic: &str,
    source: &SourceArgs,
) -> Result<(), CommandError> {
    let description = preview::describe(session, topic, source.format.clone()).await?;
    let TopicFields {
        records,
        unreadable,
        format,
        fields,
        warnings,
        ..
    } = description.sample;
    let mut rows = vec![row(["FIELD", "TYPES", "PRESENT", "EXAMPLE"])];
    rows.extend(fields.fields.into_iter().map(|field| {
        // Only a field of all records has 100%, and none has 0%.
        let percent = (field.count * 100 / records.max(1)).max(1);
        vec![
            field.path,
            field.types.join(", "),
            format!("{percent}%"),
            field.example,
        ]
    }));
    print(&table(&rows))?;
    for warning in warnings {
        eprintln!("warning: {}", printable(&warning));
    }
    if records == 0 && unreadable == 0 {
        eprintln!("Topic '{topic}' has no records.");
        return Ok(());
    }
    // The notes have the columns.
    let name = if format.starts_with("{ csv:") {
        "csv"
    } else {
        &format
    };
    eprintln!(
        "From the newest {records} records, read as {}; {unreadable} unreadable.",
        printable(name)
    );
    match fields.time {
        Some(time) => {
            let unit = time
                .unit
                .map(|unit| format!(", in {unit}"))
                .unwrap_or_default();
            eprintln!(
                "The event time seems to be {}{unit}.",
                printable(&time.field)
            );
        }
        None => {
            eprintln!("No field looks like an event time; use _timestamp, the record's timestamp.")
        }
    }
    for note in description.notes {
        eprintln!("{}", printable(&note));
    }
    Ok(())
}
