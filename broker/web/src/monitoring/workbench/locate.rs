//! Has the query engine find the stretches of a topic that hold the records of a window. Its index
//! of event times skips the rest of the log, wherever late records lie.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use streamgauge_engine::source_query::SourceQuery;
use streamgauge_node::services::Broker;
use streamgauge_operations::query::{Query, QueryOptions};
use streamgauge_security::Caller;

use super::super::{Question, access};
use super::Cancel;
use super::call::Call;
use super::queries::{limits, session};

const TIME_MAX: Duration = Duration::from_secs(20);
/// The query returns a row for so many offsets.
const STRETCH_OFFSETS: i64 = 32;

/// By partition, ranges of offsets in their order.
pub(in crate::monitoring) type Stretches = BTreeMap<i32, Vec<Range<i64>>>;

#[derive(Deserialize)]
struct Stretch {
    part: i32,
    low: i64,
    high: i64,
}

/// `None` if the query fails, or if a limit ends it.
pub(in crate::monitoring) async fn locate(
    broker: &Arc<Broker>,
    caller: &Arc<Caller>,
    question: &Question,
    records: SourceQuery,
) -> Option<Stretches> {
    let (script, from) = records.sql.split_once("SELECT *\n")?;
    let from = from.split("\nORDER BY ").next()?;
    let sql = format!(
        "{script}SELECT _partition AS part, min(_offset) AS low, max(_offset) AS high\n{from}\n\
         GROUP BY _partition, floor(_offset / {STRETCH_OFFSETS})"
    );
    let cancel = Cancel(Arc::default());
    let call = Call {
        broker: Arc::clone(broker),
        caller: access::reader(broker, caller),
        question: question.clone(),
        cancel: Arc::clone(&cancel.0),
    };
    // As any query, it keeps its permit until it has stopped.
    let running = tokio::spawn(async move {
        let _permit = call.permit(&call.broker.queries).await.ok()?;
        let mut session = session(&call, None).await.ok()?;
        let options = QueryOptions {
            format: records.format,
            // The limit on memory bounds them.
            rows_max: usize::MAX,
            time_max: Some(TIME_MAX.min(call.broker.node.config.query.time_max)),
            ..limits(&call)
        };
        let mut query = Query::start(&mut session, &sql, options).await.ok()?;
        let rows = query.collect().await.ok()?;
        query.summary().limit.is_none().then_some(rows)
    });
    let mut stretches = Stretches::new();
    for row in running.await.ok()?? {
        let Stretch { part, low, high } = serde_json::from_str(&row.json).ok()?;
        stretches.entry(part).or_default().push(low..high + 1);
    }
    (stretches.values_mut()).for_each(|all| all.sort_by_key(|it| it.start));
    Some(stretches)
}
