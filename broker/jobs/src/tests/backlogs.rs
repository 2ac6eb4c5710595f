//! Tests backlogs that other tasks read ahead.

use std::collections::BTreeSet;

use super::brokers::seeds;
use super::{WINDOW_MS, World};

/// In one partition, it follows from the records alone which of them are late.
#[test]
fn the_same_records_of_a_backlog_are_late_as_if_it_were_read_in_order() {
    for seed in seeds() {
        println!("JOBS_SEED={seed}");
        let mut world = World::new(2 * seed, 1, 1 + seed as usize % 3);
        let (mut late, mut offset, mut newest_ms) = (BTreeSet::new(), 0, 0);
        for _ in 0..150 {
            let times_ms = Vec::from_iter((0..4).map(|_| {
                let time_ms = match world.random.below(60) {
                    0 => (newest_ms - world.random.below(2_000) as i64).max(0),
                    _ => newest_ms + world.random.below(100) as i64,
                };
                if (time_ms / WINDOW_MS + 1) * WINDOW_MS <= newest_ms - 300 {
                    late.insert(("0".to_owned(), offset.to_string()));
                }
                (offset, newest_ms) = (offset + 1, newest_ms.max(time_ms));
                time_ms
            }));
            world.send(0, times_ms);
        }
        world.time_ms += newest_ms;
        world.finish();
        world.check();
        assert_eq!(world.places("sums-late"), late, "seed {seed}");
    }
}
