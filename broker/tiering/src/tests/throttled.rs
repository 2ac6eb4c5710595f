//! Archivers under an upload throttle of one byte a second.

use std::time::Duration;

use tokio::time::Instant;

use super::histories::{DAY_MS, Step, World, reconfigure, run};
use crate::throttle::Throttle;

/// The leader has uploaded the first of several objects.
async fn backlog(is_always_backed_up: bool) -> World {
    let mut world = World::new(-1, -1);
    world.archivers[0] = world.archiver_with(0, Throttle::new(|| Some(1)), is_always_backed_up);
    let (producer, age_ms, is_leader) = (0, 0, true);
    for _ in 0..30 {
        world.take(Step::Append { producer, age_ms }).await;
    }
    for _ in 0..2 {
        world.take(Step::Archive { is_leader }).await;
    }
    assert!((1..60).contains(&remote_offsets(&world).1));
    world
}

fn remote_offsets(world: &World) -> (i64, i64) {
    let remote = world.group().logs[0].remote().unwrap();
    (remote.start_offset, remote.end_offset)
}

#[test]
fn retention_goes_on_while_an_upload_waits() {
    run(async {
        let mut world = backlog(false).await;
        let ((_, end), began) = (remote_offsets(&world), Instant::now());
        let step = world.archivers[0].step(world.now_ms).await;
        assert_eq!(began.elapsed().as_secs(), 30);
        assert_eq!((step.has_advanced, step.failure), (true, None));
        assert_eq!(remote_offsets(&world), (0, end));
        reconfigure(&world, |config| config.retention_ms = 1_000);
        world.archivers[0].step(world.now_ms + DAY_MS).await;
        assert_eq!(remote_offsets(&world), (end, end));
    });
}

#[test]
fn internal_topics_are_not_throttled() {
    run(async {
        let mut world = backlog(true).await;
        let ((_, end), began) = (remote_offsets(&world), Instant::now());
        world.archivers[0].step(world.now_ms).await;
        assert!(remote_offsets(&world).1 > end);
        assert!(began.elapsed() < Duration::from_secs(1));
    });
}
