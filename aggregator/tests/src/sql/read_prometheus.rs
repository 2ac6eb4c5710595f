//! Tests `read/prometheus` with whole jobs.

use streamgauge_catalog::documents::parse_declarations;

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
        let errors = parse_declarations(&text, "f").unwrap_err();
        assert_eq!(errors.len(), 1);
        assert!(errors[0].to_string().contains("keep it in Prometheus"));
    }
    let errors = parse_declarations("topic: t\ngroups: [a]", "f").unwrap_err();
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
            let jobs = parse_declarations(&format!("topic: t\n{body}"), "f").unwrap();
            assert_eq!(jobs[0].warnings.len(), count, "{body}");
        }
    }
}
