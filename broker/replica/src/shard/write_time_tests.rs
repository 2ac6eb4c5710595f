//! Retention by write time among replicas that got the records at different times.

use std::sync::Arc;

use streamgauge_config::TopicConfig;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_storage::disk::sim::SimDisk;

use super::replica_tests::Trio;

const CHECK_INTERVAL_MS: i64 = 1_000_000;

#[test]
fn a_follower_that_caught_up_late_deletes_when_its_leader_does() {
    let configure = |config: &mut TopicConfig| {
        config.ages_by_write_time = true;
        config.retention_ms = CHECK_INTERVAL_MS * 3 / 2;
    };
    let mut trio = Trio::start_configured(configure, |_| Arc::new(SimDisk::new()));
    trio.nodes[2].is_cut_off = true;
    let batch = BatchBuilder::new().record(1_000 * CHECK_INTERVAL_MS, None, Some(b"result"));
    let mut answer = trio.append_to(0, batch.build().unwrap(), |_| {});
    answer.try_recv().unwrap().unwrap();
    trio.nodes[2].is_cut_off = false;
    for start in [0, 1] {
        trio.now_ms += CHECK_INTERVAL_MS;
        trio.run(10_000);
        for node in &trio.nodes {
            let view = &node.view;
            assert_eq!((view.log_start_offset(), view.high_watermark()), (start, 1));
        }
    }
}
