//! Runs a query: waits for its topics to be read, and computes on blocking threads.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::alerts::{self, AlertSpan};
use super::budget::Budget;
use super::evaluate::evaluate;
use super::memory::{Memory, QueryPermit};
use super::metrics::{Metric, Times, metrics};
use super::plan::{Bounds, Read, plan};
use super::select::Selected;
use super::tree::{Tree, Type};
use super::{Data, PromqlError, Query, Value, unknown};
use crate::Results;
use crate::blocking::blocking;
use crate::watched::Contents;

/// The inputs of a query's evaluation: its times, and the alerts.
#[derive(Debug, Clone)]
pub struct Request {
    pub times: Times,
    /// The time of `@ end()`, which may lie after the last step.
    pub end_ms: i64,
    pub now_ms: i64,
    /// The alert history. Needed only by a query that [selects `ALERTS`](Query::names_alerts).
    pub alerts: Vec<AlertSpan>,
    /// Alerts may be missing before this time.
    pub alerts_from_ms: Option<i64>,
}

impl Request {
    /// Creates a request without alerts, whose `end_ms` is the time of its last step.
    pub fn new(times: Times, now_ms: i64) -> Request {
        Request {
            times,
            end_ms: times.last_ms(),
            now_ms,
            alerts: Vec::new(),
            alerts_from_ms: None,
        }
    }
}

/// The outcome of a query.
#[derive(Debug, Clone, PartialEq)]
pub struct Evaluation {
    pub data: Data,
    /// Reasons why the data may be incomplete, or not what the query's author intended.
    pub warnings: Vec<String>,
}

/// Stops the blocking work of a query whose future is dropped.
struct CancelOnDrop(Arc<Budget>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl Results {
    /// Computes a scalar or an instant vector at the given times. `ALERTS` has no series here.
    pub async fn evaluate(
        &self,
        query: &Query,
        times: Times,
        now_ms: i64,
    ) -> Result<Value, PromqlError> {
        match self.execute(query, Request::new(times, now_ms)).await?.data {
            Data::Instant(value) => Ok(value),
            _ => Err(wrong_type(query)),
        }
    }

    /// Computes any query. Dropping the future stops the computation.
    pub async fn execute(
        &self,
        query: &Query,
        request: Request,
    ) -> Result<Evaluation, PromqlError> {
        let permit = self.query_permit().await;
        self.execute_with(&permit, query, request).await
    }

    /// Like [`Results::execute`], for a caller that has a permit.
    pub async fn execute_with(
        &self,
        permit: &QueryPermit,
        query: &Query,
        request: Request,
    ) -> Result<Evaluation, PromqlError> {
        let Request {
            times,
            end_ms,
            now_ms,
            alerts,
            alerts_from_ms,
        } = request;
        let bounds = Bounds {
            end_ms,
            ..Bounds::of(times)
        };
        let tree = Arc::clone(&query.tree);
        if times.count != 1 && matches!(tree.root.value_type(), Type::Range | Type::String) {
            return Err(wrong_type(query));
        }
        let reads = plan(&tree, times, bounds)?;
        let metrics = match reads.is_empty() {
            true => Vec::new(),
            false => metrics(&self.topics()),
        };
        let budget = Arc::new(Budget::new(Memory::of(permit)));
        let _cancel = CancelOnDrop(Arc::clone(&budget));
        let mut selected = Vec::from_iter(reads.iter().map(|_| Selected::default()));
        let mut of_alerts = Vec::new();
        for read in reads.into_iter().filter(|read| read.times.count > 0) {
            if tree.selections[read.selection].selector.names_alerts() {
                of_alerts.push(read);
                continue;
            }
            selected[read.selection] = self.select(&metrics, &tree, read, now_ms, &budget).await?;
        }
        let evaluating = blocking(move || {
            for read in of_alerts {
                let selector = &tree.selections[read.selection].selector;
                let mut found = alerts::select(&alerts, selector, &read, now_ms, &budget)?;
                (found.warnings).extend(alerts::incomplete(&read, alerts_from_ms, now_ms));
                selected[read.selection] = found;
            }
            let warnings = selected.iter().flat_map(|selected| &selected.warnings);
            let warnings = warnings.cloned().chain(unknown::warnings(&tree, &metrics));
            let warnings = Vec::from_iter(BTreeSet::from_iter(warnings));
            let data = evaluate(&tree, times, bounds, selected, &budget)?;
            Ok(Evaluation { data, warnings })
        });
        evaluating.await
    }

    async fn select(
        &self,
        metrics: &[Metric],
        tree: &Arc<Tree>,
        read: Read,
        now_ms: i64,
        budget: &Arc<Budget>,
    ) -> Result<Selected, PromqlError> {
        let selector = &tree.selections[read.selection].selector;
        let mut selected = Selected::default();
        for metric in metrics.iter().filter(|metric| metric.may_match(selector)) {
            metric.check_shape(&read)?;
            let (after_ms, until_ms) = (metric.needed_after_ms(&read), read.times.last_ms());
            let incomplete = self
                .incomplete(metric.topic.name())
                .within(after_ms, until_ms);
            selected
                .warnings
                .extend(incomplete.warning(metric.topic.name()));
            let (own, tree, budget) = (metric.clone(), Arc::clone(tree), Arc::clone(budget));
            let take = move |contents: &Contents| {
                let selector = &tree.selections[read.selection].selector;
                let added = own.select(contents, selector, &read, now_ms, &budget, &mut selected);
                added.map(|()| selected)
            };
            let refreshed = self
                .refresh(&metric.topic, after_ms, until_ms, now_ms)
                .await?;
            selected = blocking(move || refreshed.take(take)).await?;
        }
        Ok(selected)
    }
}

fn wrong_type(query: &Query) -> PromqlError {
    PromqlError::Bad(format!(
        "a range query needs a scalar or an instant vector, but got {}",
        query.tree.root.value_type()
    ))
}
