//! Metrics of topics, their partitions and their traffic on this broker.

use std::sync::Arc;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::image::Topic;
use streamgauge_process::meters::Traffic;
use streamgauge_replica::topics::TopicHandle;

use super::families::{self as f, Family};
use super::text::{Text, Value};
use crate::availability::all_topics;

/// A metric family, and the function that reads its value from a `T`.
type Column<T> = (&'static Family, fn(&T) -> Value);

/// A snapshot of the topics and replicas on this broker.
pub struct Topics {
    /// Sorted by topic name, as is `replicas`.
    topics: Vec<Seen>,
    replicas: Vec<Replica>,
    traffic: Traffic,
    offline_replicas: usize,
}

struct Seen {
    name: Arc<str>,
    partitions: usize,
    leads_first: bool,
    traffic: Traffic,
}

struct Replica {
    topic: Arc<str>,
    partition: i32,
    size_bytes: u64,
    start_offset: i64,
    end_offset: i64,
    led: Option<Led>,
}

/// A partition that this broker leads.
struct Led {
    high_watermark: i64,
    replicas: usize,
    in_sync: usize,
    /// `min.insync.replicas`, capped at the number of replicas.
    in_sync_min: usize,
    is_preferred: bool,
}

impl Led {
    fn is_under_replicated(&self) -> bool {
        self.in_sync < self.replicas
    }

    fn is_under_min(&self) -> bool {
        self.in_sync < self.in_sync_min
    }

    fn is_at_min(&self) -> bool {
        self.in_sync == self.in_sync_min
    }
}

impl Topics {
    pub fn read(node: &Node) -> Topics {
        let (handles, gone) = node.topics.all_and_gone();
        let mut traffic = gone;
        for handle in &handles {
            traffic += handle.traffic();
        }
        let mut seen = Topics {
            topics: Vec::new(),
            replicas: Vec::new(),
            traffic,
            offline_replicas: 0,
        };
        for topic in all_topics(node) {
            if let Some(handle) = node.topics.by_id(topic.topic_id) {
                seen.add(node.id(), &topic, &handle);
            }
        }
        seen
    }

    fn add(&mut self, broker: i32, topic: &Topic, handle: &TopicHandle) {
        let config = handle.config();
        let in_sync_min = usize::try_from(config.min_insync_replicas).unwrap_or(1);
        let (first, mut leads_first) = (self.replicas.len(), false);
        for (index, replicas) in (0..).zip(&topic.partitions) {
            self.offline_replicas += usize::from(handle.is_closed(index));
            let Some(partition) = handle.partition(index) else {
                continue;
            };
            let view = partition.view();
            let led = view.is_serving().then(|| Led {
                high_watermark: view.high_watermark(),
                replicas: replicas.len(),
                in_sync: view.in_sync().len(),
                in_sync_min: in_sync_min.min(replicas.len()),
                is_preferred: replicas.first() == Some(&broker),
            });
            leads_first |= index == 0 && led.is_some();
            self.replicas.push(Replica {
                topic: Arc::clone(&handle.name),
                partition: index,
                size_bytes: view.reader().size_in_bytes(),
                start_offset: view.log_start_offset(),
                end_offset: view.reader().log_end_offset(),
                led,
            });
        }
        let traffic = handle.traffic();
        let has_replicas = self.replicas.len() > first;
        if has_replicas || traffic != Traffic::default() {
            self.topics.push(Seen {
                name: Arc::clone(&handle.name),
                partitions: topic.partitions.len(),
                leads_first,
                traffic,
            });
        }
    }

    fn led(&self) -> impl Iterator<Item = &Led> {
        self.replicas
            .iter()
            .filter_map(|replica| replica.led.as_ref())
    }

    /// Returns this broker's numbers of led partitions, replicas, and under-replicated led
    /// partitions.
    pub fn counts(&self) -> (usize, usize, usize) {
        let behind = self.led().filter(|led| led.is_under_replicated());
        (self.led().count(), self.replicas.len(), behind.count())
    }

    /// Writes the metric families that match those of `kafka_exporter`.
    pub fn write_as_exporter(&self, text: &mut Text<'_>, broker: i32) {
        text.family(&f::TOPIC_PARTITIONS);
        for topic in self.topics.iter().filter(|topic| topic.leads_first) {
            text.value(&[(&*topic.name).into()], topic.partitions);
        }
        self.write_led(text, &f::CURRENT_OFFSET, |_, led| led.high_watermark.into());
        self.write_led(text, &f::OLDEST_OFFSET, |replica, _| {
            replica.start_offset.into()
        });
        self.write_led(text, &f::LEADER, |_, _| broker.into());
        self.write_led(text, &f::LEADER_IS_PREFERRED, |_, led| {
            led.is_preferred.into()
        });
        self.write_led(text, &f::REPLICAS, |_, led| led.replicas.into());
        self.write_led(text, &f::IN_SYNC_REPLICAS, |_, led| led.in_sync.into());
        self.write_led(text, &f::UNDER_REPLICATED, |_, led| {
            led.is_under_replicated().into()
        });
    }

    /// Writes the metric families that match Kafka's own broker metrics.
    pub fn write_as_kafka(&self, text: &mut Text<'_>) {
        let traffic: [Column<Traffic>; 7] = [
            (&f::RECORDS_IN, |traffic| traffic.records_in.into()),
            (&f::BYTES_IN, |traffic| traffic.bytes_in.into()),
            (&f::BYTES_OUT, |traffic| traffic.bytes_out.into()),
            (&f::PRODUCED, |traffic| traffic.produced.into()),
            (&f::PRODUCE_FAILURES, |traffic| {
                traffic.produce_failures.into()
            }),
            (&f::FETCHED, |traffic| traffic.fetched.into()),
            (&f::FETCH_FAILURES, |traffic| traffic.fetch_failures.into()),
        ];
        for (family, value) in traffic {
            text.family(family);
            text.value(&["".into()], value(&self.traffic));
            for topic in &self.topics {
                text.value(&[(&*topic.name).into()], value(&topic.traffic));
            }
        }
        let logs: [Column<Replica>; 3] = [
            (&f::LOG_SIZE, |replica| replica.size_bytes.into()),
            (&f::LOG_START, |replica| replica.start_offset.into()),
            (&f::LOG_END, |replica| replica.end_offset.into()),
        ];
        for (family, value) in logs {
            text.family(family);
            for replica in &self.replicas {
                let labels = [(&*replica.topic).into(), replica.partition.into()];
                text.value(&labels, value(replica));
            }
        }
        self.write_led(text, &f::PARTITION_UNDER_REPLICATED, |_, led| {
            led.is_under_replicated().into()
        });
        self.write_led(text, &f::PARTITION_UNDER_MIN_ISR, |_, led| {
            led.is_under_min().into()
        });
        self.write_led(text, &f::PARTITION_AT_MIN_ISR, |_, led| {
            led.is_at_min().into()
        });
        let (leads, replicas, under_replicated) = self.counts();
        let under_min = self.led().filter(|led| led.is_under_min()).count();
        let at_min = self.led().filter(|led| led.is_at_min()).count();
        for (family, count) in [
            (&f::REPLICA_COUNT, replicas),
            (&f::LEADER_COUNT, leads),
            (&f::UNDER_REPLICATED_COUNT, under_replicated),
            (&f::UNDER_MIN_ISR_COUNT, under_min),
            (&f::AT_MIN_ISR_COUNT, at_min),
            (&f::OFFLINE_REPLICA_COUNT, self.offline_replicas),
        ] {
            text.family(family);
            text.value(&[], count);
        }
    }

    fn write_led(
        &self,
        text: &mut Text<'_>,
        family: &'static Family,
        value: impl Fn(&Replica, &Led) -> Value,
    ) {
        text.family(family);
        for replica in &self.replicas {
            if let Some(led) = &replica.led {
                let labels = [(&*replica.topic).into(), replica.partition.into()];
                text.value(&labels, value(replica, led));
            }
        }
    }
}
