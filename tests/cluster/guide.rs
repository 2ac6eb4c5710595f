//! Tests the guides for operators, which share the cluster of docs/operations/cluster.md.

#[test]
fn every_step_of_the_guide_works() {
    streamgauge_tests::guide::follow_all(&[
        "operations/cluster.md",
        "operations/upgrading.md",
        "operations/maintenance.md",
    ]);
}
