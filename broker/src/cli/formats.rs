//! Warns in `apply` and `job test` if a job does not declare the format of a non-JSON source.

use streamgauge_common::message::with_help;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_operations::query::{Session, preview};
use streamgauge_physical_plan::plan::Plan;

use super::ConnectArgs;
use super::report::warn_about;

/// Warns about each topic that a job reads as JSON, although it has another format. Returns true if
/// it warned, in which case a dry run's warnings would only be symptoms of this.
pub(super) async fn warn(connect: &ConnectArgs, job: &Declaration, plan: &Plan) -> bool {
    let Ok(client) = connect.connect_briefly().await else {
        return false;
    };
    let sources = preview::missing_formats(&mut Session::new(client, None), plan).await;
    let topic = &job.topic;
    let of_statement = match job.sql {
        Some(_) => " (with -e, pass the format to --format, or use sql --job)",
        None => "",
    };
    let sources = sources.unwrap_or_default();
    for source in &sources {
        let help = format!("declare from: {source}{of_statement}");
        warn_about(
            topic,
            with_help("the records are not plain JSON objects", help),
        );
    }
    !sources.is_empty()
}
