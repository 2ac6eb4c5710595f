//! Tests `plan/lineage` with whole jobs.

use streamgauge_aggregates::incomplete::{Incomplete, Loss};
use streamgauge_catalog::check::compile;

#[test]
fn a_loss_is_marked_as_far_as_state_can_carry_it() {
    const HOUR_MS: i64 = 3_600_000;
    let mut lost = Incomplete::default();
    lost.add_instant(Loss::Late, 30_000);
    for (rest, reach_ms) in [
        ("aggregate: { n: count(*) }", None),
        ("aggregate: { n: increase(c) }", Some(48 * HOUR_MS)),
        (
            "aggregate: { n: count(*) }\nempty: zero\nforget_after: 3h",
            Some(3 * HOUR_MS),
        ),
    ] {
        let head = "topic: t\nfrom: { topic: s }\ntime: record\nwindow: { tumbling: 1m }";
        let plan = compile("t", format!("{head}\ngroup_by: [k]\n{rest}")).unwrap();
        let span = |it: &Incomplete| it.ranges().first().map(|it| (it.from, it.to));
        let affected = plan.affected_windows(&lost);
        assert_eq!(span(&affected), Some((0, 60_000)));
        let expected = reach_ms.map(|it| (60_000, 60_000 + it));
        assert_eq!(span(&plan.dependent_windows(&affected)), expected);
    }
}
