//! `validate -f`: reports every error in declarations, without a broker.

use std::path::PathBuf;

use clap::Args;
use streamgauge_catalog::check::SourceTopic;
use streamgauge_common::message::Message;
use streamgauge_diagnostics::message_of;
use streamgauge_operations::sources::Sources;
use streamgauge_results::panel::{ChartedTopic, Review};

use super::apply::{FolderArgs, Wanted};
use super::error::CommandError;
use super::report::{self, StrictArgs, rendered};
use super::terminal::print;

#[derive(Debug, Args)]
pub(super) struct ValidateArgs {
    /// A declaration file, a directory of *.yaml files, or - for stdin. Can be repeated.
    #[arg(short, long = "file", required = true, num_args = 1.., value_name = "FILE|DIR")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    folders: FolderArgs,
    #[command(flatten)]
    strict: StrictArgs,
}

pub(super) fn run(args: &ValidateArgs) -> Result<(), CommandError> {
    let mut resources = args.folders.read(&args.files);
    resources.check_configs();
    let Wanted {
        documents, topics, ..
    } = Wanted::of(resources)?;
    let sources = Sources::declared_in(&documents.declarations);
    let mut text = String::from_iter(topics.iter().map(|it| format!("{}: valid\n", it.topic)));
    let mut is_refused = false;
    for declaration in &documents.declarations {
        if let Err(error) = sources.check_lateness(declaration) {
            report::error(error.to_string());
            is_refused = true;
            continue;
        }
        let (topic, source) = (&declaration.topic, &declaration.from.topic);
        let mut others = documents.declarations.iter();
        // Alert rules can be checked fully only if the job that writes their source is declared
        // too.
        let is_unknown =
            !declaration.rules.is_empty() && !others.any(|other| other.topic == *source);
        let unless = match is_unknown {
            true => format!(", if a job writes '{source}' with the columns that its rules name"),
            false => String::new(),
        };
        text.push_str(&format!("{topic}: valid{unless}\n"));
        for warning in sources.warnings(declaration) {
            text.push_str(&rendered(&message_of(&warning)));
        }
    }
    for dashboard in &documents.dashboards {
        let name = format!("dashboard {}", dashboard.name);
        let job = |topic: &str| documents.declarations.iter().find(|job| job.topic == topic);
        let source = |topic: &str| {
            job(topic).map_or(SourceTopic::Missing, |job| {
                SourceTopic::Derived(job.stored())
            })
        };
        let review = Review::of(dashboard, &name, |topic| {
            ChartedTopic::declared(job(topic)?, source, None)
        });
        for error in &review.errors {
            report::error(format!("{name}: {}: {}", error.field, error.reason));
            is_refused = true;
        }
        if review.errors.is_empty() {
            text.push_str(&format!("{name}: valid\n"));
        }
        for warning in &review.warnings {
            text.push_str(&rendered(&Message::warning(warning).about(&name)));
        }
    }
    if is_refused {
        return Err(CommandError::Reported);
    }
    let printed = print(&text);
    args.strict.check().and(printed)
}
