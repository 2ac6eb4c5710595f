//! Metrics of the groups that this broker coordinates. Share groups use the same series as consumer
//! groups, so that every alert on lag covers them.

use streamgauge_coordinators::group::classic::GroupState;
use streamgauge_node::services::group_progress::{GroupProgress, GroupType, PartitionProgress};

use super::families as f;
use super::text::{Label, Text};

pub fn write_as_exporter(text: &mut Text<'_>, groups: &[GroupProgress], now_ms: i64) {
    let age =
        |partition: &PartitionProgress| partition.age_ms(now_ms).map(|ms| ms as f64 / 1_000.0);
    text.family(&f::GROUP_MEMBERS);
    for group in groups {
        text.value(&[(&*group.group_id).into()], group.members);
    }
    text.family(&f::GROUP_OFFSET);
    each_partition(groups, |labels, partition| {
        if let Some(offset) = partition.offset {
            text.value(labels, offset);
        }
    });
    text.family(&f::GROUP_OFFSET_SUM);
    each_topic(groups, |labels, partitions| {
        // Saturate the sum, because a client may commit any offset.
        let add = |sum: i64, it: &PartitionProgress| Some(sum.saturating_add(it.offset?));
        if let Some(sum) = partitions.iter().try_fold(0, add) {
            text.value(labels, sum);
        }
    });
    text.family(&f::GROUP_LAG);
    each_partition(groups, |labels, partition| {
        if let Some(lag) = partition.records() {
            text.value(labels, lag);
        }
    });
    text.family(&f::GROUP_LAG_SUM);
    each_topic(groups, |labels, partitions| {
        // Omit the sum if any lag is unknown, because it would be too small.
        let lags = partitions.iter().map(PartitionProgress::records);
        if let Some(sum) = lags.sum::<Option<i64>>() {
            text.value(labels, sum);
        }
    });
    text.family(&f::GROUP_LAG_SECONDS);
    each_partition(groups, |labels, partition| {
        if let Some(age) = age(partition) {
            text.value(labels, age);
        }
    });
    text.family(&f::GROUP_LAG_SECONDS_MAX);
    each_topic(groups, |labels, partitions| {
        let ages: Option<Vec<f64>> = partitions.iter().map(age).collect();
        if let Some(ages) = ages {
            text.value(labels, ages.into_iter().fold(0.0, f64::max));
        }
    });
    text.family(&f::SHARE_GROUP_UNKNOWN_LAGS);
    for group in groups.iter().filter(|it| it.group_type == GroupType::Share) {
        text.value(&[(&*group.group_id).into()], group.unknown_lags());
    }
}

pub fn write_as_kafka(text: &mut Text<'_>, groups: &[GroupProgress]) {
    let groups = || {
        groups
            .iter()
            .filter(|it| it.group_type == GroupType::Consumer)
    };
    text.family(&f::GROUP_COUNT);
    text.value(&[], groups().count());
    for (family, state) in [
        (&f::GROUPS_EMPTY, GroupState::Empty),
        (&f::GROUPS_PREPARING, GroupState::PreparingRebalance),
        (&f::GROUPS_COMPLETING, GroupState::CompletingRebalance),
        (&f::GROUPS_STABLE, GroupState::Stable),
    ] {
        text.family(family);
        let count = groups().filter(|group| group.state == state).count();
        text.value(&[], count);
    }
}

fn each_partition(
    groups: &[GroupProgress],
    mut write: impl FnMut(&[Label<'_>], &PartitionProgress),
) {
    for group in groups {
        for partition in &group.partitions {
            let labels = [
                (&*group.group_id).into(),
                (&*partition.topic).into(),
                partition.partition.into(),
            ];
            write(&labels, partition);
        }
    }
}

fn each_topic(groups: &[GroupProgress], mut write: impl FnMut(&[Label<'_>], &[PartitionProgress])) {
    for group in groups {
        let topics = group
            .partitions
            .chunk_by(|one, next| one.topic == next.topic);
        for partitions in topics {
            let topic = partitions.first().map_or("", |partition| &partition.topic);
            write(&[(&*group.group_id).into(), topic.into()], partitions);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::metrics::text::Format;
    use streamgauge_node::services::lag::{GroupLag, PartitionEnd, PartitionLag};

    fn partition(topic: &str, partition: i32, end: Option<(i64, i64)>) -> PartitionLag {
        PartitionLag {
            topic: Arc::from(topic),
            partition,
            committed: 10,
            end: end.map(|(offset, since_ms)| PartitionEnd {
                offset,
                unread_since_ms: (offset > 10).then_some(since_ms),
            }),
        }
    }

    #[test]
    fn a_topic_has_no_sum_while_the_lag_of_a_partition_is_unknown() {
        let group = GroupLag {
            group_id: "billing".to_owned(),
            state: GroupState::Stable,
            members: 2,
            partitions: vec![
                partition("orders", 0, Some((15, 500))),
                partition("orders", 1, Some((10, 0))),
                partition("views", 0, Some((12, 0))),
                partition("views", 1, None),
            ],
        };
        let mut written = Vec::new();
        let mut sink = |piece: Bytes| {
            written.extend_from_slice(&piece);
            true
        };
        let mut text = Text::new(Format::Prometheus, true, &mut sink);
        write_as_exporter(&mut text, &[group.into()], 2_000);
        text.end();
        let written = String::from_utf8(written).unwrap();
        let lines: Vec<&str> = written
            .lines()
            .filter(|line| line.starts_with("kafka_consumergroup_lag"))
            .map(|line| &line["kafka_consumergroup_lag".len()..])
            .collect();
        assert_eq!(
            lines,
            [
                "{consumergroup=\"billing\",topic=\"orders\",partition=\"0\"} 5",
                "{consumergroup=\"billing\",topic=\"orders\",partition=\"1\"} 0",
                "{consumergroup=\"billing\",topic=\"views\",partition=\"0\"} 2",
                "_sum{consumergroup=\"billing\",topic=\"orders\"} 5",
                "_seconds{consumergroup=\"billing\",topic=\"orders\",partition=\"0\"} 1.5",
                "_seconds{consumergroup=\"billing\",topic=\"orders\",partition=\"1\"} 0",
                "_seconds{consumergroup=\"billing\",topic=\"views\",partition=\"0\"} 2",
                "_seconds_max{consumergroup=\"billing\",topic=\"orders\"} 1.5",
            ]
        );
    }
}
