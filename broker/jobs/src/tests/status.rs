//! Tests what a job's status says while the job waits, and of the records that it cannot use.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_protocol::batch::BatchBuilder;

use super::{BASE_MS, DECLARATION, World, wait_until};
use crate::status::{JobState, JobStatus, StatusRegistry};

/// Waits until the job's status is like this, and returns it.
async fn status_when(statuses: &StatusRegistry, so: impl Fn(&JobStatus) -> bool) -> JobStatus {
    let so = |status: &JobStatus| so(status);
    wait_until(
        || statuses.job("sums").is_some_and(|job| so(&job)),
        statuses,
    )
    .await;
    statuses.job("sums").unwrap()
}

#[test]
fn a_running_job_fails_when_its_source_goes_back() {
    let world = World::new(1, 2, 2);
    world.send(1, [0]);
    world.send(1, [10, 20]);
    let source = world.cluster.partition("events", 1);
    world.live(|statuses, _, _| async move {
        let has_merged =
            |job: &JobStatus| job.merges.values().any(|it| it.reported_to_ms > BASE_MS);
        status_when(&statuses, has_merged).await;
        source.rewind(1);
        let job = status_when(&statuses, |job| job.state == JobState::Failed).await;
        assert_eq!(
            job.reason.unwrap(),
            "partition 1 of source topic 'events' is older than the job's state, as after an \
             inconsistent restore, streamgauge recover, or a power failure with deferred syncs: \
             the job's offset 3 is past the \
             partition's end offset 1; to start over: streamgauge job reset sums --from earliest"
        );
    });
}

#[test]
fn a_job_waits_throughout_its_retries_while_another_broker_lacks_disk_space() {
    const REFUSAL: &str = "broker 2 is low on disk space";
    let world = World::new(1, 1, 1);
    world.send(0, [0, 5_000]);
    let results = world.cluster.partition("sums", 0);
    results.set_refusal(Some(REFUSAL));
    world.live(|statuses, _, _| async move {
        let waits = |job: &JobStatus| {
            let reason = job.reason.as_deref().unwrap_or_default();
            job.state == JobState::Waiting && reason.contains(REFUSAL)
        };
        status_when(&statuses, waits).await;
        // The state is looked at between any two steps of the job's tasks.
        for _ in 0..test_scale::count(1_000, 3_000) {
            for _ in 0..20 {
                let job = statuses.job("sums").unwrap();
                assert!(waits(&job), "{:?}: {:?}", job.state, job.reason);
                tokio::task::yield_now().await;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        results.set_refusal(None);
        let job = status_when(&statuses, |job| job.state == JobState::Running).await;
        assert_eq!((job.reason, job.restarts), (None, 0));
        assert!(!results.records().is_empty());
    });
}

#[test]
fn a_job_says_which_partition_has_no_leader() {
    let world = World::new(1, 3, 1);
    let cluster = Arc::clone(&world.cluster);
    let source = cluster.partition("events", 1);
    source.set_leaderless(true);
    world.live(|statuses, _, _| async move {
        let reason = "partition 1 of topic 'events' has no leader";
        let waits = |job: &JobStatus| job.reason.as_deref() == Some(reason);
        let job = status_when(&statuses, waits).await;
        assert_eq!(job.state, JobState::Waiting);

        source.set_leaderless(false);
        let runs = |job: &JobStatus| job.state == JobState::Running && job.sources.len() == 3;
        let job = status_when(&statuses, runs).await;
        assert_eq!(job.reason, None);
        assert!(job.sources[&1].has_leader);

        source.set_leaderless(true);
        status_when(&statuses, |job| !job.sources[&1].has_leader).await;
    });
}

#[test]
fn a_job_says_which_partition_holds_it_back_and_shows_the_records_that_it_could_not_use() {
    let world = World::new(1, 2, 1);
    let append = |partition, texts: &[&str]| {
        let mut builder = BatchBuilder::new();
        for text in texts {
            builder.push(BASE_MS, None, Some(text.as_bytes()), &[]);
        }
        let log = world.cluster.partition("events", partition);
        log.append_committed(builder.build().unwrap());
    };
    let at = |time_ms: i64| format!("{{\"t\":{},\"k\":\"a\",\"v\":1}}", BASE_MS + time_ms);
    append(0, &["{", &at(9_000), "[]"]);
    append(1, &[&at(5_000)]);
    world.live(|statuses, _, _| async move {
        let holds_back = |job: &JobStatus| {
            let source = job.sources.get(&1);
            source.is_some_and(|source| source.holds_back && source.lag == 0)
        };
        let job = status_when(&statuses, holds_back).await;
        assert!(!job.sources[&0].holds_back);
        assert_eq!(job.combine.watermark_ms, BASE_MS + 5_000 - 300 - 1);

        // Once both partitions are idle, neither is waited for.
        let job = status_when(&statuses, |job| {
            job.sources
                .values()
                .all(|source| source.idle && !source.holds_back)
        })
        .await;
        let malformed = &job.unreadable["the value is not JSON"];
        assert_eq!((malformed.count, malformed.latest.offset), (1, 0));
        assert_eq!(malformed.latest.value.as_deref(), Some("{"));
        let summary = job.summary();
        assert_eq!((summary.unreadable, summary.lag), (2, 0));
    });
}

#[test]
fn the_reasons_of_unreadable_records_are_counted_once_through_restarts() {
    let mut world = World::new(1, 1, 2);
    for restarts in 0..3 {
        let batch = BatchBuilder::new().record(BASE_MS, None, Some(b"{"));
        let log = world.cluster.partition("events", 0);
        log.append_committed(batch.build().unwrap());
        world.finish();
        world.live(|statuses, _, _| async move {
            let has_all = |job: &JobStatus| job.account.is_some_and(|it| it.unreadable > restarts);
            let job = status_when(&statuses, has_all).await;
            let reasons = job.unreadable.iter();
            let reasons = reasons.map(|(reason, it)| (&**reason, it.count, &it.latest.value));
            assert_eq!(
                Vec::from_iter(reasons),
                [("the value is not JSON", restarts + 1, &Some("{".to_owned()))]
            );
        });
    }
}

#[test]
fn a_late_record_is_shown_with_the_watermark_that_it_missed() {
    let mut world = World::new(1, 1, 1);
    world.close();
    let text = format!("{{\"t\":{BASE_MS},\"k\":\"a\",\"v\":1}}");
    let late = BatchBuilder::new().record(BASE_MS, None, Some(text.as_bytes()));
    let log = world.cluster.partition("events", 0);
    log.append_committed(late.build().unwrap());
    let closed_ms = world.time_ms;
    let cluster = Arc::clone(&world.cluster);
    world.live(|statuses, _, _| async move {
        let job = status_when(&statuses, |job| job.summary().late == 1).await;
        let latest = job.latest_late.unwrap();
        assert_eq!((latest.partition, latest.offset), (0, 1));
        assert_eq!(latest.event_time_ms, BASE_MS);
        assert_eq!(latest.watermark_ms, closed_ms - 300 - 1);

        // An operator who has raised the setting is not told to do so again.
        cluster.alter("sums", DECLARATION.replace("300ms", "400ms"));
        let job = status_when(&statuses, |job| job.latest_late.is_none()).await;
        assert_eq!(job.summary().late, 1);
    });
}

#[test]
fn a_job_that_is_created_again_at_once_shows_nothing_of_the_deleted_one() {
    let mut world = World::new(1, 1, 1);
    world.close();
    let text = format!("{{\"t\":{BASE_MS},\"k\":\"a\",\"v\":1}}");
    let late = BatchBuilder::new().record(BASE_MS, None, Some(text.as_bytes()));
    let log = world.cluster.partition("events", 0);
    log.append_committed(late.build().unwrap());
    let cluster = Arc::clone(&world.cluster);
    world.live(|statuses, _, _| async move {
        status_when(&statuses, |job| job.summary().late == 1).await;
        for topic in ["sums", "sums-late", "sums-dead"] {
            cluster.delete(topic);
        }
        cluster.create("sums", 1, Some(DECLARATION));
        let job = status_when(&statuses, |job| job.state != JobState::Running).await;
        assert_eq!(job.state, JobState::Waiting);
        assert_eq!((job.summary().late, job.latest_late), (0, None));
        assert!(job.merges.is_empty() && job.sources.is_empty());

        let job = status_when(&statuses, |job| job.summary().late == 1).await;
        assert_eq!((job.restarts, job.last_failure), (0, None));
    });
}

#[test]
fn a_declaration_that_this_version_refuses_is_listed_with_its_errors() {
    let world = World::new(1, 1, 1);
    world
        .cluster
        .alter("sums", DECLARATION.replace("sum(v)", "summ(v)"));
    world.live(|statuses, _, _| async move {
        let job = status_when(&statuses, |job| job.state == JobState::Failed).await;
        assert!(job.reason.unwrap().contains("summ"));
    });
}
