//! Jobs stay within their memory limits, whatever their declarations and records multiply.

mod allocator;
mod job;
mod on_disk;
mod random;
mod statements;

use std::sync::Arc;

use streamgauge_batch::dry_run::DryRun;
use streamgauge_catalog::check::compile;
use streamgauge_protocol::batch::{BatchBuilder, Header};
use streamgauge_protocol::compression::{Compression, compress, decompress};
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::{Merger, MergerConfig};
use streamgauge_stream::state::size::Extent;

use job::{Case, Outcome};

const MIB: usize = 1 << 20;
/// The declared limit of all jobs here.
const LIMITS: &str = "limits: { state_per_partition: 2MiB }";
/// The limit, one batch of partial aggregates, and the growth that a batch is allowed.
const STATE_BYTES_MAX: usize = 24 * MIB;
/// The state as it is really allocated, the buffers of combine and a portion of results.
const PEAK_BYTES_MAX: usize = 64 * MIB;
/// With a row of the maximum size, which exists in several copies on its way.
const PEAK_WITH_LARGE_ROWS_MAX: usize = 160 * MIB;

/// Runs a job that reads the same records from each of its inputs.
fn run(declaration: &str, records: impl IntoIterator<Item = (i64, String)>) -> Outcome {
    let case = Case {
        declaration: format!("time: record\n{LIMITS}\n{declaration}"),
        inputs: vec![records.into_iter().collect(); 7],
        portions_max: 500,
    };
    case.run()
}

/// Records of one key, a millisecond apart, with different texts of about this length.
fn texts(count: i64, bytes: usize) -> impl Iterator<Item = (i64, String)> {
    let padding = "x".repeat(bytes);
    (0..count).map(move |at| (at, format!(r#"{{"k":1,"n":{at},"s":"{padding}{at}"}}"#)))
}

fn repeated(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(", ")
}

#[track_caller]
fn assert_waits(outcome: &Outcome) {
    assert!(outcome.is_at_limit, "{outcome:?}");
    assert!(outcome.state_bytes <= STATE_BYTES_MAX, "{outcome:?}");
    assert!(outcome.peak_bytes <= PEAK_BYTES_MAX, "{outcome:?}");
}

#[test]
fn joins_on_a_frequent_key_stop_at_the_limit() {
    for (count, records) in [(2, 1_000), (6, 30)] {
        let joins = repeated(count, |at| {
            format!("{{ topic: s, as: j{at}, on: a.k = j{at}.k, within: 1m }}")
        });
        let declaration = format!("from: {{ topic: s, as: a }}\njoin: [{joins}]\nselect: [a.n]");
        // The last join finds no partners, so it only stores the pairs of the others.
        let declaration = declaration.replace(
            &format!("j{}.k", count - 1),
            &format!("j{}.n + 2", count - 1),
        );
        assert_waits(&run(&declaration, texts(records, 0)));
    }
}

#[test]
fn aggregates_after_a_join_stop_at_the_limit() {
    let declaration = "from: { topic: s, as: a }\n\
        join: [{ topic: s, as: b, on: a.k = b.k, within: 1m }]\n\
        window: { tumbling: 1h }\naggregate: { m: count(distinct a.s || b.s) }";
    assert_waits(&run(declaration, texts(300, 1_000)));
}

#[test]
fn a_join_in_very_many_windows_stops_at_the_limit() {
    let declaration = "from: { topic: s, as: a }\n\
        join: [{ topic: s, as: b, on: a.n = b.n, within: same window }]\n\
        window: { hopping: 10s, every: 100ms }\naggregate: { m: count(*) }";
    assert_waits(&run(declaration, texts(5_000, 0)));
}

#[test]
fn each_operator_of_a_tree_stops_at_the_limit() {
    let first = |number: &str, limit: u32| {
        format!(
            "SELECT s FROM (SELECT s, ROW_NUMBER() OVER ({number}) r FROM s) WHERE r <= {limit}"
        )
    };
    let frame = "OVER (ORDER BY _timestamp ROWS 100000 PRECEDING)";
    for sql in [
        "SELECT s, COUNT(*) AS n FROM s GROUP BY s",
        "SELECT MAX(m) AS m FROM (SELECT MAX(s) AS m FROM s GROUP BY n)",
        "SELECT DISTINCT s FROM s",
        &first("ORDER BY n DESC", 10_000),
        &first("PARTITION BY s ORDER BY _timestamp", 1),
        &first("PARTITION BY n ORDER BY _timestamp DESC", 1),
        &format!("SELECT COUNT(DISTINCT s) {frame} AS m FROM s"),
        "SELECT LAG(s, 100000) OVER (ORDER BY _timestamp) AS m FROM s",
        "SELECT a.s FROM s a JOIN s b ON a.s = b.n",
        "SELECT b.s FROM s a JOIN s FOR SYSTEM_TIME AS OF PROCTIME() b ON a.n = b.s",
        "WITH v AS (SELECT s FROM s QUALIFY ROW_NUMBER() OVER (PARTITION BY s ORDER BY _timestamp \
         DESC) = 1) SELECT v.s FROM s a JOIN v FOR SYSTEM_TIME AS OF a._timestamp ON a.n = v.s",
        "SELECT COUNT(DISTINCT a.s || b.s) AS m FROM s a JOIN s b ON a.k = b.k",
    ] {
        let records = if sql.contains("||") { 300 } else { 8_000 };
        println!("{sql}");
        assert_waits(&run(&format!("sql: {sql}"), texts(records, 1_000)));
    }
    let upserts = "from: { topic: s, changelog: upsert }\naggregate: { m: max(s) }";
    assert_waits(&run(upserts, texts(8_000, 1_000)));
}

#[test]
fn a_deduplication_computes_large_keys_in_portions() {
    let sql = "sql: SELECT DISTINCT upper(x) AS y \
               FROM (SELECT repeat(CAST(k AS STRING), 16000) AS x FROM s) WHERE x <> 'a'";
    let outcome = run(sql, texts(3_000, 0));
    assert_eq!((outcome.results, outcome.is_at_limit), (1, false));
    assert!(outcome.peak_bytes <= PEAK_BYTES_MAX, "{outcome:?}");
}

#[test]
fn the_pairs_of_an_unbounded_join_are_written_in_portions() {
    let sql = "sql: SELECT a.s, b.s AS t FROM s a JOIN s b ON a.k = b.k";
    let outcome = run(sql, texts(300, 1_000));
    assert_eq!((outcome.results, outcome.is_at_limit), (90_000, false));
    assert!(outcome.peak_bytes <= PEAK_BYTES_MAX, "{outcome:?}");
}

#[test]
fn the_pairs_of_one_large_row_are_emitted_in_portions() {
    for table in ["r", "r FOR SYSTEM_TIME AS OF PROCTIME()"] {
        let sql =
            format!("SELECT MAX(CHAR_LENGTH(l.s) + r.n) AS m FROM l JOIN {table} ON l.k = r.k");
        let case = Case {
            declaration: format!("time: record\n{LIMITS}\nsql: {sql}"),
            inputs: vec![texts(1, 100_000).collect(), texts(2_000, 0).collect()],
            portions_max: 5_000,
        };
        let outcome = case.run();
        assert!(!outcome.is_at_limit && outcome.results > 0, "{outcome:?}");
        assert!(outcome.peak_bytes <= PEAK_BYTES_MAX, "{outcome:?}");
    }
}

#[test]
fn short_statements_that_would_expand_without_bound_are_refused() {
    let table = |count, column: &dyn Fn(usize) -> String| {
        let columns = repeated(count, |at| format!("c{} AS {}", at + 1, column(at)));
        format!("CREATE TABLE o (c0 INT, {columns}); SELECT c{count} FROM o")
    };
    let ranks = repeated(1_200, |at| format!("RANK() OVER (ORDER BY a{at})"));
    let many = |name: &str| repeated(2_000, |_| name.to_owned());
    for (sql, reason) in [
        (
            table(20, &|at| format!("c{at} + c{at}")),
            "compute them in a view",
        ),
        (table(900, &|at| format!("c{at}")), "nested more than"),
        (
            format!("SELECT a FROM o QUALIFY COALESCE({ranks}) = 1"),
            "at most 64 window functions",
        ),
        (
            format!(
                "SELECT COALESCE({}) AS z FROM o ORDER BY {} LIMIT 1",
                many("a"),
                many("z")
            ),
            "too long",
        ),
    ] {
        let text = format!("topic: t\nsql: {sql}");
        let (compiled, peak_bytes) = allocator::peak_of(|| compile("t", &text));
        let error = compiled.err().unwrap().to_string();
        assert!(error.contains(reason), "{error:.300}");
        assert!(peak_bytes <= PEAK_BYTES_MAX, "{reason}: {peak_bytes}");
    }
}

#[test]
fn a_pattern_stops_at_the_limit() {
    let declaration = "from: { topic: s }\n\
        pattern: { sequence: [a+: true, z: k = 9], within: 1h, max_partial_matches: 10000 }\n\
        select: { m: count(distinct a.s) }";
    assert_waits(&run(declaration, texts(1_000, 200)));
    // A single record goes into every partial match.
    let large = (300, format!(r#"{{"k":1,"s":"{}"}}"#, "x".repeat(900_000)));
    assert_waits(&run(declaration, texts(300, 0).chain([large])));
}

#[test]
fn the_matches_of_one_record_are_written_in_portions() {
    let declaration = "from: { topic: s }\n\
        pattern: { sequence: [a: k = 1, z: k = 9], within: 1h, after_match: to next }\n\
        select: { m: \"replace(z.s, 'x', z.s)\" }";
    let last = (300, format!(r#"{{"k":9,"s":"{}"}}"#, "x".repeat(900)));
    let outcome = run(declaration, texts(300, 0).chain([last]));
    assert_eq!((outcome.results, outcome.is_at_limit), (300, false));
    assert!(outcome.peak_bytes <= PEAK_BYTES_MAX, "{outcome:?}");
}

#[test]
fn a_record_that_grows_too_large_is_unreadable() {
    let squared = "replace(s,'x',s)";
    let list = |count, item: &str| repeated(count, |_| item.to_owned());
    let named = |count, item: &str| repeated(count, |at| format!("c{at}: \"{item}\""));
    let window = "window: { tumbling: 1m }";
    let join = "join: [{ topic: s, as: b, on: s.k = b.k, within: 1m }]";
    let pattern = "pattern: { sequence: [a: true], within: 1m }";
    let nested = (0..8).fold("s".to_owned(), |inner, _| {
        format!("greatest({}, {inner})", list(4, "upper(s)"))
    });
    let concat = format!("concat({})", list(30, squared));
    for (bytes, declaration) in [
        (1_000, format!("select: {{ {} }}", named(10, &concat))),
        (1_000, format!("select: {{ {} }}", named(100, squared))),
        (900_000, format!("where: concat({}) = ''", list(60, "s"))),
        (900_000, format!("where: {} = ''", ["s"; 40].join(" || "))),
        (900_000, format!("where: {nested} = ''")),
        (900_000, format!("select: {{ {} }}", named(100, "s"))),
        (
            900_000,
            format!("{join}\nselect: {{ {} }}", named(100, "b.s")),
        ),
        (
            900_000,
            format!("{pattern}\nselect: {{ {} }}", named(100, "a.s")),
        ),
        (
            900_000,
            format!("{window}\naggregate: {{ {} }}", named(100, "max(s)")),
        ),
        (
            900_000,
            format!(
                "{window}\ngroup_by: {{ {} }}\naggregate: {{ n: count(*) }}",
                named(99, "s")
            ),
        ),
        (
            20 * MIB,
            "where: k = 1\ndead_letter: { topic: d }".to_owned(),
        ),
    ] {
        let outcome = run(
            &format!("from: {{ topic: s }}\n{declaration}"),
            texts(1, bytes),
        );
        let said = format!("{declaration:.80}: {outcome:?}");
        assert!(
            outcome.unreadable.iter().any(|it| it.contains("16 MiB")),
            "{said}"
        );
        assert_eq!(outcome.results, 0, "{said}");
        assert!(outcome.peak_bytes <= PEAK_BYTES_MAX, "{said}");
    }
}

#[test]
fn what_small_records_grow_into_is_counted() {
    let grown = "\"max(replace(s,'x',s))\"";
    let aggregate =
        format!("group_by: [n]\nwindow: {{ tumbling: 1m }}\naggregate: {{ m: {grown} }}");
    assert_waits(&run(
        &format!("from: {{ topic: s }}\n{aggregate}"),
        texts(1_000, 450),
    ));

    let items = repeated(1_000, |at| format!(r#"{{"n":{at}}}"#));
    let record = format!(r#"{{"s":"{}","items":[{items}]}}"#, "x".repeat(450));
    for job in [&aggregate, "select: { m: \"replace(s,'x',s)\" }"] {
        let declaration = format!("from: {{ topic: s, unnest: items }}\n{job}");
        let outcome = run(&declaration, [(0, record.clone())]);
        assert!(
            outcome.unreadable.iter().any(|it| it.contains("32 MiB")),
            "{outcome:?}"
        );
        assert!(
            outcome.peak_bytes <= PEAK_WITH_LARGE_ROWS_MAX,
            "{outcome:?}"
        );
    }
}

#[test]
fn the_running_totals_of_hopping_windows_do_not_multiply_the_state() {
    let job = |aggregate: &str| {
        format!(
            "from: {{ topic: s }}\nwindow: {{ hopping: 5m, every: 1s }}\nhaving: c = 0\n\
             aggregate: {{ c: count(*), m: {aggregate} }}"
        )
    };
    let record = |second: i64, text: String| (second * 1_000, format!(r#"{{"s":"{text}"}}"#));
    let one_large = (0..700).map(|second| match second {
        250 => record(second, "z".repeat(900_000)),
        _ => record(second, "a".to_owned()),
    });
    let outcome = run(&job("max(s)"), one_large);
    assert!(!outcome.is_at_limit, "{outcome:?}");
    assert!(outcome.peak_bytes <= PEAK_BYTES_MAX, "{outcome:?}");
    let distinct = (0..400).map(|second| record(second, format!("{second:04000}")));
    let outcome = run(&job("count(distinct s)"), distinct);
    assert!(!outcome.is_at_limit, "{outcome:?}");
    assert!(outcome.state_bytes <= 8 * MIB, "{outcome:?}");
}

#[test]
fn long_column_names_do_not_multiply_the_groups() {
    let name = "g".repeat(1_000);
    let groups = repeated(10, |at| format!("{name}{at}: n"));
    let declaration = format!(
        "from: {{ topic: s }}\ngroup_by: {{ {groups} }}\nwindow: {{ tumbling: 1m }}\n\
         aggregate: {{ c: count(*) }}\nhaving: c = 0"
    );
    let outcome = run(&declaration, texts(10_000, 0));
    assert!(!outcome.is_at_limit, "{outcome:?}");
    assert!(outcome.peak_bytes <= PEAK_BYTES_MAX, "{outcome:?}");
}

#[test]
fn closing_a_window_needs_little_memory_beside_its_state() {
    let text = "topic: t\nfrom: { topic: s }\ntime: record\ngroup_by: [s]\n\
                window: { tumbling: 1m }\naggregate: { c: count(*) }";
    let plan = Arc::new(compile("t", text).unwrap());
    let mut combiner = Combiner::new(Arc::clone(&plan), CombinerConfig::new(1, 1));
    let mut merger = Merger::new(plan, 0, 1, MergerConfig::default());
    combiner.assign_source(0, 0, 0, 0);
    let mut apply = |merger: &mut Merger, offset, time_ms, value: String| {
        let batch = BatchBuilder::new().base_offset(offset);
        let batch = batch.record(time_ms, None, Some(value.as_bytes()));
        combiner
            .add_batch(0, &batch.build().unwrap(), time_ms)
            .unwrap();
        for batch in combiner.flush(time_ms) {
            let values = Vec::from_iter(batch.records.iter().map(|record| &record[..]));
            let offset = merger.next_offset();
            merger.apply(offset, offset + 1, &values).unwrap();
            while !merger.is_done() {
                merger.go_on().unwrap();
            }
        }
    };
    for (at, value) in texts(1_200, 100_000) {
        apply(&mut merger, at, at, value);
    }
    merger.begin_snapshot(Extent::Everything);
    while merger.next_chunk().is_some() {}
    assert!(merger.can_save_changes());
    let state_bytes = merger.state_size().bytes;
    let ((), peak_bytes) = allocator::peak_of(|| apply(&mut merger, 1_200, 61_000, "{}".into()));
    assert!(peak_bytes <= state_bytes / 4 + 48 * MIB, "{peak_bytes}");
    assert!(merger.state_size().groups == 1 && !merger.can_save_changes());
    merger.begin_snapshot(Extent::Everything);
    assert!(merger.can_save_changes());
}

#[test]
fn a_total_takes_little_memory_for_a_key_and_counts_it() {
    const KEYS: usize = 150_000;
    let text = "topic: t\nsql: SELECT s, COUNT(*) AS c, SUM(n) AS total FROM s GROUP BY s";
    let plan = Arc::new(compile("t", text).unwrap());
    let mut combiner = Combiner::new(Arc::clone(&plan), CombinerConfig::new(1, 1));
    combiner.assign_source(0, 0, 0, 0);
    let (mut records, mut sent) = (texts(KEYS as i64, 8).peekable(), Vec::new());
    while let Some((offset, _)) = records.peek() {
        let mut batch = BatchBuilder::new().base_offset(*offset);
        for (at, value) in records.by_ref().take(1_000) {
            batch.push(1_760_000_000_000 + at, None, Some(value.as_bytes()), &[]);
        }
        combiner.add_batch(0, &batch.build().unwrap(), 0).unwrap();
        sent.extend(combiner.flush(0));
    }
    let mut merger = Merger::new(plan, 0, 1, MergerConfig::default());
    let ((), peak_bytes) = allocator::peak_of(|| {
        for (offset, batch) in (0..).zip(&sent) {
            let values = Vec::from_iter(batch.records.iter().map(|record| &record[..]));
            merger.apply(offset, offset + 1, &values).unwrap();
        }
    });
    let size = merger.state_size();
    assert!(size.groups == KEYS && size.bytes <= 150 * KEYS, "{size:?}");
    assert!(peak_bytes <= size.bytes + size.bytes / 4, "{peak_bytes}");
}

#[test]
fn a_compressed_batch_takes_no_more_memory_than_its_records() {
    let records = vec![b'x'; 33 * MIB];
    let packed = compress(Compression::Zstd, &records).unwrap();
    let unpack =
        |bytes_max| allocator::peak_of(|| decompress(Compression::Zstd, &packed, bytes_max));
    let (unpacked, peak_bytes) = unpack(usize::MAX);
    assert!(
        unpacked.unwrap() == records && peak_bytes <= 34 * MIB,
        "{peak_bytes}"
    );
    let (unpacked, peak_bytes) = unpack(records.len() - 1);
    assert!(unpacked.is_err() && peak_bytes <= 17 * MIB, "{peak_bytes}");
}

#[test]
fn a_record_with_millions_of_values_is_not_indexed() {
    let items = format!(r#"{{"a.b":1,"items":[{}0]}}"#, "0,".repeat(3_000_000));
    for job in [
        "from: { topic: s, unnest: items }\nselect: [items]",
        "from: { topic: s }\nselect: { b: a.b, c: 'items[2]' }",
        "from: { topic: s, format: connect_json }\nselect: [n]",
    ] {
        let outcome = run(job, [(0, items.clone())]);
        let said = format!("{job}: {outcome:?}");
        assert!(outcome.unreadable.concat().contains("1,048,576"), "{said}");
        assert!(outcome.peak_bytes <= PEAK_BYTES_MAX, "{said}");
    }
    for (job, results) in [
        ("from: { topic: s }\nwhere: cardinality(items) = 3000001", 1),
        (
            "from: { topic: s, format: text }\nwhere: json_value(value, '$.items[2]') = '1'",
            0,
        ),
    ] {
        let outcome = run(&format!("{job}\nselect: {{ n: 1 }}"), [(0, items.clone())]);
        assert_eq!(outcome.results, results, "{job}: {outcome:?}");
        assert!(outcome.peak_bytes <= PEAK_BYTES_MAX, "{job}: {outcome:?}");
    }
}

#[test]
fn empty_headers_count_towards_the_size_of_a_record() {
    let header = Header {
        key: "",
        value: None,
    };
    let mut batch = BatchBuilder::new();
    batch.push(0, None, Some(b"{}"), &vec![header; 2_000_000]);
    let batch = batch.build().unwrap();
    let text = "topic: t\nfrom: { topic: s }\ndead_letter: { topic: d }";
    let mut dry_run = DryRun::new(compile("t", text).unwrap(), &[0], 0);
    let ((outputs, _), peak_bytes) = allocator::peak_of(|| {
        dry_run.add(0, &batch).unwrap();
        dry_run.end(0).unwrap();
        dry_run.finish().unwrap()
    });
    assert_eq!((outputs.results.len(), outputs.dead_letters.len()), (0, 1));
    assert!(peak_bytes <= PEAK_BYTES_MAX, "{peak_bytes}");
}

#[test]
fn all_regular_expressions_of_a_declaration_share_a_limit() {
    let like = |at: usize| format!("\"regexp_like(a, 'a{{{}}}')\"", 25_000 - at);
    let select = |count| {
        let columns = repeated(count, |at| format!("c{at}: {}", like(at)));
        format!("topic: t\nfrom: {{ topic: s }}\nselect: {{ {columns} }}")
    };
    let rules = repeated(50, |at| format!("{{ alert: A{at}, expr: {} }}", like(at)));
    for text in [
        select(100),
        format!("topic: t\nfrom: {{ topic: s }}\nrules: [{rules}]"),
    ] {
        let error = compile("t", &text).map(drop).unwrap_err();
        assert!(error.contains("need more than 32 MiB together"), "{error}");
    }
    assert!(compile("t", select(10)).is_ok());
}
