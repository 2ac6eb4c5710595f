//! Whole jobs over records as real senders write them: paths, faults, numbers, times, functions.

use streamgauge_protocol::batch::BatchBuilder;

use crate::compiled::flow::source_id;
use crate::tools::trial::Trial;
use crate::validation::check::compile;

/// 2026-01-01T12:00:00Z.
const NOON_MS: i64 = 1_767_268_800_000;

/// The sorted results of a job, and then the reasons of its dead letters. Each input gets all
/// records.
fn run(declaration: &str, records: &[impl AsRef<[u8]>]) -> Vec<String> {
    let text = format!("topic: t\ndead_letter: {{ topic: d }}\n{declaration}");
    let plan = compile("t", &text).unwrap_or_else(|mistakes| panic!("{mistakes}"));
    let mut batch = BatchBuilder::new();
    for record in records {
        batch.push(NOON_MS, None, Some(record.as_ref()), &[]);
    }
    let inputs = 0..plan.inputs().len();
    let sources: Vec<i32> = inputs.map(|input| source_id(input, 0)).collect();
    let mut trial = Trial::new(plan, &sources, NOON_MS + 86_400_000);
    let batch = batch.build().unwrap();
    for source in &sources {
        trial.add(*source, &batch).unwrap();
    }
    for source in sources {
        trial.end(source).unwrap();
    }
    let (outputs, _) = trial.finish().unwrap();
    let results = outputs.results.iter().map(|result| {
        let json = std::str::from_utf8(result.value.as_deref().unwrap()).unwrap();
        serde_json::from_str::<serde::de::IgnoredAny>(json).unwrap();
        let bounds = json.find("window_end").map(|at| at + 39);
        json[bounds.unwrap_or(1)..json.len() - 1].to_owned()
    });
    let mut lines: Vec<String> = results.collect();
    lines.sort();
    let letters = outputs.dead_letters.iter();
    lines.extend(letters.map(|dead| dead.letter.reason.to_string()));
    lines
}

/// Aggregates all records in one window. `columns` are separated by `; `.
fn aggregate(columns: &str, other: &str, records: &[impl AsRef<[u8]>]) -> Vec<String> {
    let time = match other.contains("time:") {
        true => "",
        false => "time: record\n",
    };
    let declaration = format!(
        "from: {{ topic: s }}\n{time}window: {{ tumbling: 1d }}\n{other}\naggregate:\n  {}",
        columns.replace("; ", "\n  ")
    );
    run(&declaration, records)
}

#[test]
fn a_path_finds_keys_with_dots() {
    let records = [
        r#"{"service.name":"cart","log.level":"ERROR"}"#,
        r#"{"service.name":"cart","log.level":"INFO"}"#,
        r#"{"log.level":"ERROR","log":{"logger":"a"},"service":{"name":"cart"}}"#,
        r#"{"log.level":"ERROR","log":{"level":"INFO"},"service":"x","service.name":"cart"}"#,
    ];
    let errors = "errors: count(*) filter (where log.level = 'ERROR')";
    assert_eq!(
        aggregate(errors, "group_by: [service: service.name]", &records),
        [r#""service":"cart","errors":2"#]
    );
    let filter = "from: { topic: s }\nwhere: log.level = 'ERROR'\nselect: [o: a.b]";
    assert_eq!(
        run(filter, &[r#"{"log.level":"ERROR","a.b":{"c":[1]}}"#]),
        [r#""o":{"c":[1]}"#]
    );
}

#[test]
fn a_path_through_a_scalar_is_null() {
    let records = [r#"{"data":{"size":4}}"#, r#"{"data":"ping"}"#];
    assert_eq!(
        aggregate("n: count(*); size: sum(data.size)", "", &records),
        [r#""n":2,"size":4"#]
    );
    let records = [r#"{"m":"{\"status\":404}"}"#, r#"{"m":[{"status":1}]}"#];
    assert_eq!(
        aggregate("n: sum(m.status)", "", &records),
        [
            "n: m.status: the path leads through a text that holds JSON",
            "n: m.status: the path leads through an array"
        ]
    );
}

#[test]
fn a_name_finds_its_value_in_a_list_of_pairs() {
    let record = r#"{"resource":{"attributes":[
        {"key":"service.name","value":{"stringValue":"cart"}},
        {"key":"status","value":{"intValue":"503"}}]}}"#;
    let columns = "service: max(resource.attributes['service.name']); \
                   status: max(resource.attributes.status); \
                   none: count(resource.attributes['host.name'])";
    assert_eq!(
        aggregate(columns, "", &[record, record]),
        [r#""service":"cart","status":503,"none":0"#]
    );
}

const FAULTY: [&[u8]; 9] = [
    b"{\"x\":1,\"f\":\"/caf\xe9\"}",
    br#"{"x":1,"f":NaN}"#,
    br#"{"x":1,"f":[-Infinity,Infinity]}"#,
    br#"{"x":1,"f":"cut \ud83d"}"#,
    br#"{"x":1,"f":"C:\dir"}"#,
    b"{\"x\":1,\"f\":\"a\tb\"}",
    br#"{"x":1,"f":{"zip":007}}"#,
    b"\xef\xbb\xbf{\"x\":1}\r\n",
    b"{\"x\":1}\n\0",
];

#[test]
fn a_fault_in_a_field_that_is_not_read_does_not_lose_the_record() {
    let twice = [FAULTY, FAULTY].concat();
    assert_eq!(aggregate("total: sum(x)", "", &twice), [r#""total":18"#]);
}

#[test]
fn a_faulty_field_is_passed_on_as_valid_json() {
    assert_eq!(
        run("from: { topic: s }\nselect: [f]", &FAULTY[1..7]),
        [
            r#""f":"C:\\dir""#,
            r#""f":"NaN""#,
            r#""f":"a\tb""#,
            "\"f\":\"cut \u{fffd}\"",
            r#""f":["-Infinity","Infinity"]"#,
            r#""f":{"zip":7}"#,
        ]
    );
    assert_eq!(
        aggregate("total: sum(f)", "", &[r#"{"f":2}"#, r#"{"f":NaN}"#]),
        [r#""total":2"#, "total: f: the number is NaN or infinite"]
    );
}

#[test]
fn a_text_that_spells_a_number_is_that_number() {
    let records = [
        r#"{"status":"200","seconds":"9.5"}"#,
        r#"{"status":"504","seconds":"30.0"}"#,
    ];
    let columns = "total: sum(seconds); failed: count(*) filter (where status >= 500); \
                   mean: avg(seconds); half: median(seconds); var: var_pop(seconds); \
                   text: max(seconds); twice: sum(round(seconds) * 2)";
    assert_eq!(
        aggregate(columns, "having: text > 2", &records),
        [concat!(
            r#""total":39.5,"failed":1,"mean":19.75,"half":19.75,"var":105.0625,"#,
            r#""text":"9.5","twice":80"#
        )]
    );
    let spellings = [" 1 ", "+5", ".5", "5.", "1E3", "-.25", "007", "1,5", "-"];
    assert_eq!(
        aggregate(
            "total: sum(x)",
            "",
            &spellings.map(|text| format!(r#"{{"x":"{text}"}}"#))
        ),
        [
            r#""total":1018.25"#,
            "total: needs a number, got a string of digits with a comma",
            "total: needs a number, got a string"
        ]
    );
}

#[test]
fn every_valid_double_is_read() {
    for number in ["1.2345678901234567e-25", "6.02e40", "1e-45", "1e308"] {
        let shown = number.parse::<f64>().unwrap().to_string();
        let columns = "a: sum(p); b: min(p); c: max(cast(p as double)); d: sum(text); \
                       n: count(*) filter (where p > 0)";
        let record = format!(r#"{{"p":{number},"text":"{number}"}}"#);
        assert_eq!(
            aggregate(columns, "group_by: [p]", &[record]),
            [format!(
                r#""p":{shown},"a":{shown},"b":{shown},"c":{shown},"d":{shown},"n":1"#
            )]
        );
    }
}

#[test]
fn texts_that_spell_times_are_compared_as_instants() {
    let records = ["10:00:01Z", "10:00:30Z", "11:00:40+01:00", "10:01:10Z"]
        .map(|time| format!(r#"{{"at":"2026-03-02T{time}","u":"2026-03-02 10:00:35"}}"#));
    for (condition, count) in [
        ("at > '2026-03-02 10:01:00'", 1),
        ("at > TIMESTAMP '2026-03-02 10:00:30'", 2),
        ("at = '2026-03-02 10:00:40.000'", 1),
        ("at IN ('2026-03-02 10:00:01', '2026-03-02')", 1),
        ("at BETWEEN '2026-03-02' AND '2026-03-02 10:00:30'", 2),
        ("at < u", 2),
        ("_timestamp < TIMESTAMP '2026-01-01 12:00:01'", 4),
    ] {
        let column = format!("n: count(*) filter (where {condition})");
        let found = aggregate(&column, "", &records);
        assert_eq!(found, [format!(r#""n":{count}"#)], "{condition}");
    }
    let having = "having: window_start = '2026-01-01'";
    assert_eq!(aggregate("n: count(*)", having, &records), [r#""n":4"#]);
}

#[test]
fn json_functions_read_texts_and_fields() {
    let record = r#"{"m":"{\"status\":404,\"a\":{\"b\":[1, {\"c\":2.5}]}}","items":[1,2,3]}"#;
    let columns = "c: sum(json_value(m, 'strict $.a.b[1].c')); \
                   b: max(json_query(m, 'lax $.a.b')); \
                   items: sum(cardinality(items)); second: sum(json_value(items, '$[1]')); \
                   bad: count_if(json_value(m, '$.status') >= 400)";
    let group = "group_by:\n  - status: json_value(m, '$.status' RETURNING INT)";
    assert_eq!(
        aggregate(columns, group, &[record, record]),
        [r#""status":404,"c":5,"b":"[1,{\"c\":2.5}]","items":6,"second":4,"bad":2"#]
    );
}

#[test]
fn the_functions_for_logs_work_in_sql() {
    let sql = "sql: |\n  SELECT if(level ILIKE 'err%', 'bad', 'fine') kind, \
               COUNT_IF(regexp_like(m, 'time ?out')) AS slow, \
               MAX(JSON_VALUE(j, '$.a' RETURNING INTEGER)) AS a\n  \
               FROM s WHERE at > TIMESTAMP '2026-01-01 00:00:00'\n  \
               GROUP BY if(level ILIKE 'err%', 'bad', 'fine'), \
               TUMBLE(_timestamp, INTERVAL '1' MINUTE)";
    let records = [
        r#"{"level":"Error","m":"a timeout","at":"2026-01-02","j":{"a":3}}"#,
        r#"{"level":"info","m":"ok","at":"2026-01-02"}"#,
    ];
    assert_eq!(
        run(sql, &records),
        [
            r#""kind":"bad","slow":1,"a":3"#,
            r#""kind":"fine","slow":0,"a":null"#
        ]
    );
}

#[test]
fn the_time_field_is_the_event_time_in_expressions() {
    let columns = "hour: max(hour(t)); n: count_if(t >= '2026-01-01 12:00:01'); \
                   prefix: count_if(t BETWEEN '2026-01-01' AND '3')";
    let seconds = [r#"{"t":1767268801}"#, r#"{"t":1767268800}"#];
    let columns_of_numbers = columns.rsplit_once("; ").unwrap().0;
    assert_eq!(
        aggregate(columns_of_numbers, "time: { field: t, unit: s }", &seconds),
        [r#""hour":12,"n":1"#]
    );
    // A literal without a zone is in the field's zone, and results are in UTC.
    let local = ["12:00:01", "12:00:00"].map(|time| format!(r#"{{"t":"2026-01-01 {time}"}}"#));
    assert_eq!(
        aggregate(
            columns,
            "time: { field: t, time_zone: Europe/Paris }",
            &local
        ),
        [r#""hour":11,"n":1,"prefix":2"#]
    );
    let filter = "from: { topic: s }\ntime: { field: t, format: 'dd/MM/yyyy HH:mm' }\n\
                  where: t > '2025-12-31'\nselect: [month: month(t)]";
    let records = [r#"{"t":"02/01/2025 10:00"}"#, r#"{"t":"02/01/2026 10:00"}"#];
    assert_eq!(run(filter, &records), [r#""month":1"#]);
}

#[test]
fn flows_look_into_lists_and_objects() {
    let filter = "from: { topic: s }\nwhere: cardinality(items) > 1\n\
                  select:\n  - items\n  - id: json_value(user, '$.id')";
    let records = [
        r#"{"items":[1,NaN],"user":{"id":7}}"#,
        r#"{"items":[1],"user":{"id":8}}"#,
    ];
    assert_eq!(run(filter, &records), [r#""items":[1,"NaN"],"id":"7""#]);
}

#[test]
fn a_filter_passes_faulty_records_on_as_valid_json() {
    let passed = run("from: { topic: s }\nwhere: x = 1", &FAULTY);
    assert_eq!(passed.len(), FAULTY.len());
    assert!(passed.iter().all(|json| json.starts_with(r#""x":1"#)));
    let selected = run("from: { topic: s }\nselect: [f]", &[b"{\"f\":[\"\xe9\"]}"]);
    assert_eq!(selected, ["\"f\":[\"\u{fffd}\"]"]);
}

#[test]
fn a_bad_value_does_not_hide_the_rest_of_its_record() {
    let declaration = "from: { topic: s, bad_values: null }\ntime: record\n\
                       window: { tumbling: 1m }\naggregate:\n  \
                       failed: count(*) filter (where status >= 500)\n  \
                       mean: avg(cast(upstream as double))\n  total: sum(upstream)\n  \
                       half: median(upstream)\n  sizes: count(upstream.size)";
    let records = [
        r#"{"status":200,"upstream":"0.5"}"#,
        r#"{"status":502,"upstream":"-"}"#,
        r#"{"status":504,"upstream":[1,2]}"#,
        r#"{"status":"-","upstream":NaN}"#,
    ];
    assert_eq!(
        run(declaration, &records),
        [r#""failed":2,"mean":0.5,"total":0.5,"half":0.5,"sizes":0"#]
    );
}

#[test]
fn joins_and_patterns_read_values_as_other_jobs_do() {
    let records = [
        r#"{"id.uid":1,"t":1767268801,"x":"2","l":[1,2]}"#,
        r#"{"id":{"uid":2},"t":1767268802,"x":"-"}"#,
    ];
    let from = "from: { topic: s, as: a, bad_values: null }\ntime: { field: t, unit: s }\n";
    let join = "join: [{ topic: o, as: b, on: a.id.uid = b.id.uid, within: 1m }]\n\
                select: [sum: a.x + b.x, hour: hour(b.t), n: cardinality(b.l)]";
    assert_eq!(
        run(&format!("{from}{join}"), &records),
        [
            r#""sum":4,"hour":12,"n":2"#,
            r#""sum":null,"hour":12,"n":null"#
        ]
    );
    let pattern = "pattern: { sequence: [p: cardinality(l) = x, q: x > 1 OR id.uid = 2] , \
                   within: 1m }\nselect: [sum: p.x + q.x, hour: hour(q.t)]";
    assert_eq!(
        run(&format!("{from}{pattern}"), &records),
        [r#""sum":null,"hour":12"#]
    );
}

#[test]
fn the_other_time_of_a_difference_is_read_like_the_time_field() {
    let record = r#"{"t":1767268801,"end":1767268861,"ms":1767268921000}"#;
    let columns = "a: max(timestampdiff(second, t, \"end\")); b: max(timestampdiff(second, t, ms))";
    assert_eq!(
        aggregate(columns, "time: { field: t, unit: s }", &[record]),
        [r#""a":60,"b":120"#]
    );
}
