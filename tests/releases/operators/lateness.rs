//! The closed panes of jobs with `allowed_lateness: auto`, from level 33 on. Late records revise
//! windows that the release has closed, and whose source records are deleted.
//!
//! The week after which a window is final counts only hours in which the job has read records. So
//! the windows stay revisable however old the directories get.

use streamgauge_tests::broker::only_streamgauge;

use super::Suite;
use crate::{kept_level, levels_from};

const FIRST_LEVEL: i16 = 33;

struct Lateness;

impl Suite for Lateness {
    const NAME: &str = "lateness";
    const JOBS: &[&str] = &[include_str!("lateness.yaml")];
    const INPUTS: &str = include_str!("lateness.txt");
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    Lateness::scenario(kept_level()).keep();
}

#[test]
fn late_records_revise_the_windows_that_a_release_has_closed() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        Lateness::scenario(level).upgrade(|_| ());
    }
}
