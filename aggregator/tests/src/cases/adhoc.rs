//! Runs an ad hoc query over stored values, for the command `query`.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_batch::adhoc::{
    AdHoc, Environment, PartitionScan, Run, RunOptions, Samples, Settings, Step, Watermarks,
};
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_physical_plan::events::{source_id, split_source};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::{BatchBuilder, BatchHeader};
use streamgauge_stream::state::sst::MemoryRuns;

use super::session::{NOON_MS, bytes};

/// The time at which queries run: an hour after the timestamps of their records.
const NOW_MS: i64 = NOON_MS + 3_600_000;
const SAMPLED_RECORDS: usize = 4;

/// The values of the records of each topic. A topic that is not listed is empty.
pub type Topics = BTreeMap<String, Vec<String>>;

/// The rows of a query as JSON, sorted unless it has ORDER BY, and the run that has made them.
pub fn answer(sql: &str, topics: &Topics) -> Result<(Vec<String>, Run), String> {
    let listed = |errors: Vec<Diagnostic>| {
        Vec::from_iter(errors.iter().map(Diagnostic::to_string)).join("\n")
    };
    let query =
        AdHoc::parse_in(sql, &Environment::bounded(NOW_MS)).map_err(|error| error.to_string())?;
    let query = query
        .with_samples(&samples(&query, topics))
        .map_err(|error| error.to_string())?;
    let declaration = query.declaration(&Settings::default()).map_err(listed)?;
    let plan = Plan::compile(&declaration).map_err(listed)?;
    let of_topic = |topic: &str| topics.get(topic).map_or(&[][..], Vec::as_slice);
    let logs = Vec::from_iter(plan.source_topics().into_iter().map(of_topic));
    let scans = logs.iter().enumerate().map(|(input, log)| PartitionScan {
        source: source_id(input, 0),
        offsets: 0..log.len() as i64,
        period: i64::MIN..i64::MAX,
        last_ms: i64::MAX,
    });
    let options = RunOptions {
        watermarks: Watermarks::Held,
        rows_max: usize::MAX,
        memory_bytes_max: 64 << 20,
    };
    let mut run = Run::new(&query, plan, scans.collect(), options, NOW_MS);
    run.use_disk(Arc::new(MemoryRuns::default()), 0);
    let mut rows = Vec::new();
    loop {
        match run.work(NOW_MS, &|| false)? {
            Step::Done => break,
            Step::HasRows => rows.extend(run.take_rows()),
            Step::NeedsRecords => {
                let wanted = run.wanted(1);
                assert!(!wanted.is_empty(), "the query reads nothing");
                for (source, from) in wanted {
                    let log = logs[split_source(source).0];
                    // Several batches let the operators see revisions of their input.
                    let values = log[from as usize..].iter().take(log.len().div_ceil(3));
                    let mut batch = BatchBuilder::new().base_offset(from);
                    for value in values {
                        batch.push(NOON_MS, None, Some(&bytes(value)), &[]);
                    }
                    let batch = batch.build().unwrap();
                    let header = BatchHeader::parse(&batch).unwrap();
                    let next_offset = header.next_offset();
                    run.push(source, vec![(header, batch)], next_offset);
                }
            }
            step => return Err(format!("{step:?}")),
        }
    }
    match run.finish(NOW_MS, &|| false)? {
        Step::Done => rows.extend(run.take_rows()),
        step => return Err(format!("{step:?}")),
    }
    let mut rows = Vec::from_iter(rows.into_iter().map(|row| row.json));
    if !run.is_sorted() {
        rows.sort();
    }
    Ok((rows, run))
}

/// The fields in the first records of the topics that the query asks for.
fn samples(query: &AdHoc, topics: &Topics) -> Samples {
    let mut samples = Samples::default();
    for topic in query.topics_to_sample() {
        for json in topics
            .get(&topic)
            .into_iter()
            .flatten()
            .take(SAMPLED_RECORDS)
        {
            samples.add_record(&topic, json);
        }
    }
    samples
}

/// The rows, the reasons why records are unreadable, and the summaries of the warnings.
pub fn printed(sql: &str, topics: &Topics) -> Result<String, String> {
    let (mut lines, run) = answer(sql, topics)?;
    let unreadable = run.tally().unreadable.into_keys();
    lines.extend(unreadable.map(|reason| format!("unreadable: {reason}")));
    let warnings = run.warnings().into_iter();
    lines.extend(warnings.map(|it| format!("warning: {}", it.summary)));
    Ok(lines.join("\n"))
}
