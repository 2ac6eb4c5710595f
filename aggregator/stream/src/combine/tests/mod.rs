//! Tests each rule of combine by itself. `crate::tests::exactly_once` tests what combine and merge
//! guarantee together.

mod idleness;

use std::borrow::Cow;

use streamgauge_aggregates::accumulator::row::Place;
use streamgauge_aggregates::partial::{
    LateCandidate, Partial, RowTime, decode_header, decode_partial,
};
use streamgauge_protocol::batch::BatchBuilder;

use super::due::Due;
use super::*;
use crate::tests::text_job::{MALFORMED, TextJob, batch, group_name};

const FIRST_FLUSH_MS: i64 = 1_000_000;

fn combiner(internal_partitions: i32, sources: &[i32]) -> Combiner {
    combiner_of(TextJob::new(10, 0), internal_partitions, sources)
}

fn combiner_of(job: TextJob, internal_partitions: i32, sources: &[i32]) -> Combiner {
    let mut combiner = Combiner::new(
        job.plan(),
        CombinerConfig::new(internal_partitions, sources.len() as i32),
    );
    for source in sources {
        assert_eq!(combiner.assign_source(*source, 1, 0, 0), 0);
    }
    combiner
}

fn add(combiner: &mut Combiner, source: i32, values: &[&str]) {
    let base_offset = combiner.next_offset(source).unwrap();
    let added = combiner
        .add_batch(source, &batch(base_offset, values), 0)
        .unwrap();
    assert_eq!(
        added,
        Added {
            next_offset: base_offset + values.len() as i64,
            complete: true
        }
    );
}

/// Describes batches as text: offset ranges as `source: from..to @ watermark`, rows as
/// `window start/group`, candidates as `late offset`, dead letters as `bad offset`.
fn describe(batches: &[PartialBatch]) -> Vec<String> {
    let mut out = Vec::new();
    for batch in batches {
        let header = decode_header(&batch.records[0]).unwrap();
        for offset_range in header.offset_ranges {
            let idle = if offset_range.idle { " idle" } else { "" };
            let watermark = if offset_range.watermark == WATERMARK_MIN {
                "-".to_owned()
            } else {
                offset_range.watermark.to_string()
            };
            out.push(format!(
                "{}: {}..{} @ {watermark}{idle}",
                offset_range.source_partition, offset_range.from_offset, offset_range.to_offset
            ));
        }
        for bytes in &batch.records[1..] {
            match decode_partial(bytes).unwrap() {
                Partial::Rows(rows) => out.extend(rows.iter().map(|row| {
                    let row = row.unwrap();
                    let at = match row.time {
                        RowTime::First => String::new(),
                        RowTime::At(time) => format!(" at {time}"),
                    };
                    let group = group_name(row.group);
                    format!("{}/{group}{at}", row.pane.start())
                })),
                Partial::LateCandidate(LateCandidate {
                    record,
                    classified_at,
                    ..
                }) => out.push(format!("late {} at {classified_at}", record.offset)),
                Partial::DeadLetter(letter) => {
                    out.push(format!("bad {} {}", letter.record.offset, letter.reason))
                }
                other => panic!("{other:?}"),
            }
        }
    }
    out
}

#[test]
fn records_of_a_group_and_window_become_one_row() {
    let mut combiner = combiner(1, &[0]);
    add(&mut combiner, 0, &["1,a,1", "2,a,2", "3,b,1", "12,a,1"]);
    assert_eq!(
        describe(&combiner.flush(FIRST_FLUSH_MS)),
        ["0: 0..4 @ 11", "0/a", "0/b", "10/a"]
    );
    assert_eq!(combiner.flush(FIRST_FLUSH_MS), [], "nothing is left");
}

#[test]
fn the_end_of_a_window_is_due_until_merge_is_told() {
    let mut combiner = combiner(2, &[0]);
    assert_eq!((combiner.first_end(), combiner.due()), (None, Due::Nothing));
    add(&mut combiner, 0, &["12,a,1", "25,b,1"]);
    assert_eq!(combiner.first_end(), Some(20));
    assert_eq!(combiner.due(), Due::Result);
    combiner.flush(FIRST_FLUSH_MS);
    assert_eq!(combiner.first_end(), Some(30));
    assert_eq!(combiner.due(), Due::Nothing);
    combiner.advance_watermark(0, 29).unwrap();
    assert_eq!(combiner.due(), Due::Result);
    combiner.flush(FIRST_FLUSH_MS);
    assert_eq!((combiner.first_end(), combiner.due()), (None, Due::Nothing));
}

#[test]
fn a_record_for_a_window_that_was_reported_refines_its_result() {
    let job = TextJob {
        allowed_lateness_ms: 100,
        ..TextJob::new(10, 0)
    };
    let mut combiner = combiner_of(job, 1, &[0]);
    add(&mut combiner, 0, &["12,a,1", "25,b,1"]);
    combiner.flush(FIRST_FLUSH_MS);
    add(&mut combiner, 0, &["13,a,1"]);
    assert_eq!(combiner.due(), Due::Refinement);
    combiner.flush(FIRST_FLUSH_MS);
    assert_eq!(combiner.due(), Due::Nothing);
}

#[test]
fn a_record_behind_its_partitions_watermark_is_on_time_until_its_window_closes() {
    let mut combiner = combiner(1, &[0]);
    add(
        &mut combiner,
        0,
        &["8,a,1", "3,a,1", "10,a,1", "9,a,1", "11,a,1", "9,a,1"],
    );
    // With a bound of 0, the record at 10 takes the watermark to 9, the last millisecond of
    // [0, 10).
    assert_eq!(
        describe(&combiner.flush(FIRST_FLUSH_MS)),
        ["0: 0..6 @ 10", "late 3 at 9", "late 5 at 10", "0/a", "10/a"]
    );
}

#[test]
fn the_slowest_partition_decides_what_is_late() {
    let mut combiner = combiner(1, &[0, 1]);
    add(&mut combiner, 0, &["100,a,1", "5,a,1"]);
    assert_eq!(
        combiner.watermark(),
        WATERMARK_MIN,
        "partition 1 has not reported"
    );
    add(&mut combiner, 1, &["50,a,1"]);
    assert_eq!(combiner.watermark(), 49);
    add(&mut combiner, 0, &["39,a,1", "40,a,1", "50,a,1"]);
    let described = describe(&combiner.flush(FIRST_FLUSH_MS));
    assert_eq!(
        described
            .iter()
            .filter(|text| text.starts_with("late"))
            .collect::<Vec<_>>(),
        ["late 2 at 49", "late 3 at 49"]
    );
}

#[test]
fn filtered_records_move_the_watermark_and_bad_ones_do_not() {
    let mut combiner = combiner(1, &[0]);
    add(&mut combiner, 0, &["100,-,1", "what?"]);
    assert_eq!(combiner.watermark(), 99);
    assert_eq!(
        describe(&combiner.flush(FIRST_FLUSH_MS)),
        ["0: 0..2 @ 99", &format!("bad 1 {MALFORMED}")]
    );
    let counters = combiner.counters();
    assert_eq!(
        (
            counters.records_in,
            counters.filtered,
            counters.bad[MALFORMED].count
        ),
        (2, 1, 1)
    );
}

#[test]
fn an_event_time_without_a_window_is_a_bad_record() {
    let job = TextJob {
        has_record_time: true,
        ..TextJob::new(10, 0)
    };
    let mut combiner = combiner_of(job, 1, &[0]);
    for (offset, time) in [(0, i64::MAX), (1, i64::MAX / 4)] {
        let batch = BatchBuilder::new().base_offset(offset);
        let batch = batch.record(time, None, Some(b"1,a,1")).build().unwrap();
        combiner.add_batch(0, &batch, 0).unwrap();
    }
    assert_eq!(combiner.watermark(), WATERMARK_MIN);
    let bad = &combiner.counters().bad["event time out of range"];
    assert_eq!(bad.count, 2);
}

#[test]
fn a_time_field_that_no_timestamp_holds_is_a_bad_record() {
    let mut combiner = combiner(1, &[0]);
    add(
        &mut combiner,
        0,
        &[&format!("{},a,1", i64::MAX), &format!("{},a,1", i64::MIN)],
    );
    assert_eq!(combiner.watermark(), WATERMARK_MIN);
    let bad = combiner.counters().bad.values();
    assert_eq!(bad.map(|it| it.count).sum::<u64>(), 2);
}

#[test]
fn the_partition_with_the_least_watermark_is_read_next() {
    let mut combiner = combiner(1, &[0, 1, 2]);
    assert_eq!(combiner.pick(&[1, 2]), Some(1));
    add(&mut combiner, 1, &["50,a,1"]);
    assert_eq!(combiner.pick(&[1, 2]), Some(2));
    add(&mut combiner, 2, &["40,a,1"]);
    assert_eq!(combiner.pick(&[1, 2]), Some(2));
    assert_eq!(combiner.pick(&[1]), Some(1));
    assert_eq!(combiner.pick(&[]), None);
    assert_eq!(combiner.pick(&[9]), None);
}

#[test]
fn an_idle_partition_is_logged_and_no_longer_holds_the_watermark_back() {
    let job = TextJob {
        idle_timeout_ms: Some(100),
        ..TextJob::new(10, 0)
    };
    let mut combiner = combiner_of(job, 1, &[0, 1]);
    add(&mut combiner, 0, &["50,a,1"]);
    combiner.caught_up(1, 99).unwrap();
    assert_eq!(combiner.watermark(), WATERMARK_MIN);
    combiner.caught_up(1, 100).unwrap();
    assert_eq!(combiner.watermark(), 49);
    assert_eq!(
        describe(&combiner.flush(FIRST_FLUSH_MS)),
        ["0: 0..1 @ 49", "1: 0..0 @ - idle", "50/a"]
    );
    add(&mut combiner, 1, &["20,b,1"]);
    assert_eq!(combiner.watermark(), 49, "it does not go back");
    assert_eq!(
        describe(&combiner.flush(FIRST_FLUSH_MS)),
        ["0: 1..1 @ 49", "1: 0..1 @ 19", "late 0 at 49"]
    );
}

#[test]
fn an_idle_partition_with_unread_records_holds_the_watermark_back_again() {
    let job = TextJob {
        idle_timeout_ms: Some(100),
        ..TextJob::new(10, 0)
    };
    let mut combiner = combiner_of(job, 1, &[0, 1]);
    add(&mut combiner, 0, &["50,a,1"]);
    add(&mut combiner, 1, &["50,a,1"]);
    combiner.caught_up(0, 500).unwrap();
    combiner.caught_up(1, 500).unwrap();
    combiner.flush(FIRST_FLUSH_MS);
    // Both go on after a pause, and the records of one are read first.
    combiner.has_unread(0).unwrap();
    combiner.has_unread(1).unwrap();
    add(&mut combiner, 0, &["60,a,1", "95,a,1"]);
    assert_eq!(combiner.watermark(), 49);
    add(&mut combiner, 1, &["60,a,1", "95,a,1"]);
    assert_eq!(combiner.counters().late_candidates, 0);
}

#[test]
fn a_partition_with_nothing_but_bad_records_becomes_idle() {
    let job = TextJob {
        idle_timeout_ms: Some(100),
        ..TextJob::new(10, 0)
    };
    let mut combiner = combiner_of(job, 1, &[0, 1]);
    add(&mut combiner, 0, &["50,a,1"]);
    combiner.has_unread(1).unwrap();
    combiner.add_batch(1, &batch(0, &["bad"]), 450).unwrap();
    combiner.caught_up(1, 500).unwrap();
    assert_eq!(combiner.watermark(), 49);
}

#[test]
fn the_greatest_watermark_counts_when_every_partition_is_idle() {
    let job = TextJob {
        idle_timeout_ms: Some(100),
        ..TextJob::new(10, 0)
    };
    let mut combiner = combiner_of(job, 1, &[0, 1]);
    add(&mut combiner, 0, &["50,a,1"]);
    add(&mut combiner, 1, &["80,a,1"]);
    combiner.caught_up(1, 500).unwrap();
    assert_eq!(combiner.watermark(), 49);
    combiner.caught_up(0, 500).unwrap();
    assert_eq!(combiner.watermark(), 79);
}

#[test]
fn a_bound_known_to_the_broker_advances_the_watermark() {
    let mut combiner = combiner(1, &[0]);
    combiner.advance_watermark(0, 500).unwrap();
    assert_eq!(combiner.watermark(), 500);
    combiner.advance_watermark(0, 400).unwrap();
    assert_eq!(combiner.watermark(), 500);
}

#[test]
fn offsets_without_records_are_covered_too() {
    let mut combiner = combiner(1, &[0]);
    // Offsets 0 to 4 were compacted away, 7 and 8 held nothing for the job.
    combiner
        .add_batch(0, &batch(5, &["1,a,1", "2,a,1"]), 0)
        .unwrap();
    combiner.skip_to(0, 9).unwrap();
    assert_eq!(
        describe(&combiner.flush(FIRST_FLUSH_MS)),
        ["0: 0..9 @ 1", "0/a"]
    );
}

#[test]
fn a_batch_that_is_given_again_counts_once() {
    let mut combiner = combiner(1, &[0]);
    add(&mut combiner, 0, &["1,a,1", "2,a,1"]);
    let again = combiner
        .add_batch(0, &batch(0, &["1,a,1", "2,a,1"]), 0)
        .unwrap();
    assert_eq!(
        again,
        Added {
            next_offset: 2,
            complete: true
        }
    );
    assert_eq!(combiner.counters().records_in, 2);
}

#[test]
fn a_full_combiner_stops_within_a_batch_and_goes_on_after_a_flush() {
    let config = CombinerConfig {
        pending_bytes_max: 1,
        ..CombinerConfig::new(1, 1)
    };
    let mut combiner = Combiner::new(TextJob::new(10, 0).plan(), config);
    combiner.assign_source(0, 1, 0, 0);
    let bytes = batch(0, &["1,a,1", "2,a,1"]);
    assert_eq!(
        combiner.add_batch(0, &bytes, 0).unwrap(),
        Added {
            next_offset: 1,
            complete: false
        }
    );
    assert_eq!(
        describe(&combiner.flush(FIRST_FLUSH_MS)),
        ["0: 0..1 @ 0", "0/a"]
    );
    assert_eq!(
        combiner.add_batch(0, &bytes, 0).unwrap(),
        Added {
            next_offset: 2,
            complete: true
        }
    );
    assert_eq!(
        describe(&combiner.flush(FIRST_FLUSH_MS)),
        ["0: 1..2 @ 1", "0/a"]
    );
}

#[test]
fn empty_ranges_travel_once_a_second_or_when_they_close_a_window() {
    let mut combiner = combiner(1, &[0]);
    add(&mut combiner, 0, &["1,a,1"]);
    assert_eq!(describe(&combiner.flush(5000)).len(), 2);
    add(&mut combiner, 0, &["2,-,"]);
    assert_eq!(
        combiner.flush(5999),
        [],
        "no row, no window closed, no second over"
    );
    assert_eq!(describe(&combiner.flush(6000)), ["0: 1..2 @ 1"]);
    add(&mut combiner, 0, &["9,-,"]);
    assert_eq!(combiner.flush(6001), []);
    add(&mut combiner, 0, &["10,-,"]);
    assert_eq!(
        describe(&combiner.flush(6002)),
        ["0: 2..4 @ 9"],
        "[0, 10) holds a row and closes"
    );
    add(&mut combiner, 0, &["20,-,"]);
    assert_eq!(combiner.flush(6003), [], "[10, 20) holds nothing");
}

#[test]
fn what_an_internal_partition_has_is_skipped_for_it_alone() {
    let job = TextJob::new(10, 0);
    let mut first = combiner_of(job.clone(), 2, &[0]);
    add(&mut first, 0, &["1,a,1", "2,b,1", "3,c,1", "4,d,1"]);
    let batches = first.flush(FIRST_FLUSH_MS);
    assert_eq!(batches.len(), 2, "the groups spread over both partitions");

    // Internal partition 1 got its batch, 0 did not.
    let mut second = Combiner::new(job.plan(), CombinerConfig::new(2, 1));
    let state = SourceWatermark {
        watermark: 3,
        idle: false,
    };
    let offset_range = SourceRange {
        leader_epoch: 1,
        to_offset: 4,
        state,
        combiner_id: 0,
    };
    second.set_internal_state(0, [], WATERMARK_MIN, []).unwrap();
    second
        .set_internal_state(1, [(0, offset_range)], 3, [])
        .unwrap();
    assert_eq!(second.assign_source(0, 1, 0, 0), 0);
    add(&mut second, 0, &["1,a,1", "2,b,1", "3,c,1", "4,d,1"]);
    let again = second.flush(FIRST_FLUSH_MS);
    assert_eq!(again, [batches[0].clone()]);
    assert!(second.set_internal_state(2, [], WATERMARK_MIN, []).is_err());
}

#[test]
fn a_source_that_merge_may_not_wait_for_travels_whole() {
    // Another combiner handles partition 1.
    let mut combiner = Combiner::new(TextJob::new(10, 0).plan(), CombinerConfig::new(1, 2));
    combiner.assign_source(0, 1, 0, 0);
    add(&mut combiner, 0, &["1,a,1"]);
    assert_eq!(
        describe(&combiner.flush(FIRST_FLUSH_MS))[1..],
        [format!("late 0 at {WATERMARK_MIN}")]
    );
}

#[test]
fn batches_for_unassigned_partitions_are_refused() {
    let mut combiner = combiner(1, &[0]);
    assert!(matches!(
        combiner.add_batch(4, &batch(0, &["1,a,1"]), 0),
        Err(CombineError::NotAssigned(4))
    ));
}

#[test]
fn a_new_combiner_goes_on_from_the_watermarks_that_merge_knows() {
    let offset_range = |watermark, idle| SourceRange {
        leader_epoch: 1,
        to_offset: 4,
        state: SourceWatermark { watermark, idle },
        combiner_id: 0,
    };
    let mut combiner = Combiner::new(TextJob::new(10, 0).plan(), CombinerConfig::new(1, 2));
    combiner
        .set_internal_state(
            0,
            [(0, offset_range(70, false)), (1, offset_range(30, true))],
            70,
            [],
        )
        .unwrap();
    assert_eq!(
        (
            combiner.assign_source(0, 2, 0, 0),
            combiner.assign_source(1, 2, 0, 0)
        ),
        (4, 4)
    );
    let states: Vec<_> = combiner
        .source_watermarks()
        .map(|(_, state)| (state.watermark, state.idle))
        .collect();
    assert_eq!(states, [(70, false), (30, true)]);
    add(&mut combiner, 0, &["75,a,1", "66,a,1"]);
    let described = describe(&combiner.flush(FIRST_FLUSH_MS));
    assert_eq!(
        described,
        ["0: 4..6 @ 74", "1: 4..4 @ 30 idle", "late 5 at 74", "70/a"]
    );
}

#[test]
fn a_partition_that_is_assigned_later_is_waited_for() {
    let mut combiner = Combiner::new(TextJob::new(10, 0).plan(), CombinerConfig::new(1, 1));
    combiner.assign_source(0, 1, 0, 0);
    add(&mut combiner, 0, &["100,a,1"]);
    combiner.config.source_partition_count = 2;
    combiner.assign_source(1, 1, 0, 0);
    add(&mut combiner, 1, &["50,b,1", "40,b,1"]);
    assert_eq!(
        describe(&combiner.flush(FIRST_FLUSH_MS)),
        [
            "0: 0..1 @ 99",
            "1: 0..2 @ 49",
            "late 1 at 49",
            "100/a",
            "50/b"
        ]
    );
}

#[test]
fn the_reasons_of_bad_records_are_bounded() {
    let mut counters = CombinerCounters::default();
    for reason in 0..1000 {
        super::counters::count_bad(&mut counters.bad, Cow::Owned(reason.to_string()));
    }
    assert_eq!(counters.bad.len(), BAD_REASONS_MAX + 1);
    assert_eq!(counters.bad["other reasons"].count, 936);
}

#[test]
fn the_latest_bad_record_of_a_reason_is_kept_as_an_example_with_the_start_of_its_value() {
    let mut combiner = combiner(1, &[0, 3]);
    add(&mut combiner, 0, &["what?"]);
    let long = "?".repeat(BAD_VALUE_BYTES_MAX + 1);
    add(&mut combiner, 3, &["100,a,1", &long]);
    let bad = &combiner.counters().bad[MALFORMED];
    assert_eq!(bad.count, 2);
    assert_eq!((bad.latest.source_partition, bad.latest.offset), (3, 1));
    assert_eq!(bad.latest.value, &long.as_bytes()[..BAD_VALUE_BYTES_MAX]);
    assert_eq!(bad.latest.value_bytes, Some(BAD_VALUE_BYTES_MAX + 1));
}

#[test]
fn long_texts_in_accumulators_count_as_pending_bytes() {
    let mut rows = PendingRows::new(
        &[streamgauge_aggregates::accumulator::AggregateFunction::Max],
        &[Place::Accumulator],
    );
    let pane = WindowAssigner::tumbling(10, 0).unwrap().pane_at(0).unwrap();
    let row = rows.insert(rows.hash(&pane, b"a"), &pane, RowTime::First, b"a", 0);
    let before = rows.bytes();
    let text = streamgauge_common::value::Value::String("x".repeat(5000).into());
    for _ in 0..2 {
        rows.update(row, true, |row| row.own[0].add(&text));
    }
    assert_eq!(rows.bytes() - before, 5000);
    rows.drain(|_, _, _, _, _, _| {});
    assert_eq!(rows.bytes(), 0);
}

#[test]
fn a_distinct_set_that_grows_by_small_records_counts_as_pending_bytes() {
    let functions = [streamgauge_aggregates::accumulator::AggregateFunction::CountDistinct];
    let mut rows = PendingRows::new(&functions, &[Place::Accumulator]);
    let pane = WindowAssigner::tumbling(10, 0).unwrap().pane_at(0).unwrap();
    let row = rows.insert(rows.hash(&pane, b"a"), &pane, RowTime::First, b"a", 0);
    for value in 0..10_000 {
        let value = streamgauge_common::value::Value::Int(value);
        rows.update(row, false, |row| row.own[0].add(&value));
    }
    assert!(rows.bytes() > 250_000, "{}", rows.bytes());
    rows.drain(|_, _, _, _, _, _| {});
    assert_eq!(rows.bytes(), 0);
}

#[test]
fn a_record_from_the_future_is_a_dead_letter_and_does_not_move_the_watermark() {
    let job = TextJob {
        max_ahead_ms: 100,
        ..TextJob::new(10, 0)
    };
    let mut combiner = combiner_of(job, 1, &[0]);
    // The clock stands at 0.
    add(&mut combiner, 0, &["5,a,1", "101,a,1", "999,-,", "6,a,1"]);
    assert_eq!(combiner.watermark(), 5);
    let reason = "time: further ahead of the broker's clock than time.max_ahead";
    assert_eq!(
        describe(&combiner.flush(0)),
        [
            "0: 0..4 @ 5".to_owned(),
            format!("bad 1 {reason}"),
            "0/a".to_owned()
        ]
    );
    add(&mut combiner, 0, &["100,a,1"]);
    assert_eq!(combiner.watermark(), 99);
}

#[test]
fn a_record_at_a_watermark_from_the_future_is_taken() {
    let job = TextJob {
        max_ahead_ms: 100,
        ..TextJob::new(10, 0)
    };
    let mut combiner = combiner_of(job, 1, &[0]);
    // The clock stands at 0, but was ahead before.
    combiner.advance_watermark(0, 7_000).unwrap();
    add(&mut combiner, 0, &["7001,a,1", "7002,a,1"]);
    assert_eq!(combiner.watermark(), 7_000);
    let described = describe(&combiner.flush(0));
    assert_eq!(described.last().map(String::as_str), Some("7000/a"));
    assert_eq!(combiner.counters().bad.len(), 1);
}

#[test]
fn a_record_within_the_allowed_lateness_is_folded() {
    let job = TextJob {
        allowed_lateness_ms: 20,
        ..TextJob::new(10, 0)
    };
    let mut combiner = combiner_of(job, 1, &[0]);
    add(&mut combiner, 0, &["29,a,1", "5,a,1", "30,a,1", "6,a,1"]);
    assert_eq!(
        describe(&combiner.flush(FIRST_FLUSH_MS)),
        ["0: 0..4 @ 29", "late 3 at 29", "20/a", "0/a", "30/a"]
    );
}

#[test]
fn the_clock_reports_windows_only_when_all_sources_are_quiet_and_once() {
    let job = TextJob {
        idle_timeout_ms: Some(100),
        ..TextJob::new(1000, 5)
    };
    let mut combiner = combiner_of(job, 1, &[0, 1]);
    add(&mut combiner, 0, &["50,a,1"]);
    combiner.flush(0);
    let mut reports = |now_ms: i64, quiet: &[i32]| -> Vec<i64> {
        for source in quiet {
            combiner.caught_up(*source, now_ms).unwrap();
        }
        let batches = combiner.flush(now_ms);
        let headers = batches
            .iter()
            .map(|batch| decode_header(&batch.records[0]).unwrap());
        let reports = headers.filter(|header| header.report_to > WATERMARK_MIN);
        reports
            .map(|header| {
                assert_eq!(header.offset_ranges.len(), 2);
                header.report_to
            })
            .collect()
    };
    assert_eq!(reports(2000, &[0]), [0; 0], "source 1 is not quiet");
    assert_eq!(reports(2100, &[1]), [2094]);
    assert_eq!(reports(4000, &[0, 1]), [0; 0], "nothing has changed");
}

#[test]
fn a_batch_omits_unchanged_ranges_and_is_refused_after_a_lost_one() {
    use crate::merge::{Merger, MergerConfig};
    for lost in [None, Some(1), Some(2)] {
        let mut combiner = combiner(1, &Vec::from_iter(0..50));
        combiner.omit_unchanged_ranges();
        let mut merger = Merger::new(Arc::clone(&combiner.job), 0, 50, MergerConfig::default());
        for at in 0..5 {
            // One batch changes only a watermark.
            match at {
                0 => (0..50).for_each(|source| combiner.skip_to(source, 1).unwrap()),
                2 => combiner.advance_watermark(30, 3).unwrap(),
                _ => combiner.skip_to(10 + at as i32, 2).unwrap(),
            }
            let records = combiner.flush(FIRST_FLUSH_MS * (at + 1)).remove(0).records;
            let offset_ranges = decode_header(&records[0]).unwrap().offset_ranges;
            assert_eq!(offset_ranges.len(), if at == 0 { 50 } else { 2 });
            if lost != Some(at) {
                let refused = merger.apply(at, at + 1, &[&records[0]]).unwrap().refused;
                assert_eq!(refused.is_some(), lost.is_some_and(|it| it < at));
            }
        }
    }
}
