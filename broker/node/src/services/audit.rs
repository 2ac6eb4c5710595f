//! Writes this broker's audit events to the topic `__audit`.
//!
//! The topic is internal, so no client can write to it or delete from it. An append with an unknown
//! outcome is retried, so an event may be written twice.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_jobs::BrokerCluster;
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_process::clock;
use streamgauge_process::logging;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_replica::topics::AUDIT_TOPIC;

use super::Broker;
use super::coordinators::internal_topic;

const BATCH_BYTES: usize = 512 << 10;
const RETRY: Duration = Duration::from_secs(1);
/// How long events are collected so that they share one append.
const LINGER: Duration = Duration::from_millis(50);
const RETENTION_MS: i64 = 90 * 86_400_000;
/// A size limit, since unauthenticated clients also cause events and must not fill the disk.
const RETENTION_BYTES: i64 = 10 << 30;

impl Broker {
    /// Writes audit events until the broker stops, and then writes those that remain.
    pub async fn keep_audit(self: Arc<Self>) {
        let mut goes_on = self.node.audit.is_kept();
        while goes_on {
            tokio::select! {
                () = self.node.audit.news() => tokio::time::sleep(LINGER).await,
                () = self.node.stopping() => goes_on = false,
            }
            let mut events = self.node.audit.take().into_iter().peekable();
            while events.peek().is_some() {
                let (mut batch, mut bytes) = (Vec::new(), 0);
                while let Some(event) = events.next_if(|_| bytes < BATCH_BYTES) {
                    bytes += event.len();
                    batch.push(event);
                }
                let mut logged = String::new();
                while let Err(reason) = self.append_audit(&batch).await {
                    if reason != logged {
                        logging::warn!(reason, "audit events wait to be written");
                        logged = reason;
                    }
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    async fn append_audit(self: &Arc<Self>, events: &[Vec<u8>]) -> Result<(), String> {
        let cluster = BrokerCluster::new(Arc::clone(&self.node));
        if cluster.topic(AUDIT_TOPIC).is_none() {
            let wanted = self.node.config.offsets_topic_replication_factor;
            let configs = [
                ("cleanup.policy", "delete".to_owned()),
                ("retention.ms", RETENTION_MS.to_string()),
                ("retention.bytes", RETENTION_BYTES.to_string()),
            ];
            let new = internal_topic(AUDIT_TOPIC, 1, self.node.replicas_at_most(wanted), configs);
            self.create_internal(new, wanted)
                .await
                .map_err(|refusal| refusal.message)?;
        }
        let log = cluster
            .topic(AUDIT_TOPIC)
            .and_then(|topic| cluster.log(topic.topic_id, 0));
        let log = log.ok_or("the topic is not open yet")?;
        let (mut batch, now_ms) = (BatchBuilder::new(), clock::now_ms());
        for event in events {
            batch.push(now_ms, None, Some(event), &[]);
        }
        let batch = batch.build().map_err(|error| error.to_string())?;
        log.append(batch)
            .await
            .map(drop)
            .map_err(|error| error.to_string())
    }
}
