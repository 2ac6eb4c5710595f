//! Reads `route` and `inhibit_rules`, in Alertmanager's syntax.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_common::regexp::RegexBudget;
use streamgauge_common::yaml::{Kind, Node, items};

use super::file::{Flag, Labels, Span};
use super::intervals::Intervals;
use super::settings::{ConfigError, Notes, Settings, scalar};
use super::{Receivers, Target};
use crate::alert::bounds::{self, truncated};
use crate::alert::digest;
use crate::matcher::{Dialect, Matcher};
use crate::policy::{GroupBy, Policy};
use crate::routing::inhibition::InhibitRule;
use crate::routing::intervals::{Named, Schedule};
use crate::routing::{Route, Routing, Timing};

const ROUTES_MAX: usize = 1_000;
const INHIBIT_RULES_MAX: usize = 100;
const PATH_BYTES_MAX: usize = 512;

const ROUTE: [&str; 13] = [
    "receiver",
    "routes",
    "group_by",
    "group_wait",
    "group_interval",
    "repeat_interval",
    "continue",
    "matchers",
    "match",
    "match_re",
    "mute_time_intervals",
    "active_time_intervals",
    "labels",
];
const INHIBIT_RULE: [&str; 8] = [
    "name",
    "source_matchers",
    "source_match",
    "source_match_re",
    "target_matchers",
    "target_match",
    "target_match_re",
    "equal",
];

pub(super) struct Reader<'f> {
    /// All receiver names. Invalid receivers are included, so that routes to them add no errors.
    names: &'f [&'f str],
    receivers: &'f Receivers,
    notes: &'f mut Notes,
    intervals: &'f Intervals,
    regexes: RegexBudget,
    /// The number of routes so far with the same matchers and receiver.
    alike: BTreeMap<String, usize>,
    count: usize,
}

impl<'f> Reader<'f> {
    pub fn new(
        names: &'f [&'f str],
        receivers: &'f Receivers,
        notes: &'f mut Notes,
        intervals: &'f Intervals,
    ) -> Reader<'f> {
        Reader {
            names,
            receivers,
            notes,
            intervals,
            regexes: RegexBudget::for_declaration(),
            alike: BTreeMap::new(),
            count: 0,
        }
    }

    pub fn tree(&mut self, node: &Node) -> Result<Routing, ConfigError> {
        let expected = || ConfigError::at(node, "expected `{ receiver: NAME }`");
        if !matches!(node.kind, Kind::Map(_)) {
            return Err(expected());
        }
        let settings = Settings::of(node, &ROUTE)?;
        self.receiver(settings.written("receiver").ok_or_else(expected)?)?;
        let mut root = self.route(node, &Route::default(), "")?;
        if !root.matchers.is_empty() || !root.schedule.is_empty() || root.continues {
            let reason = "the root takes all alerts at all times; move its matchers, time \
                          intervals and continue to a route below `routes`";
            return Err(ConfigError::at(node, reason));
        }
        if root.timing == Timing::default() {
            root.id.clear();
        }
        Ok(Routing::new(root))
    }

    /// Parses a route and its children. `lineage` is a hash of the matchers of all ancestors.
    fn route(&mut self, node: &Node, parent: &Route, lineage: &str) -> Result<Route, ConfigError> {
        self.count += 1;
        if self.count > ROUTES_MAX {
            let reason = format!("there are more than {ROUTES_MAX} routes; merge some with =~");
            return Err(ConfigError::at(node, reason));
        }
        let settings = Settings::of(node, &ROUTE)?;
        let dialect = self.receivers.dialect;
        if let Some((key, _)) = settings.0.iter().find(|(key, _)| key.text == "labels") {
            self.notes.ignore(key);
        }
        let is_named = |name: &&Node| !name.place.text.is_empty() || self.names.contains(&"");
        let receiver = match settings.written("receiver").filter(is_named) {
            Some(name) if matches!((&name.kind, dialect), (Kind::Null, Dialect::Alertmanager)) => {
                let reason = "the route has its parent's receiver; the name 'null' needs quotes";
                self.notes.warn(ConfigError::at(name, reason));
                parent.receiver.clone()
            }
            Some(name) => self.receiver(name)?,
            None => parent.receiver.clone(),
        };
        let matchers = self.matchers(&settings, "")?;
        let mut texts = Vec::from_iter(matchers.iter().map(Matcher::to_string));
        let path = match (parent.path.as_str(), texts.join(", ")) {
            ("", own) => own,
            (above, own) if own.is_empty() => above.to_owned(),
            (above, own) => format!("{above}, {own}"),
        };
        texts.sort();
        let lineage = digest(&format!("{lineage}{texts:?}"));
        let alike = self
            .alike
            .entry(format!("{lineage}{receiver}"))
            .or_default();
        *alike += 1;
        let mut route = Route {
            id: digest(&format!("{lineage}{alike}/{receiver}")),
            path: truncated(&path, PATH_BYTES_MAX),
            key: key(parent, &matchers),
            dialect,
            receiver,
            matchers,
            continues: settings.read("continue")?.is_some_and(|Flag(it)| it),
            timing: timing(node, &settings, &parent.timing)?,
            schedule: Schedule::new(
                self.intervals(settings.items("mute_time_intervals"))?,
                self.intervals(settings.items("active_time_intervals"))?,
            ),
            routes: Vec::new(),
        };
        let target = self
            .receivers
            .by_name
            .get(&route.receiver)
            .map(|it| &it.target);
        if matches!(target, Some(Target::Alertmanager(_))) && !route.schedule.is_empty() {
            let reason = "an Alertmanager would take muted alerts for resolved; set the time \
                          intervals in that Alertmanager";
            return Err(ConfigError::at(node, reason));
        }
        for child in settings.items("routes") {
            let child = self.route(child, &route, &lineage)?;
            route.routes.push(Arc::new(child));
        }
        if dialect == Dialect::Alertmanager && route.timing != Timing::default() {
            // Round `repeat_interval` up to a multiple of `group_interval`, because Alertmanager
            // checks for repeats only once per `group_interval`.
            let policy = route.timing.over(&Policy::default());
            let intervals = (policy.repeat_interval_ms - 1) / policy.group_interval_ms + 1;
            route.timing.repeat_interval_ms = Some(intervals * policy.group_interval_ms);
        }
        Ok(route)
    }

    fn receiver(&self, node: &Node) -> Result<String, ConfigError> {
        let reason = match scalar(node) {
            Some(name) if self.names.contains(&name) => return Ok(name.to_owned()),
            Some(name) => format!("there is no receiver {name:?} among {:?}", self.names),
            None => "expected the name of one receiver; 'null' needs quotes".to_owned(),
        };
        Err(ConfigError::at(node, reason))
    }

    fn intervals(&self, names: &[Node]) -> Result<Vec<Arc<Named>>, ConfigError> {
        let find = |node: &Node| {
            let name = scalar(node).unwrap_or_default();
            self.intervals.get(name).cloned().ok_or_else(|| {
                let known = Vec::from_iter(self.intervals.keys());
                ConfigError::at(
                    node,
                    format!("time_intervals has no {name:?}, only {known:?}"),
                )
            })
        };
        names.iter().map(find).collect()
    }

    /// Parses `matchers` and its older forms `match` and `match_re`, with `prefix` before each key.
    fn matchers(
        &mut self,
        settings: &Settings<'_>,
        prefix: &str,
    ) -> Result<Vec<Matcher>, ConfigError> {
        let (mut matchers, dialect) = (Vec::new(), self.receivers.dialect);
        for node in settings.items(&format!("{prefix}matchers")) {
            let expected = "a matcher is a text such as 'team=\"db\"'; put it in single quotes";
            let text = scalar(node).ok_or_else(|| ConfigError::at(node, expected))?;
            let read = match dialect {
                Dialect::Native => Matcher::parse_list(text, &mut self.regexes),
                Dialect::Alertmanager => Matcher::parse_verbatim(text, &mut self.regexes)
                    .inspect(|read| self.warn_of_slips(node, read)),
            };
            matchers.extend(read.map_err(|reason| ConfigError::at(node, reason))?);
        }
        for (form, is_pattern) in [("match", false), ("match_re", true)] {
            let form = format!("{prefix}{form}");
            let labels: Option<BTreeMap<String, Option<String>>> = settings.read(&form)?;
            for (name, value) in labels.unwrap_or_default() {
                let value = value.unwrap_or_default();
                let matcher = match is_pattern {
                    // Anchor the pattern, because Alertmanager shows it that way in `groupKey`.
                    true if dialect == Dialect::Alertmanager => {
                        Matcher::like(&name, &format!("^(?:{value})$"), &mut self.regexes)
                    }
                    true => Matcher::like(&name, &value, &mut self.regexes),
                    false => Ok(Matcher::equal(&name, &value)),
                };
                let line = settings.get(&form).map_or(1, |node| node.place.line);
                let matcher = matcher.map_err(|reason| ConfigError { line, reason })?;
                matchers.push(matcher.on(&name, dialect));
            }
        }
        Ok(matchers)
    }

    /// Warns of likely mistakes that Alertmanager takes literally: `a='b'`, `a==b` and `a=b c=d`.
    fn warn_of_slips(&mut self, node: &Node, read: &[Matcher]) {
        let meant = Matcher::parse_list(&node.place.text, &mut RegexBudget::for_request());
        if !meant.is_ok_and(|meant| meant.iter().zip(read).all(|(a, b)| a.value == b.value)) {
            let read = Vec::from_iter(read.iter().map(Matcher::to_string)).join(", ");
            let reason = format!("as in Alertmanager, this means {read}; use double quotes");
            self.notes.warn(ConfigError::at(node, reason));
        }
    }

    pub fn inhibit_rules(&mut self, list: &Node) -> Result<Vec<InhibitRule>, ConfigError> {
        if items(list).len() > INHIBIT_RULES_MAX {
            let reason = format!("there are more than {INHIBIT_RULES_MAX}; merge some with =~");
            return Err(ConfigError::at(list, reason));
        }
        let rules = items(list).iter().map(|node| {
            let settings = Settings::of(node, &INHIBIT_RULE)?;
            Ok(InhibitRule {
                dialect: self.receivers.dialect,
                source: self.matchers(&settings, "source_")?,
                target: self.matchers(&settings, "target_")?,
                equal: settings.read("equal")?.map_or(Vec::new(), |Labels(it)| it),
            })
        });
        rules.collect()
    }
}

/// Builds [`Route::key`] from the parent's key and the route's sorted matchers.
fn key(parent: &Route, matchers: &[Matcher]) -> String {
    let mut sorted = Vec::from_iter(matchers);
    sorted.sort_by_key(|it| (it.label_name(), &it.value));
    let own = Vec::from_iter(sorted.into_iter().map(Matcher::to_string)).join(",");
    bounds::label(format!("{}/{{{own}}}", parent.key).trim_start_matches('/'))
}

fn timing(node: &Node, settings: &Settings<'_>, parent: &Timing) -> Result<Timing, ConfigError> {
    let group_by = match settings.read("group_by")? {
        Some(Labels(labels)) if labels == ["..."] => Some(Arc::new(GroupBy::Everything)),
        Some(Labels(labels)) if labels.iter().any(|label| label == "...") => {
            let reason = "group_by: '...' stands for all labels; remove it or the others";
            return Err(ConfigError::at(node, reason));
        }
        Some(Labels(labels)) => Some(Arc::new(GroupBy::Labels(labels))),
        None => parent.group_by.clone(),
    };
    let span = |name: &str, inherited: Option<i64>| match settings.read(name)? {
        Some(Span(0)) if name != "group_wait" => Err(ConfigError::at(
            node,
            format!("{name} must be greater than 0"),
        )),
        own => Ok(own.map(|Span(span_ms)| span_ms).or(inherited)),
    };
    Ok(Timing {
        group_by,
        group_wait_ms: span("group_wait", parent.group_wait_ms)?,
        group_interval_ms: span("group_interval", parent.group_interval_ms)?,
        repeat_interval_ms: span("repeat_interval", parent.repeat_interval_ms)?,
    })
}
