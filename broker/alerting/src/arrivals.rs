//! Follows the records that arrive while rules evaluate their history; see `backfill.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_jobs::schemas::SchemaRegistry;
use streamgauge_jobs::{BrokerCluster, NewRecords};
use streamgauge_process::logging;
use tokio::time::timeout;
use uuid::Uuid;

use super::topics::history_ends;

/// How long the sources of one alert topic are read before the other topics get their turn.
const TURN: Duration = Duration::from_secs(2);

pub(super) struct Arrivals {
    node: Arc<Node>,
    schemas: Arc<dyn SchemaRegistry>,
    /// By alert topic, with the `history_to_ms` of its backfill.
    records: BTreeMap<Uuid, (i64, NewRecords)>,
}

impl Arrivals {
    pub fn new(node: Arc<Node>, schemas: Arc<dyn SchemaRegistry>) -> Arrivals {
        Arrivals {
            node,
            schemas,
            records: BTreeMap::new(),
        }
    }

    /// The least event time of a backfill's new records; pending while some are still to be read.
    /// Call this after reading the changes that it is to apply to, whose records are stored by
    /// then. `ended` has the last backfill of each alert topic that is over.
    pub async fn least_ms(
        &mut self,
        (topic, topic_id): (&str, Uuid),
        to_ms: i64,
        ended: &BTreeMap<Uuid, i64>,
    ) -> Poll<Option<i64>> {
        let controller = &self.node.controller;
        self.records.retain(|id, (known_ms, _)| {
            let is_gone = controller.read(|image| image.topic_by_id(*id).is_none());
            !is_gone && ended.get(id) < Some(known_ms) && (*id != topic_id || *known_ms == to_ms)
        });
        let ends = controller.read(|image| history_ends(image, topic));
        let Some(ends) = ends.filter(|_| ended.get(&topic_id) < Some(&to_ms)) else {
            return Poll::Ready(None);
        };
        let (_, records) = self.records.entry(topic_id).or_insert_with(|| {
            let cluster = BrokerCluster::new(Arc::clone(&self.node));
            (to_ms, NewRecords::new(&cluster, topic, &ends))
        });
        let position = records.position();
        let read = timeout(TURN, records.read(&*self.schemas)).await;
        if read.is_err() && records.position() != position {
            return Poll::Pending;
        }
        if let Err(reason) = read.unwrap_or_else(|elapsed| Err(elapsed.to_string())) {
            logging::warn!(
                topic,
                reason,
                "new source records cannot be read, so their old incidents may count as history"
            );
        }
        Poll::Ready(records.least_ms())
    }
}
