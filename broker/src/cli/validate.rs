//! `validate -f`: reports every mistake in declarations, without a broker.

use std::path::PathBuf;

use clap::Args;
use streamgauge_engine::check::{SourceTopic, state_warnings};
use streamgauge_engine::message::{Message, Severity};
use streamgauge_jobs::declaration_files::{is_script, skipped_files};
use streamgauge_jobs::declared::Resources;
use streamgauge_results::panel::{ChartedTopic, Review};

use super::apply::{DepthArgs, Wanted, name_skipped};
use super::error::CommandError;
use super::report::{self, rendered};
use super::terminal::print;

#[derive(Debug, Args)]
pub(super) struct ValidateArgs {
    /// A declaration file, a directory of *.yaml files, or - for stdin. Can be repeated.
    #[arg(short, long = "file", required = true, num_args = 1.., value_name = "FILE|DIR")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    depth: DepthArgs,
}

pub(super) fn run(args: &ValidateArgs) -> Result<(), CommandError> {
    let depth = args.depth.depth();
    let mut resources = Resources::read(&args.files, depth);
    resources.check_configs();
    let Wanted {
        documents, topics, ..
    } = Wanted::of(resources)?;
    let mut skipped = skipped_files(&args.files, depth).unwrap_or_default();
    skipped.retain(|file| !is_script(file));
    name_skipped(&skipped, depth);
    let mut text = String::from_iter(topics.iter().map(|it| format!("{}: valid\n", it.topic)));
    for declaration in &documents.declarations {
        let (topic, source) = (&declaration.topic, &declaration.from.topic);
        let mut others = documents.declarations.iter();
        // Rules are about the columns of the results in their source topic.
        let is_unknown =
            !declaration.rules.is_empty() && !others.any(|other| other.topic == *source);
        let unless = match is_unknown {
            true => format!(", if a job writes '{source}' with the columns that its rules name"),
            false => String::new(),
        };
        text.push_str(&format!("{topic}: valid{unless}\n"));
        for warning in declaration
            .warnings
            .iter()
            .chain(&state_warnings(declaration))
        {
            text.push_str(&rendered(&Message::located(Severity::Warning, warning, "")));
        }
    }
    let mut is_refused = false;
    for dashboard in &documents.dashboards {
        let name = format!("dashboard {}", dashboard.name);
        let job = |topic: &str| documents.declarations.iter().find(|job| job.topic == topic);
        let source = |topic: &str| {
            job(topic).map_or(SourceTopic::Missing, |job| SourceTopic::of(Some(&job.text)))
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
        return Err(CommandError::Told);
    }
    print(&text)
}
