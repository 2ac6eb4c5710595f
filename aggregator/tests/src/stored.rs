//! Stored jobs as texts. A test states the bindings and the state format of a job in a trailing
//! comment, as the files in `aggregator/testdata` do.

use streamgauge_catalog::documents::Documents;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_logical_plan::declaration::{Declaration, StateFormat, StoredJob};
use streamgauge_logical_plan::migrate::{Encoded, with_comment};

/// The job that a text stands for.
pub(crate) fn job(text: &str) -> StoredJob {
    Encoded::Commented(text.to_owned()).into_job(StateFormat::CURRENT)
}

/// The same text for a job with this state format.
pub(crate) fn with_format(text: &str, format: StateFormat) -> String {
    with_comment(&format.apply_to(job(text)), StateFormat::CURRENT)
}

/// The same text for a job of the legacy planner.
pub(crate) fn marked(text: &str) -> String {
    with_format(text, StateFormat::LEGACY)
}

/// [`parse_declarations`] for the text of one job.
pub(crate) fn parse_all(text: &str, file: &str) -> Result<Vec<Declaration>, Vec<Diagnostic>> {
    Documents::parse_stored(&job(text), file).map(|it| it.declarations)
}
