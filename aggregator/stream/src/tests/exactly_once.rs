//! Tests combine and merge together, over logs in memory, through crashes at any point. Every
//! record is in exactly one result, or late once, or a dead letter once; and the results equal a
//! naive recomputation.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_aggregates::window::Window;

use crate::state::size::{Extent, StateSize};
use crate::tests::text_job::{TextJob, result_text};
use crate::tests::world::{SourceLog, Step, World, source_log, step};

proptest! {
    #![proptest_config(test_scale::cases(128))]

    #[test]
    fn every_record_is_in_one_result_or_late_once_through_any_crash(
        sources in prop::collection::vec(source_log(), 1..4), internals in 1usize..4, idle: bool, arrived in 0usize..15,
        lateness in prop_oneof![Just(0i64), 1i64..50], ahead in prop_oneof![Just(i64::MAX), -300i64..100], steps in prop::collection::vec(step(), 0..120),
        has_summary: bool,
    ) {
        let job = TextJob {
            idle_timeout_ms: idle.then_some(500), allowed_lateness_ms: lateness, max_ahead_ms: ahead, has_summary,
            ..TextJob::new(10, 8)
        };
        let mut world = World::new(job, sources, internals);
        for batches in &mut world.arrived {
            *batches = arrived.min(*batches);
        }
        for step in &steps {
            world.step(step);
        }
        world.finish();
        world.check_against_recomputation();
    }

    /// The results of one source are those of an engine that takes one record after the other, as
    /// Flink does.
    #[test]
    fn a_window_of_one_source_has_exactly_the_records_that_came_before_its_end(
        source in source_log(), (window, scale) in windows(), internals in 1usize..4,
        lateness in prop_oneof![Just(0i64), 1i64..50], steps in prop::collection::vec(step(), 0..120), has_summary: bool,
    ) {
        let job = TextJob {
            window, allowed_lateness_ms: lateness * scale.unit_ms, has_summary, ..TextJob::new(10, 8 * scale.unit_ms)
        };
        let mut world = World::new(job, vec![scale.stretch(source)], internals);
        world.end_ms = scale.time(world.end_ms);
        for step in &steps {
            world.step(step);
        }
        world.finish();
        let (results, late) = world.results_one_by_one();
        prop_assert_eq!(world.final_results(), results);
        prop_assert_eq!(world.late(), late);
        for internal in &world.internals {
            assert_eq!(internal.merger.counters().rows_for_closed_windows, 0);
            assert_eq!(internal.merger.state_size(), StateSize::default());
        }
    }
}

proptest! {
    #![proptest_config(test_scale::cases(128))]

    /// The batches of a burst arrive within 600 ms. Short bursts leave some sources idle.
    #[test]
    fn no_record_of_a_producer_that_sends_in_order_is_late_after_any_silence(
        bursts in prop::collection::vec(
            (0..8usize, prop::collection::vec((0..3usize, 0..30i64), 1..8), prop::collection::vec(step(), 0..20)),
            1..10,
        ),
        internals in 1usize..4,
    ) {
        let job = TextJob { idle_timeout_ms: Some(1_500), ..TextJob::new(10, 0) };
        let mut world = World::new(job, vec![SourceLog::new(); 3], internals);
        let mut time = 0;
        for (waits, records, steps) in &bursts {
            for _ in 0..*waits {
                world.look();
                world.step(&Step::Read { picked: true, source: 0 });
                world.step(&Step::Wait);
                world.step(&Step::Flush { appended: 0xff });
            }
            let records = Vec::from_iter(records.iter().map(|(source, forward)| {
                time += forward;
                (*source, format!("{time},{},1", time % 5))
            }));
            world.burst(&records, steps);
        }
        let last = format!("{},-,", world.end_ms);
        world.burst(&[0, 1, 2].map(|source| (source, last.clone())), &[]);
        world.look();
        world.finish();
        prop_assert_eq!(world.late(), BTreeSet::new());
        world.check_against_recomputation();
    }
}

/// Makes milliseconds of a test longer, and moves them to another time.
#[derive(Debug, Clone, Copy)]
struct Scale {
    unit_ms: i64,
    start_ms: i64,
}

impl Scale {
    const NONE: Scale = Scale {
        unit_ms: 1,
        start_ms: 0,
    };

    fn time(self, time: i64) -> i64 {
        self.start_ms + time * self.unit_ms
    }

    fn stretch(self, mut source: SourceLog) -> SourceLog {
        for text in source.iter_mut().flatten() {
            if let Some((time, rest)) = text.split_once(',') {
                *text = format!("{},{rest}", self.time(time.parse().unwrap()));
            }
        }
        source
    }
}

/// The members of a declaration's `window`.
fn windows() -> impl Strategy<Value = (String, Scale)> {
    let sizes = (1i64..40, 1i64..40, 0i64..40);
    let fixed = prop_oneof![
        Just("tumbling: 10ms".to_owned()),
        sizes.clone().prop_map(|(size, every, offset)| {
            let offset = offset % every;
            format!("hopping: {size}ms, every: {every}ms, offset: {offset}ms")
        }),
        sizes
            .clone()
            .prop_map(|(gap, ..)| format!("session: {gap}ms")),
        sizes.prop_map(|(size, every, offset)| {
            let (size, every) = (size.max(every), size.min(every));
            let offset = offset % size;
            format!("cumulative: {size}ms, every: {every}ms, offset: {offset}ms")
        }),
    ];
    prop_oneof![
        4 => fixed.prop_map(|windows| (windows, Scale::NONE)),
        2 => calendar_windows(),
    ]
}

/// Windows of days and more, with a scale by which the records come over some days on which the
/// clocks change.
fn calendar_windows() -> impl Strategy<Value = (String, Scale)> {
    const HOUR_MS: i64 = 3_600_000;
    let places = prop_oneof![
        Just(("Europe/Berlin", "2026-03-29T00:00:00Z")),
        Just(("Europe/Berlin", "2026-10-25T00:00:00Z")),
        Just(("Australia/Lord_Howe", "2026-04-04T00:00:00Z")),
        // Samoa skipped a day.
        Just(("Pacific/Apia", "2011-12-30T00:00:00Z")),
    ];
    let lengths = prop::sample::select(vec![
        "hopping: 1d, every: 1d",
        "hopping: 1mo, every: 1mo",
        "hopping: 1w, every: 1d",
        "hopping: 1mo, every: 1d",
        "hopping: 1d, every: 6h",
        "hopping: 8h, every: 1d",
        "cumulative: 1d, every: 5h",
        "cumulative: 1w, every: 1d",
    ]);
    let all = (places, lengths, prop_oneof![Just(0i64), 0i64..6]);
    all.prop_map(|((time_zone, middle), lengths, offset)| {
        let middle: jiff::Timestamp = middle.parse().unwrap();
        let scale = Scale {
            unit_ms: HOUR_MS,
            start_ms: middle.as_millisecond() - 50 * HOUR_MS,
        };
        let window = format!("{lengths}, time_zone: {time_zone}, offset: {offset}h");
        (window, scale)
    })
}

#[test]
fn two_sources_read_in_alignment_lose_nothing_that_is_within_the_bound() {
    let source = |shift: i64| {
        (0..50)
            .map(|batch| {
                (0..4)
                    .map(|record| format!("{},a,1", batch * 40 + record * 10 + shift))
                    .collect()
            })
            .collect()
    };
    let mut world = World::new(TextJob::new(100, 15), vec![source(0), source(3)], 2);
    // Source 0 alone is read far ahead, so the minimum watermark is still source 1's.
    for _ in 0..30 {
        world.step(&Step::Read {
            picked: false,
            source: 0,
        });
    }
    assert_eq!(world.combiner.watermark(), WATERMARK_MIN);
    world.finish();
    world.check_against_recomputation();
    assert_eq!(world.late(), BTreeSet::new());
}

/// The runtime sends a batch before the one before it is acknowledged. That one may be lost.
#[test]
fn the_batch_after_a_lost_one_makes_none_of_its_records_late() {
    for was_idle in [false, true] {
        let job = TextJob {
            idle_timeout_ms: was_idle.then_some(500),
            ..TextJob::new(10, 0)
        };
        let batches = |batches: &[&[&str]]| -> SourceLog {
            let batch = |values: &&[&str]| values.iter().map(|it| it.to_string()).collect();
            batches.iter().map(batch).collect()
        };
        let sources = vec![
            batches(&[&["5,a,1"], &["15,a,1", "45,a,1"]]),
            match was_idle {
                true => batches(&[&["5,b,1"], &["45,b,1"]]),
                // The last record is late, and names the watermark at which it arrived.
                false => batches(&[&["5,b,1"], &["45,b,1", "25,b,1"]]),
            },
        ];
        let mut world = World::new(job, sources, 1);
        let read = |world: &mut World, source| {
            let batch = world.batch_at(source, world.combiner.next_offset(source as i32).unwrap());
            let added = world.combiner.add_batch(source as i32, &batch.unwrap(), 0);
            assert!(added.unwrap().complete);
        };
        read(&mut world, 0);
        read(&mut world, 1);
        if was_idle {
            world.combiner.caught_up(0, 60_000).unwrap();
            world.combiner.caught_up(1, 60_000).unwrap();
        }
        world.step(&Step::Flush { appended: 1 });
        read(&mut world, 0);
        assert_eq!(world.combiner.flush(60_000).len(), 1, "the lost batch");
        read(&mut world, 1);
        world.step(&Step::Flush { appended: 1 });
        world.step(&Step::Merge { internal: 0 });
        world.start_combiner();
        world.finish();
        assert!(!world.late().contains(&(0, 1)), "was idle: {was_idle}");
        world.check_against_recomputation();
    }
}

/// A backlog lies in one of four partitions, and nothing new arrives. All partitions fall idle in
/// the same tick, so merge sees none of them active.
#[test]
fn when_all_sources_fall_idle_at_once_the_greatest_watermark_closes_windows() {
    for full in 0..4 {
        let job = TextJob {
            idle_timeout_ms: Some(500),
            ..TextJob::new(10, 0)
        };
        let mut sources = vec![SourceLog::new(); 4];
        sources[full] = vec![vec!["5005,a,1".to_owned(), "5025,a,1".to_owned()]];
        let mut world = World::new(job, sources, 1);
        world.step(&Step::Read {
            picked: true,
            source: 0,
        });
        world.step(&Step::Wait);
        world.step(&Step::Flush { appended: 0xff });
        world.step(&Step::Merge { internal: 0 });
        let internal = &world.internals[0];
        assert_eq!(internal.results.len(), 1, "partition {full} is full");
        assert_eq!(internal.merger.watermark(), 5024);
        assert_eq!(world.combiner.watermark(), 5024);
    }
}

/// The only records are of the past, and the watermark never passes the last of them.
#[test]
fn quiet_windows_are_reported_by_the_clock_and_again_if_records_still_come() {
    let job = TextJob {
        idle_timeout_ms: Some(500),
        ..TextJob::new(1000, 8)
    };
    let source = ["100,a,1", "200,a,2", "300,b,4"].map(|text| vec![text.to_owned()]);
    let mut world = World::new(job, vec![source.into(), SourceLog::new()], 1);
    let mut seen = Vec::new();
    for arrived in 1..=3 {
        world.arrived[0] = arrived;
        world.step(&Step::Read {
            picked: true,
            source: 0,
        });
        for _ in 0..3 {
            world.step(&Step::Wait);
            world.step(&Step::Flush { appended: 0xff });
            world.step(&Step::Merge { internal: 0 });
            world.step(&Step::Snapshot {
                internal: 0,
                extent: Extent::Changes,
            });
            while world.internals[0].saving.is_some() {
                world.internals[0].save_some();
            }
            world.step(&Step::CrashMerger { internal: 0 });
        }
        let results = &world.internals[0].results;
        let values = results.iter().filter_map(|result| result.value.as_deref());
        seen = values.map(result_text).collect();
        assert_eq!(seen.len(), arrived, "{seen:?}");
        assert!(world.internals[0].merger.watermark() < 300);
    }
    assert_eq!(
        seen,
        [
            "0..1000 a: 1 1 1 1 1",
            "0..1000 a: 2 3 1 2 1.5 revision 1",
            "0..1000 b: 1 4 4 4 4"
        ]
    );
    assert_eq!(world.late(), BTreeSet::new());
    world.finish();
    world.check_against_recomputation();
    assert_eq!(
        world.internals[0].results.len(),
        3,
        "nothing has changed since"
    );
}

/// The sessions of records in order, with their counts. Long ones are cut at multiples of `max_ms`.
fn cut_sessions(times: &[i64], gap_ms: i64, max_ms: i64) -> BTreeMap<Window, i64> {
    let mut sessions = BTreeMap::new();
    for session in times.chunk_by(|left, right| right - left <= gap_ms) {
        let is_long = session[session.len() - 1] + gap_ms - session[0] > max_ms;
        let cell = |time: &i64| if is_long { time.div_euclid(max_ms) } else { 0 };
        for part in session.chunk_by(|left, right| cell(left) == cell(right)) {
            let end = part[part.len() - 1] + gap_ms;
            let cut = if is_long {
                (cell(&part[0]) + 1) * max_ms
            } else {
                end
            };
            let window = Window::new(part[0], end.min(cut)).unwrap();
            sessions.insert(window, part.len() as i64);
        }
    }
    sessions
}

proptest! {
    #![proptest_config(test_scale::cases(128))]

    #[test]
    fn sessions_longer_than_the_maximum_are_cut_wherever_the_flushes_fall(
        steps_ms in prop::collection::vec(prop_oneof![3 => 0i64..10, 1 => 0i64..40], 1..80),
        gap_ms in 1i64..20, more_ms in 0i64..60, steps in prop::collection::vec(step(), 0..120),
    ) {
        let max_ms = gap_ms + more_ms;
        let times: Vec<i64> = steps_ms
            .iter()
            .scan(-40, |time, step| {
                *time += step;
                Some(*time)
            })
            .collect();
        let batches = times.chunks(3).map(|times| {
            times.iter().map(|time| format!("{time},a,1")).collect()
        });
        let window = format!("session: {gap_ms}ms, max: {max_ms}ms");
        let job = TextJob { window, ..TextJob::new(10, 0) };
        let mut world = World::new(job, vec![batches.collect()], 1);
        for step in &steps {
            world.step(step);
        }
        world.finish();
        let expected = cut_sessions(&times, gap_ms, max_ms).into_iter().map(|(window, count)| {
            format!("{}..{} a: {count} {count} 1 1 1", window.start(), window.end())
        });
        let found: BTreeSet<String> = world.final_results().into_values().collect();
        prop_assert_eq!(found, expected.collect::<BTreeSet<_>>());
        prop_assert_eq!(world.late(), BTreeSet::new());
    }
}

/// Merge goes to the watermark at which a late record arrived, although the offset ranges of the
/// same batch lead back behind it.
#[test]
fn a_source_that_was_idle_and_wakes_with_a_late_record_does_not_make_merge_refuse() {
    let job = TextJob {
        idle_timeout_ms: Some(500),
        ..TextJob::new(10, 0)
    };
    let log = |batches: &[&str]| -> SourceLog {
        batches
            .iter()
            .map(|text| vec![(*text).to_owned()])
            .collect()
    };
    let mut world = World::new(
        job,
        vec![
            log(&["1,a,1", "40,a,1"]),
            log(&["90,b,1", "100,b,1", "110,b,1"]),
        ],
        1,
    );
    world.arrived = vec![1, 1];
    let read = |world: &mut World, source| {
        world.step(&Step::Read {
            picked: false,
            source,
        });
    };
    read(&mut world, 0);
    read(&mut world, 1);
    world.step(&Step::Wait);
    world.step(&Step::Flush { appended: 0xff });
    world.arrived = vec![1, 2];
    read(&mut world, 1);
    world.arrived = vec![2, 3];
    read(&mut world, 0);
    world.step(&Step::Flush { appended: 0xff });
    read(&mut world, 1);
    world.step(&Step::Flush { appended: 0xff });
    assert!(!world.internals[0].merge(), "a batch was refused");
    assert_eq!(world.late().len(), 1);
}

/// A long session is cut at 60, so 55 is late once the watermark is there.
#[test]
fn a_record_is_late_for_a_cut_session_wherever_the_flushes_fall() {
    let times = (0..8).map(|n| format!("{},a,1", n * 8));
    let texts: SourceLog = times
        .chain(["61,b,1".to_owned(), "55,a,1".to_owned()])
        .map(|text| vec![text])
        .collect();
    for flushes in [false, true] {
        let job = TextJob {
            window: "session: 10ms, max: 60ms".to_owned(),
            ..TextJob::new(10, 0)
        };
        let mut world = World::new(job, vec![texts.clone()], 1);
        for _ in 0..texts.len() {
            world.step(&Step::Read {
                picked: false,
                source: 0,
            });
            if flushes {
                world.step(&Step::Flush { appended: 0xff });
            }
        }
        world.finish();
        assert_eq!(world.late().len(), 1, "with flushes: {flushes}");
    }
}
