//! Hints for Prometheus users: about rule files, and calls of `histogram_quantile`.

use streamgauge_common::expr::Expr;
use streamgauge_logical_plan::declaration::{Declaration, Text};

use super::{Kind, Node, Reader};

/// True for a Prometheus rule file, or a `PrometheusRule` of the Prometheus Operator.
pub(super) fn is_rule_file(root: &Node) -> bool {
    let Kind::Map(entries) = &root.kind else {
        return false;
    };
    entries.iter().all(|(key, _)| key.text != "topic")
        && entries.iter().any(|(key, value)| {
            key.text == "groups" || key.text == "kind" && value.place.text == "PrometheusRule"
        })
}

/// Like `is_rule_file`, for text that is not parsed, for example due to its size or YAML aliases.
pub(super) fn resembles_rule_file(text: &str) -> bool {
    let has = |start: &str| text.lines().any(|line| line.starts_with(start));
    !has("topic:") && (has("groups:") || has("kind: PrometheusRule"))
}

impl Reader<'_> {
    pub(super) fn refuse_rule_file(&mut self, place: &Text) {
        let reason = "is a Prometheus rule file, which the broker does not evaluate";
        let advice = "keep it in Prometheus, and add the broker's HTTP address to \
                      alerting.alertmanagers in prometheus.yml: its alerts are then routed, \
                      silenced and shown here; see docs/jobs/alertmanager.md";
        self.error(place, "", reason, Some(advice.to_owned()));
    }

    /// Warns about `histogram_quantile` calls with a quantile outside 0 to 1. This is not an error,
    /// because earlier releases accepted them.
    pub(super) fn warn_of_quantiles(&mut self, job: &Declaration) {
        let nested = job.tree.as_ref().map(|plan| plan.root.expressions());
        for expression in nested.as_ref().unwrap_or(&job.expressions) {
            let mut open = Vec::from_iter(expression.tree().ok());
            while let Some(part) = open.pop() {
                open.extend(part.operands());
                if let Expr::Call(call) = part
                    && call.is_named("histogram_quantile")
                    && let Some(share) = call.values().first()
                    && let Ok(share) = share.unnested().to_string().parse::<f64>()
                    && !(0.0..=1.0).contains(&share)
                {
                    let reason = format!("histogram_quantile({share}, …) never has a value");
                    let advice = "p is from 0 to 1, such as 0.99".to_owned();
                    self.warn(expression, "", reason, Some(advice));
                }
            }
        }
    }
}
