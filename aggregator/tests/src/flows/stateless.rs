//! Jobs that only filter and map.

use streamgauge_protocol::batch::{BatchBuilder, Header};

use super::{Rig, plain};

#[test]
fn a_filter_passes_records_on_as_they_are() {
    let mut rig = Rig::new("from: { topic: s }\nwhere: n > 1 and header('h') = 'x'");
    for value in [r#"{"n":1}"#, r#"{ "n": 2.50 }"#] {
        let mut record = BatchBuilder::new();
        record.push(
            7,
            Some(b"k"),
            Some(value.as_bytes()),
            &[Header {
                key: "h",
                value: Some(b"x"),
            }],
        );
        rig.add(0, record);
    }
    rig.flush();
    let result = &rig.outputs.results[0];
    assert_eq!(plain(&result.key), "k");
    assert_eq!(result.headers, [("h".into(), Some("x".into()))]);
    assert_eq!(rig.results(), ["7 { n: 2.50 }"]);
}

#[test]
fn no_time_makes_a_record_wait_or_late() {
    let mut rig = Rig::new("from: { topic: s }\nselect: [twice: n * 2]");
    for (time_ms, value) in [(900, "{'n':1}"), (900_000_000, "{'n':2}"), (5, "{'n':3}")] {
        rig.send(0, time_ms, value);
    }
    assert_eq!(
        rig.results(),
        ["900 {twice:2}", "900000000 {twice:4}", "5 {twice:6}"]
    );
    assert_eq!(
        rig.merger.watermark(),
        899,
        "a time from the future does not count"
    );
}
