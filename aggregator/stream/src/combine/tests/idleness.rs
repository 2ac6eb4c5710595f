//! Tests the grace period of idle partitions.

use super::*;

const IDLE_TIMEOUT_MS: i64 = 10_000;
/// All partitions are idle by then.
const WAKE_MS: i64 = 60_000;

/// Three idle partitions, of which merge knows that. The watermark is 49.
fn idle_combiner() -> Combiner {
    let job = TextJob {
        idle_timeout_ms: Some(IDLE_TIMEOUT_MS),
        ..TextJob::new(10, 0)
    };
    let mut combiner = combiner_of(job, 1, &[0, 1, 2]);
    add(&mut combiner, 0, &["50,a,1"]);
    assert_eq!(watermark_at(&mut combiner, WAKE_MS), 49);
    combiner.flush(WAKE_MS);
    combiner
}

fn add_at(combiner: &mut Combiner, source: i32, times: &[i64], now_ms: i64) {
    let values = Vec::from_iter(times.iter().map(|time| format!("{time},a,1")));
    let values = Vec::from_iter(values.iter().map(String::as_str));
    let bytes = batch(combiner.next_offset(source).unwrap(), &values);
    combiner.has_unread(source).unwrap();
    assert!(combiner.add_batch(source, &bytes, now_ms).unwrap().complete);
}

/// The watermark once all partitions have been found read to their ends.
fn watermark_at(combiner: &mut Combiner, now_ms: i64) -> i64 {
    for source in 0..3 {
        combiner.caught_up(source, now_ms).unwrap();
    }
    combiner.watermark()
}

fn offset_ranges(combiner: &mut Combiner, now_ms: i64) -> Vec<String> {
    let mut described = describe(&combiner.flush(now_ms));
    described.retain(|text| text.contains('@'));
    described
}

#[test]
fn the_first_batch_after_a_quiet_time_does_not_make_the_others_late() {
    let mut combiner = idle_combiner();
    add_at(&mut combiner, 0, &[100, 900], WAKE_MS);
    assert_eq!(watermark_at(&mut combiner, WAKE_MS + 999), 49);
    add_at(&mut combiner, 1, &[101, 901], WAKE_MS + 999);
    add_at(&mut combiner, 2, &[102, 902], WAKE_MS + 999);
    assert_eq!(combiner.counters().late_candidates, 0);
    assert_eq!(
        combiner.watermark(),
        899,
        "nothing waits once all are active"
    );
}

#[test]
fn records_in_one_of_several_partitions_wait_for_a_second() {
    let mut combiner = idle_combiner();
    for step in 0..100 {
        let now_ms = WAKE_MS + step * 500;
        add_at(&mut combiner, 0, &[now_ms], now_ms);
        let expected = if step < 2 { 49 } else { now_ms - 1_001 };
        assert_eq!(watermark_at(&mut combiner, now_ms), expected);
        assert_eq!(
            combiner.grace_ends_at_ms(),
            Some(now_ms.max(WAKE_MS + 500) + 500)
        );
    }
}

#[test]
fn a_partition_that_becomes_idle_during_a_burst_has_its_grace_period_too() {
    let mut combiner = idle_combiner();
    add_at(&mut combiner, 1, &[60], WAKE_MS);
    let idle_at_ms = WAKE_MS + IDLE_TIMEOUT_MS;
    add_at(&mut combiner, 0, &[100, 900], idle_at_ms - 50);
    assert_eq!(watermark_at(&mut combiner, idle_at_ms), 59);
    assert_eq!(watermark_at(&mut combiner, idle_at_ms + 950), 899);
}

#[test]
fn merge_waits_for_idle_partitions_until_their_grace_period_is_over() {
    let mut combiner = idle_combiner();
    add_at(&mut combiner, 0, &[100, 900], WAKE_MS);
    assert_eq!(combiner.due(), Due::Refinement, "other jobs are to know");
    assert_eq!(
        offset_ranges(&mut combiner, WAKE_MS),
        ["0: 1..3 @ 899", "1: 0..0 @ 49", "2: 0..0 @ 49"]
    );
    assert_eq!(watermark_at(&mut combiner, WAKE_MS + 1_000), 899);
    assert_eq!(
        offset_ranges(&mut combiner, WAKE_MS + 1_000),
        ["0: 3..3 @ 899", "1: 0..0 @ 49 idle", "2: 0..0 @ 49 idle"]
    );
    assert_eq!(offset_ranges(&mut combiner, WAKE_MS + 5_000), [""; 0]);
}

#[test]
fn after_a_backlog_idle_partitions_get_the_whole_idle_timeout() {
    let mut combiner = idle_combiner();
    let times = Vec::from_iter((1..=1_000).map(|index| index * 100));
    add_at(&mut combiner, 0, &times, WAKE_MS);
    assert_eq!(
        watermark_at(&mut combiner, WAKE_MS + IDLE_TIMEOUT_MS - 1),
        49
    );
    assert_eq!(
        watermark_at(&mut combiner, WAKE_MS + IDLE_TIMEOUT_MS),
        99_999
    );
}

#[test]
fn many_live_records_are_no_backlog() {
    let mut combiner = idle_combiner();
    for second in 0..20 {
        let now_ms = WAKE_MS + second * 1_000;
        let times = Vec::from_iter((0..2_000).map(|index| 50 + second * 1_000 + index / 2));
        add_at(&mut combiner, 0, &times, now_ms);
        let expected = (48 + second * 1_000).max(49);
        assert_eq!(watermark_at(&mut combiner, now_ms), expected);
    }
}

#[test]
fn a_clock_that_is_set_back_begins_the_grace_period_anew() {
    let mut combiner = idle_combiner();
    add_at(&mut combiner, 0, &[900], WAKE_MS + 3_600_000);
    assert_eq!(watermark_at(&mut combiner, WAKE_MS), 49);
    assert_eq!(watermark_at(&mut combiner, WAKE_MS + 1_000), 899);
}

#[test]
fn after_a_restart_idle_partitions_get_the_whole_idle_timeout() {
    let job = TextJob {
        idle_timeout_ms: Some(IDLE_TIMEOUT_MS),
        ..TextJob::new(10, 0)
    };
    let offset_range = SourceRange {
        leader_epoch: 1,
        to_offset: 0,
        state: SourceWatermark {
            watermark: 49,
            idle: true,
        },
        combiner_id: 0,
    };
    let mut combiner = Combiner::new(job.plan(), CombinerConfig::new(1, 3));
    let known = [0, 1, 2].map(|source| (source, offset_range));
    combiner.set_internal_state(0, known, 49, []).unwrap();
    for source in 0..3 {
        combiner.assign_source(source, 1, 0, 0);
    }
    add_at(&mut combiner, 0, &[100, 900], 0);
    assert_eq!(watermark_at(&mut combiner, IDLE_TIMEOUT_MS - 1), 49);
    assert_eq!(watermark_at(&mut combiner, IDLE_TIMEOUT_MS), 899);
}

#[test]
fn an_idle_mirror_holds_the_watermark_until_it_is_known_to_be_complete() {
    let mut combiner = idle_combiner();
    combiner.set_complete_at(1, WAKE_MS);
    add_at(&mut combiner, 0, &[900], WAKE_MS);
    assert_eq!(watermark_at(&mut combiner, WAKE_MS + 1_000), 49);
    add_at(&mut combiner, 0, &[1_900], WAKE_MS + 1_000);
    assert_eq!(watermark_at(&mut combiner, WAKE_MS + 3_000), 49);
    combiner.set_complete_at(1, WAKE_MS + 1_000);
    assert_eq!(watermark_at(&mut combiner, WAKE_MS + 3_001), 899);
    combiner.set_complete_at(1, i64::MAX);
    assert_eq!(watermark_at(&mut combiner, WAKE_MS + 3_002), 1_899);
}

#[test]
fn the_clock_goes_only_as_far_as_all_mirrors_are_complete() {
    let mut combiner = idle_combiner();
    add_at(&mut combiner, 1, &[900], WAKE_MS);
    let idle_ms = WAKE_MS + IDLE_TIMEOUT_MS;
    for (complete_ms, expected) in [(idle_ms - 1, None), (idle_ms, Some(idle_ms - 1))] {
        combiner.set_complete_at(1, complete_ms);
        watermark_at(&mut combiner, 9 * WAKE_MS);
        assert_eq!(combiner.over_by_clock(9 * WAKE_MS), expected);
    }
}

#[test]
fn the_clock_waits_for_a_mirror_that_was_cut_off_before_the_last_record_of_another() {
    let mut combiner = idle_combiner();
    add_at(&mut combiner, 0, &[900], WAKE_MS + 1);
    let idle_ms = WAKE_MS + 1 + IDLE_TIMEOUT_MS;
    for (complete_ms, expected) in [(WAKE_MS, None), (idle_ms, Some(idle_ms - 1))] {
        combiner.set_complete_at(1, complete_ms);
        watermark_at(&mut combiner, 9 * WAKE_MS);
        assert_eq!(combiner.over_by_clock(9 * WAKE_MS), expected);
    }
}
