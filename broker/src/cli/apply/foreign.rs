//! Searches a job's topic for foreign records: those that the job is not known to have written.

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

/// Whether the topic has a foreign record. Reads up to the first one, or else to the current end.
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
    // Request the producer ids after the end offsets, so that they cover every job version that
    // wrote below those offsets.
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
    // The broker's own alerts about a rule, such as `RuleBlind`, have no producer id but are not
    // foreign.
    let found = fetched.visit(|_, record| {
        Ok(match Change::read(record.key, record.value) {
            Ok(Some(change)) if is_about_rule(&change) => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        })
    })?;
    Ok(found.is_break())
}
