//! Names the format that a job lacks, in `apply` and `job test`.

use streamgauge_engine::declaration::Declaration;
use streamgauge_engine::plan::Plan;
use streamgauge_operations::query::{Session, preview};

use super::ConnectArgs;
use super::terminal::printable;

/// Warns of each topic that a job reads as JSON, although it has another format. A failure is not
/// reported, since the job's trial has warned already.
pub(super) async fn warn(connect: &ConnectArgs, job: &Declaration, plan: &Plan) {
    let Ok(client) = connect.connect_briefly().await else {
        return;
    };
    let sources = preview::missing_formats(&mut Session::new(client, None), plan).await;
    let topic = &job.topic;
    let of_statement = match job.sql {
        Some(_) => " (with -e, pass the format to --format, or use sql --job)",
        None => "",
    };
    for source in sources.unwrap_or_default() {
        let source = printable(&source);
        eprintln!(
            "{topic}: warning: the records are no plain JSON objects; declare from: \
             {source}{of_statement}; once the job exists, apply it with --from earliest, so that \
             it reads the stored records again"
        );
    }
}
