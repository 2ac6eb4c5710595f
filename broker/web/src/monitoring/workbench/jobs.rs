//! Shows, applies, pauses and deletes the declarations of jobs, and tests alert rules.

use std::sync::Arc;

use hyper::StatusCode;
use serde::Deserialize;
use serde_json::json;
use streamgauge_catalog::documents::Documents;
use streamgauge_config::AGGREGATION_PAUSED;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_operations::changes::{in_apply_order, submit};
use streamgauge_operations::dependents::Dependents;
use streamgauge_operations::jobs::{self, Applied};
use streamgauge_operations::query::{Session, letter_case};
use streamgauge_operations::reset::position;
use streamgauge_operations::topics::StoredTopic;
use streamgauge_operations::{OperationError, backtest, receivers};
use streamgauge_results::topic::drawn_columns;

use super::super::{Answer, Problem, json};
use super::call::{Call, Failure, absolute};
use super::changes::errors_of;
use super::warnings::Checker;

/// The default time range of an alert rule test.
const WEEK_MS: i64 = 7 * 86_400_000;

/// `GET /api/jobs/TOPIC/declaration`: also lists the job's alert rules that the caller may see.
pub(super) async fn declaration(call: &Call) -> Result<Answer, Failure> {
    let (broker, topic, mut client) = (&call.broker, call.name(), call.client().await?);
    let declaration = jobs::declaration_of(&mut client, topic).await?;
    let mut configs = client.describe_topic_configs(topic).await?.into_iter();
    let is_paused =
        configs.any(|it| it.name == AGGREGATION_PAUSED && it.value.as_deref() == Some("true"));
    let mut alerts = Vec::new();
    for rules in broker.derived_topics().alerts {
        if broker
            .declaration(&rules)
            .is_some_and(|it| it.from.topic == topic)
            && let Ok(declaration) = jobs::declaration_of(&mut client, &rules).await
        {
            alerts.push(json!({ "topic": &*rules, "declaration": declaration }));
        }
    }
    let known = broker.charted(topic).filter(|it| !it.has_alerts());
    let columns = known
        .as_ref()
        .map(|it| drawn_columns(&it.plan))
        .unwrap_or_default();
    let stops = match Dependents::of(&mut client, topic).await {
        Ok(dependents) => dependents.on_stop(),
        Err(error) => vec![format!(
            "cannot list the jobs and rules that depend on this job: {error}"
        )],
    };
    let answer = json!({
        "declaration": declaration,
        "is_paused": is_paused,
        "columns": columns,
        "alerts": alerts,
        "on_stop": stops,
    });
    Ok(json(&answer)?)
}

/// Parses job declarations. Fails if `text` has none, or if it declares a dashboard.
async fn parse(text: String) -> Result<Vec<Declaration>, Failure> {
    let parsed = tokio::task::spawn_blocking(move || Documents::parse(&text, "declaration")).await;
    let parsed = parsed.map_err(|error| Problem::unavailable(error.to_string()))?;
    let Documents {
        declarations,
        dashboards,
    } = parsed.map_err(OperationError::Invalid)?;
    if declarations.is_empty() || !dashboards.is_empty() {
        return Err(Problem::bad_request("the text must declare jobs, and no dashboards").into());
    }
    Ok(declarations)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ToApply {
    declaration: String,
    #[serde(default)]
    dry_run: bool,
    from: Option<String>,
    #[serde(default)]
    force: bool,
}

/// `POST /api/jobs`
pub(super) async fn apply(call: &Call) -> Result<Answer, Failure> {
    let ToApply {
        declaration,
        dry_run,
        from,
        force,
    } = call.body()?;
    let from = from
        .as_deref()
        .map(position)
        .transpose()
        .map_err(Problem::bad_request)?;
    let (mut client, mut jobs, mut changes) = (call.client().await?, Vec::new(), Vec::new());
    let declarations = parse(declaration).await?;
    let unheard = receivers::warnings(call.client().await?, &declarations).await;
    let checker = Checker::new(call, &mut client, &declarations).await;
    for declaration in in_apply_order(&declarations) {
        let topic = &declaration.topic;
        // Reject an existing topic that no job writes, even with `force`.
        let stored = StoredTopic::find(&mut client, topic).await?;
        if stored.is_some_and(|it| it.job().is_none()) {
            let reason =
                format!("topic '{topic}' exists, and no job writes it; help: choose another name");
            let status = StatusCode::CONFLICT;
            return Err(Problem { status, reason }.into());
        }
        let mut planned = jobs::plan(&mut client, declaration, from.as_ref(), force).await?;
        if planned.outcome() != Applied::Unchanged && !force {
            let mut session =
                Session::new(call.client().await?, Some(Arc::clone(&call.broker.schemas)));
            if let Some((_, reason)) = letter_case::refusals(&mut session, &[declaration])
                .await
                .pop()
            {
                return Err(Problem::bad_request(reason).into());
            }
        }
        if let Some(consequence) = &mut planned.consequence {
            if let Ok(dependents) = Dependents::of(&mut client, topic).await {
                let notes = dependents.on_change(declaration, &declarations, planned.hands_over);
                planned.effects.extend(notes);
            }
            consequence.extend(planned.effects.iter().map(|note| format!("; {note}")));
        }
        let own = checker.warnings(declaration).await.into_iter();
        let of_rules = unheard
            .iter()
            .filter(|it| it.0 == *topic)
            .map(|it| it.1.clone());
        jobs.push(json!({
            "topic": topic,
            "done": planned.outcome().as_str(),
            "consequence": planned.consequence,
            "warnings": Vec::from_iter(own.chain(of_rules)),
        }));
        changes.push(planned.change);
    }
    if let Some(error) = errors_of(call, changes.clone())
        .await?
        .into_iter()
        .flatten()
        .next()
    {
        return Err(error.into());
    }
    let mut changed = Vec::new();
    let applying = async {
        for change in changes.iter().filter(|it| !dry_run && !it.is_empty()) {
            submit(&mut client, change, false).await?;
            changed.push(change.topic.as_str());
        }
        Ok::<(), Failure>(())
    };
    let mut outcome = applying.await;
    if !changed.is_empty() {
        call.audit();
        if let Err(Failure { problem, .. }) = &mut outcome {
            problem
                .reason
                .push_str(&format!("; already applied: {}", changed.join(", ")));
        }
    }
    outcome?;
    Ok(json(&json!({ "jobs": jobs }))?)
}

/// `POST /api/jobs/TOPIC/pause` and `resume`
pub(super) async fn set_paused(call: &Call, is_paused: bool) -> Result<Answer, Failure> {
    call.check_no_body()?;
    jobs::set_paused(&mut call.client().await?, call.name(), is_paused).await?;
    call.audit();
    Ok(json(&json!({ "is_paused": is_paused }))?)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ToDelete {
    force: bool,
}

/// `DELETE /api/jobs/TOPIC`
pub(super) async fn delete(call: &Call) -> Result<Answer, Failure> {
    let ToDelete { force } = match call.check_no_body() {
        Ok(()) => ToDelete { force: false },
        Err(problem) => call.body().map_err(|_| problem)?,
    };
    let (mut client, topic) = (call.client().await?, call.name());
    if !force && let Some(results) = jobs::irreplaceable(&mut client, topic).await? {
        let (status, reason) = (
            StatusCode::CONFLICT,
            jobs::deletion_refused(topic, &results).to_string(),
        );
        return Err(Problem { status, reason }.into());
    }
    jobs::delete(&mut client, topic).await?;
    call.audit();
    Ok(json(&json!({ "done": "deleted" }))?)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ToTest {
    declaration: String,
    from: Option<i64>,
    to: Option<i64>,
}

/// `POST /api/alerts/test`
pub(super) async fn test_alerts(call: &Call) -> Result<Answer, Failure> {
    let ToTest {
        declaration,
        from,
        to,
    } = call.body()?;
    let to = absolute(to.unwrap_or(0)).min(absolute(0));
    let from = from.map_or(to.saturating_sub(WEEK_MS), absolute);
    if from >= to {
        return Err(Problem::bad_request("from must be before to, and in the past").into());
    }
    let _permit = call.permit(&call.broker.queries).await?;
    let declarations = parse(declaration).await?;
    let rules = match declarations.as_slice() {
        [rules] if !rules.rules.is_empty() => rules,
        _ => {
            return Err(Problem::bad_request("the text must be one declaration with rules").into());
        }
    };
    let limits = &call.broker.node.config.query;
    let test = backtest::test(
        call.client().await?,
        rules,
        from..to,
        limits.state_bytes_max,
    );
    let report = tokio::time::timeout(limits.time_max, test)
        .await
        .map_err(|_| {
            Problem::unavailable(
                "the test took longer than streamgauge.query.time.max.ms; help: test a shorter \
                 period",
            )
        })?;
    Ok(json(&report?)?)
}
