//! Combines the times of all merge tasks that write to a derived partition into one time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use streamgauge_physical_plan::plan::Plan;
use streamgauge_replica::shard::derived_times::{DerivedTime, DerivedTimes};

use super::opening::targets;
use crate::spec::JobSpec;

/// A task's time for each of its derived partitions.
pub type Times = Vec<(i32, DerivedTime)>;

pub struct WriterTimes {
    published: Arc<DerivedTimes>,
    /// How many tasks write to each derived partition.
    writers: usize,
    /// The derived partitions that only later versions write. They report partition 0's time.
    later: Range<i32>,
    /// The last reported times, by derived partition and then by internal partition.
    known: Mutex<BTreeMap<i32, BTreeMap<i32, DerivedTime>>>,
}

impl WriterTimes {
    pub fn new(spec: &JobSpec, plan: &Plan, published: Arc<DerivedTimes>) -> WriterTimes {
        let all = 0..spec.internal.partitions;
        WriterTimes {
            published,
            writers: all
                .filter(|it| targets(spec, plan, *it).contains(&0))
                .count(),
            later: spec.version.partitions..spec.derived.partitions,
            known: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<i32, BTreeMap<i32, DerivedTime>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn report(&self, writer: i32, times: impl IntoIterator<Item = (i32, DerivedTime)>) {
        let mut known = self.lock();
        for (partition, time) in times {
            let all = known.entry(partition).or_default();
            all.insert(writer, time);
            if all.len() < self.writers {
                continue;
            }
            let time = all.values().fold(time, least);
            self.published.report(partition, time);
            for later in self.later.clone().filter(|_| partition == 0) {
                let end_offset = 0;
                self.published
                    .report(later, DerivedTime { end_offset, ..time });
            }
        }
    }

    /// The times that the task of internal partition `writer` last reported.
    pub fn of(&self, writer: i32) -> Times {
        let known = self.lock();
        let own =
            |(partition, all): (&i32, &BTreeMap<_, _>)| Some((*partition, *all.get(&writer)?));
        known.iter().filter_map(own).collect()
    }
}

/// Combines two writers' times: the earlier of each time, and the higher end offset.
fn least(one: DerivedTime, other: &DerivedTime) -> DerivedTime {
    DerivedTime {
        end_offset: one.end_offset.max(other.end_offset),
        time_ms: one.time_ms.min(other.time_ms),
        watermark_ms: one.watermark_ms.min(other.watermark_ms),
        reported_ms: one.reported_ms.min(other.reported_ms),
        is_quiet: one.is_quiet && other.is_quiet,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_as_complete_as_its_slowest_writer() {
        let time = |end_offset, time_ms, is_quiet| DerivedTime {
            end_offset,
            time_ms,
            watermark_ms: time_ms,
            reported_ms: time_ms,
            is_quiet,
        };
        let times = WriterTimes {
            published: Arc::default(),
            writers: 2,
            later: 1..2,
            known: Mutex::default(),
        };
        let asked = |partition| times.published.ask(partition, i64::MIN);
        times.report(4, [(0, time(3, 50, false))]);
        assert_eq!(asked(0), None);
        times.report(5, [(0, time(9, 90, true))]);
        assert_eq!(asked(0), Some(time(9, 50, false)));
        assert_eq!(asked(1), Some(time(0, 50, false)));
        assert_eq!(times.of(5), [(0, time(9, 90, true))]);
    }
}
