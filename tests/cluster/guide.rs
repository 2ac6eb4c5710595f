//! Tests the guide for operators, docs/operations/cluster.md.

#[test]
fn every_step_of_the_guide_works() {
    streamgauge_tests::guide::follow("operations/cluster.md");
}
