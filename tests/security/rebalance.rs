//! `broker rebalance` names the permission that it lacks, and never plans for a part of the topics.

use crate::secured::Secured;

#[test]
fn a_rebalance_needs_the_documented_permissions() {
    let secured = Secured::start("rebalance", &[]);
    for (refusal, right) in [
        ("listing reassignments", "describe --cluster"),
        ("the cluster's configs", "describe-configs --cluster"),
        ("Describe on all topics", "describe --topic '*'"),
        ("reassigning partitions", "alter --cluster"),
        ("the cluster's configs", "alter-configs --cluster"),
    ] {
        let refused = secured.try_sh("as alice broker rebalance");
        let said = refused.stderr;
        assert!(
            !refused.status.success() && said.contains(refusal),
            "before {right}: {said}"
        );
        secured.sh(&format!("as admin acl add alice {right}"));
    }
    assert!(
        secured
            .sh("as alice broker rebalance")
            .contains("No partition had to move")
    );
}
