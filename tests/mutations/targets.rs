//! The bodies of the fuzz targets for jobs and queries. No input may cause a panic.

use streamgauge_batch::dry_run::DryRun;
use streamgauge_batch::explain::explain;
use streamgauge_catalog::check::compile_rules;
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_flink_export::{ExportOptions, to_flink};
use streamgauge_formats::decode::WriterSchema;
use streamgauge_formats::schema::{SchemaText, SchemaType};
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_results::promql::{Query, Selector};

const NOW_MS: i64 = 1_800_000_000_000;

/// What every input of a fuzzed job holds.
const RECORDS: [&[u8]; 4] = [
    br#"{"t":1799999990000,"k":"a","n":5,"amount":12.50,"status":"paid","ok":true,"none":null,"customer":{"country":"DE"},"items":[{"p":1.5},{"p":2}]}"#,
    r#"{"t":1799999991000,"k":"a","n":-9223372036854775808,"amount":1e308,"status":"é😀","items":[]}"#.as_bytes(),
    br#"{"t":"2027-01-15T07:59:52Z","k":"b","n":9223372036854775807,"amount":"7","status":""}"#,
    br#"{"t":1799999993000,"k":"a","n":0,"amount":0.000000000000000001}"#,
];

/// The first byte of an input of [`records`] selects one of these.
pub const FORMATS: [&str; 17] = [
    "json",
    "json, unnest: items",
    "connect_json",
    "influx",
    "logfmt",
    "access_log",
    "{ csv: [t, k, n: number, amount: number, ok: boolean] }",
    "text",
    "double",
    "json_schema",
    "avro",
    "protobuf",
    "syslog",
    "cri",
    r"{ regex: '^(?<t>\S+) (?<k>.*) (?<amount>\S+)( (?<ok>t|f))?$', types: { amount: number } }",
    "{ csv: [t, k, skip: 1, amount: number, ok: boolean, skip: rest], delimiter: ' ' }",
    "syslog, bad_values: null",
];

/// Validates, explains, exports and runs the jobs of a YAML file.
pub fn declaration(bytes: &[u8]) {
    let Ok(jobs) = parse_declarations(&String::from_utf8_lossy(bytes), "job.yaml") else {
        return;
    };
    for job in &jobs {
        if !job.rules.is_empty() {
            let source = jobs.iter().find(|source| source.topic == job.from.topic);
            let Some(source) = source else { continue };
            if let (Ok(rules), Ok(plan)) = (compile_rules(job, source), Plan::compile(source)) {
                let results = run(&plan, &RECORDS);
                run(&rules, &Vec::from_iter(results.iter().map(Vec::as_slice)));
            }
        } else if let Ok(plan) = Plan::compile(job) {
            explain(job, &plan);
            drop(to_flink(job, &ExportOptions::default()).map(|export| export.to_string()));
            run(&plan, &RECORDS);
        }
    }
}

pub fn sql(bytes: &[u8]) {
    let statement = serde_json::Value::from(String::from_utf8_lossy(bytes));
    declaration(format!("topic: results\nsql: {statement}").as_bytes());
}

/// Decodes a record. In Avro and Protobuf, the schema and a zero byte precede it.
///
/// Decoders remember the layouts that they have seen, so the record must give the same results
/// when it is read again.
pub fn records(bytes: &[u8]) {
    let Some((format, mut payload)) = bytes.split_first() else {
        return;
    };
    let format = FORMATS[usize::from(*format) % FORMATS.len()];
    let schema_type = match format {
        "avro" => Some(SchemaType::Avro),
        "protobuf" => Some(SchemaType::Protobuf),
        _ => None,
    };
    let mut schema = (format == "json_schema").then_some(WriterSchema::Json);
    if let Some(schema_type) = schema_type {
        let mut parts = payload.splitn(2, |byte| *byte == 0);
        let text = SchemaText {
            is_of_other_records: false,
            versions: Vec::new(),
            schema_type,
            text: String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned(),
            references: Vec::new(),
        };
        payload = parts.next().unwrap_or_default();
        let Ok(parsed) = WriterSchema::parse(&text) else {
            return;
        };
        parsed.to_json(payload, 1 << 16);
        schema = Some(parsed);
    }
    let header: &[u8] = schema.as_ref().map_or(&[], |_| &[0, 0, 0, 0, 1]);
    let record = [header, payload].concat();
    thread_local! {
        static PLANS: Vec<[Plan; 3]> = FORMATS.iter().map(|format| plans(format)).collect();
    }
    PLANS.with(|plans| {
        let [projection, filter, aggregation] = &plans[usize::from(bytes[0]) % FORMATS.len()];
        for plan in [projection, filter, aggregation] {
            if let Some(schema) = &schema {
                plan.schemas.insert(1, Ok(schema.clone()));
            }
        }
        let once = run(projection, &[&record]);
        let again = run(projection, &[&record[..]; 3]);
        assert_eq!(again, [&once[..]; 3].concat());
        run(filter, &[&record]);
        run(aggregation, &[RECORDS[0], RECORDS[0], &record, &record]);
    });
}

fn plans(format: &str) -> [Plan; 3] {
    let fields = match format {
        "text" | "double" => ["value"; 4],
        "influx" => ["measurement", "tags.host", "fields.usage", "time"],
        "access_log" => ["path", "extra[1]", "bytes", "time"],
        "connect_json" => ["op", "after.shop", "after.price", "ts_ms"],
        "cri" => ["stream", "partial", "message", "time"],
        _ if format.contains("syslog") => ["app", "data.a.b", "pid", "time"],
        _ if format.starts_with('{') => ["k", "ok", "amount", "t"],
        _ => ["k", "customer.country", "amount", "t"],
    };
    let [key, nested, number, time] = fields;
    [
        format!("select: {{ a: {key}, b: \"{nested}\", c: {number}, d: {time} }}"),
        format!("where: {key} is null or {key} is not null"),
        format!(
            "time: {{ field: {time} }}\ngroup_by: {{ g: {key} }}\nwindow: {{ tumbling: 1m }}\n\
             aggregate: {{ n: \"count(distinct {nested})\", s: \"sum(try_cast({number} as double))\" }}"
        ),
    ]
    .map(|job| {
        let text = format!("topic: results\nfrom: {{ topic: s, format: {format} }}\n{job}");
        streamgauge_catalog::check::compile("results", &text).expect("a valid declaration")
    })
}

pub fn promql(bytes: &[u8]) {
    let text = &*String::from_utf8_lossy(bytes);
    drop(Query::parse(text));
    for matcher in Selector::parse(text).iter().flat_map(|it| &it.matchers) {
        matcher.takes(text);
    }
}

/// Gives the records to each input of a job, and returns the values of its results.
fn run(plan: &Plan, records: &[&[u8]]) -> Vec<Vec<u8>> {
    let mut batch = BatchBuilder::new();
    for record in records {
        batch.push(NOW_MS, Some(b"a"), Some(record), &[]);
    }
    let Ok(batch) = batch.build() else {
        return Vec::new();
    };
    let sources = Vec::from_iter((0..plan.inputs().len()).map(|input| source_id(input, 0)));
    let mut dry_run = DryRun::new(plan.clone(), &sources, NOW_MS);
    for source in sources.iter().rev() {
        match dry_run.add(*source, &batch) {
            Ok(()) => dry_run.end(*source).expect("the source is assigned"),
            // The record names a schema, and there is no registry.
            Err(reason) if reason.starts_with("schema ") => return Vec::new(),
            Err(reason) => panic!("the job has failed: {reason}"),
        }
    }
    let outcome = dry_run.conclude().expect("no record makes a job fail");
    outcome.warnings(plan);
    let results = outcome.outputs.results.into_iter();
    Vec::from_iter(results.filter_map(|result| Some(result.value?.to_vec())))
}
