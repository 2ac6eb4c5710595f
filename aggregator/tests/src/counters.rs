//! `increase` and `rate` in windows against a naive model, in which each reading has one step. The
//! cases are in `testdata/functions/counters.txt`.

use proptest::prelude::*;
use serde_json::{Value, json};
use streamgauge_diagnostics::of_records;
use streamgauge_physical_plan::plan::{Plan, read_timestamp};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::partitioner::partition_for_key;
use streamgauge_stream::combine::CombinerCounters;

use crate::flows::Rig;
use crate::stored;
use crate::trees::{Sent, run};

const START_MS: i64 = 1_700_000_000_000;
const HOUR_MS: i64 = 3_600_000;
const HORIZON_MS: i64 = 48 * HOUR_MS;

/// Each with the number of windows that a record is in, if that is fixed.
pub(crate) const WINDOWS: [(&str, Option<i64>); 4] = [
    (
        "TUMBLE(TABLE e, DESCRIPTOR(_timestamp), INTERVAL '2' SECOND)",
        Some(1),
    ),
    (
        "HOP(TABLE e, DESCRIPTOR(_timestamp), INTERVAL '1' SECOND, INTERVAL '6' SECOND)",
        Some(6),
    ),
    (
        "CUMULATE(TABLE e, DESCRIPTOR(_timestamp), INTERVAL '1' SECOND, INTERVAL '4' SECOND)",
        None,
    ),
    (
        "SESSION(TABLE e PARTITION BY g, DESCRIPTOR(_timestamp), INTERVAL '1' SECOND)",
        Some(1),
    ),
];
/// No record is late with any of these.
pub(crate) const SETTINGS: [&str; 4] = [
    "time: { max_out_of_orderness: 4s }",
    "time: { max_out_of_orderness: 0s }\nallowed_lateness: 4s",
    "time: { max_out_of_orderness: 2s }\nallowed_lateness: 2s\nemit: on_change",
    "time: { max_out_of_orderness: 0s }\nallowed_lateness: auto",
];

#[derive(Debug, Clone, Copy)]
struct Reading {
    /// In a changelog, a record replaces the one before it with this id.
    id: usize,
    time: i64,
    group: u8,
    series: u8,
    value: Option<i64>,
    start: Option<i64>,
}

fn readings() -> impl Strategy<Value = Vec<Reading>> {
    let pause = prop_oneof![
        6 => Just(0),
        12 => (1i64..6).prop_map(|halves| 500 * halves),
        2 => Just(9_000),
        1 => prop::sample::select(vec![30 * HOUR_MS, HORIZON_MS, 60 * HOUR_MS]),
    ];
    let values = (
        prop::option::weighted(0.9, 0i64..30),
        prop::option::weighted(0.3, 0i64..9),
    );
    let one = (pause, 0i64..7, 0u8..2, 0u8..3, values);
    (prop::collection::vec(one, 0..30), any::<bool>()).prop_map(|(all, has_starts)| {
        let (mut latest, mut id) = (START_MS, 0);
        let all = all
            .into_iter()
            .map(|(pause, back, group, series, (value, age))| {
                (latest, id) = (latest + pause, id + usize::from(pause > 0 || back > 3));
                let time = latest - 500 * back;
                let start = age.filter(|_| has_starts).map(|age| time - 1_000 * age);
                Reading {
                    id,
                    time,
                    group,
                    series,
                    value,
                    start,
                }
            });
        all.collect()
    })
}

/// The growth up to a reading, and the milliseconds that it took. The readings are those of one
/// group, in the order of their positions.
fn step(readings: &[Reading], at: usize) -> Option<(i64, i64)> {
    let (reading, value) = (readings[at], readings[at].value?);
    let start = |it: &Reading| it.start.filter(|start| *start < it.time);
    let mut earlier = readings[..at].iter().rev();
    let previous = earlier.find(|it| it.series == reading.series && it.value.is_some());
    if let Some(previous) = previous.filter(|it| reading.time - it.time <= HORIZON_MS) {
        let has_restarted = start(previous)
            .zip(start(&reading))
            .is_some_and(|(a, b)| a != b);
        let base = previous.value.filter(|it| *it <= value && !has_restarted);
        return Some((value - base.unwrap_or(0), reading.time - previous.time));
    }
    let mut runs = readings[..=at].chunk_by(|one, next| next.time - one.time <= HORIZON_MS);
    let since = runs.next_back()?[0].time;
    let start = start(&reading).filter(|start| *start >= since)?;
    Some((value, reading.time - start))
}

/// Successive steps.
#[derive(Clone, Copy)]
struct Run {
    grown: i64,
    ms: i64,
    end: i64,
    steps: i64,
}

impl Run {
    fn after(self, other: Run) -> Run {
        Run {
            grown: self.grown + other.grown,
            ms: self.ms + other.ms,
            ..self
        }
    }
}

/// A speed for each series, with those that have replaced it.
fn speeds(mut series: Vec<Run>) -> impl Iterator<Item = f64> {
    series.sort_by_key(|it| (it.end - it.ms, it.end));
    let mut runs: Vec<(Run, i64)> = Vec::new();
    for next in series {
        let has_ended = |(run, due): &(Run, i64)| run.end <= next.end - next.ms && *due < next.end;
        let ended = runs.first().is_some_and(has_ended).then(|| runs.remove(0));
        let run = ended.map_or(next, |it| next.after(it.0));
        runs.push((run, next.end + next.ms / next.steps));
        runs.sort_by_key(|it| it.0.end);
    }
    runs.into_iter()
        .map(|(it, _)| 1e3 * it.grown as f64 / it.ms as f64)
}

pub(crate) fn plan_of(text: &str) -> Plan {
    Plan::compile(&stored::parse_all(text, "t.yaml").unwrap()[0]).unwrap()
}

proptest! {
    #![proptest_config(test_scale::cases(400))]

    #[test]
    fn each_step_counts_in_the_windows_of_its_reading(
        readings in readings(),
        (windows, windows_of_record) in prop::sample::select(&WINDOWS[..]),
        settings in prop::sample::select(&SETTINGS[..]),
        is_changelog: bool,
        batch in 1usize..6,
        partitions in 1i32..4,
    ) {
        let is_refused = windows.contains("SESSION") && settings.contains("auto");
        let settings = if is_refused { SETTINGS[1] } else { settings };
        let key = if is_changelog { ", PRIMARY KEY (id) NOT ENFORCED" } else { "" };
        let plan = plan_of(&format!(
            "topic: t\n{settings}\n\
             sql: CREATE TABLE e (id INT, g INT, s INT, x INT, z BIGINT{key}); \
             SELECT g, COUNT(*) AS n, increase(x, s, start => z) AS grown, \
             rate(x, s, start => z) AS speed FROM TABLE({windows}) \
             GROUP BY window_start, window_end, g"
        ));
        let sent = Vec::from_iter(readings.iter().map(|it| Sent {
            topic: "e".to_owned(),
            time_ms: it.time,
            key: Some(it.id.to_string().into_bytes()),
            value: Some(
                json!({ "id": it.id, "g": it.group, "s": it.series, "x": it.value, "z": it.start })
                    .to_string()
                    .into_bytes(),
            ),
        }));
        let outputs = run(&plan, &sent, batch, partitions);
        prop_assert_eq!((outputs.late.len(), outputs.dead_letters.len()), (0, 0));

        let rows = readings.chunk_by(|one, next| is_changelog && one.id == next.id);
        let mut rows = Vec::from_iter(rows.filter_map(<[Reading]>::last).copied());
        let partition = |it: &Reading| partition_for_key(it.id.to_string().as_bytes(), partitions);
        rows.sort_by_key(|it| (it.time, partition(it)));
        let mut counted = 0;
        for result in &outputs.results {
            let found: Value = serde_json::from_slice(result.value.as_ref().unwrap()).unwrap();
            let bound = |name: &str| read_timestamp(found[name].as_str().unwrap()).unwrap();
            let window = bound("window_start")..bound("window_end");
            let own = Vec::from_iter(rows.iter().copied().filter(|it| found["g"] == it.group));
            let of_series = (0..3).filter_map(|series| {
                let is_in = |it: Reading| it.series == series && window.contains(&it.time);
                let steps = (0..own.len()).filter(|at| is_in(own[*at]));
                let steps = steps.filter_map(|at| Some((step(&own, at)?, own[at].time)));
                let steps = steps.map(|((grown, ms), end)| Run { grown, ms, end, steps: 1 });
                steps.reduce(|sum, step| Run { steps: sum.steps + 1, ..step.after(sum) })
            });
            let grown = of_series.clone().map(|it| it.grown).reduce(|sum, it| sum + it);
            prop_assert_eq!(found["grown"].as_i64(), grown, "{}", found);
            let speeds = speeds(of_series.filter(|it| it.ms > 0).collect());
            let speeds = [speeds.reduce(|sum, it| sum + it), found["speed"].as_f64()];
            let [expected, speed] = speeds.map(|it| it.unwrap_or(-1.0));
            prop_assert!((expected - speed).abs() < 1e-9, "{} for {}", expected, found);
            counted += found["n"].as_i64().unwrap();
        }
        if let Some(each) = windows_of_record {
            prop_assert_eq!(counted, each * rows.len() as i64);
        }
    }
}

fn job(window: &str, aggregate: &str) -> String {
    format!(
        "topic: t\nfrom: {{ topic: e }}\ntime: record\n{window}\naggregate:\n  x: {aggregate}\n"
    )
}

fn send(rig: &mut Rig, time_ms: i64, series: i64, value: i64) {
    let value = json!({ "s": series, "n": value }).to_string();
    rig.now_ms = 2_000_000_000_000;
    rig.add(
        0,
        BatchBuilder::new().record(time_ms, None, Some(value.as_bytes())),
    );
}

#[test]
fn last_readings_count_as_state_until_their_series_or_group_has_ended() {
    for window in ["tumbling: 1m", "session: 1m"] {
        let text = job(&format!("window: {{ {window} }}"), "increase(n, s)");
        let mut rig = Rig::of(plan_of(&text));
        let mut size_after = |hour: i64, series: std::ops::Range<i64>| {
            series.for_each(|series| send(&mut rig, hour * HOUR_MS, series, 1));
            // The clock reports the window before the watermark closes it.
            rig.move_clock(2_000_001_000_000 + hour);
            rig.move_watermarks(hour * HOUR_MS + HOUR_MS / 2);
            rig.flush();
            let size = rig.merger.state_size();
            (size.groups, size.bytes / 10_000)
        };
        let many = size_after(0, 0..100);
        assert!(matches!(many, (1, 1..=2)), "{window}: {many:?}");
        assert_eq!(size_after(47, 0..1), many, "{window}");
        assert_eq!(size_after(50, 0..1), (1, 0), "{window}");
        assert_eq!(size_after(97, 0..0), (1, 0), "{window}");
        assert_eq!(size_after(99, 0..0), (0, 0), "{window}");
    }
}

#[test]
fn the_legacy_planner_keeps_its_results_and_warns() {
    let text = job("window: { tumbling: 1s }", "increase(n)");
    let mut rig = Rig::of(plan_of(&stored::marked(&text)));
    for (time_ms, value) in [(0, 1), (1_000, 8), (1_500, 10)] {
        send(&mut rig, time_ms, 0, value);
    }
    rig.move_watermarks(9_000);
    rig.flush();
    let results = rig.outputs.results.iter().map(|result| {
        serde_json::from_slice::<Value>(result.value.as_ref().unwrap()).unwrap()["x"].clone()
    });
    assert_eq!(Vec::from_iter(results), [0, 2]);
    assert_eq!(rig.merger.state_size().groups, 0);
    let warnings = of_records(&rig.plan, &CombinerCounters::default());
    assert!(
        warnings[0]
            .text
            .ends_with("streamgauge job reset t --from earliest")
    );
}

#[test]
fn results_that_no_step_leads_into_have_a_warning() {
    let sql = |rest: &str| format!("topic: t\nsql: SELECT increase(n) AS x FROM {rest}");
    for (text, is_warned) in [
        (job("window: { tumbling: 1s }", "rate(n)"), false),
        (job("group_by: [s]", "rate(n)"), false),
        (job("window: { hopping: 1s, every: 2s }", "rate(n)"), true),
        (sql("e GROUP BY FLOOR(at TO MINUTE)"), true),
        (sql("e GROUP BY HOUR(at)"), true),
        (sql("e GROUP BY DATE_FORMAT(at, 'yyyy-MM')"), true),
        (sql("e GROUP BY UPPER(s)"), false),
        (
            sql(
                "TABLE(TUMBLE(TABLE e, DESCRIPTOR(_timestamp), INTERVAL '1' MINUTE)) \
                 GROUP BY window_start",
            ),
            true,
        ),
        (
            sql(
                "(SELECT window_start, window_end, MAX(n) AS n FROM TABLE(TUMBLE(TABLE e, \
                 DESCRIPTOR(_timestamp), INTERVAL '1' MINUTE)) GROUP BY window_start, window_end, \
                 s) GROUP BY window_start, window_end",
            ),
            true,
        ),
    ] {
        // A new job is refused for a key that is a period.
        let is_refused = stored::parse_all(&text, "t.yaml").is_err();
        assert_eq!(
            is_refused,
            is_warned && text.contains("FROM e GROUP"),
            "{text}"
        );
        let level_34 = streamgauge_logical_plan::declaration::StateFormat::LEVEL_34;
        let plan = plan_of(&stored::with_format(&text, level_34));
        let warnings = of_records(&plan, &CombinerCounters::default());
        let is_it = |it: &&streamgauge_diagnostics::Warning| it.text.contains("miss the steps");
        assert_eq!(
            warnings.iter().filter(is_it).count(),
            usize::from(is_warned),
            "{text}"
        );
    }
}

/// The time-weighted average and the last reading of a window. The readings are those of one group,
/// in the order of their positions.
fn held(readings: &[Reading], window: &std::ops::Range<i64>) -> (Option<f64>, Option<i64>) {
    let known = Vec::from_iter(readings.iter().filter_map(|it| Some((it.time, it.value?))));
    let at = |time: i64| {
        known
            .iter()
            .rfind(|it| it.0 <= time)
            .filter(|it| time - it.0 < HORIZON_MS)
    };
    // All times are multiples of this.
    let samples = Vec::from_iter(window.clone().step_by(500).filter_map(at).map(|it| it.1));
    let mean = samples.iter().sum::<i64>() as f64 / samples.len() as f64;
    (
        (!samples.is_empty()).then_some(mean),
        samples.last().copied(),
    )
}

proptest! {
    #![proptest_config(test_scale::cases(400))]

    #[test]
    fn a_reading_holds_until_the_next_one(
        readings in readings(),
        (windows, _) in prop::sample::select(&WINDOWS[..]),
        settings in prop::sample::select(&SETTINGS[..]),
        (is_changelog, fills_gaps) in any::<(bool, bool)>(),
        batch in 1usize..6,
    ) {
        let is_session = windows.contains("SESSION");
        let empty = if fills_gaps && !is_session { "empty: zero\nforget_after: 12s" } else { "" };
        let key = if is_changelog { ", PRIMARY KEY (id) NOT ENFORCED" } else { "" };
        let plan = plan_of(&format!(
            "topic: t\n{settings}\n{empty}\n\
             sql: CREATE TABLE e (id INT, g INT, x INT{key}); \
             SELECT g, time_weighted_avg(x) AS mean, locf(x) AS held FROM TABLE({windows}) \
             GROUP BY window_start, window_end, g"
        ));
        let sent = Vec::from_iter(readings.iter().map(|it| Sent {
            topic: "e".to_owned(),
            time_ms: it.time,
            key: Some(it.id.to_string().into_bytes()),
            value: Some(json!({ "id": it.id, "g": it.group, "x": it.value }).to_string().into()),
        }));
        let outputs = run(&plan, &sent, batch, 1);

        let rows = readings.chunk_by(|one, next| is_changelog && one.id == next.id);
        let mut rows = Vec::from_iter(rows.filter_map(<[Reading]>::last).copied());
        rows.sort_by_key(|it| it.time);
        prop_assert_eq!(outputs.results.is_empty(), rows.is_empty());
        for result in &outputs.results {
            let found: Value = serde_json::from_slice(result.value.as_ref().unwrap()).unwrap();
            let bound = |name: &str| read_timestamp(found[name].as_str().unwrap()).unwrap();
            let own = Vec::from_iter(rows.iter().copied().filter(|it| found["g"] == it.group));
            let expected = held(&own, &(bound("window_start")..bound("window_end")));
            prop_assert_eq!(found["held"].as_i64(), expected.1, "{}", found);
            let [mean, expected] = [found["mean"].as_f64(), expected.0].map(|it| it.unwrap_or(-1.0));
            prop_assert!((mean - expected).abs() < 1e-9, "{} for {}", expected, found);
        }
    }
}
