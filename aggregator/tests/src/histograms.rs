//! The aggregates of histograms against a naive model, which knows each observation. The cases are
//! in `testdata/functions/histograms.txt`.

use proptest::prelude::*;
use serde_json::{Value, json};
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_physical_plan::plan::read_timestamp;

use crate::counters::{SETTINGS, WINDOWS, plan_of};
use crate::trees::{Sent, run, values};

const START_MS: i64 = 1_700_000_000_000;
const BOUNDS: [f64; 3] = [0.25, 1.0, 8.0];
/// None is near the bound of an exponential bucket.
const OBSERVATIONS: [f64; 8] = [-3.1, 0.0, 0.11, 0.3, 0.77, 1.9, 5.3, 41.0];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Form {
    Delta,
    Cumulative,
    /// Cumulative, with a start time.
    Started,
    /// A record for each bucket. Exponential histograms are cumulative instead.
    Le,
}

#[derive(Debug, Clone)]
struct Report {
    series: usize,
    pause_ms: i64,
    observations: Vec<f64>,
    restarts: bool,
    lowers_scale: bool,
    /// For each record: how long it is under way, and whether it is sent twice.
    deliveries: [(i64, bool); 4],
}

fn reports() -> impl Strategy<Value = Vec<Report>> {
    let observations = prop::collection::vec(prop::sample::select(&OBSERVATIONS[..]), 0..5);
    let chance = || prop::bool::weighted(0.2);
    let deliveries = prop::array::uniform4((0i64..3_000, chance()));
    let one = (
        0usize..3,
        1i64..5,
        observations,
        chance(),
        chance(),
        deliveries,
    );
    let one = one.prop_map(|it| Report {
        series: it.0,
        pause_ms: 400 * it.1,
        observations: it.2,
        restarts: it.3,
        lowers_scale: it.4,
        deliveries: it.5,
    });
    prop::collection::vec(one, 0..16)
}

fn explicit(observations: &[f64]) -> Value {
    let mut counts = [0; BOUNDS.len() + 1];
    for value in observations {
        counts[BOUNDS.iter().filter(|bound| *bound < value).count()] += 1;
    }
    json!({ "bounds": [0.25, 1, 8], "bucket_counts": counts })
}

fn exponential(observations: &[f64], scale: i64) -> Value {
    let side = |sign: f64| {
        let own = observations.iter().filter(|it| *it * sign > 0.0);
        let index = |it: &f64| (it.abs().log2() * (scale as f64).exp2()).floor() as i64;
        let indexes = Vec::from_iter(own.map(index));
        let (first, last) = (indexes.iter().min(), indexes.iter().max());
        let extent = first
            .zip(last)
            .map_or(0..0, |(first, last)| *first..last + 1);
        let counts = (extent.clone()).map(|at| indexes.iter().filter(|it| **it == at).count());
        json!({ "offset": extent.start, "bucket_counts": Vec::from_iter(counts) })
    };
    let zeros = observations.iter().filter(|it| **it == 0.0).count();
    json!({ "scale": scale, "zero_count": zeros, "positive": side(1.0), "negative": side(-1.0) })
}

/// What a sender has observed since it started.
#[derive(Default)]
struct Sender {
    observations: Vec<f64>,
    start_ms: i64,
    scale: i64,
    reported_ms: Option<i64>,
}

/// The time of a report, its scale, and the observations that it adds.
type Step = (i64, i64, Vec<f64>);

/// The records in the order of their arrival, and the steps that they stand for.
fn play(reports: &[Report], forms: [Form; 3], is_exponential: bool) -> (Vec<Sent>, Vec<Step>) {
    let mut senders: [Sender; 3] = Default::default();
    let (mut time_ms, mut sent, mut steps) = (START_MS, Vec::new(), Vec::new());
    for report in reports {
        let (sender, form) = (&mut senders[report.series], forms[report.series]);
        time_ms += report.pause_ms;
        // Without a start time, only a lower count is sure to show a reset.
        let shows = form == Form::Started || report.observations.len() < sender.observations.len();
        match sender.reported_ms.replace(time_ms) {
            None => (sender.start_ms, sender.scale) = (START_MS - 9_000, 3),
            Some(previous) if form == Form::Delta || report.restarts && shows => {
                (sender.observations, sender.start_ms, sender.scale) = (Vec::new(), previous, 3);
            }
            Some(_) => {}
        }
        sender.scale -= i64::from(report.lowers_scale && sender.scale > -2);
        sender.observations.extend(&report.observations);
        let is_first = !sent.iter().any(|it: &(_, usize, _)| it.1 == report.series);
        if form == Form::Delta || !is_first {
            steps.push((time_ms, sender.scale, report.observations.clone()));
        }
        let (all, host) = (&sender.observations, report.series);
        let mut points = vec![match is_exponential {
            true => exponential(all, sender.scale),
            false => explicit(all),
        }];
        points[0]["attributes"] = json!({ "host": host });
        points[0]["temporality"] = json!(if form == Form::Delta {
            "delta"
        } else {
            "cumulative"
        });
        if matches!(form, Form::Delta | Form::Started) {
            points[0]["start_time"] = json!(timestamp_text(sender.start_ms));
        }
        if form == Form::Le && !is_exponential {
            points = Vec::from_iter(BOUNDS.into_iter().chain([f64::INFINITY]).map(|le| {
                let value = all.iter().filter(|it| **it <= le).count();
                let le = le.to_string().replace("inf", "+Inf");
                json!({ "attributes": { "le": le, "host": host }, "value": value })
            }));
        }
        for (mut point, (delay_ms, is_repeated)) in points.into_iter().zip(report.deliveries) {
            (point["name"], point["time"]) = (json!("m"), json!(timestamp_text(time_ms)));
            let record = Sent {
                topic: "e".to_owned(),
                time_ms,
                key: None,
                value: Some(point.to_string().into_bytes()),
            };
            sent.extend(is_repeated.then(|| (time_ms + 3_000, host, record.clone())));
            sent.push((time_ms + delay_ms, host, record));
        }
    }
    sent.sort_by_key(|it| it.0);
    (sent.into_iter().map(|it| it.2).collect(), steps)
}

/// Each kind of window, a total and a rollup, without the word SELECT.
fn queries() -> Vec<String> {
    let all = "GROUP BY window_start, window_end";
    let windows = WINDOWS.iter().map(|it| it.0.replace(" PARTITION BY g", ""));
    let windows = windows.map(|it| format!("histogram_increase(*) AS h FROM TABLE({it}) {all}"));
    let others = [
        "histogram_increase(*) AS h FROM e".to_owned(),
        format!(
            "histogram_merge(part) AS h FROM TABLE(TUMBLE(TABLE (\
             SELECT window_time AS t, histogram_increase(*) AS part \
             FROM TABLE(TUMBLE(TABLE e, DESCRIPTOR(_timestamp), INTERVAL '1' SECOND)) \
             {all}, window_time), DESCRIPTOR(t), INTERVAL '4' SECOND)) {all}"
        ),
    ];
    windows.chain(others).collect()
}

proptest! {
    #![proptest_config(test_scale::cases(64))]

    #[test]
    fn each_observation_counts_in_the_windows_of_its_report(
        reports in reports(),
        forms in prop::array::uniform3(prop::sample::select(
            &[Form::Delta, Form::Cumulative, Form::Started, Form::Le][..],
        )),
        is_exponential: bool,
        query in prop::sample::select(queries()),
        settings in prop::sample::select(&SETTINGS[..]),
        batch in 1usize..9,
        partitions in 1i32..4,
    ) {
        let settings = match &query {
            total if !total.contains("TABLE") => "",
            nested if nested.contains("merge") => SETTINGS[0],
            session if session.contains("SESSION") && settings.contains("auto") => SETTINGS[1],
            _ => settings,
        };
        let plan = plan_of(&format!("topic: t\n{settings}\nsql: SELECT {query}"));
        let (sent, steps) = play(&reports, forms, is_exponential);
        let outputs = run(&plan, &sent, batch, partitions);
        prop_assert_eq!((outputs.late.len(), outputs.dead_letters.len()), (0, 0));

        let mut is_counted = vec![false; steps.len()];
        for result in &outputs.results {
            let found: Value = serde_json::from_slice(result.value.as_ref().unwrap()).unwrap();
            let bound = |name: &str| found[name].as_str().and_then(read_timestamp);
            let end = bound("window_end").unwrap_or(i64::MAX);
            let window = bound("window_start").unwrap_or(0)..end;
            let own = Vec::from_iter(steps.iter().filter(|it| window.contains(&it.0)));
            for (step, is_counted) in steps.iter().zip(&mut is_counted) {
                *is_counted |= window.contains(&step.0);
            }
            let all = Vec::from_iter(own.iter().flat_map(|it| it.2.clone()));
            let count = (!own.is_empty()).then_some(all.len() as u64);
            prop_assert_eq!(found["h"]["count"].as_u64(), count, "{}", found);
            let Some(scale) = own.iter().filter(|it| !it.2.is_empty()).map(|it| it.1).min() else {
                continue;
            };
            let expected = if is_exponential { exponential(&all, scale) } else { explicit(&all) };
            for (name, expected) in expected.as_object().unwrap() {
                prop_assert_eq!(&found["h"][name], expected, "{}", found);
            }
        }
        prop_assert!(!is_counted.contains(&false));
    }

    /// A sender's queue after an outage: its scrapes come after their windows have closed.
    #[test]
    fn the_order_of_scrapes_changes_no_result_with_auto(
        reports in reports(),
        delays_ms in prop::collection::vec(prop_oneof![Just(0), 0i64..9_000], 7),
        windows in 0usize..3,
        batch in 1usize..20,
    ) {
        let query = &queries()[windows];
        let plan = plan_of(&format!("topic: t\n{}\nsql: SELECT {query}", SETTINGS[3]));
        let (mut sent, _) = play(&reports, [Form::Le; 3], false);
        let expected = values(&run(&plan, &sent, usize::MAX, 1));
        sent.sort_by_key(|it| it.time_ms + delays_ms[(it.time_ms / 400 % 7) as usize]);
        prop_assert_eq!(values(&run(&plan, &sent, batch, 1)), expected);
    }

    /// Two replicas scrape a counter that grows by 1 each millisecond, and at times one is down.
    #[test]
    fn replicas_count_each_observation_once(
        outages in prop::collection::vec(0i64..3, 1..6),
        offset_ms in 0i64..500,
        skew_ms in -400i64..400,
        delay_ms in 0i64..4_000,
        settings in prop::sample::select(&SETTINGS[..]),
        batch in 1usize..40,
    ) {
        // Replica 0 has the first and the last scrapes.
        let down = [&[1], &outages[..], &[1]].concat().into_iter().flat_map(|it| [it; 5]);
        let (mut sent, mut grown) = (Vec::new(), 0);
        for (scrape, down) in (0i64..).zip(down) {
            grown = 500 * scrape;
            for replica in (0..2).filter(|it| *it != down) {
                let elapsed_ms = grown + replica * offset_ms;
                let time_ms = START_MS + elapsed_ms + replica * skew_ms;
                for le in ["1", "+Inf"] {
                    let attributes = json!({ "le": le, "r": replica });
                    let point = json!({ "attributes": attributes, "value": 90_000 + elapsed_ms });
                    let value = Some(point.to_string().into_bytes());
                    let record = Sent { topic: "e".to_owned(), time_ms, key: None, value };
                    sent.push((time_ms + replica * delay_ms, record));
                }
            }
        }
        sent.sort_by_key(|it| it.0);
        let plan = plan_of(&format!(
            "topic: t\n{settings}\nsql: SELECT histogram_increase(*, replica_labels => 'r') AS h, \
             increase(`value`, attributes.le, replica => attributes.r) AS n \
             FROM TABLE({}) GROUP BY window_start, window_end",
            WINDOWS[0].0
        ));
        let outputs = run(&plan, &Vec::from_iter(sent.into_iter().map(|it| it.1)), batch, 1);
        for (path, factor) in [("/h/count", 1), ("/h/bucket_counts/0", 1), ("/n", 2)] {
            let figures = outputs.results.iter().map(|result| {
                let found: Value = serde_json::from_slice(result.value.as_ref().unwrap()).unwrap();
                found.pointer(path).and_then(Value::as_i64).unwrap()
            });
            prop_assert_eq!(figures.sum::<i64>(), factor * grown, "{}", path);
        }
    }

    /// Each histogram on its own says which share of its observations is below a limit.
    #[test]
    fn a_sum_with_other_bounds_keeps_each_share(
        histograms in prop::collection::vec(
            prop::collection::btree_map(-4i32..12, 1u32..9, 1..5), 1..4,
        ),
        limit in 1i32..30,
    ) {
        let limit = f64::from(limit) / 2.0;
        let (mut below, mut count, mut sent) = (0.0, 0.0, Vec::new());
        for buckets in &histograms {
            let mut lower = f64::from(*buckets.keys().next().unwrap()).min(0.0);
            for (&upper, &own) in buckets {
                let (upper, own) = (f64::from(upper), f64::from(own));
                below += own * ((limit - lower) / (upper - lower)).clamp(0.0, 1.0);
                (count, lower) = (count + own, upper);
            }
            let counts = Vec::from_iter(buckets.values().chain([&0]));
            let bounds = Vec::from_iter(buckets.keys());
            let value = json!({ "h": { "bounds": bounds, "bucket_counts": counts } });
            let value = Some(value.to_string().into_bytes());
            sent.push(Sent { topic: "e".to_owned(), time_ms: START_MS, key: None, value });
        }
        let plan = plan_of(&format!(
            "topic: t\nfrom: {{ topic: e }}\naggregate:\n  all: histogram_merge(h)\n  \
             n: histogram_count(\"all\")\n  share: histogram_fraction(-9, {limit}, \"all\")\n  \
             back: histogram_fraction(-9, histogram_quantile(share, \"all\"), \"all\")"
        ));
        let outputs = run(&plan, &sent, 1, 2);
        let found = outputs.results[0].value.as_ref().unwrap();
        let found: Value = serde_json::from_slice(found).unwrap();
        prop_assert_eq!(found["n"].as_f64(), Some(count));
        for name in ["share", "back"] {
            let error = found[name].as_f64().unwrap() - below / count;
            prop_assert!(error.abs() < 1e-9, "{} for {}", found, below / count);
        }
    }
}

#[test]
fn too_many_histograms_give_null_and_a_warning() {
    for temporality in ["delta", "cumulative"] {
        let plan = plan_of("topic: t\nsql: SELECT histogram_increase(*) AS h FROM e");
        let sent = Vec::from_iter((0..9).map(|second| {
            let point = json!({
                "temporality": temporality,
                "time": timestamp_text(START_MS + 1_000 * second),
                "bounds": Vec::from_iter(0..4_000),
                "bucket_counts": vec![second; 4_001],
            });
            Sent {
                topic: "e".to_owned(),
                time_ms: START_MS + 1_000 * second,
                key: None,
                value: Some(point.to_string().into_bytes()),
            }
        }));
        let mut rig = crate::flows::Rig::of(plan);
        rig.now_ms = 2_000_000_000_000;
        for (records, is_too_many) in [(&sent[..6], false), (&sent[6..], true)] {
            records.iter().for_each(|it| it.add_to(&mut rig, 0));
            rig.flush();
            rig.move_clock(rig.now_ms + 9_000);
            rig.flush();
            let last = rig.outputs.results.last().unwrap().value.as_ref().unwrap();
            let found: Value = serde_json::from_slice(last).unwrap();
            assert_eq!(found["h"].is_null(), is_too_many, "{temporality}");
            let is_warned = (rig.merger.failures().example()).contains("too many histograms");
            assert_eq!(is_warned, is_too_many, "{temporality}");
        }
    }
}

fn results_of(declaration: &str, topic: &str, points: Vec<(i64, Value)>) -> Vec<Value> {
    let sent = points.into_iter().map(|(time_ms, mut point)| {
        point["time"] = json!(timestamp_text(time_ms));
        Sent {
            topic: topic.to_owned(),
            time_ms,
            key: None,
            value: Some(point.to_string().into_bytes()),
        }
    });
    let outputs = run(&plan_of(declaration), &Vec::from_iter(sent), usize::MAX, 1);
    let values = outputs.results.iter().map(|it| it.value.as_ref().unwrap());
    Vec::from_iter(values.map(|it| serde_json::from_slice::<Value>(it).unwrap()))
}

#[test]
fn too_many_values_of_le_give_null() {
    for (bounds, count) in [(100, json!(1)), (101, Value::Null)] {
        let mut points = Vec::new();
        for value in [0, 1] {
            for le in (0..bounds)
                .map(|it: i32| it.to_string())
                .chain(["+Inf".to_owned()])
            {
                let point = json!({ "attributes": { "le": le }, "value": value });
                points.push((START_MS + value, point));
            }
        }
        let job = "topic: t\nsql: SELECT histogram_increase(*) AS h FROM e";
        let results = results_of(job, "e", points);
        assert_eq!(results.last().unwrap()["h"]["count"], count);
    }
}

/// The sender has two forms of one histogram, and its first errors in the third minute.
#[test]
fn the_example_counts_requests_once_and_has_the_first_errors() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../examples/http-services.yaml"
    );
    let example = std::fs::read_to_string(path).unwrap();
    let mut points = Vec::new();
    for minute in 0..4 {
        for name in [
            "http.server.request.duration",
            "http_server_request_duration_seconds",
        ] {
            for status in [200, 503].into_iter().filter(|it| *it == 200 || minute > 1) {
                let point = json!({
                    "name": name,
                    "service": "shop",
                    "attributes": { "http.response.status_code": status },
                    "temporality": "cumulative",
                    "bounds": [1],
                    "bucket_counts": [10 * minute, 0],
                });
                points.push((START_MS + 60_000 * minute, point));
            }
        }
    }
    let results = results_of(example.split("\n---").next().unwrap(), "metrics", points);
    let own = results
        .iter()
        .filter(|it| it["metric"] == "http.server.request.duration");
    let figures = Vec::from_iter(own.map(|it| json!([it["requests"], it["errors"]])));
    assert_eq!(
        json!(figures),
        json!([[null, null], [10, 0], [30, 20], [20, 10]])
    );
}

#[test]
fn only_the_star_makes_the_fields_of_points_optional() {
    let path = [streamgauge_formats::decode::PathStep::Field("value".into())];
    for (argument, is_optional) in [("*", true), ("h", false)] {
        let query = format!("SELECT histogram_increase({argument}) AS x, sum(value) AS y FROM e");
        let plan = plan_of(&format!("topic: t\nsql: {query}"));
        assert_eq!(plan.is_optional_for_histograms(&path), is_optional);
    }
}
