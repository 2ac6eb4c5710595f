//! Supplies the dummy record from which a query computes rows that come from no topic.

use streamgauge_logical_plan::logical::ONE_ROW_TOPIC;
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::{BatchBuilder, BatchHeader};

use super::scan::{PartitionScan, Scan};

/// The ids of the plan's sources that read the dummy record.
#[derive(Debug)]
pub(super) struct OneRow(pub Vec<i32>);

impl OneRow {
    pub fn of(plan: &Plan) -> OneRow {
        let inputs = plan.inputs().into_iter().enumerate();
        let own = inputs.filter(|(_, (source, _))| &*source.topic == ONE_ROW_TOPIC);
        OneRow(own.map(|(input, _)| source_id(input, 0)).collect())
    }

    /// Adds a one-record partition for each of these sources, replacing any from the caller.
    pub fn add_partitions(&self, partitions: &mut Vec<PartitionScan>) {
        partitions.retain(|partition| !self.0.contains(&partition.source));
        partitions.extend(self.0.iter().map(|source| PartitionScan {
            source: *source,
            offsets: 0..1,
            period: i64::MIN..i64::MAX,
            last_ms: i64::MAX,
        }));
    }

    /// Pushes the dummy record to each source. It is older than any other record, so a joined row
    /// gets the position of its real record.
    pub fn push_records(&self, scan: &mut Scan) {
        for source in &self.0 {
            let mut batch = BatchBuilder::new();
            batch.push(0, None, Some(b"{}".as_slice()), &[]);
            let batch = batch.build().ok();
            let batch = batch.and_then(|it| Some((BatchHeader::parse(&it).ok()?, it)));
            scan.push(*source, Vec::from_iter(batch), 1);
        }
    }
}
