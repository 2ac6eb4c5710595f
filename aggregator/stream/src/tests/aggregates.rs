//! All aggregates at once, through combine, the internal log, merge and its snapshots: the results
//! do not depend on how records are batched, interleaved and flushed.

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchBuilder;

use crate::combine::{Combiner, CombinerConfig};
use crate::merge::snapshot::snapshot;
use crate::merge::{Merger, MergerConfig};
use crate::state::size::Extent;

const DECLARATION: &str = "
topic: t
from: { topic: s }
time: { field: t, unit: ms, max_out_of_orderness: 1h }
group_by: [g]
window: { tumbling: 10s }
aggregate:
  n: count(*)
  distinct: count(distinct x)
  about: approx_count_distinct(x)
  var: var_pop(x)
  dev: stddev_samp(x)
  first: first_value(x)
  last: last_value(x)
  least: min_by(s, x)
  greatest: max_by(s, x)
  list: array_agg(s, 3)
  half: median(x)
  p90: approx_percentile(x, 0.9)
  top: top_k(s, 2)
  filtered: last_value(s) filter (where x > 2)
  rate: distinct / n
having: n > 1
";

const START_MS: i64 = 1_700_000_000_000;
const SOURCES: usize = 2;

/// The source partition, seconds after the start, and the values of `x` and `s`.
type Record = (usize, i64, i64, u8);

/// Reads the records in steps, each a source and the number of its records to read, then all that
/// is left. Flushes, merges, and restores the merger from its snapshot after each step.
fn results(plan: &Arc<Plan>, records: &[Record], steps: &[(usize, usize)]) -> BTreeSet<String> {
    let mut sources: [Vec<String>; SOURCES] = Default::default();
    for (source, seconds, x, s) in records {
        let time = START_MS + seconds * 1_000;
        let group = x % 2;
        sources[*source].push(format!(r#"{{"t":{time},"g":{group},"x":{x},"s":"s{s}"}}"#));
    }
    for source in &mut sources {
        // Closes all windows.
        let time = START_MS + 86_400_000;
        source.push(format!(r#"{{"t":{time},"g":0,"x":0,"s":""}}"#));
    }
    let mut combiner = Combiner::new(plan.clone(), CombinerConfig::new(1, SOURCES as i32));
    combiner.set_internal_state(0, [], i64::MIN, []).unwrap();
    for source in 0..SOURCES {
        combiner.assign_source(source as i32, 0, 0, 0);
    }
    let config = MergerConfig::default();
    let mut merger = Merger::new(plan.clone(), 0, SOURCES as i32, config);
    let mut found = BTreeSet::new();
    let mut next = [0usize; SOURCES];
    let rest = (0..SOURCES).map(|source| (source, usize::MAX));
    for (source, count) in steps.iter().copied().chain(rest) {
        let from = next[source];
        let to = from.saturating_add(count).min(sources[source].len());
        if from == to {
            continue;
        }
        next[source] = to;
        let mut builder = BatchBuilder::new().base_offset(from as i64);
        for value in &sources[source][from..to] {
            builder = builder.record(0, None, Some(value.as_bytes()));
        }
        let batch = builder.build().unwrap();
        assert!(
            combiner
                .add_batch(source as i32, &batch, START_MS + 86_400_000)
                .unwrap()
                .complete
        );
        for batch in combiner.flush(0) {
            let values: Vec<&[u8]> = batch.records.iter().map(|value| &value[..]).collect();
            let offset = merger.next_offset();
            let outputs = merger.apply(offset, offset + values.len() as i64, &values);
            for result in outputs.unwrap().results {
                found.insert(String::from_utf8(result.value.unwrap().to_vec()).unwrap());
            }
            let chunks = snapshot(&mut merger, Extent::Everything);
            merger = Merger::restore(plan.clone(), 0, config, [chunks]).unwrap();
        }
    }
    assert!(
        combiner.counters().bad.is_empty(),
        "{:?}",
        combiner.counters()
    );
    found
}

proptest! {
    #![proptest_config(test_scale::cases(64))]

    #[test]
    fn results_do_not_depend_on_batches_and_interleaving(
        records in prop::collection::vec((0..SOURCES, 0i64..25, 0i64..6, 0u8..4), 0..40),
        steps in prop::collection::vec((0..SOURCES, 1usize..8), 0..12),
    ) {
        let declarations = parse_declarations(DECLARATION, "t.yaml").unwrap();
        let plan = Arc::new(Plan::compile(&declarations[0]).unwrap());
        prop_assert_eq!(results(&plan, &records, &steps), results(&plan, &records, &[]));
    }
}

#[test]
fn a_window_with_known_records_has_the_known_result() {
    let declarations = parse_declarations(DECLARATION, "t.yaml").unwrap();
    let plan = Arc::new(Plan::compile(&declarations[0]).unwrap());
    // Sorted by time, x is 1, 5, 3, 5. The other group has one record only.
    let records = [
        (0, 9, 5, 2),
        (1, 2, 5, 1),
        (0, 1, 1, 0),
        (1, 4, 3, 1),
        (1, 5, 2, 9),
    ];
    let found: Vec<_> = results(&plan, &records, &[]).into_iter().collect();
    let wanted = concat!(
        r#"{"window_start":"2023-11-14T22:13:20.000Z","window_end":"2023-11-14T22:13:30.000Z","#,
        r#""g":1,"n":4,"distinct":3,"about":3,"var":2.75,"dev":1.9148542155126762,"#,
        r#""first":1,"last":5,"least":"s0","greatest":"s1","list":["s0","s1","s1"],"#,
        r#""half":4,"p90":5,"top":[{"value":"s1","count":2},{"value":"s0","count":1}],"#,
        r#""filtered":"s2","rate":0.75}"#
    );
    assert_eq!(found, [wanted]);
}
