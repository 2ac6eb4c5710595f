//! The lag of groups over the last few hours, and a list of all groups sorted by lag time.
//!
//! Each broker samples the lag of the groups that it coordinates every few seconds, or less often
//! if there are so many groups that sampling is slow. The history is lost when the broker stops.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use streamgauge_process::clock;
use tokio::time::Instant;

use super::Broker;
use super::group_progress::{self, GroupProgress, GroupType, PartitionProgress};

/// The minimum pause between two samples.
const INTERVAL: Duration = Duration::from_secs(5);
/// Pause this many times as long as the last sample took, within the interval bounds.
const SHARE_MAX: u32 = 200;
/// The maximum pause. A sample may be slow only because it waits for the disk or an unresponsive
/// leader, and lag matters most then.
const INTERVAL_MAX: Duration = Duration::from_secs(30);
const GROUPS_MAX: usize = 50_000;
const POINTS_MAX: usize = 240;
/// Maximum age of a point in the history, in seconds.
const AGE_S_MAX: u32 = 6 * 3600;
/// Once there are too many points, those that are less than `age / FINENESS` apart are merged. This
/// leaves about 150 points.
const FINENESS: u32 = 24;

/// A summary of a group, for one row of the group list.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupLine {
    pub name: String,
    pub state: String,
    pub members: usize,
    /// The number of unread records; `None` if the group has committed nothing, or if none of its
    /// partitions' leaders responds.
    pub lag: Option<i64>,
    /// The age of the oldest unread record.
    pub behind_ms: Option<i64>,
}

/// A [`GroupLine`] with the group's type and the number of partitions that its figures omit.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupEntry {
    #[serde(flatten)]
    pub line: GroupLine,
    #[serde(default, rename = "type")]
    pub group_type: GroupType,
    /// The number of partitions whose lag is unknown.
    #[serde(default)]
    pub unknown_lags: usize,
}

impl GroupEntry {
    pub fn new(group: &GroupProgress, now_ms: i64) -> GroupEntry {
        Self::within(group, &group.partitions, now_ms)
    }

    /// Builds an entry whose figures cover only the given partitions of the group.
    fn within(group: &GroupProgress, partitions: &[PartitionProgress], now_ms: i64) -> GroupEntry {
        let partitions = || partitions.iter();
        let known = || partitions().filter_map(PartitionProgress::records);
        let line = GroupLine {
            name: group.group_id.clone(),
            state: group.state.name().to_owned(),
            members: group.members,
            lag: known().next().map(|_| known().sum()),
            behind_ms: partitions().filter_map(|it| it.age_ms(now_ms)).max(),
        };
        GroupEntry {
            line,
            group_type: group.group_type,
            unknown_lags: partitions().count() - known().count(),
        }
    }

    /// A sort key: groups with partly unknown lag come first, then [`GroupLine::order`] applies.
    pub fn order(&self) -> (bool, (std::cmp::Reverse<Option<i64>>, &str)) {
        (self.unknown_lags == 0, self.line.order())
    }
}

impl GroupLine {
    /// A sort key that puts the group that is furthest behind first.
    pub fn order(&self) -> (std::cmp::Reverse<Option<i64>>, &str) {
        (std::cmp::Reverse(self.behind_ms), &self.name)
    }
}

/// The current and past lag of the groups that this broker coordinates.
#[derive(Debug, Default)]
pub struct LagHistory(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    /// In the order of [`GroupEntry::order`].
    groups: Arc<Vec<GroupEntry>>,
    courses: HashMap<String, Course>,
    /// Each group's lag per topic, keyed by topic. At most one entry for each committed offset.
    by_topic: HashMap<Arc<str>, Vec<GroupEntry>>,
}

impl LagHistory {
    /// The groups that this broker coordinates.
    pub fn entries(&self) -> Arc<Vec<GroupEntry>> {
        Arc::clone(&self.lock().groups)
    }

    /// The lines of [`Self::entries`].
    pub fn groups(&self) -> Arc<Vec<GroupLine>> {
        Arc::new(self.entries().iter().map(|it| it.line.clone()).collect())
    }

    /// Returns a group's lag history as pairs of time (milliseconds since the epoch) and lag.
    pub fn course(&self, group: &str) -> Vec<(i64, f32)> {
        let seen = self.lock();
        let course = seen.courses.get(group);
        course.map_or_else(Vec::new, Course::points)
    }

    fn note(&self, mut groups: Vec<GroupEntry>, now_ms: i64) {
        groups.sort_by(|one, other| one.order().cmp(&other.order()));
        let mut seen = self.lock();
        let mut courses = std::mem::take(&mut seen.courses);
        for GroupEntry { line: group, .. } in groups.iter().take(GROUPS_MAX) {
            let mut course = courses.remove(&group.name).unwrap_or_default();
            if let Some(lag) = group.lag {
                course.push(seconds(now_ms), lag as f32);
            }
            seen.courses.insert(group.name.clone(), course);
        }
        seen.groups = Arc::new(groups);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Seen> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Samples the lag of this broker's groups periodically, until the broker stops.
    pub async fn follow(broker: Arc<Broker>) {
        loop {
            let began = Instant::now();
            let groups = group_progress::of_groups_here(&broker).await;
            let now_ms = clock::now_ms();
            let lines = groups.iter().map(|group| GroupEntry::new(group, now_ms));
            broker.lag_history.note(lines.collect(), now_ms);
            let by_topic = by_topic(&groups, now_ms);
            broker.lag_history.lock().by_topic = by_topic;
            let rest = rest_after(began.elapsed());
            tokio::select! {
                biased;
                () = broker.node.stopping() => return,
                () = tokio::time::sleep(rest) => {}
            }
        }
    }
}

/// The groups of this broker that have offsets in a topic, each with its lag in that topic.
pub fn consumers_of(broker: &Broker, topic: &str) -> Vec<GroupEntry> {
    let seen = broker.lag_history.lock();
    seen.by_topic.get(topic).cloned().unwrap_or_default()
}

fn by_topic(groups: &[GroupProgress], now_ms: i64) -> HashMap<Arc<str>, Vec<GroupEntry>> {
    let mut topics: HashMap<Arc<str>, Vec<GroupEntry>> = HashMap::new();
    for group in groups {
        for read in group.partitions.chunk_by(|a, b| a.topic == b.topic) {
            let Some(first) = read.first() else { continue };
            let entries = topics.entry(Arc::clone(&first.topic)).or_default();
            entries.push(GroupEntry::within(group, read, now_ms));
        }
    }
    topics
}

fn rest_after(look: Duration) -> Duration {
    (look * SHARE_MAX).clamp(INTERVAL, INTERVAL_MAX)
}

fn seconds(milliseconds: i64) -> u32 {
    u32::try_from(milliseconds / 1000).unwrap_or_default()
}

/// A time series whose resolution decreases with age.
#[derive(Debug, Default)]
struct Course {
    /// Pairs of time (seconds since the epoch) and value.
    points: Vec<(u32, f32)>,
}

impl Course {
    fn push(&mut self, now_s: u32, value: f32) {
        // For a run of equal values, keep only the first and the last point.
        if let [.., before, last] = self.points.as_mut_slice()
            && before.1 == value
            && last.1 == value
        {
            last.0 = now_s;
            return;
        }
        self.points.push((now_s, value));
        if self.points.len() > POINTS_MAX {
            self.thin_out(now_s);
        }
    }

    /// Merges adjacent points that are close together relative to their age. The greater value is
    /// kept, so that no peak is lost.
    fn thin_out(&mut self, now_s: u32) {
        let mut kept: Vec<(u32, f32)> = Vec::with_capacity(POINTS_MAX + 1);
        let mut from_s = 0;
        for (at_s, value) in std::mem::take(&mut self.points) {
            let age_s = now_s.saturating_sub(at_s);
            if age_s > AGE_S_MAX {
                continue;
            }
            match kept.last_mut() {
                Some(last) if at_s.saturating_sub(from_s) < age_s / FINENESS => {
                    if value > last.1 {
                        *last = (at_s, value);
                    }
                }
                _ => {
                    from_s = at_s;
                    kept.push((at_s, value));
                }
            }
        }
        self.points = kept;
    }

    fn points(&self) -> Vec<(i64, f32)> {
        let points = self.points.iter();
        points
            .map(|(at_s, value)| (i64::from(*at_s) * 1000, *value))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_course_keeps_its_peaks_and_its_newest_points_in_bounded_memory() {
        let mut course = Course::default();
        for at in 0..4_000_u32 {
            let value = if at == 3_000 { 1e6 } else { (at % 7) as f32 };
            course.push(at * 5, value);
            assert!(course.points.len() <= POINTS_MAX);
        }
        let points = course.points();
        assert!(points.contains(&(15_000_000, 1e6)));
        assert!(points.is_sorted_by_key(|(at_ms, _)| *at_ms));
        assert!(points.contains(&(19_995_000, (3_999 % 7) as f32)));
        assert!(points.contains(&(19_990_000, (3_998 % 7) as f32)));
        assert!(points[0].0 < 10_000_000, "{}", points[0].0);
    }

    #[test]
    fn a_look_that_waits_for_a_silent_leader_does_not_freeze_the_list() {
        let rest_s = |look_ms| rest_after(Duration::from_millis(look_ms)).as_secs();
        assert_eq!([1, 50, 2_000].map(rest_s), [5, 10, 30]);
    }

    #[test]
    fn a_quiet_group_takes_two_points() {
        let mut course = Course::default();
        for at in 0..1_000 {
            course.push(at, 0.0);
        }
        assert_eq!(course.points(), [(0, 0.0), (999_000, 0.0)]);
    }

    #[test]
    fn groups_are_listed_by_how_late_they_are_and_forgotten_when_they_go() {
        let line = |name: &str, behind_ms| GroupEntry {
            line: GroupLine {
                name: name.to_owned(),
                lag: Some(3),
                behind_ms,
                ..GroupLine::default()
            },
            ..GroupEntry::default()
        };
        let blind = GroupEntry {
            unknown_lags: 1,
            ..line("d", None)
        };
        let history = LagHistory::default();
        let groups = [
            line("a", None),
            line("b", Some(0)),
            line("c", Some(9)),
            blind,
        ];
        history.note(groups.to_vec(), 60_000);
        let listed = history.groups();
        let names: Vec<&str> = listed.iter().map(|group| &*group.name).collect();
        assert_eq!(names, ["d", "c", "b", "a"]);
        history.note(vec![line("a", None)], 120_000);
        assert_eq!(history.course("a"), [(60_000, 3.0), (120_000, 3.0)]);
        assert_eq!(history.course("b"), []);
    }
}
