//! Decides which receivers an alert goes to, with the names and meanings of Alertmanager's `route`,
//! `inhibit_rules` and `time_intervals`. Nothing here has I/O or a clock.

pub mod inhibition;
pub mod intervals;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::alert::Change;
use super::built_in;
use super::matcher::{Dialect, Matcher, all_match};
use super::policy::{GroupBy, Policy};
use inhibition::InhibitRule;
use intervals::Schedule;

/// The receivers of an `alertmanager.yml`, each with the names that its integrations have in the
/// notifier.
pub type Integrations = BTreeMap<String, Vec<String>>;

/// The routes and inhibit rules of the receivers file.
#[derive(Debug, Default)]
pub struct Routing {
    root: Option<Arc<Route>>,
    by_id: BTreeMap<String, Arc<Route>>,
    pub inhibit_rules: Vec<InhibitRule>,
    /// The receivers to use if the file has no `route`. They also get `ReceiverFailing` regardless
    /// of the routes, which may lead only to failing receivers.
    pub fallbacks: Vec<String>,
    pub integrations: Integrations,
}

/// A node of the routing tree, with inherited settings filled in.
#[derive(Debug, Default)]
pub struct Route {
    /// Distinguishes this route's groups from those of other routes. It is stable across edits of
    /// other routes and of the timing. It is empty for a root without timing settings, which shares
    /// its groups with rules that name the receiver in `notify`.
    pub id: String,
    /// The matchers from the root to this route, in human-readable form.
    pub path: String,
    /// The matchers from the root to this route, as Alertmanager writes them in `groupKey`.
    pub key: String,
    pub dialect: Dialect,
    pub receiver: String,
    pub matchers: Vec<Matcher>,
    /// Whether a matching alert is also tested against the following sibling routes.
    pub continues: bool,
    pub timing: Timing,
    /// The route's mute and active time intervals, which child routes do not inherit.
    pub schedule: Schedule,
    pub routes: Vec<Arc<Route>>,
}

/// The settings of a route that replace those of its receiver.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Timing {
    pub group_by: Option<Arc<GroupBy>>,
    pub group_wait_ms: Option<i64>,
    pub group_interval_ms: Option<i64>,
    pub repeat_interval_ms: Option<i64>,
}

/// A receiver of an alert.
#[derive(Debug, Clone, Copy)]
pub struct Destination<'r> {
    /// The name of one integration, which has its own policy and groups.
    pub receiver: &'r str,
    /// The receiver name that routes and rules use.
    pub name: &'r str,
    /// The matching route. `None` if the alert's rule names the receiver, and for a fallback.
    pub route: Option<&'r Route>,
}

impl Routing {
    pub fn new(root: Route) -> Routing {
        let root = Arc::new(root);
        let (mut by_id, mut left) = (BTreeMap::new(), vec![&root]);
        while let Some(route) = left.pop() {
            by_id.insert(route.id.clone(), Arc::clone(route));
            left.extend(&route.routes);
        }
        Routing {
            root: Some(root),
            by_id,
            ..Routing::default()
        }
    }

    pub fn root(&self) -> Option<&Route> {
        self.root.as_deref()
    }

    pub fn integrations_of<'r>(&'r self, receiver: &'r String) -> &'r [String] {
        let listed = self.integrations.get(receiver);
        listed.map_or(std::slice::from_ref(receiver), Vec::as_slice)
    }

    pub fn route(&self, id: &str) -> Option<&Route> {
        self.by_id.get(id).map(Arc::as_ref)
    }

    /// Returns the receivers in the alert's `notify`, or else those of its matching routes. The
    /// routes also apply if a named receiver is undefined, so that a misspelt name still pages
    /// somebody.
    pub fn destinations<'r>(
        &'r self,
        change: &'r Change,
        is_defined: impl Fn(&str) -> bool,
    ) -> Vec<Destination<'r>> {
        let is_routed = change.notify.is_empty() || !change.notify.iter().all(|it| is_defined(it));
        let mut routes = Vec::new();
        if let Some(root) = self.root.as_ref().filter(|_| is_routed) {
            root.find(change, &mut routes);
        }
        routes.retain(|route| !change.notify.contains(&route.receiver));
        let named = change.notify.iter().map(|receiver| (receiver, None));
        let routed = routes.into_iter().map(|it| (&it.receiver, Some(it)));
        let failing = built_in::failing_receiver(change);
        let expand = |(name, route): (&'r String, Option<&'r Route>)| {
            let all = self.integrations_of(name).iter();
            let working = all.filter(move |it| Some(*it) != failing);
            working.map(move |receiver| Destination {
                receiver,
                name,
                route,
            })
        };
        let mut all = Vec::from_iter(named.chain(routed).flat_map(expand));
        // `ReceiverFailing` also goes to the fallbacks, unless the routes of an `alertmanager.yml`
        // already lead to another integration.
        let is_failure = failing.is_some() && all.iter().all(|to| to.receiver == to.name);
        if is_failure || (is_routed && self.root.is_none()) {
            for fallback in &self.fallbacks {
                if all.iter().all(|to| to.receiver != fallback) {
                    all.extend(expand((fallback, None)));
                }
            }
        }
        all
    }
}

impl Route {
    /// The labels of an alert's group on this route. `own` is the receiver's policy.
    pub fn group_of(&self, own: &Policy, change: &Change) -> BTreeMap<String, String> {
        self.timing.over(own).group_in(self.dialect, change)
    }

    /// Adds the deepest matching routes to `found`. The caller has checked that `self` matches.
    fn find<'r>(&'r self, change: &Change, found: &mut Vec<&'r Route>) {
        let count_before = found.len();
        for child in &self.routes {
            if all_match(&child.matchers, change) {
                child.find(change, found);
                if !child.continues {
                    break;
                }
            }
        }
        if found.len() == count_before {
            found.push(self);
        }
    }
}

impl Timing {
    /// Returns the receiver's policy `own`, overridden by the settings that this timing has.
    pub fn over(&self, own: &Policy) -> Policy {
        Policy {
            group_by: self.group_by.as_deref().unwrap_or(&own.group_by).clone(),
            group_wait_ms: self.group_wait_ms.unwrap_or(own.group_wait_ms),
            group_interval_ms: self.group_interval_ms.unwrap_or(own.group_interval_ms),
            repeat_interval_ms: self.repeat_interval_ms.unwrap_or(own.repeat_interval_ms),
            ..*own
        }
    }
}
