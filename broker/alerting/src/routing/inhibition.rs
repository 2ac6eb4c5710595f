//! Inhibition: while a source alert fires, notifications for its target alerts are suppressed.
//!
//! A source inhibits even if it is silenced or inhibited itself. An alert that matches both sides
//! of a rule is not inhibited by another such alert, and so not by itself.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::alert::{AlertId, Change};
use crate::matcher::{Dialect, Matcher, all_match};

#[derive(Debug)]
pub struct InhibitRule {
    pub source: Vec<Matcher>,
    pub target: Vec<Matcher>,
    /// The labels in which source and target must agree. A missing label counts as empty.
    pub equal: Vec<String>,
    pub dialect: Dialect,
}

/// The firing alerts that match the source side of a rule, so that a target need not be compared
/// with every alert.
#[derive(Debug, Default)]
pub struct Sources(BTreeSet<(Bucket, Option<Source>)>);

/// The key of a set of source alerts that inhibit the same targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Bucket {
    rule: usize,
    /// A hash of the values of the rule's `equal` labels, which can take many kilobytes.
    equal: u64,
    are_targets: bool,
}

/// A firing source alert. Sources are ordered by start time, oldest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    pub since_ms: i64,
    pub id: AlertId,
}

impl InhibitRule {
    fn values<'c>(&'c self, change: &'c Change) -> impl Iterator<Item = &'c str> {
        let value = |name: &String| {
            self.dialect
                .label(change, name)
                .filter(|_| !change.is_null(name))
        };
        self.equal.iter().map(move |it| value(it).unwrap_or(""))
    }

    fn bucket(&self, rule: usize, change: &Change, are_targets: bool) -> Bucket {
        let mut hasher = DefaultHasher::new();
        self.values(change).for_each(|it| it.hash(&mut hasher));
        Bucket {
            rule,
            equal: hasher.finish(),
            are_targets,
        }
    }
}

impl Sources {
    /// Adds or removes a source alert, depending on `is_firing`. Returns true if that may change
    /// which alerts are inhibited.
    pub fn set(
        &mut self,
        rules: &[InhibitRule],
        source: Source,
        change: &Change,
        is_firing: bool,
    ) -> bool {
        let mut needs_notification = false;
        for (at, rule) in rules.iter().enumerate() {
            if all_match(&rule.source, change) {
                let bucket = rule.bucket(at, change, all_match(&rule.target, change));
                self.0.remove(&(bucket, Some(source)));
                needs_notification |= self.of(bucket).next().is_none();
                if is_firing {
                    self.0.insert((bucket, Some(source)));
                }
            }
        }
        needs_notification
    }

    /// Returns the oldest source that inhibits `target`. `change_of` looks up a source's labels.
    pub fn inhibitor<'c>(
        &self,
        rules: &[InhibitRule],
        target: &Change,
        change_of: impl Fn(AlertId) -> Option<&'c Change>,
    ) -> Option<Source> {
        let mut found = Vec::new();
        for (at, rule) in rules.iter().enumerate() {
            if !all_match(&rule.target, target) {
                continue;
            }
            let is_equal = |source: &Source| {
                change_of(source.id).is_some_and(|it| rule.values(it).eq(rule.values(target)))
            };
            found.extend(self.of(rule.bucket(at, target, false)).find(is_equal));
            if !all_match(&rule.source, target) {
                found.extend(self.of(rule.bucket(at, target, true)).find(is_equal));
            }
        }
        found.into_iter().min()
    }

    fn of(&self, bucket: Bucket) -> impl Iterator<Item = Source> + '_ {
        // `None` sorts before every source.
        let from_bucket = self.0.range((bucket, None)..);
        from_bucket.map_while(move |(other, source)| source.filter(|_| *other == bucket))
    }
}
