//! What a new user runs first, end to end: the demo, README's tour and the tutorial.

mod demo;
mod tour;

#[test]
fn the_tutorial_works_as_written() {
    streamgauge_tests::guide::follow("tutorial.md");
}
