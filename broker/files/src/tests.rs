//! Reads whole files, and compares their records and messages.

use std::io::Write;

use clap::Parser;
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::{Conventions, Input, Options, ScannedFile};

#[derive(Parser)]
struct Flags {
    #[arg(long)]
    zone: Option<String>,
    #[arg(long)]
    statement: Option<String>,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub records: Vec<Value>,
    times_ms: Vec<i64>,
    warnings: String,
    event_time: String,
}

impl Outcome {
    fn column(&self, name: &str) -> Value {
        self.records.iter().map(|it| it[name].clone()).collect()
    }
}

fn import(
    bytes: impl AsRef<[u8]>,
    flags: &str,
    topic: &mut Conventions,
) -> Result<Outcome, String> {
    outcome(scanned_file(bytes, flags, topic)?, topic)
}

fn scanned_file(
    bytes: impl AsRef<[u8]>,
    flags: &str,
    topic: &Conventions,
) -> Result<ScannedFile, String> {
    let flags = Flags::parse_from(["import"].into_iter().chain(flags.split_whitespace()));
    let options = Options {
        time_zone: flags.zone,
        read_by: flags.statement,
        ..flags.options
    };
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes.as_ref()).unwrap();
    let input = Input::open(file.path(), Box::new(|_, _| ())).unwrap();
    ScannedFile::new(input, &options, topic).map_err(|it| it.to_string())
}

fn outcome(scanned_file: ScannedFile, topic: &mut Conventions) -> Result<Outcome, String> {
    let mut reader = scanned_file.decide(topic).map_err(|it| it.to_string())?;
    let mut outcome = Outcome {
        warnings: reader.report.warnings.join("\n"),
        event_time: reader.report.event_time.clone(),
        ..Outcome::default()
    };
    let read = reader.read(|record| {
        outcome
            .records
            .push(serde_json::from_str(record.json).unwrap());
        outcome.times_ms.extend(record.time_ms);
        Ok(())
    });
    read.expect("a validated file has no error");
    assert_eq!(outcome.records.len() as u64, reader.report.rows);
    Ok(outcome)
}

pub(super) fn read(bytes: impl AsRef<[u8]>, flags: &str) -> Result<Outcome, String> {
    import(bytes, flags, &mut Conventions::default())
}

#[test]
fn a_column_gets_its_type_and_spelling_from_the_whole_file() {
    for (file, expected) in [
        (
            "x;y\n950;2,50\n1.200;1\n12.000;1",
            json!([950, 1200, 12000]),
        ),
        (
            "x,y\n$9.50,a\n\"$1,120.00\",b\n($35.20),c",
            json!([9.5, 1120.0, -35.2]),
        ),
        ("x;y\n950,00 €;a\n1.200,50-;b", json!([950.0, -1200.5])),
        ("x,y\nNaN,a\n9,b\n,c", json!([null, 9, null])),
        ("x,y\n5.,a\n120.,b", json!([5, 120])),
        ("x,y\n31.12.9999,1", json!(["9999-12-31"])),
        ("{\"x\":\"10.11.12\"}", json!(["10.11.12"])),
        ("x,y\nNA,1\nEU,2", json!(["NA", "EU"])),
        ("x,y\n7,1\n007,2", json!(["7", "007"])),
        ("x,y\n#1001,1\n{0A},2", json!(["#1001", "{0A}"])),
        (
            "x,y\n05/01/2025,1\n20/01/2025,2",
            json!(["2025-01-05", "2025-01-20"]),
        ),
        ("x,y\n1/20/25 1:05 PM,1", json!(["2025-01-20T13:05:00.000"])),
        (
            "x,y\n2025-01-01 01:00:00.123456+01:00,1",
            json!(["2025-01-01T00:00:00.123456Z"]),
        ),
        ("x,y\n1,2\ny,x\n3,4", json!([1, 4])),
        (
            "t,x,y\nTS,degC,%\n,Avg,Avg\n2026-03-02 10:00:00,5,6",
            json!([5]),
        ),
        ("y,x\nA-100,call\n200,5\n300,6", json!(["call", "5", "6"])),
        (
            "#group,false,false\n#datatype,string,long\n#default,_result,\n,result,x\n,a,7",
            json!([7]),
        ),
        (
            "#Fields: x y\n100 1\n#Fields: z x\n7 100\n8 -",
            json!([100, 100, null]),
        ),
        (
            "[\n {\"x\": \"]\\\"\"},\n {\"x\": [1, 2]}\n]",
            json!(["]\"", [1, 2]]),
        ),
        ("x=1 y=a\nx=2 y=b", json!([1, 2])),
    ] {
        assert_eq!(
            read(file, "").map(|it| it.column("x")),
            Ok(expected),
            "{file}"
        );
    }
    let late_code = format!("x,y\n{}007,1\n", "7,1\n".repeat(5000));
    assert_eq!(read(late_code, "").unwrap().records[0]["x"], "7");
}

#[test]
fn what_is_ambiguous_names_its_place_and_a_flag_that_decides() {
    for (file, place, flag, expected) in [
        (
            "x,y\n950,a\n1.200,b",
            "'1.200' (line 3) and '950'",
            "--decimal comma",
            json!([950, 1200]),
        ),
        (
            "x,y\n01/02/2025,1",
            "'01/02/2025' (line 2)",
            "--date-order mdy",
            json!(["2025-01-02"]),
        ),
        ("y,x\na,1\nTotal,1", "line 3", "--totals skip", json!([1])),
        ("x,y\n1,a\n2\n3,b", "line 3", "--pad-rows", json!([1, 2, 3])),
        (
            "x,y\n1,a\n2,\"b\n3,c\n4,\"d\"",
            "line 3",
            "--skip-bad-rows",
            json!([1, 3, 4]),
        ),
        (
            "{\"x\":1}\n{\"x\":\n{\"x\":3}",
            "line 2",
            "--skip-bad-rows",
            json!([1, 3]),
        ),
        (
            "a;x;1;1,5;EUR\nb;2;1;2,5;USD",
            "line 1",
            "--header 1",
            json!([2]),
        ),
        ("x,NA,a\nb,2,c", "line 1", "--header 1", json!(["b"])),
        ("x,2024,2025\n1,2,3", "line 1", "--header 1", json!([1])),
    ] {
        let error = read(file, "").unwrap_err();
        assert!(error.contains(place) && error.contains(flag), "{error}");
        let outcome = read(file, flag).unwrap();
        assert_eq!(outcome.column("x"), expected, "{file}");
        assert_eq!(outcome.warnings.contains(place), flag == "--skip-bad-rows");
    }
}

#[test]
fn a_mixed_column_is_text_with_a_warning_that_names_a_flag() {
    for (cells, place, flag, expected) in [
        (
            ["2.1", "2.10"],
            "'2.10' (line 3)",
            "--type x=number",
            json!([2.1, 2.1]),
        ),
        (["$1", "2 €"], "two units", "--type x=number", json!([1, 2])),
        (
            ["1", "off"],
            "'off' (line 3)",
            "--null off",
            json!([1, null]),
        ),
        (
            ["2026-02-01", "never"],
            "'never' (line 3)",
            "--null never",
            json!(["2026-02-01", null]),
        ),
    ] {
        let file = format!("x,y\n{},a\n{},b", cells[0], cells[1]);
        let plain = read(&file, "").unwrap();
        assert_eq!(plain.column("x"), json!(cells));
        assert!(
            plain.warnings.contains(place) && plain.warnings.contains(flag),
            "{plain:?}"
        );
        assert_eq!(read(&file, flag).unwrap().column("x"), expected);
    }
}

#[test]
fn a_statement_needs_no_decision_on_a_column_that_it_does_not_name() {
    let file = "due,Net price,source,total\n01/02/2026,950,301,5\n01/03/2026,1.200,draft,7";
    let outcome = read(file, "--statement sum(total)").unwrap();
    assert_eq!(
        (outcome.column("total"), &*outcome.warnings),
        (json!([5, 7]), "")
    );
    for (statement, flag) in [("max(DUE)", "--date-order"), ("`Net-price`", "--decimal")] {
        let error = read(file, &format!("--statement {statement}")).unwrap_err();
        assert!(error.contains(flag), "{error}");
    }
}

#[test]
fn the_files_of_a_command_are_decided_alike_in_any_order() {
    let files = [
        "coupon,day,x\n2026,01/02/2026,1.200\n7,01/02/2026,950",
        "coupon,day,x\nWINTER,13/02/2026,\"2,5\"",
    ];
    for order in [[0, 1], [1, 0]] {
        let mut topic = Conventions::default();
        let scanned_files = order.map(|at| scanned_file(files[at], "", &topic).unwrap());
        let warnings = ScannedFile::agree(&scanned_files.each_ref(), &mut topic).concat();
        assert!(warnings.contains("'coupon' is text"), "{warnings}");
        let outcomes = scanned_files.map(|it| outcome(it, &mut topic).unwrap());
        let expected = json!({ "coupon": "2026", "day": "2026-02-01", "x": 1200 });
        assert_eq!(outcomes[order[0]].records[0], expected);
    }
}

#[test]
fn only_a_flag_or_an_earlier_release_imposes_a_type_on_json() {
    let file = r#"{"x":"12"}"#;
    let mut topic = Conventions::default();
    import("x,y\n1,2", "", &mut topic).unwrap();
    let kept = import(file, "", &mut topic).unwrap();
    assert_eq!(kept.column("x"), json!(["12"]));
    assert!(kept.warnings.contains("earlier records"), "{kept:?}");
    for flags in ["--type x=number", ""] {
        assert_eq!(
            import(file, flags, &mut topic).unwrap().column("x"),
            json!([12])
        );
    }
}

#[test]
fn the_other_candidates_for_the_event_time_are_named() {
    let file = "BillingStart,ChargeStart,ts,n\n2026-01-01 00:00,2026-01-05 10:00,1768291200,1";
    let sentence = read(file, "").unwrap().event_time;
    for name in ["BillingStart", "ChargeStart", "ts"] {
        assert_eq!(sentence.matches(name).count(), 1, "{sentence}");
    }
    let ambiguous = read(r#"{"date":"03/01/09"}"#, "").unwrap();
    assert_eq!(ambiguous.column("date"), json!(["03/01/09"]));
    assert!(ambiguous.warnings.contains("--date-order"), "{ambiguous:?}");
}

#[test]
fn content_that_gives_no_row_is_an_error() {
    assert_eq!(read("time,v\n", "").unwrap().records.len(), 0);
    assert_eq!(read("failed, retrying\n", "").unwrap().records.len(), 1);
    let error = read("GET / at 10:00:00 (X11; Linux)", "--delimiter ;").unwrap_err();
    assert!(error.contains("no rows"), "{error}");
}

#[test]
fn the_event_time_is_the_start_with_its_time_of_day() {
    for file in [
        "Date,Time,v\n13/01/2026,08:00:00,1",
        "order_date,order_time\n2026-01-13,8:00",
        "Date,Time,TimeZone\n01/13/2026,00:00:00,PST",
        "day,time\n20260113,08:00",
        "start,end\n2026-01-13 08:00,2026-01-13 09:00",
        "id,ts\n1700000000,1768291200",
        "{\"event\":{\"time\":\"2026-01-13T09:00:00+01:00\"}}",
        "2026-01-13 08:00:00,000 INFO started",
    ] {
        assert_eq!(
            read(file, "").unwrap().times_ms,
            [1_768_291_200_000],
            "{file}"
        );
    }
}

#[test]
fn a_later_file_follows_the_first() {
    let mut topic = Conventions::default();
    let first = "at;k;x\n01/20/2025 10:00;007;2,5";
    import(first, "--zone Europe/Berlin", &mut topic).unwrap();
    let second = import("x;k;at\n1.200;42;02/01/2025 10:00", "", &mut topic).unwrap();
    assert_eq!(
        second.records,
        [json!({"x": 1200, "k": "42", "at": "2025-02-01T09:00:00.000Z"})]
    );
    assert!(second.warnings.contains("read as thousands"));
    let error = import("at;k;x\n01/20/2025 10:00;1;many", "", &mut topic).unwrap_err();
    assert!(error.contains("line 2 has 'many' in column 'x'"), "{error}");
}

#[test]
fn an_hour_that_cannot_be_resolved_gets_a_warning() {
    let file = |times: &str| {
        String::from_iter(
            times
                .split(' ')
                .map(|it| format!("{{\"t\":\"2025-10-26 {it}\"}}\n")),
        )
    };
    let unzoned = read(file("02:00 02:30 02:00 02:30"), "").unwrap();
    assert!(unzoned.warnings.contains("--time-zone"), "{unzoned:?}");
    let disordered = read(
        file("01:58 01:59 02:11 02:10 02:20"),
        "--zone Europe/Berlin",
    );
    assert!(disordered.unwrap().warnings.contains("line 3 occurs twice"));
    let sorted = read(file("02:00 02:00 02:30 02:30"), "--zone Europe/Berlin").unwrap();
    assert!(
        sorted.warnings.contains("line 1 occurs twice"),
        "{sorted:?}"
    );
}

#[test]
fn an_avro_container_is_read_whole_or_not_at_all() {
    let sync = "0123456789abcdef";
    let header = format!("Obj\x01\x02\x16avro.schema\x0c\"long\"\0{sync}");
    let file = format!("{header}\x04\x04\x02\x03{sync}");
    assert_eq!(read(&file, "").unwrap().column("value"), json!([1, -2]));
    for length in (4..file.len()).filter(|it| *it != header.len()) {
        assert!(read(&file[..length], "").unwrap_err().contains("cut off"));
    }
}

#[test]
fn a_line_with_a_time_begins_an_entry() {
    for (line, times) in [
        ("\x1b[31m2026-01-05 10:00:01 ERROR x\x1b[0m", 3),
        ("2026-01-05 10:01 ERROR failed, retrying", 3),
        ("I0105 10:00:01.000000 7 main.go:12] started", 1),
    ] {
        let file = format!("2026-01-05 10:00 INFO start, version 1\n{line}\n{line}\n");
        let outcome = read(file, "").unwrap();
        let timed = outcome.records.iter().filter(|it| it.get("time").is_some());
        assert_eq!((outcome.records.len(), timed.count()), (3, times), "{line}");
    }
}

#[test]
fn a_log_names_its_zone_after_the_time() {
    for (word, hours) in [("PDT", 7), ("MSK", -3), ("UTC", 0), ("GET", 0), ("POST", 0)] {
        let outcome = read(format!("2026-01-01 00:00:00.000 {word} [7] ready\n"), "").unwrap();
        assert_eq!(
            outcome.times_ms,
            [1_767_225_600_000 + hours * 3_600_000],
            "{word}"
        );
    }
}

proptest! {
    #![proptest_config(test_scale::cases(1024))]

    #[test]
    fn a_table_gives_the_same_records_however_it_was_saved(
        rows in prop::collection::vec(("[a-z]ö[a-z ,;\t\"\n]{0,6}x", -99_999_999..99_999_999_i64), 3..8),
        delimiter in prop::sample::select(vec![",", ";", "\t", "|"]),
        (group, decimal) in prop::sample::select(vec![("", "."), (",", "."), (".", ","), (" ", ","), ("'", ".")]),
        date in prop::sample::select(vec!["2026-01-31", "31.01.2026", "1/31/26", "31-Jan-26"]),
        title in prop::sample::select(vec!["", "Report\r\n\r\n"]),
        encoding in 0..4,
    ) {
        let line = |cells: [&str; 3]| {
            let quote = |cell: &str| match cell.contains(delimiter) || cell.contains(['"', '\n']) {
                true => format!("\"{}\"", cell.replace('"', "\"\"")),
                false => cell.to_owned(),
            };
            cells.map(quote).join(delimiter) + "\r\n"
        };
        let mut text = title.to_owned() + &line(["day", "note", "amount"]);
        for (note, cents) in &rows {
            let (sign, mut whole) = (if *cents < 0 { "-" } else { "" }, (cents.abs() / 100).to_string());
            if whole.len() > 3 {
                whole.insert_str(whole.len() - 3, group);
            }
            text += &line([date, note, &format!("{sign}{whole}{decimal}{:02}", cents.abs() % 100)]);
        }
        let bytes = match encoding {
            0 => text.into_bytes(),
            1 => encoding_rs::WINDOWS_1252.encode(&text).0.into_owned(),
            2 => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
            _ => zstd::encode_all(format!("\u{feff}{text}").as_bytes(), 1).unwrap(),
        };
        let expected = rows.iter().map(|(note, cents)| {
            json!({ "day": "2026-01-31", "note": note, "amount": *cents as f64 / 100.0 })
        });
        let flags = if encoding == 1 { "--encoding windows-1252" } else { "" };
        prop_assert_eq!(read(bytes, flags).unwrap().records, Vec::from_iter(expected));
    }

    #[test]
    fn a_log_gives_a_record_for_each_entry_whatever_its_lines_have(
        entries in prop::collection::vec(
            ("[a-z]{1,9}([,;|\t] ?[a-z]{1,9}){0,2}", prop::collection::vec("(\t|  )?[a-z]{2,9}[,;.(] ?[a-z]{1,9}", 0..5)),
            1..6,
        ),
        (head, flags, column) in prop::sample::select(vec![
            ("2026-01-05 10:00:00.1 INFO ", "", "value"),
            ("2026-01-05T10:00:00Z ", r"--pattern ^(?<time>\S+)\s(?<text>.*)", "text"),
            ("Jan  5 10:00:00 web app[7]: ", "--year 2026", "message"),
        ]),
    ) {
        let texts = entries.iter().map(|(first, rest)| [std::slice::from_ref(first), rest].concat().join("\n"));
        let file = String::from_iter(texts.clone().map(|it| format!("{head}{it}\n")));
        let expected = texts.map(|it| if column == "value" { format!("{head}{it}") } else { it });
        let outcome = read(file, flags).unwrap();
        prop_assert_eq!(outcome.column(column), Value::from_iter(expected));
        prop_assert_eq!((outcome.times_ms.len(), outcome.warnings), (entries.len(), String::new()));
    }

    #[test]
    fn json_keeps_its_values(
        values in prop::collection::vec(prop::sample::select(vec![
            json!("03/01/09"), json!("01/13/09"), json!("2026-02-01"), json!("2026-02-01 10:00"),
            json!("never"), json!("NA"), json!(""), json!("1.200"), json!(7), json!(true), json!(null),
        ]), 1..4),
    ) {
        // A constant time would make `x` the event time, which is converted.
        let row = |(at, value)| json!({ "time": format!("2026-01-01T00:00:0{at}Z"), "x": value });
        let rows = Vec::from_iter(values.iter().enumerate().map(row));
        let file = String::from_iter(rows.iter().map(|it| format!("{it}\n")));
        prop_assert_eq!(read(file, "").unwrap().records, rows);
    }

    #[test]
    fn local_times_get_their_instants_back_when_the_clocks_change(
        minutes in prop::sample::select(vec![5, 15, 30, 60]),
        (meters, passes, is_reversed) in (1..4_usize, 1..3_usize, any::<bool>()),
    ) {
        let times = (0..300).step_by(minutes).map(|minute| 1_761_429_600_000 + minute * 60_000);
        let mut times = Vec::from_iter(times.flat_map(|it| vec![it; meters])).repeat(passes);
        if is_reversed {
            times.reverse();
        }
        let lines = times.iter().map(|it| {
            let local = jiff::Timestamp::from_millisecond(*it).unwrap().in_tz("Europe/Berlin");
            format!("{},1\n", local.unwrap().datetime())
        });
        let file = format!("time,kwh\n{}", String::from_iter(lines));
        let outcome = read(file, "--zone Europe/Berlin").unwrap();
        prop_assert_eq!((outcome.times_ms, outcome.warnings), (times, String::new()));
    }

    #[test]
    fn each_row_becomes_valid_json_or_is_reported(
        rows in prop::collection::vec("[-+(0-9$.€]{1,3}[-0-9.,:/ e)é−']{0,9}", 1..5),
        kind in prop::sample::select(vec!["text", "number", "time"]),
    ) {
        let flags = format!("--columns x --delimiter ; --type x={kind} --skip-bad-rows");
        if let Ok(outcome) = read(rows.join("\n"), &format!("{flags} --decimal point")) {
            let reported = outcome.warnings.matches("\n  line").count();
            prop_assert_eq!(outcome.records.len() + reported, rows.len());
        }
    }
}

#[test]
fn a_doubtful_event_time_gets_a_warning() {
    let log = "Dec 31 23:59:00 h a: x\nJan  1 00:01:00 h a: y";
    let error = read(log, "--year 2025").err().unwrap();
    assert!(error.contains("a new year may begin there"), "{error}");
    let warnings = read("a_date,a_time,v\n2022-04-03,0050,1", "")
        .unwrap()
        .warnings;
    assert!(
        warnings.contains("--time a_date --time a_time"),
        "{warnings}"
    );
    let yearless = read(
        "t,v\nDec-30T10:00,1",
        "--time t --time-format MMM-dd'T'HH:mm",
    )
    .unwrap();
    assert!(yearless.warnings.contains("--year"));
    let meter =
        "Van datum;Van tijdstip;Tot datum;Tot tijdstip\n13-10-2021;23:45:00;14-10-2021;00:00:00";
    assert_eq!(
        read(meter, "").unwrap().column("event_time"),
        json!(["2021-10-13T23:45:00.000"])
    );
}
