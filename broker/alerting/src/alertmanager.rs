//! The notifier's methods that back the Alertmanager API.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use streamgauge_common::regexp::RegexBudget;
use streamgauge_protocol::error::ErrorCode;

use super::alert::{ALERT_NAME, AlertId, Change};
use super::machine::Request;
use super::matcher::{Dialect, Matcher, all_match};
use super::policy::GroupBy;
use super::posted::{GeneratorUrls, Posted, Posting, Receipt};
use super::receivers::Receivers;
use super::routing::Route;
use super::silence::{Silence, Unstored};
use super::state::{State, Step};
use super::{Notifier, PARTITION};

/// The maximum number of matching silences that are listed for an alert.
const SILENCED_BY_MAX: usize = 20;

/// A firing alert, raised here or posted to the API. Times are in milliseconds since the epoch.
pub struct Firing {
    pub id: AlertId,
    pub change: Arc<Change>,
    /// For a posted alert: the posting, and the time at which it resolves unless posted again.
    pub posting: Option<(Arc<Posting>, i64)>,
    pub groups: Vec<Group>,
    pub silenced_by: Vec<u64>,
    /// The fingerprint of an alert that inhibits this one.
    pub inhibited_by: Option<String>,
}

/// A group of alerts that are notified together, even if their receiver discards them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    pub labels: BTreeMap<String, String>,
    pub receiver: String,
    route: Option<String>,
    /// The time intervals that mute the route now.
    pub muted_by: Vec<String>,
}

impl Notifier {
    /// Stores posted alerts, and returns once they are committed. A standby accepts none, since it
    /// would lose them.
    pub async fn post(&self, alerts: Arc<[Posted]>) -> Result<Receipt, ErrorCode> {
        let timeout_ms = self.receivers().resolve_timeout_ms();
        let (request, receipt) =
            Request::call(move |state, now_ms| state.post(&alerts, timeout_ms, now_ms));
        self.coordinators.ask(PARTITION, request).await?;
        receipt.await.map_err(|_| ErrorCode::UnknownServerError)
    }

    /// The firing alerts that satisfy all matchers.
    pub async fn firing(&self, matchers: Vec<Matcher>) -> Result<Vec<Firing>, ErrorCode> {
        let list = move |state: &mut State, now_ms| {
            let alerts = state.alerts.iter().map(|(id, alert)| (*id, &alert.change));
            let alerts = alerts.filter(|(_, it)| it.state.is_firing() && all_match(&matchers, it));
            let alerts = alerts.map(|(id, change)| describe(state, id, change, now_ms));
            (Step::default(), alerts.collect())
        };
        self.call(list).await
    }

    /// The generator URLs of all posted alerts.
    pub async fn generator_urls(&self) -> Result<GeneratorUrls, ErrorCode> {
        self.call(|state, _| (Step::default(), state.generator_urls(state.alerts.keys())))
            .await
    }

    /// Updates the silence with this id, or adds one. Returns the id of the resulting silence.
    pub async fn put_silence(
        &self,
        id: Option<u64>,
        silence: Silence,
    ) -> Result<Result<u64, Unstored>, ErrorCode> {
        self.call(move |state, now_ms| state.put_silence(id, silence, now_ms))
            .await
    }

    async fn call<T: Send + 'static>(
        &self,
        decide: impl FnOnce(&mut State, i64) -> (Step, T) + Send + 'static,
    ) -> Result<T, ErrorCode> {
        let (request, result) = Request::call(decide);
        self.ask(request).await?;
        result.await.map_err(|_| ErrorCode::UnknownServerError)
    }
}

/// Parses matchers with Alertmanager's semantics.
pub fn parse_matchers(text: &str, budget: &mut RegexBudget) -> Result<Vec<Matcher>, String> {
    let matchers = Matcher::parse_verbatim(text, budget)?.into_iter();
    // Normalise the matcher, so that a silence has the same text before and after it is stored.
    let as_stored = |matcher: Matcher| match matcher.name == ALERT_NAME {
        true => matcher.on(ALERT_NAME, Dialect::Native),
        false => matcher,
    };
    Ok(matchers.map(as_stored).collect())
}

/// Renders the routes and receiver names as an `alertmanager.yml` in JSON. Nothing else from the
/// receivers is included, so the output cannot leak an address or a secret.
pub fn outline(receivers: &Receivers) -> String {
    let names = receivers
        .names()
        .into_iter()
        .map(|name| json!({ "name": name }));
    let outline = json!({
        "global": { "resolve_timeout": duration(receivers.resolve_timeout_ms()) },
        "route": receivers.routing.root().map(route_outline),
        "receivers": Vec::from_iter(names),
    });
    format!("{outline:#}\n")
}

fn route_outline(route: &Route) -> Value {
    let matchers = route.matchers.iter().map(|matcher| {
        let mut matcher = matcher.clone();
        matcher.name = matcher.label_name().to_owned();
        matcher.to_string()
    });
    let group_by = route.timing.group_by.as_deref().map(|it| match it {
        GroupBy::Labels(names) => {
            Vec::from_iter(names.iter().map(|it| route.dialect.label_name(it)))
        }
        GroupBy::Everything => vec!["..."],
    });
    let mut outline = json!({
        "receiver": route.receiver,
        "matchers": Vec::from_iter(matchers),
        "continue": route.continues,
        "group_by": group_by,
        "group_wait": route.timing.group_wait_ms.map(duration),
        "group_interval": route.timing.group_interval_ms.map(duration),
        "repeat_interval": route.timing.repeat_interval_ms.map(duration),
        "routes": Vec::from_iter(route.routes.iter().map(|it| route_outline(it))),
    });
    if let Some(members) = outline.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
    outline
}

fn duration(time_ms: i64) -> String {
    let mut units = [(3_600_000, "h"), (60_000, "m"), (1_000, "s")].into_iter();
    let (unit_ms, unit) = units.find(|it| time_ms % it.0 == 0).unwrap_or((1, "ms"));
    format!("{}{unit}", time_ms / unit_ms)
}

fn describe(state: &State, id: AlertId, change: &Arc<Change>, now_ms: i64) -> Firing {
    let groups = state.destinations(change).into_iter().filter_map(|to| {
        let own = state.policies.get(to.receiver)?;
        Some(Group {
            labels: to
                .route
                .map_or_else(|| own.group_of(change), |it| it.group_of(own, change)),
            receiver: to.name.to_owned(),
            route: to.route.map(|route| route.id.clone()),
            muted_by: to
                .route
                .map_or_else(Vec::new, |it| it.schedule.muted_by(now_ms)),
        })
    });
    let mut groups = Vec::from_iter(groups);
    // A receiver with several integrations yields the same group once for each.
    groups.dedup();
    let silences = state.silences.iter();
    let silences = silences.filter(|(_, it)| it.is_active(now_ms) && it.matches(change));
    let source = state
        .inhibitor(change)
        .and_then(|it| state.alerts.get(&it.id));
    Firing {
        id,
        change: Arc::clone(change),
        posting: state.posting(id),
        groups,
        silenced_by: silences.map(|(id, _)| *id).take(SILENCED_BY_MAX).collect(),
        inhibited_by: source.map(|source| source.change.fingerprint()),
    }
}
