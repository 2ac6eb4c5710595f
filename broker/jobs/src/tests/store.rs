//! Jobs over tiered topics whose remote store fails.

use std::time::Duration;

use serde_json::Value;

use super::{DECLARATION, World, has_read_everything, wait_until};
use crate::state::checkpoint::CheckpointPolicy;
use crate::status::{JobState, JobStatus, StatusRegistry};

/// Far more than the idle timeout, and than all windows take.
const OUTAGE: Duration = Duration::from_secs(30);

fn job(statuses: &StatusRegistry) -> JobStatus {
    statuses.job("sums").unwrap_or_default()
}

fn awaits_store(job: &JobStatus) -> bool {
    let names_store = |reason: &str| reason.contains("the remote store cannot be read");
    job.state == JobState::Waiting && job.reason.as_deref().is_some_and(names_store)
}

/// The records in each reported window.
fn counts(world: &World) -> Vec<i64> {
    let records = world.cluster.partition("sums", 0).records().into_iter();
    let results = records.map(|it| serde_json::from_slice::<Value>(&it.value.unwrap()).unwrap());
    results.map(|it| it["n"].as_i64().unwrap()).collect()
}

/// Ends the outage of a topic, and expects that the job goes on without a restart.
async fn recover(world: &World, topic: &str, statuses: &StatusRegistry) {
    world.cluster.partition(topic, 0).set_unreachable(0..0);
    let is_through = || {
        let job = job(statuses);
        job.state == JobState::Running && has_read_everything(&world.cluster, &job)
    };
    wait_until(is_through, statuses).await;
    assert_eq!(job(statuses).restarts, 0);
}

fn check(mut world: World) {
    world.cluster.crash(|| 0);
    world.finish();
    assert!(world.places("sums-late").is_empty());
    world.check();
}

#[test]
fn a_job_reports_the_windows_before_an_unreadable_record_and_no_other() {
    let owned = World::new(0, 2, 1);
    let world = &owned;
    for times_ms in [[0, 500], [1_500, 2_500], [2_600, 3_500]] {
        world.send(0, times_ms);
    }
    world.send(1, [100, 5_000]);
    world.cluster.partition("events", 0).set_unreachable(4..6);
    world.live(|statuses, _, _| async move {
        tokio::time::sleep(OUTAGE).await;
        let waiting = job(&statuses);
        assert!(awaits_store(&waiting), "{waiting:?}");
        assert_eq!(waiting.sources[&0].lag, 2);
        assert!(waiting.reason.unwrap().contains("topic 'events'"));
        assert_eq!(counts(world), [3, 1]);
        recover(world, "events", &statuses).await;
    });
    check(owned);
}

#[test]
fn a_time_scan_waits_for_the_store() {
    let owned = World::new(0, 1, 1);
    let world = &owned;
    let unbounded = DECLARATION.replace(" max_out_of_orderness: 300ms,", "");
    let small = format!("{unbounded}limits: {{ state_per_partition: 1KB }}\n");
    world.cluster.alter("sums", &small);
    for times_ms in [[-9_000, -8_000], [-7_000, -6_000], [-5_000, -4_000]] {
        world.send(0, times_ms);
    }
    world.cluster.partition("events", 0).set_unreachable(4..6);
    world.live(|statuses, _, _| async move {
        tokio::time::sleep(OUTAGE).await;
        assert!(awaits_store(&job(&statuses)), "{:?}", job(&statuses));
        // The unread records may belong to any window.
        assert_eq!(counts(world), [0; 0]);
        recover(world, "events", &statuses).await;
        tokio::time::sleep(OUTAGE).await;
    });
    assert_eq!(counts(world).iter().sum::<i64>(), 6);
}

#[test]
fn a_job_that_cannot_read_its_own_last_results_waits_too() {
    // With this seed the state stays in memory, so there is no checkpoint.
    let mut owned = World::new(4, 1, 1);
    owned.policy = CheckpointPolicy {
        applied_bytes: 1 << 30,
        state_bytes_max: 0,
        interval_ms: 3_600_000,
    };
    let world = &owned;
    world.send(0, [0, 1_500, 2_500]);
    world.live(|statuses, _, _| async move {
        wait_until(|| counts(world).len() >= 2, &statuses).await;
    });
    world.cluster.crash(|| 0);
    let results = world.cluster.partition("sums", 0);
    results.forget_producers();
    results.set_unreachable(0..2);
    world.live(|statuses, _, _| async move {
        tokio::time::sleep(OUTAGE).await;
        wait_until(|| awaits_store(&job(&statuses)), &statuses).await;
        recover(world, "sums", &statuses).await;
    });
    check(owned);
}
