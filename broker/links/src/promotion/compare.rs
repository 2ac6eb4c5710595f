//! Compares a mirror with its source, and decides what a promotion changes. It does no I/O.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_client::CommittedOffset;
use streamgauge_config::CleanupPolicy;

use crate::link::offset_of;
use crate::offsets::{Origin, decide, has_members_here};
use crate::topic_configs::{self, Layers, Phase, Plan, limit};

/// How a mirror differs from its source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// Records or positions that a promotion would lose. Only a forced promotion proceeds despite
    /// them.
    pub losses: Vec<String>,
    /// Conditions that block the promotion until the clients have stopped and the link has caught
    /// up.
    pub waiting_for: Vec<String>,
    /// The configs and other changes that the promotion adopts from the source.
    pub changes: Vec<String>,
    /// The differences that remain after the promotion.
    pub differences: Vec<String>,
}

/// The observed state of a topic on both clusters.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    pub source: Log,
    /// The source's end offsets before the quiet time.
    pub earlier_ends: Vec<i64>,
    pub here: Log,
    /// The partitions without a verified fetch since the quiet time began.
    pub unverified: Vec<i32>,
    /// The offsets at which the mirror began.
    pub first_offsets: Vec<i64>,
    pub replicas: Replicas,
    pub groups: Vec<Group>,
}

/// A topic's start and end offsets, indexed by partition.
#[derive(Debug, Clone, Default)]
pub struct Log {
    pub starts: Vec<i64>,
    /// The high watermarks, which include open transactions.
    pub ends: Vec<i64>,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Replicas {
    pub source: usize,
    pub here: usize,
    /// The number of running brokers in this cluster.
    pub brokers: usize,
    pub is_set_by_link: bool,
}

/// A group that reads the topic on either cluster.
#[derive(Debug, Clone, Default)]
pub struct Group {
    pub name: String,
    pub kind: GroupKind,
    /// True if a member on the source may read the topic, or if its offsets moved in the quiet
    /// time.
    pub is_reading: bool,
    pub has_members_here: bool,
    /// True if the group is a share group on only one of the clusters.
    pub has_other_type_here: bool,
    pub source: BTreeMap<i32, CommittedOffset>,
    pub here: BTreeMap<i32, (CommittedOffset, Origin)>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum GroupKind {
    /// The group matches the link's `groups`, so its offsets are copied.
    #[default]
    Copied,
    Unmatched,
    /// A share group that matches the link's `groups`. Its offsets are start offsets.
    Share,
    /// The operator has excluded the group from the promotion with `--ignore-group`.
    Ignored,
}

#[derive(Debug, Default)]
pub struct Comparison {
    pub findings: Findings,
    pub configs: Plan,
    /// The minimum number of replicas per partition after the promotion.
    pub replicas: usize,
    /// The offsets to commit here, with their group and partition.
    pub commits: Vec<(String, i32, CommittedOffset)>,
    /// The groups in `commits` that are share groups.
    pub share_groups: Vec<String>,
}

pub fn compare(facts: &Facts, layers: Layers<'_>) -> Comparison {
    let mut comparison = Comparison {
        configs: topic_configs::plan(layers, Phase::Promotion),
        ..Comparison::default()
    };
    comparison.ends(facts);
    comparison.verification(facts);
    comparison.starts(facts, shortens_retention(layers));
    comparison.name_configs(layers);
    comparison.replication(facts.replicas);
    for group in &facts.groups {
        comparison.group(facts, group);
    }
    comparison
}

impl Comparison {
    fn ends(
        &mut self,
        Facts {
            source,
            earlier_ends,
            here,
            ..
        }: &Facts,
    ) {
        let found = &mut self.findings;
        if source.ends != *earlier_ends {
            let message = "the topic still gets records on the source; stop its producers";
            found.waiting_for.push(message.to_owned());
        }
        if source.ends.len() != here.ends.len() {
            let (there, here) = (source.ends.len(), here.ends.len());
            let list = match here < there {
                true => &mut found.waiting_for,
                false => &mut found.losses,
            };
            list.push(format!(
                "it has {here} partitions here and {there} on the source"
            ));
        }
        let pairs = || pairs(&here.ends, &source.ends);
        let behind = pairs().filter(|(_, here, end)| here < end);
        found.waiting_for.extend(first_of(behind, |(index, here, end)| {
            format!(
                "partition {index} is at offset {here} of {end}; the link lags, or a transaction \
                 is open"
            )
        }));
        let ahead = pairs().filter(|(_, here, end)| here > end);
        found.losses.extend(first_of(ahead, |(index, here, end)| {
            format!(
                "partition {index} ends at offset {here} here and at {end} on the source, which \
                 has lost records; delete the mirror to copy the topic again"
            )
        }));
    }

    /// Makes the promotion wait for unverified partitions. Equal end offsets prove nothing: the
    /// source may have lost records, and then grown to the same end.
    fn verification(&mut self, facts: &Facts) {
        let unverified = first_of(&facts.unverified, |index| {
            format!(
                "the link has yet to verify that partition {index} equals the source's; if this \
                 stays, see `link describe`"
            )
        });
        self.findings.waiting_for.extend(unverified);
    }

    fn starts(&mut self, facts: &Facts, is_retention_shorter: bool) {
        let found = &mut self.findings;
        let pairs = || pairs(&facts.here.starts, &facts.source.starts);
        let missing = || pairs().filter(|(_, here, there)| here > there);
        let is_skipped = |(index, here, _): &(i32, i64, i64)| {
            offset_of(&facts.first_offsets, *index).is_some_and(|first| first >= *here)
        };
        let only_there = |(index, here, there): (i32, i64, i64), cause: &str| {
            let last = here - 1;
            format!("offsets {there} to {last} of partition {index} are only on the source{cause}")
        };
        found
            .differences
            .extend(first_of(missing().filter(is_skipped), |it| {
                only_there(it, ", since the mirror began with `from: latest`")
            }));
        let (list, cause) = match is_retention_shorter {
            true => (
                &mut found.differences,
                ", since the link sets a shorter retention",
            ),
            false => (
                &mut found.losses,
                ", since the mirror has deleted them; delete the mirror to copy the topic again",
            ),
        };
        let deleted = missing().filter(|it| !is_skipped(it));
        list.extend(first_of(deleted, |it| only_there(it, cause)));
        // Use at least the mirror's first offset, since a new mirror starts at 0 until it has moved
        // there.
        let kept = pairs().filter(|(index, here, there)| {
            let first = offset_of(&facts.first_offsets, *index).unwrap_or(0);
            first.max(*here) < *there
        });
        found.differences.extend(first_of(kept, |(index, here, there)| {
            format!(
                "partition {index} starts at offset {here} here and at {there} on the source, so \
                 it keeps records that the source has deleted"
            )
        }));
    }

    fn name_configs(&mut self, layers: Layers<'_>) {
        let (found, plan) = (&mut self.findings, &self.configs);
        let current = layers.current;
        let set = plan
            .configs
            .iter()
            .filter(|(name, value)| current.get(*name) != Some(value));
        found
            .changes
            .extend(set.map(|(name, value)| format!("{name} becomes {value}")));
        let removed = current
            .keys()
            .filter(|name| !plan.configs.contains_key(*name));
        found
            .changes
            .extend(removed.map(|name| format!("{name} goes back to its default")));
        found
            .differences
            .extend(plan.overridden.iter().chain(&plan.different).cloned());
    }

    fn replication(&mut self, replicas: Replicas) {
        let Replicas {
            source,
            here,
            brokers,
            is_set_by_link,
        } = replicas;
        self.replicas = match is_set_by_link {
            true => here,
            false => source.min(brokers).max(here),
        };
        let (found, after) = (&mut self.findings, self.replicas);
        if after > here {
            found.changes.push(format!(
                "the replication factor grows from {here} to {after}; the new replicas catch up \
                 in the background"
            ));
        }
        let cause = match is_set_by_link {
            true => ", since the link sets replication.factor",
            false if after < source => ", since no more brokers run here",
            false => "",
        };
        if after != source {
            found.differences.push(format!(
                "the replication factor is {after} here and {source} on the source{cause}"
            ));
        }
    }

    fn group(&mut self, facts: &Facts, group: &Group) {
        let (found, name) = (&mut self.findings, &group.name);
        match group.kind {
            GroupKind::Copied | GroupKind::Share if group.has_other_type_here => {
                found.losses.push(format!(
                    "group '{name}' is a share group on only one of the clusters, so it cannot \
                     move; delete it here, or name it in --ignore-group"
                ));
            }
            GroupKind::Copied => self.copied_group(facts, group),
            GroupKind::Ignored => found.differences.push(format!(
                "group '{name}' is ignored, so it may not continue where it is on the source"
            )),
            GroupKind::Share => self.share_group(facts, group),
            GroupKind::Unmatched => {
                let mut different = group.source.iter().filter_map(|(index, there)| {
                    let here = group.here.get(index);
                    let differs = here.is_none_or(|(here, _)| here.offset != there.offset);
                    differs.then(|| here.map(|(_, origin)| *origin))
                });
                let is_same = different.clone().next().is_none();
                if group.is_reading || different.any(|origin| origin != Some(Origin::Client)) {
                    found.losses.push(format!(
                        "group '{name}' reads the topic on the source, and would lose its \
                         position; add it to the link's `groups`, or name it in --ignore-group"
                    ));
                } else if !is_same {
                    found.differences.push(format!(
                        "group '{name}' keeps the offsets that were committed here, which differ \
                         from those on the source"
                    ));
                }
            }
        }
    }

    fn share_group(&mut self, facts: &Facts, group: &Group) {
        self.copied_group(facts, group);
        let (differences, name) = (&mut self.findings.differences, &group.name);
        self.share_groups.push(name.clone());
        differences.push(format!(
            "share group '{name}' moves with its start offsets alone: records that it has finished \
             after them come again, and its delivery counts and group settings are not copied"
        ));
        let all = (0..).take(facts.source.ends.len());
        let unstarted = all.filter(|index: &i32| !group.source.contains_key(index));
        differences.extend(first_of(unstarted, |index| {
            format!(
                "share group '{name}' has no start offset for partition {index} on the source; \
                 unless it has one here, share.auto.offset.reset decides"
            )
        }));
    }

    fn copied_group(&mut self, facts: &Facts, group: &Group) {
        let (found, name) = (&mut self.findings, &group.name);
        if group.is_reading {
            let message = format!("group '{name}' still reads the topic on the source; stop it");
            found.waiting_for.push(message);
        }
        let (mut unread, mut rewound, mut own, mut unknown) = (vec![], vec![], vec![], vec![]);
        let commits_before = self.commits.len();
        for (&index, there) in &group.source {
            let Some(end) = offset_of(&facts.here.ends, index) else {
                continue;
            };
            let here = group.here.get(&index);
            let copy = decide(there, here.map(|(it, origin)| (it, *origin)), end);
            let position = copy.as_ref().or(here.map(|(it, _)| it)).map(|it| it.offset);
            let next = offset_of(&facts.source.starts, index).max(position);
            if next < offset_of(&facts.here.starts, index) {
                unread.push(index);
            }
            if let Some((here, origin)) = here.filter(|(it, _)| it.offset > there.offset) {
                let list = match origin {
                    Origin::Copy => &mut rewound,
                    Origin::Client => &mut own,
                    Origin::Unknown => &mut unknown,
                };
                list.push((index, here.offset, there.offset));
            }
            self.commits
                .extend(copy.map(|it| (name.clone(), index, it)));
        }
        if group.has_members_here && self.commits.len() > commits_before {
            found.waiting_for.push(has_members_here(name));
        }
        found.losses.extend(first_of(unread, |index| {
            format!(
                "group '{name}' has yet to read records of partition {index} from before the \
                 mirror's start; let it read them on the source"
            )
        }));
        let ahead = |(index, here, there): (i32, i64, i64), rest: &str| {
            format!(
                "group '{name}' is at offset {here} of partition {index} here and at {there} on \
                 the source{rest}"
            )
        };
        let changes = first_of(rewound, |it| ahead(it, ", so it is rewound here too"));
        found.changes.extend(changes);
        let kept = first_of(own, |it| {
            ahead(it, ", and stays, since a client committed that here")
        });
        found.differences.extend(kept);
        found.losses.extend(first_of(unknown, |it| {
            let remedy = ". If it was rewound there, rewind it here with `group reset-offsets`; \
                          if it has read on here, name it in --ignore-group";
            ahead(it, remedy)
        }));
        let stale = group.here.iter().filter(|(index, (_, origin))| {
            *origin != Origin::Client && !group.source.contains_key(index)
        });
        found.differences.extend(first_of(stale, |(index, (here, _))| {
            format!(
                "group '{name}' is at offset {} of partition {index} here, and has no offset on \
                 the source; if it was reset there, use `group reset-offsets` here",
                here.offset
            )
        }));
    }
}

/// Whether the link's `configs` delete records sooner than the source does.
fn shortens_retention(layers: Layers<'_>) -> bool {
    let link = layers.link.or(layers.managed.map(|it| &it.from_link));
    link.into_iter().flatten().any(|(name, here)| {
        let entry = layers
            .source
            .and_then(|all| all.iter().find(|it| it.name == *name));
        let there = entry.and_then(|it| it.value.as_deref());
        let deletes = |policy: &str| CleanupPolicy::parse(policy).delete;
        match name.as_str() {
            "retention.ms" | "retention.bytes" => limit(here) < limit(there.unwrap_or("-1")),
            "cleanup.policy" => deletes(here) && there.is_some_and(|it| !deletes(it)),
            _ => false,
        }
    })
}

/// Each partition with its offset here and on the source.
fn pairs<'a>(here: &'a [i64], source: &'a [i64]) -> impl Iterator<Item = (i32, i64, i64)> + 'a {
    let all = (0..).zip(here.iter().zip(source));
    all.map(|(index, (here, there))| (index, *here, *there))
}

/// Builds one message from the first partition and the total count, so that a report does not grow
/// with the number of partitions.
fn first_of<T>(
    partitions: impl IntoIterator<Item = T>,
    message: impl FnOnce(T) -> String,
) -> Option<String> {
    let mut partitions = partitions.into_iter();
    let first = message(partitions.next()?);
    Some(match partitions.count() {
        0 => first,
        others => format!("{first} ({} partitions in all)", others + 1),
    })
}
