//! Tests when results are written: early ones, those of empty windows, and the latest of a group.

use std::sync::Arc;

use streamgauge_physical_plan::plan::Plan;

use crate::combine::{Combiner, CombinerConfig};
use crate::merge::{Merger, MergerConfig};
use crate::tests::text_job::{TextJob, batch, result_text};

/// A job over one source partition.
struct Pipeline {
    job: Arc<Plan>,
    combiner: Combiner,
    merger: Merger,
    next_offset: i64,
}

impl Pipeline {
    fn new(job: TextJob) -> Pipeline {
        let job = job.plan();
        let mut combiner = Combiner::new(job.clone(), CombinerConfig::new(1, 1));
        combiner.assign_source(0, 1, 0, 0);
        Pipeline {
            combiner,
            job: Arc::clone(&job),
            merger: Merger::new(job, 0, 1, MergerConfig::default()),
            next_offset: 0,
        }
    }

    /// Combines with a new combiner, which knows what merge has.
    fn start_anew(&mut self, now_ms: i64) {
        let job = Arc::clone(&self.job);
        self.combiner = Combiner::new(job, CombinerConfig::new(1, 1));
        let merger = &self.merger;
        let state = (
            merger.offset_ranges(),
            merger.watermark(),
            merger.open_panes(),
        );
        let known = self
            .combiner
            .set_internal_state(0, state.0, state.1, state.2);
        known.unwrap();
        self.combiner.assign_source(0, 1, 0, now_ms);
    }

    /// Passes records on at a time by the clock, and returns the results as text.
    fn pass(&mut self, now_ms: i64, records: &[&str]) -> Vec<String> {
        if !records.is_empty() {
            let batch = batch(self.next_offset, records);
            self.combiner.add_batch(0, &batch, now_ms).unwrap();
            self.next_offset += records.len() as i64;
        }
        self.combiner.caught_up(0, now_ms).unwrap();
        let mut results = Vec::new();
        for partial in self.combiner.flush(now_ms) {
            let values: Vec<&[u8]> = partial.records.iter().map(|value| &value[..]).collect();
            let base = self.merger.next_offset();
            let outputs = self
                .merger
                .apply(base, base + values.len() as i64, &values)
                .unwrap();
            assert_eq!(outputs.refused, None);
            results.extend(outputs.results);
            while !self.merger.is_done() {
                results.extend(self.merger.go_on().unwrap().results);
            }
        }
        let results = results.into_iter();
        results
            .map(|result| match result.value {
                Some(value) => result_text(&value),
                None => format!("{} taken back", result_text(result.key.as_ref().unwrap())),
            })
            .collect()
    }
}

#[test]
fn early_results_come_at_their_interval_and_only_if_something_has_changed() {
    let mut pipeline = Pipeline::new(TextJob {
        fields: "emit: { every: 1s }",
        ..TextJob::new(10, 0)
    });
    assert_eq!(pipeline.pass(0, &["1,a,1"]), ["0..10 a: 1 1 1 1 1"]);
    assert_eq!(pipeline.pass(900, &["2,a,1"]), [""; 0]);
    assert_eq!(pipeline.pass(1000, &[]), ["0..10 a: 2 2 1 1 1 revision 1"]);
    assert_eq!(pipeline.pass(3000, &[]), [""; 0]);
    assert_eq!(
        pipeline.pass(3001, &["10,b,1"]),
        ["10..20 b: 1 1 1 1 1"],
        "the first window has not changed"
    );
}

#[test]
fn every_change_is_reported_in_all_windows_of_a_record() {
    let mut pipeline = Pipeline::new(TextJob {
        fields: "emit: on_change",
        window: "hopping: 10ms, every: 5ms".to_owned(),
        ..TextJob::new(10, 0)
    });
    assert_eq!(
        pipeline.pass(0, &["6,a,1"]),
        ["0..10 a: 1 1 1 1 1", "5..15 a: 1 1 1 1 1"]
    );
    assert_eq!(
        pipeline.pass(1, &["11,a,1"]),
        ["5..15 a: 2 2 1 1 1 revision 1", "10..20 a: 1 1 1 1 1"]
    );
}

#[test]
fn a_session_that_grows_after_its_result_takes_that_back() {
    let mut pipeline = Pipeline::new(TextJob {
        fields: "emit: on_change",
        window: "session: 10ms".to_owned(),
        ..TextJob::new(10, 0)
    });
    assert_eq!(pipeline.pass(0, &["6,a,1"]), ["6..16 a: 1 1 1 1 1"]);
    assert_eq!(
        pipeline.pass(1, &["8,a,1"]),
        ["6..16 a taken back", "6..18 a: 2 2 1 1 1 revision 1"]
    );
}

#[test]
fn a_known_group_has_results_for_empty_windows_until_it_is_forgotten() {
    let mut pipeline = Pipeline::new(TextJob {
        fields: "empty: zero\nforget_after: 20ms",
        ..TextJob::new(10, 0)
    });
    assert_eq!(
        pipeline.pass(0, &["15,a,1", "20,b,1"]),
        ["10..20 a: 1 1 1 1 1"]
    );
    assert_eq!(
        pipeline.pass(1, &["60,c,1"]),
        [
            "20..30 a: 0 0 null null null",
            "20..30 b: 1 1 1 1 1",
            "30..40 a: 0 0 null null null",
            "30..40 b: 0 0 null null null",
            "40..50 b: 0 0 null null null",
        ]
    );
    assert_eq!(pipeline.merger.state_size().groups, 1);
}

/// Groups are known for 20 ms after their last record, in whatever order the records come.
#[test]
fn a_group_that_was_forgotten_begins_anew() {
    for records in [["3,a,1", "95,a,1"], ["95,a,1", "3,a,1"]] {
        let mut pipeline = Pipeline::new(TextJob {
            fields: "empty: zero\nforget_after: 20ms",
            ..TextJob::new(10, 100)
        });
        assert_eq!(pipeline.pass(0, &records), [""; 0]);
        assert_eq!(
            pipeline.pass(1, &["215,b,1"]),
            [
                "0..10 a: 1 1 1 1 1",
                "10..20 a: 0 0 null null null",
                "20..30 a: 0 0 null null null",
                "90..100 a: 1 1 1 1 1",
                "100..110 a: 0 0 null null null",
            ]
        );
    }
}

#[test]
fn early_results_do_not_report_empty_windows_before_their_time() {
    let mut pipeline = Pipeline::new(TextJob {
        fields: "emit: on_change\nempty: zero\nforget_after: 1000ms",
        ..TextJob::new(10, 0)
    });
    assert_eq!(pipeline.pass(0, &["15,a,1"]), ["10..20 a: 1 1 1 1 1"]);
    assert_eq!(
        pipeline.pass(1, &["30,b,1"]),
        ["20..30 a: 0 0 null null null", "30..40 b: 1 1 1 1 1"]
    );
}

/// The clock ends windows of a quiet stream, empty ones too.
#[test]
fn silence_is_reported_by_the_clock() {
    let mut pipeline = Pipeline::new(TextJob {
        fields: "empty: zero\nforget_after: 20ms",
        idle_timeout_ms: Some(5),
        ..TextJob::new(10, 0)
    });
    assert_eq!(pipeline.pass(3, &["3,a,1"]), [""; 0]);
    assert_eq!(pipeline.pass(10, &[]), ["0..10 a: 1 1 1 1 1"]);
    assert_eq!(pipeline.pass(19, &[]), [""; 0]);
    assert_eq!(pipeline.pass(20, &[]), ["10..20 a: 0 0 null null null"]);
    pipeline.start_anew(21);
    assert_eq!(pipeline.pass(90, &[]), ["20..30 a: 0 0 null null null"]);
    assert_eq!(pipeline.pass(200, &[]), [""; 0]);
}

#[test]
fn with_one_key_for_a_group_no_earlier_window_replaces_a_later_one() {
    let mut pipeline = Pipeline::new(TextJob {
        fields: "key: group",
        allowed_lateness_ms: 100,
        ..TextJob::new(10, 0)
    });
    assert_eq!(
        pipeline.pass(0, &["5,a,1", "10,b,1"]),
        ["0..10 a: 1 1 1 1 1"]
    );
    assert_eq!(
        pipeline.pass(1, &["6,a,1"]),
        ["0..10 a: 2 2 1 1 1 revision 1"]
    );
    assert_eq!(
        pipeline.pass(2, &["15,a,1", "20,b,1"]),
        ["10..20 a: 1 1 1 1 1", "10..20 b: 1 1 1 1 1"]
    );
    assert!(pipeline.merger.take_dropped().times.ranges().is_empty());
    assert_eq!(pipeline.pass(3, &["7,a,1"]), [""; 0]);
    assert_eq!(pipeline.merger.take_dropped().times.ranges().len(), 1);
}

/// The window that ends next has nearly all of the last 10 ms; the newest one has hardly any.
#[test]
fn with_one_key_for_a_group_early_results_are_of_the_window_that_ends_next() {
    let mut pipeline = Pipeline::new(TextJob {
        fields: "emit: on_change\nkey: group",
        window: "hopping: 10ms, every: 2ms".to_owned(),
        ..TextJob::new(10, 0)
    });
    pipeline.pass(0, &["11,a,1", "14,a,1"]);
    assert_eq!(
        pipeline.pass(1, &["15,a,1"]),
        ["6..16 a: 3 3 1 1 1 revision 1"]
    );
}
