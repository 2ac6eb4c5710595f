//! Advice for what users bring from Prometheus: rule files, and calls of `histogram_quantile`.

use super::{Kind, Node, Reader};
use crate::query::declaration::{Declaration, Text};
use crate::types::expr::Expr;

/// True for rule groups, also in the operator's `PrometheusRule`.
pub(super) fn is_rule_file(root: &Node) -> bool {
    let Kind::Map(entries) = &root.kind else {
        return false;
    };
    entries.iter().all(|(key, _)| key.text != "topic")
        && entries.iter().any(|(key, value)| {
            key.text == "groups" || key.text == "kind" && value.place.text == "PrometheusRule"
        })
}

/// The same for a text that is not parsed, for example because of its size or its aliases.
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

    /// This is no error, because earlier releases have accepted such calls.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_file_gets_one_error_with_advice() {
        let rules = "groups:\n- name: a\n  rules:\n  - &r { alert: Down, expr: up == 0 }\n";
        for text in [
            rules.to_owned(),
            format!("\u{feff}{rules}  - *r\n").replace('\n', "\r\n"),
            format!("{rules}#{}", " ".repeat(300_000)),
            r#"{"groups": []}"#.to_owned(),
            "apiVersion: monitoring.coreos.com/v1\nkind: \"PrometheusRule\"\nspec: {}".to_owned(),
        ] {
            let errors = Declaration::parse_all(&text, "f").unwrap_err();
            assert_eq!(errors.len(), 1);
            assert!(errors[0].to_string().contains("keep it in Prometheus"));
        }
        let errors = Declaration::parse_all("topic: t\ngroups: [a]", "f").unwrap_err();
        assert!(errors.iter().any(|it| it.reason == "unknown field"));
    }

    #[test]
    fn a_quantile_outside_its_range_gets_a_warning() {
        for (share, count) in [("99", 1), ("-0.5", 1), ("0.99", 0)] {
            let call = format!("2 * histogram_quantile({share}, histogram_merge(h))");
            for body in [
                format!("from: {{ topic: s }}\naggregate:\n  p: {call}"),
                format!("sql: SELECT {call} AS p FROM s"),
                format!("sql: SELECT max(p) AS p FROM (SELECT {call} AS p FROM s GROUP BY k)"),
            ] {
                let jobs = Declaration::parse_all(&format!("topic: t\n{body}"), "f").unwrap();
                assert_eq!(jobs[0].warnings.len(), count, "{body}");
            }
        }
    }
}
