//! Sends those records of a sharded table that affect several internal partitions.

use streamgauge_protocol::batch::RecordRef;

use super::Fold;
use crate::combine::Combiner;

impl Combiner {
    /// Sends each change of an event to the partition of its row. Returns false, and sends nothing,
    /// unless the source is a sharded table of change events.
    #[inline]
    pub(super) fn send_changes(
        &mut self,
        fold: &Fold,
        record: &RecordRef<'_>,
        (event_time, event): (i64, &[u8]),
    ) -> bool {
        let (source, watermark) = (fold.source_partition, self.watermark);
        let route = fold.job.stages.as_ref().and_then(|it| it.route_of(source));
        let Some(changes) = route.and_then(|it| it.split(event)) else {
            return false;
        };
        for (partitions, change) in changes {
            for at in partitions {
                self.send_event(fold, record, at, watermark, event_time, change, |_| false);
            }
        }
        true
    }

    /// Notifies the partitions other than `owner`, which gets the event itself, if a table's record
    /// may replace one of their rows, or has a gap or substitute time that is new to them.
    pub(super) fn send_notices(
        &mut self,
        fold: &Fold,
        record: &RecordRef<'_>,
        owner: i32,
        (event_time, event): (i64, &[u8]),
    ) {
        let source = fold.source_partition;
        let route = fold.job.stages.as_ref().and_then(|it| it.route_of(source));
        let Some((route, notice)) = route.and_then(|it| Some((it, it.notice(event)?))) else {
            return;
        };
        let announced = self.announced.entry(source).or_insert((false, i64::MAX));
        let before = *announced;
        announced.0 |= record.offset > fold.next_offset;
        if notice.has_substitute_time {
            announced.1 = announced.1.min(event_time);
        }
        if !notice.replaces_row && *announced == before {
            return;
        }
        for other in (0..route.partitions).filter(|it| *it != owner) {
            let (watermark, event) = (self.watermark, &notice.event);
            self.send_event(fold, record, other, watermark, event_time, event, |_| false);
        }
    }
}
