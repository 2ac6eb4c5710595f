//! The producer ids of a job's versions, which distinguish its results from clients' records.
//!
//! The ids of a version that ended below level 33, or before a restore, may be missing. A client's
//! id is never included.

use std::ops::Range;

use streamgauge_replica::topics::aggregation_topic;
use uuid::Uuid;

use super::image::{Image, Topic};
use super::job_steps::{producer_ids, producer_ids_of};

/// How many ids a broker reserves for clients at once (`ProducerIdsBlock.PRODUCER_ID_BLOCK_SIZE`).
pub(crate) const BLOCK_SIZE: i64 = 1000;
/// The maximum number of id ranges stored for a job. The oldest are dropped.
const RANGES_MAX: usize = 256;
/// The first feature level at which applying a record stores the ids of past versions. All releases
/// must replay the log identically.
const REMEMBERED_FROM: i16 = 33;

/// The known producer ids of a job's past and current versions, in ascending order.
pub fn of(image: &Image, topic: &Topic) -> Vec<Range<i64>> {
    let mut ranges = image.job_gaps(topic.topic_id).producer_ids.clone();
    if let Some(first) = topic.aggregation_producer_id {
        let internal = image.topic(&aggregation_topic(&topic.name, 1));
        let partitions = internal.and_then(|it| i32::try_from(it.partitions.len()).ok());
        ranges.push(first..first.saturating_add(producer_ids(partitions.unwrap_or(1))));
    }
    let versions = image.versions_of(topic.topic_id);
    for version in versions.iter().flat_map(|it| it.all()) {
        let count = producer_ids_of(&version.declaration, version.partitions);
        ranges.extend(
            version
                .producer_id
                .map(|first| first..first.saturating_add(count)),
        );
    }
    joined(ranges)
}

/// The ids to store before a job's versions are replaced.
pub(super) fn to_remember(image: &Image, topic_id: Uuid) -> Option<Vec<Range<i64>>> {
    let mut ranges = of(image, image.topic_by_id(topic_id)?);
    ranges.drain(..ranges.len().saturating_sub(RANGES_MAX));
    (image.level() >= REMEMBERED_FROM && !ranges.is_empty()).then_some(ranges)
}

/// Merges ranges whose gap is too small for a block of client ids. The result thus also covers the
/// ids of the versions in between.
fn joined(mut ranges: Vec<Range<i64>>) -> Vec<Range<i64>> {
    ranges.sort_by_key(|range| range.start);
    let mut joined: Vec<Range<i64>> = Vec::new();
    for range in ranges {
        match joined.last_mut() {
            Some(last) if range.start < last.end.saturating_add(BLOCK_SIZE) => {
                last.end = last.end.max(range.end)
            }
            _ => joined.push(range),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_never_joined_across_a_block_of_clients() {
        assert_eq!(
            joined(vec![1006..1009, 0..6, 0..3, 2008..2011]),
            [0..6, 1006..2011]
        );
    }
}
