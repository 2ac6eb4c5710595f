//! Tests `plan/reader` with whole jobs.

use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_aggregates::window::Window;
use streamgauge_catalog::check::compile;
use streamgauge_common::value::Value;
use streamgauge_physical_plan::plan::reader::{ResultReader, group_text};
use streamgauge_protocol::batch::{BatchBuilder, BatchRecords};

#[test]
fn charts_get_the_numbers_that_texts_spell() {
    let text = "topic: t\nfrom: { topic: s }\ntime: record\nwindow: { tumbling: 1m }\n\
                aggregate: { a: max(a), b: max(b), c: max(c) }\n";
    let value = br#"{"window_end":"2026-01-01T00:00:00Z","a":"9.5","b":1e-45,"c":"-"}"#;
    let batch = BatchBuilder::new().record(0, None, Some(value));
    let batch = BatchRecords::open(&batch.build().unwrap(), 1 << 20).unwrap();
    let mut found = Vec::new();
    ResultReader::new(&compile("t", text).unwrap())
        .read(&batch, |result| found.extend(result.numbers()))
        .unwrap();
    assert_eq!(format!("{found:?}"), "[9.5, 1e-45, NaN]");
}

#[test]
fn a_result_without_bounds_has_the_window_of_its_timestamp() {
    let text = "sql: CREATE TABLE t (n BIGINT); INSERT INTO t SELECT COUNT(*) FROM s \
                GROUP BY TUMBLE(_timestamp, INTERVAL '1' MINUTE)";
    let batch = BatchBuilder::new().record(119_999, None, Some(br#"{"n":1}"#));
    let batch = BatchRecords::open(&batch.build().unwrap(), 1 << 20).unwrap();
    let mut found = Vec::new();
    ResultReader::new(&compile("t", text).unwrap())
        .read(&batch, |it| found.push((it.window_start, it.window_end)))
        .unwrap();
    assert_eq!(found, [(Some(60_000), 120_000)]);
}

#[test]
fn results_are_read_as_they_were_written() {
    let text = "topic: t\nfrom: { topic: s }\ntime: record\ngroup_by: [shop, size]\n\
                window: { tumbling: 1m }\n\
                aggregate: { n: count(*), top: 'top_k(x, 3)', is_busy: n > 1, m: max(x) }\n";
    let plan = compile("t", text).unwrap();
    let mut group = Vec::new();
    Value::String("am\"ber".into()).encode(&mut group);
    Value::Int(7).encode(&mut group);
    let window = Window::new(60_000, 120_000).unwrap();
    let functions = plan.functions.iter();
    let mut accumulators: Vec<Accumulator> = functions
        .map(|function| Accumulator::new(*function))
        .collect();
    for accumulator in &mut accumulators {
        accumulator.add(&Value::Int(5));
        accumulator.add(&Value::Int(3));
    }
    let key = plan.result_key(plan.group_key(&group), window);
    let value = plan.result_value(&group, window, 1, &accumulators).unwrap();
    let time = window.max_timestamp();
    let batch = BatchBuilder::new()
        .record(time, Some(&key), Some(&value))
        .record(time, Some(b"k"), Some(b"written by a client"))
        .record(time, Some(&key), None)
        .record(time, Some(plan.group_key(&group).as_bytes()), None);
    let batch = BatchRecords::open(&batch.build().unwrap(), 1 << 20).unwrap();
    let mut reader = ResultReader::new(&plan);
    let mut found = Vec::new();
    reader
        .read(&batch, |result| {
            let mut group = String::new();
            result.write_group(&mut group);
            assert_eq!(group, "\"am\\\"ber\",7");
            assert_eq!(
                result.group().map(group_text).collect::<Vec<_>>(),
                ["am\"ber", "7"]
            );
            let span = (result.window_start, result.window_end);
            let numbers: Vec<f64> = result.numbers().collect();
            found.push((result.offset, span, result.value.is_some(), numbers));
        })
        .unwrap();
    let span = (Some(60_000), 120_000);
    assert_eq!(found.len(), 3);
    let (offset, first_span, is_there, numbers) = &found[0];
    assert_eq!((*offset, *first_span, *is_there), (0, span, true));
    assert_eq!((numbers[0], numbers[2], numbers[3]), (2.0, 1.0, 5.0));
    assert!(numbers[1].is_nan(), "a list is no number");
    assert_eq!((found[1].0, found[1].1, found[1].2), (2, span, false));
    assert_eq!((found[2].1, found[2].2), ((None, 120_000), false));
}
