use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

fn try_split(input: &str) -> (Vec<String>, Result<(), Error>) {
    let (mut splitter, mut records) = (Splitter::default(), Vec::new());
    let mut emit = |record: &[u8], _| records.push(String::from_utf8_lossy(record).into_owned());
    let mut lines = input.lines();
    let pushed = lines.try_for_each(|line| splitter.push(line.as_bytes(), &mut emit));
    let ended = pushed.and_then(|()| splitter.finish(&mut emit));
    (records, ended)
}

#[track_caller]
fn split(input: &str) -> Vec<String> {
    let (records, ended) = try_split(input);
    ended.unwrap();
    records
}

#[test]
fn quotes_hold_line_breaks_in_csv_and_line_protocol() {
    for records in [
        &["a,\"x\ny\",4"][..],
        &["id;text", "1;\"a\n\n\"\"b\"\"\n\"", "2;c"],
        &["[Id],[Note]", "1,\"a\nb\""],
        &["sep=|", "\"a\nb\"|\"c\nd\"", "e|f"],
        &["Report", "", "id\ttext", "1\t\"a,b\nc\""],
        &["one,two", "a;,;a", ",\",;\"", "\";a,\n\","],
        &["order,note", "#1001,\"a\nb\"", "#1002,c"],
        &["a,b", "1,\"stray", "2,x", "3,\"y\nz\""],
        &[
            "log msg=\"x\ncpu,host=db busy=99\ny\",n=1i",
            "cpu busy=1 17",
        ],
        &[
            "# DML",
            "m,t=a\\ b n=1",
            "m n=1,s=\"\\\"\n\\\\\" 17",
            "m n=2",
        ],
    ] {
        assert_eq!(split(&records.join("\n")), records);
    }
}

#[test]
fn a_stray_quote_or_a_cut_line_affects_no_other_line() {
    for input in [
        "started\ngot a,\"b\nnext\nsize 5\"\nend",
        "got a,\"b\nsaid \"c\"\nend",
        "\"It was late,\nand dark.\"\nShe left.",
        "a,b,c\n1,\"x\n2,y,z\n3,y,5\"",
        "\"a\",\"b\"\n\"c\",\"d\n\"e\",\"f\"",
        "level=info msg=\"cut\nlevel=warn size=5\"",
        "m n=1\n# s=\"cut\n# size 5\"",
        "server is up\nWARN msg=\"cut\nsize 5\"",
        "{\"a\":1,\n{\"b\":2}\n{\"c\":3}\n{\"d\":\"cut\n\n{\"e\":",
        "[INFO] up\n[\nWARN\n]",
        "[{\"a\":1}]\n\n[{\"a\":2},\n[{\"a\":3}]\n[{\"a\":4}]",
        "[1, 2]",
        "{ \"a\": 1 }\n\n{\"b\":NaN}",
        "up\n{\n\"a\": 1\n}",
    ] {
        assert_eq!(split(input), Vec::from_iter(input.lines()));
    }
}

#[test]
fn held_lines_are_bounded_and_can_be_released() {
    let (mut splitter, mut count) = (Splitter::default(), 0);
    let mut emit = |_: &[u8], _| count += 1;
    splitter.push(b"1,\"stray", &mut emit).unwrap();
    for _ in 0..quoted::LINES_MAX {
        assert!(splitter.is_waiting());
        splitter.push(b"x", &mut emit).unwrap();
    }
    assert!(!splitter.is_waiting());
    assert_eq!(count, quoted::LINES_MAX + 1);

    for (line, is_released) in [("[{}]", true), ("{\"a\":", true), ("{", false)] {
        let (mut splitter, mut count) = (Splitter::default(), 0);
        let mut emit = |_: &[u8], _| count += 1;
        splitter.push(line.as_bytes(), &mut emit).unwrap();
        assert_eq!(splitter.is_waiting(), is_released);
        splitter.release(&mut emit);
        assert_eq!(count, usize::from(is_released));
    }
}

#[test]
fn indented_json_and_arrays_become_their_objects() {
    let objects = [r#"{"a":19.90,"b":"} \" ["}"#, r#"{"c":[1,{}]}"#];
    let [first, second] = objects;
    let indented = "{\n \"a\": 19.90,\n\n \"b\": \"} \\\" [\"\n}";
    for input in [
        format!("[{first}, {second}]\n\n"),
        format!("[{first},\n{second}]"),
        format!("[\n  {first}\n, {second}\n]\n"),
        format!("[\n{indented}, {{\n\"c\": [1, {{}}] }}]"),
        format!("{indented}\n\n\u{feff}{{\"c\":\n[1,{{}}]}}"),
        format!("{indented}{second}"),
        format!("{first}\n{{\n\"c\": [1, {{}}]\n}}"),
        format!("[\n{first}\n]\n[]\n[{second}]"),
    ] {
        assert_eq!(split(&input), objects, "{input}");
    }
    assert_eq!(split("[\n\n 1,\n 2\n]"), ["[1,2]"]);
    assert!(split("[]").is_empty());
}

#[test]
fn invalid_indented_json_is_an_error_and_none_of_its_lines_a_record() {
    for (input, count, reason) in [
        ("{\n\"a\": 1,\n}", 0, "line 3 is not valid JSON"),
        ("[\n{},\n{\n\"a\": NaN", 1, "line 4 is not valid JSON"),
        ("[\n{},\n{a}]", 1, "line 3 is not valid JSON"),
        (
            "[\n{},\n7]",
            1,
            "line 3 has an element that is no JSON object",
        ),
        (
            "[\n{},\n{\n",
            1,
            "line 3 begins a JSON value that does not end",
        ),
        ("[\n{}", 1, "line 1 begins a JSON value that does not end"),
    ] {
        let (records, ended) = try_split(input);
        let error = ended.unwrap_err().to_string();
        assert!(error.starts_with(reason), "{input}: {error}");
        assert_eq!(records.len(), count, "{input}");
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn text_is_neither_lost_nor_reordered(input in "x[a,;= \"\\\\\n]{0,60}x") {
        prop_assert_eq!(split(&input).join("\n"), input);
    }

    #[test]
    fn the_rows_that_a_csv_writer_writes_are_the_records(
        rows in prop::collection::vec(["[a,;|=# \"\n]{0,6}"; 2], 0..6),
    ) {
        let quoted = |cell: &String| match cell.contains([',', '"', '\n']) {
            true => format!("\"{}\"", cell.replace('"', "\"\"")),
            false => cell.clone(),
        };
        let rows = rows.iter().map(|row| row.each_ref().map(quoted).join(","));
        let rows = Vec::from_iter(["one,two".to_owned()].into_iter().chain(rows));
        prop_assert_eq!(split(&rows.join("\n")), rows);
    }

    #[test]
    fn a_printed_array_gives_its_elements(
        texts in prop::collection::vec("[a\\]}{\"\\\\\n]{0,5}", 0..4),
    ) {
        let objects = Vec::from_iter(texts.iter().map(|it| json!({ it: [it, { "n": -1.5e30 }] })));
        let expected = Vec::from_iter(objects.iter().map(Value::to_string));
        let each = String::from_iter(objects.iter().map(|it| format!("{it:#}\n")));
        for input in [format!("{:#}", json!(objects)), json!(objects).to_string(), each] {
            prop_assert_eq!(&split(&input), &expected);
        }
    }
}
