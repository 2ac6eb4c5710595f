//! Warnings for selectors whose metric no job produces. Such a selector is empty, so `absent` and
//! `or` would silently return a wrong result.

use streamgauge_common::diagnostic::did_you_mean;

use super::metrics::Metric;
use super::tree::Tree;
use super::{ALERTS, METRIC_NAME, Matcher, Selector};

/// Limits on the warnings and on a name's length, to bound the search for similar names.
const WARNINGS_MAX: usize = 10;
const NAME_CHARACTERS_MAX: usize = 200;

const RAW_SAMPLES: &str = "PromQL reads the results of jobs, so raw samples need a job, or a query \
                           in Prometheus";

pub(super) fn warnings(tree: &Tree, metrics: &[Metric]) -> Vec<String> {
    let selectors = tree.selections.iter().map(|it| &it.selector);
    let unknown = selectors.filter_map(|selector| warning(selector, metrics));
    unknown.take(WARNINGS_MAX).collect()
}

fn warning(selector: &Selector, metrics: &[Metric]) -> Option<String> {
    if selector.names_alerts() || metrics.iter().any(|it| it.may_match(selector)) {
        return None;
    }
    let mut on_name = (selector.matchers.iter()).filter(|it| it.label == METRIC_NAME);
    let Some(name) = on_name.find_map(Matcher::equals) else {
        return Some(format!(
            "a selector matches no metric of any job; {RAW_SAMPLES}"
        ));
    };
    let names = metrics.iter().map(|it| it.name.as_str());
    if names.clone().any(|it| it == name) {
        return None;
    }
    let name = String::from_iter(name.chars().take(NAME_CHARACTERS_MAX));
    // Also suggest metrics for a name that is only a topic's or only a column's.
    let (topic, column) = (format!("{name}_"), format!("_{name}"));
    let longer = names
        .clone()
        .find(|it| it.starts_with(&topic) || it.ends_with(&column));
    let nearest = did_you_mean(&name, names.chain([ALERTS]));
    let nearest = nearest.or(longer.map(|it| format!("did you mean '{it}'?")));
    let nearest = nearest.map(|it| format!(" ({it})")).unwrap_or_default();
    Some(format!(
        "no job produces the metric '{name}'{nearest}; {RAW_SAMPLES}"
    ))
}
