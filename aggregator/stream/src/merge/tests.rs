//! Tests each rule of merge by itself. `crate::tests::exactly_once` tests what combine and merge
//! guarantee together.

use streamgauge_aggregates::accumulator::{Accumulator, encode_all};
use streamgauge_aggregates::partial::{
    PartialBatch, PartialBatchBuilder, encode_dead_letter, encode_late_candidate,
};
use streamgauge_common::levels::Levels;
use streamgauge_common::value::Value;

use super::*;
use crate::tests::text_job::{FUNCTIONS, TextJob, group_bytes, result_text};

struct Log {
    merger: Merger,
    next_offset: i64,
}

impl Log {
    fn new(source_partitions: i32) -> Log {
        let merger = Merger::new(
            TextJob::new(10, 0).plan(),
            0,
            source_partitions,
            MergerConfig::default(),
        );
        Log {
            merger,
            next_offset: 0,
        }
    }

    fn groups(&self) -> usize {
        self.merger.state_size().groups
    }

    fn append(&mut self, batch: PartialBatch) -> Outputs {
        self.try_append(batch).unwrap()
    }

    fn try_append(&mut self, batch: PartialBatch) -> Result<Outputs, MergeError> {
        let values: Vec<&[u8]> = batch.records.iter().map(|value| &value[..]).collect();
        let outputs = self.merger.apply(
            self.next_offset,
            self.next_offset + values.len() as i64,
            &values,
        )?;
        self.next_offset += values.len() as i64;
        Ok(outputs)
    }
}

fn offset_range(
    source_partition: i32,
    from_offset: i64,
    to_offset: i64,
    watermark: i64,
) -> OffsetRange {
    OffsetRange {
        source_partition,
        leader_epoch: 1,
        from_offset,
        to_offset,
        watermark,
        idle: false,
        initial: true,
    }
}

fn window(start: i64) -> Window {
    Window::new(start, start + 10).unwrap()
}

fn amounts(amounts: &[i64], out: &mut Vec<u8>) {
    let mut accumulators = FUNCTIONS.map(Accumulator::new);
    for accumulator in &mut accumulators {
        amounts
            .iter()
            .for_each(|amount| accumulator.add(&Value::Int(*amount)));
    }
    encode_all(&accumulators, out);
}

/// Builds a batch; the number is its [`PartialHeader::report_to`].
struct Builder(PartialBatchBuilder, i64);

fn batch() -> Builder {
    Builder(PartialBatchBuilder::default(), WATERMARK_MIN)
}

impl Builder {
    fn report_to(self, time: i64) -> Builder {
        Builder(self.0, time)
    }

    fn row(mut self, start: i64, group: &str, values: &[i64]) -> Builder {
        self.0.add_row(
            RowTime::First,
            0,
            window(start),
            &group_bytes(group),
            |out| {
                amounts(values, out);
            },
        );
        self
    }

    fn candidate(mut self, classified_at: i64, start: i64, group: &str, offset: i64) -> Builder {
        let record = SourceRecord {
            source_partition: 0,
            offset,
            timestamp: 0,
            key: None,
            value: None,
            headers: Vec::new(),
        };
        let bytes = encode_late_candidate(
            classified_at,
            0,
            start,
            window(start),
            &group_bytes(group),
            |out| amounts(&[1], out),
            &record,
        );
        self.0.add_encoded(bytes);
        self
    }

    fn dead_letter(mut self, offset: i64) -> Builder {
        let record = SourceRecord {
            source_partition: 0,
            offset,
            timestamp: 0,
            key: None,
            value: None,
            headers: Vec::new(),
        };
        self.0.add_encoded(encode_dead_letter("malformed", &record));
        self
    }

    fn offset_ranges(self, offset_ranges: &[OffsetRange]) -> PartialBatch {
        self.ranges_from(0, 0, offset_ranges)
    }

    fn ranges_from(
        self,
        combiner_id: i32,
        source_partitions: i32,
        offset_ranges: &[OffsetRange],
    ) -> PartialBatch {
        self.finish(combiner_id, source_partitions, i64::MAX, offset_ranges)
    }

    fn finish(
        self,
        combiner_id: i32,
        source_partition_count: i32,
        watermark_limit: i64,
        offset_ranges: &[OffsetRange],
    ) -> PartialBatch {
        let header = PartialHeader {
            combiner_id,
            source_partition_count,
            watermark_limit,
            report_to: self.1,
            reports_open: false,
            records: 0,
            offset_ranges: offset_ranges.to_vec(),
        };
        self.0.finish(0, header)
    }
}

fn texts(outputs: &Outputs) -> Vec<String> {
    outputs
        .results
        .iter()
        .map(|result| result.value.as_deref().map_or("-".to_owned(), result_text))
        .collect()
}

#[test]
fn a_window_fires_when_the_watermark_reaches_its_last_millisecond() {
    let mut log = Log::new(1);
    let outputs = log.append(
        batch()
            .row(0, "a", &[1, 2])
            .offset_ranges(&[offset_range(0, 0, 2, 8)]),
    );
    assert_eq!(outputs, Outputs::default());
    let outputs = log.append(
        batch()
            .row(0, "a", &[3])
            .offset_ranges(&[offset_range(0, 2, 3, 9)]),
    );
    assert_eq!(texts(&outputs), ["0..10 a: 3 6 1 3 2"]);
    assert_eq!(
        (outputs.results[0].timestamp, outputs.results[0].sequence),
        (9, 0)
    );
    assert_eq!(log.merger.state_size(), StateSize::default());
}

#[test]
fn windows_fire_in_the_order_of_time_and_then_of_keys() {
    let mut log = Log::new(1);
    let outputs = log.append(
        batch()
            .row(10, "a", &[1])
            .row(0, "c", &[1])
            .row(0, "b", &[1])
            .offset_ranges(&[offset_range(0, 0, 3, 100)]),
    );
    assert_eq!(
        texts(&outputs),
        [
            "0..10 b: 1 1 1 1 1",
            "0..10 c: 1 1 1 1 1",
            "10..20 a: 1 1 1 1 1"
        ]
    );
    assert_eq!(
        outputs
            .results
            .iter()
            .map(|result| result.sequence)
            .collect::<Vec<_>>(),
        [0, 1, 2]
    );
}

#[test]
fn the_least_source_holds_the_watermark_back_and_so_does_one_that_never_reported() {
    let mut log = Log::new(2);
    log.append(
        batch()
            .row(0, "a", &[1])
            .offset_ranges(&[offset_range(0, 0, 1, 50)]),
    );
    assert_eq!(log.merger.watermark(), WATERMARK_MIN);
    log.append(batch().offset_ranges(&[offset_range(1, 0, 1, 5)]));
    assert_eq!(log.merger.watermark(), 5);
    let outputs = log.append(batch().offset_ranges(&[offset_range(1, 1, 1, 30)]));
    assert_eq!((log.merger.watermark(), outputs.results.len()), (30, 1));
}

#[test]
fn an_idle_mark_takes_a_source_out_and_an_active_one_does_not_take_time_back() {
    let mut log = Log::new(2);
    log.append(batch().offset_ranges(&[
        offset_range(0, 0, 1, 50),
        OffsetRange {
            idle: true,
            ..offset_range(1, 0, 0, WATERMARK_MIN)
        },
    ]));
    assert_eq!(log.merger.watermark(), 50);
    log.append(batch().offset_ranges(&[offset_range(1, 0, 1, 10)]));
    assert_eq!(log.merger.watermark(), 50);
    log.append(batch().offset_ranges(&[offset_range(0, 1, 2, 70)]));
    assert_eq!(log.merger.watermark(), 50, "source 1 is active at 10");
    log.append(batch().offset_ranges(&[
        OffsetRange {
            idle: true,
            ..offset_range(0, 2, 2, 70)
        },
        OffsetRange {
            idle: true,
            ..offset_range(1, 1, 1, 60)
        },
    ]));
    assert_eq!(log.merger.watermark(), 70, "nobody is active");
}

#[test]
fn a_source_topic_that_grows_holds_the_watermark_until_the_new_partition_reports() {
    let mut log = Log::new(1);
    log.append(batch().offset_ranges(&[offset_range(0, 0, 1, 50)]));
    log.append(batch().ranges_from(0, 2, &[offset_range(0, 1, 2, 70)]));
    assert_eq!(log.merger.watermark(), 50);
    log.append(batch().ranges_from(0, 2, &[offset_range(1, 0, 1, 60)]));
    assert_eq!(log.merger.watermark(), 60);
}

#[test]
fn a_replayed_batch_is_refused_whole() {
    let mut log = Log::new(1);
    log.append(
        batch()
            .row(0, "a", &[1])
            .offset_ranges(&[offset_range(0, 0, 1, 5)]),
    );
    let outputs = log.append(
        batch()
            .row(0, "a", &[1])
            .offset_ranges(&[offset_range(0, 0, 1, 5)]),
    );
    let RefusalReason::OffsetRange {
        offset_range: refused,
        known,
    } = outputs.refused.unwrap().reason
    else {
        panic!("{outputs:?}");
    };
    assert_eq!((refused.from_offset, known.unwrap().to_offset), (0, 1));
    let outputs = log.append(batch().offset_ranges(&[offset_range(0, 1, 2, 9)]));
    assert_eq!(texts(&outputs), ["0..10 a: 1 1 1 1 1"]);
    assert_eq!(log.merger.counters().batches_refused, 1);
}

#[test]
fn rows_that_were_folded_below_the_watermark_of_the_merger_are_refused() {
    let mut log = Log::new(2);
    log.append(batch().offset_ranges(&[offset_range(0, 0, 1, 30), offset_range(1, 0, 1, 5)]));
    let rows = || batch().row(10, "a", &[1]);
    // Another combiner has read source 1 further, while this one still believes it to be at 5.
    let others = batch().finish(2, 2, 5, &[offset_range(1, 1, 2, 25)]);
    assert_eq!(log.append(others).refused, None);
    let outputs = log.append(rows().finish(1, 2, 5, &[offset_range(0, 1, 2, 30)]));
    let reason = RefusalReason::Watermark {
        limit: 5,
        reached: 25,
    };
    assert_eq!(outputs.refused.map(|refusal| refusal.reason), Some(reason));
    assert_eq!(log.merger.offset_range(0), Some(1));
    let again = batch().row(30, "a", &[1]);
    let outputs = log.append(again.finish(1, 2, 25, &[offset_range(0, 1, 2, 30)]));
    assert_eq!(outputs.refused, None);
}

#[test]
fn a_gap_and_an_older_epoch_are_refused() {
    let mut log = Log::new(2);
    log.append(batch().offset_ranges(&[OffsetRange {
        leader_epoch: 3,
        ..offset_range(0, 10, 20, 5)
    }]));
    assert!(
        log.append(batch().offset_ranges(&[OffsetRange {
            leader_epoch: 3,
            ..offset_range(0, 21, 22, 5)
        }]))
        .refused
        .is_some()
    );
    assert!(
        log.append(batch().offset_ranges(&[OffsetRange {
            leader_epoch: 2,
            ..offset_range(0, 20, 22, 5)
        }]))
        .refused
        .is_some()
    );
    // A single offset range that does not fit gets the whole batch refused, because the rows hold
    // records of all its offset ranges.
    assert!(
        log.append(batch().offset_ranges(&[
            offset_range(1, 0, 1, 5),
            OffsetRange {
                leader_epoch: 3,
                ..offset_range(0, 21, 22, 5)
            }
        ]))
        .refused
        .is_some()
    );
    assert_eq!(
        (log.merger.offset_range(0), log.merger.offset_range(1)),
        (Some(20), None)
    );
}

#[test]
fn a_batch_that_was_applied_changes_nothing() {
    let mut log = Log::new(1);
    let first = batch()
        .row(0, "a", &[1])
        .offset_ranges(&[offset_range(0, 0, 1, 9)]);
    log.append(first.clone());
    log.next_offset = 0;
    assert_eq!(log.append(first), Outputs::default());
    assert_eq!(log.merger.counters().batches_refused, 0);
}

#[test]
fn a_candidate_is_late_if_its_combiner_knew_that_the_window_was_over() {
    let mut log = Log::new(1);
    let outputs = log.append(
        batch()
            .candidate(9, 0, "a", 4)
            .candidate(8, 0, "a", 5)
            .offset_ranges(&[offset_range(0, 0, 6, 9)]),
    );
    assert_eq!(
        outputs
            .late
            .iter()
            .map(|late| (late.record.offset, late.watermark, late.sequence))
            .collect::<Vec<_>>(),
        [(4, 9, 0)]
    );
    assert_eq!(
        texts(&outputs),
        ["0..10 a: 1 1 1 1 1"],
        "the other one counts"
    );
}

#[test]
fn a_source_of_another_combiner_keeps_a_candidates_window_open() {
    let mut log = Log::new(2);
    log.append(batch().ranges_from(1, 2, &[offset_range(1, 0, 1, 5)]));
    let outputs = log.append(batch().candidate(100, 0, "a", 4).ranges_from(
        0,
        2,
        &[offset_range(0, 0, 5, 100)],
    ));
    assert_eq!((outputs.late.len(), log.groups()), (0, 1));
    log.append(batch().ranges_from(1, 2, &[offset_range(1, 1, 2, 9)]));
    let outputs = log.append(batch().candidate(100, 0, "a", 5).ranges_from(
        0,
        2,
        &[offset_range(0, 5, 6, 100)],
    ));
    assert_eq!(outputs.late.len(), 1);
}

#[test]
fn dead_letters_pass_through_with_their_sequence() {
    let mut log = Log::new(1);
    let outputs = log.append(
        batch()
            .dead_letter(3)
            .dead_letter(4)
            .offset_ranges(&[offset_range(0, 0, 5, 0)]),
    );
    assert_eq!(
        outputs
            .dead_letters
            .iter()
            .map(|letter| (letter.letter.record.offset, letter.sequence))
            .collect::<Vec<_>>(),
        [(3, 0), (4, 1)]
    );
}

#[test]
fn a_full_state_stops_before_it_changes_and_a_closing_window_frees_it() {
    let mut log = Log::new(1);
    log.merger.config.state_bytes_max = 1;
    log.append(
        batch()
            .row(0, "a", &[1])
            .offset_ranges(&[offset_range(0, 0, 1, 0)]),
    );
    let more = batch()
        .row(0, "b", &[1])
        .offset_ranges(&[offset_range(0, 1, 2, 5)]);
    assert!(matches!(
        log.try_append(more.clone()),
        Err(MergeError::StateFull { size, .. }) if (size.windows, size.groups) == (1, 1)
    ));
    assert_eq!(log.merger.offset_range(0), Some(1));
    assert_eq!(
        log.append(
            batch()
                .row(0, "b", &[1])
                .offset_ranges(&[offset_range(0, 1, 2, 9)])
        )
        .results
        .len(),
        2
    );
}

#[test]
fn a_batch_that_is_not_whole_is_corrupt() {
    let mut log = Log::new(1);
    let mut cut = batch()
        .row(0, "a", &[1])
        .dead_letter(1)
        .offset_ranges(&[offset_range(0, 0, 2, 0)]);
    cut.records.pop();
    assert!(matches!(
        log.try_append(cut),
        Err(MergeError::Corrupt { .. })
    ));
    assert!(matches!(
        log.try_append(PartialBatch {
            internal_partition: 0,
            records: vec![Bytes::from_static(b"\x04?")]
        }),
        Err(MergeError::Corrupt { .. })
    ));
}

#[test]
fn a_batch_of_a_newer_version_is_recognized() {
    let mut log = Log::new(1);
    let batch = PartialBatch {
        internal_partition: 0,
        records: vec![Bytes::from_static(&[Levels::KNOWN.partials + 1])],
    };
    assert!(matches!(
        log.try_append(batch),
        Err(MergeError::Level(LevelError::Newer { .. }))
    ));
}

#[test]
fn a_batch_whose_predecessor_was_lost_cannot_be_the_first() {
    let mut log = Log::new(1);
    let second = OffsetRange {
        initial: false,
        ..offset_range(0, 2, 4, 5)
    };
    let refusal = log
        .append(batch().row(0, "a", &[1]).offset_ranges(&[second]))
        .refused
        .unwrap();
    assert!(matches!(
        refusal.reason,
        RefusalReason::OffsetRange { known: None, .. }
    ));
    assert!(
        log.append(batch().offset_ranges(&[offset_range(0, 0, 2, 5)]))
            .refused
            .is_none()
    );
    assert!(
        log.append(batch().offset_ranges(&[second]))
            .refused
            .is_none()
    );
}

#[test]
fn a_window_that_is_over_by_the_clock_is_reported_and_stays_open() {
    let mut log = Log::new(1);
    let row = |values: &[i64]| batch().row(0, "a", values);
    let first = row(&[1])
        .report_to(8)
        .offset_ranges(&[offset_range(0, 0, 1, 5)]);
    assert_eq!(texts(&log.append(first)), [""; 0]);
    let due = || {
        batch()
            .report_to(9)
            .offset_ranges(&[offset_range(0, 1, 1, 5)])
    };
    assert_eq!(texts(&log.append(due())), ["0..10 a: 1 1 1 1 1"]);
    assert_eq!(texts(&log.append(due())), [""; 0], "nothing has changed");
    assert_eq!((log.merger.watermark(), log.groups()), (5, 1));

    let more = row(&[3])
        .row(0, "b", &[2])
        .offset_ranges(&[offset_range(0, 1, 3, 5)]);
    assert_eq!(texts(&log.append(more)), [""; 0]);
    assert_eq!(log.groups(), 2);
    let outputs = log.append(batch().offset_ranges(&[offset_range(0, 3, 4, 9)]));
    assert_eq!(
        texts(&outputs),
        ["0..10 a: 2 4 1 3 2 revision 1", "0..10 b: 1 2 2 2 2"]
    );
    assert_eq!(log.merger.state_size(), StateSize::default());
}

#[test]
fn a_result_that_the_job_no_longer_wants_is_taken_back() {
    let mut log = Log::new(1);
    log.merger.job = TextJob {
        fields: "having: n <> 2",
        ..TextJob::new(10, 0)
    }
    .plan();
    let mut seen = Vec::new();
    for offset in 0..4 {
        let row = batch().row(0, "a", &[1]).report_to(9);
        let outputs = log.append(row.offset_ranges(&[offset_range(0, offset, offset + 1, 5)]));
        seen.extend(texts(&outputs));
    }
    assert_eq!(
        seen,
        [
            "0..10 a: 1 1 1 1 1",
            "-",
            "0..10 a: 3 3 1 1 1 revision 2",
            "0..10 a: 4 4 1 1 1 revision 3"
        ]
    );
}

#[test]
fn a_late_row_refines_the_result_until_the_allowed_lateness_is_over() {
    let mut log = Log::new(1);
    log.merger.job = TextJob {
        allowed_lateness_ms: 20,
        ..TextJob::new(10, 0)
    }
    .plan();
    let row = |values: &[i64]| batch().row(0, "a", values);
    let outputs = log.append(row(&[1]).offset_ranges(&[offset_range(0, 0, 1, 15)]));
    assert_eq!(texts(&outputs), ["0..10 a: 1 1 1 1 1"]);
    let outputs = log.append(row(&[3]).offset_ranges(&[offset_range(0, 1, 2, 28)]));
    assert_eq!(texts(&outputs), ["0..10 a: 2 4 1 3 2 revision 1"]);
    assert_eq!(log.groups(), 1);
    let outputs = log.append(batch().offset_ranges(&[offset_range(0, 2, 3, 29)]));
    assert_eq!((outputs.results.len(), log.groups()), (0, 0));
    let late = batch().candidate(29, 0, "a", 3);
    let outputs = log.append(late.offset_ranges(&[offset_range(0, 3, 4, 29)]));
    assert_eq!((outputs.results.len(), outputs.late.len()), (0, 1));
}

#[test]
fn a_group_with_five_aggregates_takes_less_than_100_bytes_beside_its_name() {
    const GROUPS: usize = 1000;
    // Within a real window of a minute.
    let pane = Window::new(1_767_225_600_000, 1_767_225_660_000).unwrap();
    let mut log = Log::new(1);
    let job = TextJob::new(60_000, 0).plan();
    log.merger = Merger::new(job, 0, 1, MergerConfig::default());
    for offset in 0..5 {
        let mut rows = batch();
        for group in 0..GROUPS {
            let name = format!("shop-{group:03}");
            let amount = 100 * offset + group as i64;
            let row = |out: &mut Vec<u8>| amounts(&[amount, 9999], out);
            rows.0
                .add_row(RowTime::First, 0, pane, &group_bytes(&name), row);
        }
        log.append(rows.offset_ranges(&[offset_range(0, offset, offset + 1, pane.start())]));
    }
    let size = log.merger.state_size();
    assert_eq!(size.groups, GROUPS);
    let bytes = size.bytes / GROUPS - group_bytes("shop-000").len();
    assert!((60..100).contains(&bytes), "{bytes} bytes");
}
