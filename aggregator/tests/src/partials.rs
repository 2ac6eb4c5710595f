//! A tree gives the same outputs from partials as from rows, and fewer of them during a backlog.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::select;
use streamgauge_catalog::check::compile;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::combine::{Combiner, CombinerConfig};
use streamgauge_stream::merge::{Merger, MergerConfig};
use streamgauge_stream::state::size::Extent;

use crate::flows::Rig;
use crate::stored;
use crate::trees::Sent;

const NOW_MS: i64 = 1_760_000_000_000;

/// `<SUMS>` has `COUNT(*)`. An aggregate with `COUNT(_time)` in its place needs rows.
const QUERIES: &[&str] = &[
    "SELECT * FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY window_end ORDER BY s DESC, k) AS r \
     FROM (SELECT k, window_end, <SUMS> FROM TABLE(HOP(TABLE a, DESCRIPTOR(t), \
     INTERVAL '1' SECOND, INTERVAL '3' SECOND)) WHERE k > 0 \
     GROUP BY k, window_start, window_end)) WHERE r <= 2",
    "SELECT k, window_end, n, s FROM (SELECT k, window_start, window_end, <SUMS> \
     FROM TABLE(TUMBLE(TABLE a, DESCRIPTOR(t), INTERVAL '2' SECOND)) \
     GROUP BY k, window_start, window_end) \
     UNION ALL SELECT k, window_end, n, s FROM (SELECT k, window_start, window_end, <SUMS> \
     FROM TABLE(TUMBLE(TABLE b, DESCRIPTOR(t), INTERVAL '3' SECOND)) \
     GROUP BY k, window_start, window_end)",
    "SELECT x.k, x.n, y.s, y.l FROM (SELECT k, <SUMS> FROM a GROUP BY k) x \
     JOIN (SELECT k, LAST_VALUE(v) AS l, <SUMS> FROM b WHERE k < 3 GROUP BY k) y ON x.k = y.k",
    "SELECT x.k, x.n, b.v FROM (SELECT k, <SUMS> FROM a GROUP BY k) x JOIN b ON x.k = b.k",
    "SELECT n, COUNT(k) AS keys, MAX(s) AS hi FROM (SELECT k, <SUMS> FROM a GROUP BY k) GROUP BY n",
];
const SETTINGS: &[&str] = &["", "allowed_lateness: 1s", "forget_after: 4s"];

fn plan_of(sql: &str, settings: &str) -> Result<Plan, String> {
    let text = format!(
        "topic: t\ntime: {{ field: t, unit: ms, max_out_of_orderness: 500ms }}\n{settings}\n\
         dead_letter: {{ topic: d }}\nsql: |\n  {sql}\n"
    );
    compile("t", &text).map_err(|diagnostics| diagnostics.to_string())
}

/// After each flush: the rows of the derived topic, the late records and the dead letters.
fn tables(plan: Plan, records: &[(Sent, bool)]) -> Vec<String> {
    let mut rig = Rig::with_partitions(plan, 1);
    rig.now_ms = NOW_MS;
    let (mut table, mut all) = (BTreeMap::new(), Vec::new());
    let mut flush = |rig: &mut Rig| {
        rig.flush();
        for result in rig.outputs.results.drain(..) {
            match result.value {
                Some(value) => table.insert(result.key, (value, result.timestamp)),
                None => table.remove(&result.key),
            };
        }
        let mut late = Vec::from_iter(rig.outputs.late.iter().map(|it| it.event_time));
        late.sort_unstable();
        all.push(format!(
            "{table:?} {late:?} {}",
            rig.outputs.dead_letters.len()
        ));
    };
    for (record, is_flushed) in records {
        if rig.plan.source_topics().contains(&&*record.topic) {
            record.add_to(&mut rig, 0);
        }
        if *is_flushed {
            flush(&mut rig);
        }
    }
    rig.move_clock(NOW_MS + 120_000);
    flush(&mut rig);
    rig.move_watermarks(NOW_MS + 60_000);
    flush(&mut rig);
    all
}

proptest! {
    #![proptest_config(test_scale::cases(100))]

    #[test]
    fn partials_give_the_outputs_that_rows_give(
        (query, settings) in (select(QUERIES), select(SETTINGS)),
        records in prop::collection::vec(
            (select(&["a", "b"][..]), 0..20i64, 0..4u8, 0..9u8, prop::bool::weighted(0.2)),
            0..50,
        ),
    ) {
        let records = (0..).zip(records).map(|(at, (topic, back, k, v, is_flushed))| {
            let time_ms = match back {
                19 => NOW_MS + 1_000_000_000,
                _ => NOW_MS - 20_000 + 300 * at - back.pow(3),
            };
            let value = format!("{{\"t\":{time_ms},\"k\":{k},\"v\":{v}}}");
            let sent = Sent {
                topic: topic.to_owned(),
                time_ms: NOW_MS,
                key: None,
                value: Some(if v == 8 { "{".into() } else { value.into() }),
            };
            (sent, is_flushed)
        });
        let records = Vec::from_iter(records);
        let [partials, rows] = ["*", "_time"].map(|counted| {
            let sql = query.replace("<SUMS>", &format!("COUNT({counted}) AS n, SUM(v) AS s"));
            let plan = plan_of(&sql, settings).or_else(|_| plan_of(&sql, "")).unwrap();
            assert_eq!(plan.folding(0).is_some(), counted == "*");
            tables(plan, &records)
        });
        prop_assert_eq!(partials, rows);
    }
}

const TOTALS: &str = "topic: t\nfrom: { topic: a }\ngroup_by: [k]\naggregate: { n: count(*) }\n";

/// A job with two internal partitions, whose mergers are restored before each batch.
struct Totals {
    plan: Arc<Plan>,
    combiner: Combiner,
    mergers: [Merger; 2],
    offset: i64,
}

impl Totals {
    fn new(text: &str) -> Totals {
        let plan = Arc::new(compile("t", stored::job(text)).unwrap());
        let merger = |at| Merger::new(Arc::clone(&plan), at, 1, MergerConfig::default());
        let mut totals = Totals {
            combiner: Combiner::new(Arc::clone(&plan), CombinerConfig::new(2, 1)),
            mergers: [0, 1].map(merger),
            plan,
            offset: 0,
        };
        totals.restart();
        totals
    }

    fn restart(&mut self) {
        self.combiner = Combiner::new(Arc::clone(&self.plan), CombinerConfig::new(2, 1));
        for (at, merger) in (0..).zip(&self.mergers) {
            let (offset_ranges, watermark) = (merger.offset_ranges(), merger.watermark());
            let set = self
                .combiner
                .set_internal_state(at, offset_ranges, watermark, []);
            set.unwrap();
        }
        self.combiner.assign_source(0, 0, 0, NOW_MS);
    }

    /// Reads a record of each of so many keys, flushes, and returns the number of results.
    fn read(&mut self, keys: i64, lag: u64, after_ms: i64) -> usize {
        for key in 0..keys {
            let value = format!("{{\"k\":{key}}}");
            let batch = BatchBuilder::new().base_offset(self.offset);
            let batch = batch.record(NOW_MS, None, Some(value.as_bytes())).build();
            self.combiner.add_batch(0, &batch.unwrap(), NOW_MS).unwrap();
            self.offset += 1;
        }
        self.combiner.note_lag(lag);
        let batches = self.combiner.flush(NOW_MS + after_ms).into_iter();
        let results = batches.map(|batch| {
            let merger = &mut self.mergers[batch.internal_partition as usize];
            merger.begin_snapshot(Extent::Everything);
            let chunks = Vec::from_iter(std::iter::from_fn(|| Some(merger.next_chunk()?.bytes)));
            let (plan, config) = (Arc::clone(&self.plan), MergerConfig::default());
            *merger = Merger::restore(plan, batch.internal_partition, config, [chunks]).unwrap();
            let values = Vec::from_iter(batch.records.iter().map(Bytes::as_ref));
            let offset = merger.next_offset();
            let outputs = merger.apply(offset, offset + 1, &values).unwrap();
            assert_eq!(outputs.refused, None);
            outputs.results.len()
        });
        results.sum()
    }
}

#[test]
fn a_table_is_written_when_its_backlog_ends() {
    let nested = format!("{TOTALS}top: {{ n: 9, by: [k] }}");
    for text in [TOTALS, &nested] {
        let ends: [fn(&mut Totals) -> usize; 5] = [
            |job| job.read(1, 0, 0),
            // The job stops, or its records are gone.
            |job| job.read(0, 0, 0),
            |job| job.read(0, 50_000, 10_000),
            |job| {
                job.restart();
                job.read(0, 0, 0)
            },
            // Records that came meanwhile do not prolong it.
            |job| {
                job.combiner.skip_to(0, 20_009).unwrap();
                job.read(0, 50_000, 0)
            },
        ];
        for end in ends {
            let mut job = Totals::new(text);
            assert_eq!([job.read(9, 20_000, 0), job.read(9, 5, 9_999)], [0, 0]);
            assert!(job.mergers.iter().any(|it| it.holds_back_rows()), "{text}");
            assert_eq!(end(&mut job), 9, "{text}");
            assert!(!job.mergers.iter().any(|it| it.holds_back_rows()), "{text}");
        }
    }
}

#[test]
fn live_records_and_other_tables_are_not_held_back() {
    assert_eq!(Totals::new(TOTALS).read(9, 9_999, 0), 9);
    let forgetting = format!("{TOTALS}forget_after: 1h");
    for text in [stored::marked(TOTALS), forgetting] {
        assert_eq!(Totals::new(&text).read(9, 20_000, 0), 9, "{text}");
    }
}
