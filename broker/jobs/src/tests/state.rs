//! Tests which state a job goes on from, and what it says if it cannot.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_common::levels::Levels;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::merge::MergerConfig;
use uuid::Uuid;

use super::{BASE_MS, DECLARATION, World, internal_topic, wait_until};
use crate::status::{JobState, JobStatus, StatusRegistry};
use crate::test_util::memory::{MemoryCluster, MemoryLog};

/// Waits until the job is in a state, and returns its status.
async fn wait_for(statuses: &StatusRegistry, state: JobState) -> JobStatus {
    let job = || statuses.job("sums").filter(|job| job.state == state);
    wait_until(|| job().is_some(), statuses).await;
    job().unwrap()
}

#[test]
fn a_declaration_that_means_the_same_goes_on_from_the_state_of_the_old_one() {
    let mut world = World::new(1, 2, 2);
    for round in 0..4 {
        for _ in 0..10 {
            world.produce();
        }
        let spaces = " ".repeat(round);
        let text = DECLARATION.replace("count(*)", &format!("COUNT({spaces}*{spaces})"));
        world.cluster.alter("sums", &text);
        world.finish();
    }
    world.check();
}

#[test]
fn a_declaration_that_means_something_else_leaves_the_state_alone() {
    let mut world = World::new(2, 1, 1);
    for _ in 0..10 {
        world.produce();
    }
    world.finish();
    let cluster = Arc::clone(&world.cluster);
    cluster.alter("sums", DECLARATION.replace("sum(v)", "max(v)"));
    world.live(|statuses, _, _| async move {
        let reason = wait_for(&statuses, JobState::Failed).await.reason.unwrap();
        assert!(reason.contains("differs in aggregate"), "{reason}");
        cluster.alter("sums", DECLARATION);
        wait_for(&statuses, JobState::Running).await;
    });
    world.cluster.crash(|| 0);
    world.produce();
    world.finish();
    world.check();
}

/// Appends a record of the first window, with a group of its own.
fn append_early(cluster: &MemoryCluster, group: usize) {
    let text = format!("{{\"t\":{BASE_MS},\"k\":\"group {group}\",\"v\":1}}");
    let record = BatchBuilder::new().record(BASE_MS, None, Some(text.as_bytes()));
    cluster
        .partition("events", group % 2)
        .append_committed(record.build().unwrap());
}

#[test]
fn a_job_whose_state_is_full_pauses_until_the_limit_is_raised() {
    let mut world = World::new(3, 2, 2);
    let cluster = Arc::clone(&world.cluster);
    cluster.set_state_bytes_max(100);
    for life in 0..3 {
        let cluster = Arc::clone(&cluster);
        world.live(|statuses, stop, supervisor| async move {
            for group in 0..20 {
                append_early(&cluster, life * 20 + group);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            wait_for(&statuses, JobState::Waiting).await;
            tokio::time::sleep(Duration::from_secs(60)).await;
            let job = statuses.job("sums").unwrap();
            let reason = job.reason.unwrap();
            let setting = "streamgauge.aggregation.state.max.bytes is 100;";
            assert!(reason.contains(setting), "{reason}");
            assert_eq!((job.state, job.restarts), (JobState::Waiting, 0));
            stop.send_replace(true);
            supervisor.await.unwrap();
        });
    }
    world.live(|statuses, _, _| async move {
        wait_for(&statuses, JobState::Waiting).await;
        cluster.set_state_bytes_max(1 << 20);
        let job = wait_for(&statuses, JobState::Running).await;
        assert_eq!((job.reason, job.restarts), (None, 0));
    });
    world.cluster.crash(|| 0);
    world.finish();
    world.check();
}

#[test]
fn a_full_state_does_not_keep_a_window_from_its_end() {
    let mut world = World::new(4, 1, 1);
    for _ in 0..30 {
        world.produce();
    }
    // Every state is too large, but the end of the first window is in the log.
    world.cluster.set_state_bytes_max(0);
    world.finish();
    world.check();
}

#[test]
fn a_job_that_starts_with_a_full_state_reads_on_to_the_windows_end() {
    let mut world = World::new(5, 1, 1);
    let cluster = Arc::clone(&world.cluster);
    cluster.set_state_bytes_max(100);
    world.live(|statuses, stop, supervisor| async move {
        for group in 0..20 {
            append_early(&cluster, 2 * group);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        wait_for(&statuses, JobState::Waiting).await;
        stop.send_replace(true);
        supervisor.await.unwrap();
    });
    world.finish();
    world.check();
}

/// Appends a batch with a record for each group.
fn append(cluster: &MemoryCluster, partition: usize, time_ms: i64, groups: u64) {
    let mut builder = BatchBuilder::new();
    for group in 0..groups {
        let text = format!("{{\"t\":{time_ms},\"k\":\"{group}\",\"v\":1}}");
        builder.push(time_ms, None, Some(text.as_bytes()), &[]);
    }
    let log = cluster.partition("events", partition);
    log.append_committed(builder.build().unwrap());
}

#[test]
fn a_pause_ends_once_the_last_source_is_past_the_window() {
    let world = World::new(5, 2, 1);
    let cluster = Arc::clone(&world.cluster);
    // Otherwise the window would end without the other source.
    cluster.alter("sums", DECLARATION.replace("400ms", "1h"));
    cluster.set_state_bytes_max(100);
    world.live(|statuses, _, _| async move {
        for _ in 0..2 {
            append(&cluster, 0, BASE_MS, 20);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        wait_for(&statuses, JobState::Waiting).await;
        for partition in [0, 1] {
            append(&cluster, partition, BASE_MS + 10_000, 1);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        wait_for(&statuses, JobState::Running).await;
    });
}

#[test]
fn a_full_state_of_overlapping_windows_waits_for_a_higher_limit() {
    let world = World::new(5, 1, 1);
    let cluster = Arc::clone(&world.cluster);
    let hopping = DECLARATION.replace("{ tumbling: 1s }", "{ hopping: 2s, every: 1s }");
    cluster.alter("sums", &hopping);
    cluster.set_state_bytes_max(100);
    world.live(|statuses, _, _| async move {
        append(&cluster, 0, BASE_MS, 20);
        tokio::time::sleep(Duration::from_millis(100)).await;
        // This batch ends a window, which frees too little.
        append(&cluster, 0, BASE_MS + 1500, 20);
        wait_for(&statuses, JobState::Waiting).await;
        cluster.set_state_bytes_max(1 << 20);
        wait_for(&statuses, JobState::Running).await;
    });
}

#[test]
fn a_pause_ends_with_a_batch_that_has_very_many_results() {
    let world = World::new(5, 1, 1);
    let cluster = Arc::clone(&world.cluster);
    cluster.set_state_bytes_max(100);
    let results = MergerConfig::default().results_max as u64 + 50;
    world.live(|statuses, _, _| async move {
        append(&cluster, 0, BASE_MS, results);
        tokio::time::sleep(Duration::from_millis(100)).await;
        append(&cluster, 0, BASE_MS, 1);
        wait_for(&statuses, JobState::Waiting).await;
        append(&cluster, 0, BASE_MS + 10_000, 1);
        let has_all = || statuses.job("sums").unwrap().summary().results == results;
        wait_until(has_all, &statuses).await;
        assert_eq!(statuses.job("sums").unwrap().state, JobState::Running);
    });
}

#[test]
fn a_job_past_its_own_limit_waits_until_its_declaration_raises_it() {
    for (field, low, high) in [
        ("groups_per_partition", "19", "21"),
        ("state_per_partition", "19B", "1MB"),
    ] {
        let mut world = World::new(5, 1, 1);
        let cluster = Arc::clone(&world.cluster);
        let limited = |limit| format!("{DECLARATION}limits: {{ {field}: {limit} }}\n");
        cluster.alter("sums", limited(low));
        world.live(|statuses, _, _| async move {
            // The last batch ends the window, which does not help at this limit.
            for (time_ms, groups) in [(0, 20), (0, 21), (10_000, 1)] {
                append(&cluster, 0, BASE_MS + time_ms, groups);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            tokio::time::sleep(Duration::from_secs(60)).await;
            let job = wait_for(&statuses, JobState::Waiting).await;
            assert_eq!((job.merges[&0].groups, job.merges[&0].results), (20, 0));
            let reason = job.reason.unwrap();
            assert!(
                reason.contains(&format!("limits.{field} is 19; apply")),
                "{reason}"
            );
            cluster.alter("sums", limited(high));
            wait_until(
                || statuses.job("sums").unwrap().summary().results >= 21,
                &statuses,
            )
            .await;
            assert_eq!(wait_for(&statuses, JobState::Running).await.restarts, 0);
        });
        world.cluster.crash(|| 0);
        world.finish();
        world.check();
    }
}

#[test]
fn a_late_topic_can_be_taken_away_and_put_back() {
    let without = DECLARATION.replace("late: { topic: sums-late }\n", "");
    for forgets in [false, true] {
        let mut world = World::new(1, 1, 1);
        world.close();
        let mut kept = 0;
        for (declaration, records) in [
            (DECLARATION, 5),
            (&without, 10),
            (DECLARATION, 3),
            (DECLARATION, 2),
            (&without, 1),
            (DECLARATION, 4),
        ] {
            world.cluster.alter("sums", declaration);
            for group in 0..records {
                append_early(&world.cluster, 2 * group);
            }
            world.finish();
            let logs = world.cluster.partitions("sums-late");
            if declaration == DECLARATION {
                kept += records;
            }
            let found: usize = logs.iter().map(|log| log.records().len()).sum();
            assert_eq!(found, kept);
            if forgets {
                logs.iter().for_each(MemoryLog::forget_producers);
            }
        }
    }
}

/// Appends a record to the job's only internal partition.
fn append_internal(world: &World, key: Option<&str>, value: &[u8]) {
    let record = BatchBuilder::new().record(0, key.map(str::as_bytes), Some(value));
    let log = world.cluster.partition(&internal_topic("sums"), 0);
    log.append_committed(record.build().unwrap());
}

#[test]
fn a_job_that_a_newer_version_has_written_waits_for_an_upgrade() {
    let newer_partials = [Levels::KNOWN.partials + 1];
    let id = Uuid::from_u128(2);
    let newer_checkpoint =
        format!(r#"{{"start":{{"derived_topic_id":"{id}","levels":{{"partials":200}}}}}}"#);
    for (key, value) in [
        (None, &newer_partials[..]),
        (Some("checkpoint"), newer_checkpoint.as_bytes()),
    ] {
        let mut world = World::new(1, 1, 1);
        world.produce();
        world.finish();
        append_internal(&world, key, value);
        world.live(|statuses, stop, supervisor| async move {
            wait_for(&statuses, JobState::Waiting).await;
            tokio::time::sleep(Duration::from_secs(60)).await;
            let job = statuses.job("sums").unwrap();
            let reason = job.reason.unwrap();
            assert!(reason.contains("upgrade this broker"), "{reason}");
            assert_eq!((job.state, job.restarts), (JobState::Waiting, 0));
            stop.send_replace(true);
            supervisor.await.unwrap();
        });
    }
}

#[test]
fn a_job_stops_at_a_checkpoint_with_another_layout_and_keeps_its_state() {
    let mut world = World::new(1, 1, 1);
    world.produce();
    world.finish();
    let log = world.cluster.partition(&internal_topic("sums"), 0);
    let records = log.records();
    let last = records
        .iter()
        .rposition(|it| it.key.as_deref() == Some(b"checkpoint"))
        .unwrap();
    let mut meta: serde_json::Value =
        serde_json::from_slice(records[last].value.as_ref().unwrap()).unwrap();
    meta["layout"][1] = 1.into();
    meta["after"] = serde_json::Value::Null;
    append_internal(&world, Some("checkpoint"), meta.to_string().as_bytes());
    for chunk in records[last..]
        .iter()
        .filter(|it| it.key.as_ref().is_some_and(|it| it.starts_with(b"chunk")))
    {
        let copy = BatchBuilder::new().record(0, chunk.key.as_deref(), chunk.value.as_deref());
        log.append_committed(copy.build().unwrap());
    }
    world.live(|statuses, _, _| async move {
        let reason = wait_for(&statuses, JobState::Waiting).await.reason.unwrap();
        assert!(reason.contains("another state layout"), "{reason}");
    });
    assert!(log.records().len() > records.len());
}

#[test]
fn a_job_with_the_state_of_an_older_version_says_how_to_begin_anew() {
    let world = World::new(1, 1, 1);
    world.cluster.create(&internal_topic("sums"), 1, None);
    let id = Uuid::from_u128(2);
    let mark = format!(r#"{{"derived_topic_id":"{id}","source_topic_id":"","fingerprint":1}}"#);
    append_internal(&world, Some("start"), mark.as_bytes());
    let cluster = Arc::clone(&world.cluster);
    world.live(|statuses, _, _| async move {
        let reason = wait_for(&statuses, JobState::Failed).await.reason.unwrap();
        assert!(reason.contains("job reset sums --from"), "{reason}");
        cluster.delete("sums");
        cluster.create("sums", 1, Some(DECLARATION));
        wait_for(&statuses, JobState::Running).await;
    });
}
