//! Scores `anomaly: { of: v }` on the Numenta Anomaly Benchmark, by its standard profile.
//!
//! The argument is a folder with `data/` and `labels/combined_windows.json`. A second one adds
//! fields to `anomaly`. See `benches/README.md`.

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs};

use streamgauge_catalog::check::{SourceTopic, compile_over};
use streamgauge_physical_plan::alert::change::{Change, State};
use streamgauge_physical_plan::alert::{PastResult, backtest};
use streamgauge_physical_plan::plan::read_timestamp;

/// What a false alarm costs, if a miss costs 1.
const FALSE_ALARM: f64 = 0.11;

#[derive(Clone, Copy, Default)]
struct Score {
    points: f64,
    windows: usize,
    found: usize,
    false_alarms: usize,
}

fn main() {
    let mut arguments = env::args().skip(1).filter(|it| it != "--bench");
    let Some(folder) = arguments.next() else {
        return println!("anomalies: skipped, since no folder with the data is given");
    };
    let (folder, fields) = (Path::new(&folder), arguments.next().unwrap_or_default());
    let labels = fs::read(folder.join("labels/combined_windows.json")).expect("the labels");
    let labels: BTreeMap<String, Vec<[String; 2]>> = serde_json::from_slice(&labels).expect("JSON");
    let time = |text: &str| read_timestamp(text).expect("a time");
    // The half on which the constants were chosen, the other one, and both.
    let mut scores = [Score::default(); 3];
    for (name, windows) in labels {
        let text = fs::read_to_string(folder.join("data").join(&name)).expect("a series");
        let rows = text.lines().skip(1).filter_map(|line| line.split_once(','));
        let rows =
            Vec::from_iter(rows.map(|it| (time(it.0), it.1.trim().parse().expect("a number"))));
        let row_at = |text: &String| {
            rows.iter()
                .position(|it| it.0 == time(text))
                .expect("a row")
        };
        let windows = Vec::from_iter(windows.iter().map(|it| it.each_ref().map(row_at)));
        let alarms = alarms(&rows, &fields);
        for half in [crc32fast::hash(name.as_bytes()) as usize % 2, 2] {
            scores[half].add(rows.len(), &windows, &alarms);
        }
    }
    println!("| series | score | windows found | false alarms |\n|---|---|---|---|");
    for (name, it) in ["tuned on", "held out", "all"].into_iter().zip(scores) {
        let score = 50.0 * (1.0 + it.points / it.windows as f64);
        println!(
            "| {name} | {score:.1} | {} of {} | {} |",
            it.found, it.windows, it.false_alarms
        );
    }
}

/// The rows at which an alert begins to fire. A window is as long as the series' commonest step.
fn alarms(rows: &[(i64, f64)], fields: &str) -> Vec<usize> {
    let mut steps = BTreeMap::<i64, usize>::new();
    for pair in rows.windows(2) {
        *steps.entry(pair[1].0 - pair[0].0).or_default() += 1;
    }
    let (step_ms, _) = steps.into_iter().max_by_key(|it| it.1).expect("two rows");
    // By the end of each window: the sum and the number of its values, and its last row.
    let mut windows = BTreeMap::<i64, (f64, f64, usize)>::new();
    for (row, (time_ms, value)) in rows.iter().enumerate() {
        let window = windows
            .entry((time_ms / step_ms + 1) * step_ms)
            .or_default();
        *window = (window.0 + value, window.1 + 1.0, row);
    }
    let job = format!(
        "topic: series\nfrom: {{ topic: rows }}\ntime: record\nwindow: {{ tumbling: {step_ms}ms }}\n\
         aggregate: {{ v: avg(v) }}\n"
    );
    let rules = format!(
        "topic: alerts\nfrom: {{ topic: series }}\nrules: [{{ alert: A, anomaly: {{ of: v, {fields} }} }}]\n"
    );
    let plan =
        compile_over("alerts", &rules, |_| SourceTopic::of(Some(&job))).expect("valid rules");
    let results = windows
        .iter()
        .map(|(end_ms, it)| (end_ms, format!(r#"{{"v":{:e}}}"#, it.0 / it.1)));
    let results = Vec::from_iter(results);
    let results = results.iter().map(|(end_ms, json)| PastResult {
        timestamp: *end_ms - 1,
        key: None,
        value: Some(json.as_bytes()),
    });
    let records = backtest(&plan, results, i64::MIN).into_iter();
    let changes = records.filter_map(|it| Change::read(None, Some(&it.value)).expect("a record"));
    let starts =
        changes.filter(|it| it.state == State::Firing && it.fired_at == Some(it.window_end));
    Vec::from_iter(starts.map(|it| windows[&it.window_end.milliseconds()].2))
}

/// The weight of an alarm so many window lengths after the end of a labelled window.
fn weight(position: f64) -> f64 {
    match position > 3.0 {
        true => -1.0,
        false => 2.0 / (1.0 + (5.0 * position).exp()) - 1.0,
    }
}

impl Score {
    /// Each labelled window is given by its first and its last row.
    fn add(&mut self, rows: usize, windows: &[[usize; 2]], alarms: &[usize]) {
        let probation = (rows * 15 / 100).min(750);
        let alarms = || alarms.iter().copied().filter(|row| *row >= probation);
        for &[first, last] in windows {
            let earliest = alarms().find(|row| (first..=last).contains(row));
            let position = |row| -((last - row + 1) as f64) / (last - first + 1) as f64;
            self.points += earliest.map_or(-1.0, |row| weight(position(row)) / weight(-1.0));
            self.windows += 1;
            self.found += usize::from(earliest.is_some());
        }
        for row in alarms().filter(|row| !windows.iter().any(|it| (it[0]..=it[1]).contains(row))) {
            let before = windows.iter().rfind(|it| it[1] < row);
            let after =
                |[first, last]: &[usize; 2]| weight((row - last) as f64 / (last - first) as f64);
            self.points += FALSE_ALARM * before.map_or(-1.0, after);
            self.false_alarms += 1;
        }
    }
}
