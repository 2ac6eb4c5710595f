//! The operators and aggregates that only the planner of level 32 has.

use streamgauge_tests::broker::only_streamgauge;

use super::Suite;
use crate::{kept_level, levels_from};

const FIRST_LEVEL: i16 = 32;

struct Planner;

impl Suite for Planner {
    const NAME: &str = "planner";
    const JOBS: &[&str] = &[include_str!("planner.yaml")];
    const INPUTS: &str = include_str!("planner.txt");
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    Planner::scenario(kept_level()).keep();
}

#[test]
fn the_operators_of_level_32_continue_from_their_state() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        Planner::scenario(level).upgrade(|_| ());
    }
}
