//! Tests that merge detects an internal batch that is lost while the next ones commit.

use std::time::Duration;

use tokio::time::sleep;

use super::brokers::seeds_with_quick;
use super::runs::Seed;
use super::{Random, World, internal_topic};

/// A lost batch may be the one that ends a partition's idleness. The records are in order, so a
/// late record proves that merge has closed a window without that batch.
#[test]
fn no_window_closes_without_the_records_of_a_lost_batch() {
    for seed in seeds_with_quick(4) {
        let _seed = Seed(seed);
        let (mut world, mut random) = (World::new(seed, 2, 1), Random(seed));
        let mut time_ms = 0;
        world.live(|_, _, _| async {
            for _ in 0..80 {
                time_ms += random.below(2_500) as i64;
                world.send(random.below(2) as usize, [time_ms]);
                let pause_ms = [300, 8_000][random.below(2) as usize];
                sleep(Duration::from_millis(random.below(pause_ms))).await;
                for log in world.cluster.partitions(&internal_topic("sums")) {
                    if random.below(5) == 0 {
                        log.lose_next_append(Duration::from_millis(random.below(2_000)));
                    }
                }
            }
        });
        world.cluster.crash(|| 0);
        world.time_ms += time_ms;
        world.finish();
        world.check();
        assert_eq!(world.places("sums-late"), [].into(), "late records");
    }
}
