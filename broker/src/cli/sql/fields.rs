//! `topic fields`: lists the fields in a sample of a topic's records.

use clap::Args;
use streamgauge_common::message::Message;
use streamgauge_operations::query::{inspect, preview};

use super::super::error::CommandError;
use super::super::terminal::{print, printable, table};
use super::super::topic::row;
use super::source::SourceArgs;
use crate::cli::report;

#[derive(Debug, Args)]
pub(in crate::cli) struct FieldsArgs {
    /// The name of the topic.
    topic: String,
    #[command(flatten)]
    source: SourceArgs,
}

pub(in crate::cli) async fn fields(args: &FieldsArgs) -> Result<(), CommandError> {
    let (mut session, format) = (args.source.session().await?, args.source.format.clone());
    session.client().describe_topic(&args.topic).await?;
    let description = preview::describe(&mut session, &args.topic, format).await?;
    let (remarks, sample) = (
        inspect::remarks(&args.topic, &description),
        description.sample,
    );
    let mut rows = vec![row(["FIELD", "TYPES", "PRESENT", "EXAMPLE"])];
    let fields = sample.fields.fields.into_iter();
    rows.extend(fields.map(|field| inspect::field_cells(field, sample.records).into()));
    print(&table(&rows))?;
    for warning in sample.warnings {
        let mut message = Message::warning(warning);
        // Replace a hint to run `topic fields`, since the user is already running it.
        if let Some(help) = message
            .help
            .as_mut()
            .filter(|it| it.contains("topic fields"))
        {
            *help = match args.source.format {
                Some(_) => "leave out --format, so that it is detected".to_owned(),
                None => "if the topic mixes formats, give each its own topic".to_owned(),
            };
        }
        report::report(&message);
    }
    for remark in remarks {
        eprintln!("{}", printable(&remark));
    }
    Ok(())
}
