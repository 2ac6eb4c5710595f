//! Searches a job's topic for records that are not known to be the job's.

use std::ops::{ControlFlow, Range};
use std::time::Duration;

use serde::Deserialize;
use streamgauge_alerting::alert::Change;
use streamgauge_alerting::blind::is_about_rule;
use streamgauge_client::{
    Client, ClientError, Consumer, ConsumerOptions, Fetched, StartOffset, TopicPartition,
};

use crate::cli::ask;
use crate::cli::error::CommandError;

const FETCH_WAIT: Duration = Duration::from_millis(200);

#[derive(Deserialize)]
struct Job {
    producer_ids: Vec<Range<i64>>,
}

/// Reads the topic up to its first such record, or else to its current end.
pub(super) async fn has_records(client: Client, topic: &str) -> Result<bool, CommandError> {
    let options = ConsumerOptions {
        reset: Some(StartOffset::Earliest),
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client, options);
    let mut ends = Vec::new();
    for index in consumer.client().partitions_of(topic).await? {
        let partition = TopicPartition::new(topic, index);
        ends.push((consumer.end_offset(&partition).await?, partition));
    }
    // The ids are requested after the ends, so they cover every version that wrote before those.
    let target = format!("/api/jobs/{}", ask::encoded(topic));
    let job: Job = ask::parse(&ask::call_with(consumer.client(), "GET", &target, None).await?)?;
    for (end, partition) in ends {
        consumer.unassign_all();
        consumer
            .assign(partition.clone(), StartOffset::Earliest)
            .await?;
        while consumer.position(&partition).is_some_and(|at| at < end) {
            for fetched in consumer.poll_batches(FETCH_WAIT).await? {
                if has_foreign(fetched, &job.producer_ids, end)? {
                    return Ok(true);
                }
            }
        }
    }
    Ok(false)
}

fn has_foreign(mut fetched: Fetched, own: &[Range<i64>], end: i64) -> Result<bool, ClientError> {
    fetched.batches.retain(|(header, _)| {
        let id = streamgauge_jobs::without_generation(header.producer_id);
        let is_own = header.has_producer_id() && own.iter().any(|ids| ids.contains(&id));
        !is_own && header.base_offset < end
    });
    // The broker writes blind alerts without a producer id.
    let found = fetched.visit(|_, record| {
        Ok(match Change::read(record.key, record.value) {
            Ok(Some(change)) if is_about_rule(&change) => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        })
    })?;
    Ok(found.is_break())
}
