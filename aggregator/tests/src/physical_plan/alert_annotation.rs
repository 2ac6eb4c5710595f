//! Tests the templates of annotations, from the declaration to the alert.

use serde_json::{Value as Json, json};
use streamgauge_catalog::check::{SourceTopic, compile_over, parse};
use streamgauge_physical_plan::alert::change::Change;

const SOURCE: &str = "topic: s\nfrom: { topic: e }\ntime: record\nwindow: { tumbling: 1m }\n\
                      group_by: [shop]\naggregate: { v: max(v), best: max(best) }\n";

fn declaration(template: &str) -> String {
    let labels = json!({ "Names": "n", "team": "" });
    let rule = json!({
        "alert": "A", "expr": "v <> 5", "labels": labels, "annotations": { "a": template }
    });
    format!("topic: a\nfrom: {{ topic: s }}\nrules: [{rule}]")
}

/// The annotation of the shop `amber`, for a result whose column `v` has this value.
fn rendered(template: &str, value: Json) -> String {
    let plan = compile_over("a", declaration(template), |_| {
        SourceTopic::of(Some(SOURCE))
    });
    let rules = plan.unwrap().rules.unwrap();
    let labels = json!({ "shop": "amber", "Names": "n", "team": "" });
    let record = json!({ "alert": "A", "state": "firing", "expr": "v <> 5", "labels": labels });
    let read = Change::read(Some(b"{}"), Some(record.to_string().as_bytes()));
    let mut change = read.unwrap().unwrap();
    let result = json!({ "shop": "amber", "v": value, "best": "{{ $value }} <b>" });
    rules.refresh(&mut change, &result.to_string());
    change.annotations["a"].clone()
}

/// The expected texts are those of release 0.1.5.
#[test]
fn released_templates_render_as_before() {
    for (template, value, expected) in [
        ("", json!(1), ""),
        (" a }} { {b}\n", json!(1), " a }} { {b}\n"),
        ("{{$value}}}", json!(1234.5678), "1234.57}"),
        ("{{\u{a0}$value\n}}", json!(5.00012), "5.0001"),
        ("{{ $value }}", json!(12_345_678_901_u64), "12345678901"),
        ("{{ $value }}", json!("high"), "high"),
        (
            "{{ $value }} {{ $values.v }}",
            json!(null),
            "no data no data",
        ),
        ("{{ $values.best }}", json!(1), "{{ $value }} <b>"),
        (
            "- {{ $labels.Names }}{{ $labels.team }} -",
            json!(1),
            "- n -",
        ),
    ] {
        assert_eq!(rendered(template, value), expected, "{template}");
    }
    parse(declaration("{{ $labels.1² }} {{ $values.größe }}")).unwrap();
    let long = rendered(&"{{ $labels.shop }}ü".repeat(1_000), json!(1));
    assert_eq!(long, "amberü".repeat(584) + "amber…");
    let empty = "{{$labels.team}}".repeat(2_000);
    assert_eq!(rendered(&empty, json!(1)), "");
}

#[test]
fn other_actions_are_accepted() {
    for action in [
        "$value | humanize",
        "($value)",
        "$labels",
        "$labels.shop.",
        "$value /* a */",
        "/* {{ $value */",
        "$value -",
        ".Value",
        "`{{ $value }}`",
        "",
    ] {
        let template = ["{{$value}}{{", action, "}}"].concat();
        assert!(parse(declaration(&template)).is_ok(), "{action}");
    }
}

#[test]
fn numbers_are_humanized_as_in_prometheus() {
    for (function, cases) in [
        (
            "humanize",
            "0=0,-1=-1,999.96=1000,1000=1k,7654321=7.654M,0.25=250m,-0.00002=-20u,1e30=1e+06Y,\
             NaN=NaN,-Inf=-Inf",
        ),
        (
            "humanize1024",
            "0=0,0.25=0.25,1023=1023,1536=1.5ki,-3145728=-3Mi,+Inf=+Inf",
        ),
        (
            "humanizePercentage",
            "0=0%,0.98765=98.77%,-2=-200%,4321=4.321e+05%,0.0000001=1e-05%",
        ),
        (
            "humanizeDuration",
            "0=0s,0.0025=2.5ms,-0.5=-500ms,59.5=59.5s,61.9=1m 1s,7200=2h 0m 0s,\
             -90061=-1d 1h 1m 1s,+Inf=+Inf",
        ),
        (
            "humanizeTimestamp",
            "-1=1969-12-31 23:59:59 +0000 UTC,1767268801.2509=2026-01-01 12:00:01.25 +0000 UTC,\
             NaN=NaN",
        ),
    ] {
        let template = format!("{{{{ $value | {function} }}}}");
        for (number, expected) in cases.split(',').filter_map(|it| it.split_once('=')) {
            let value = serde_json::from_str(number).unwrap_or(json!(number));
            assert_eq!(rendered(&template, value), expected, "{function} {number}");
        }
        assert_eq!(rendered(&template, json!(null)), "no data");
    }
}

/// The expected texts are those of Go's `text/template`.
#[test]
fn actions_and_formats_are_those_of_go() {
    for (template, expected) in [
        ("{{ $labels.shop | toUpper }}", "AMBER"),
        (
            r#"{{ printf "%.2f %f %.0f" $value $value 2.5 }}"#,
            "1234.57 1234.567800 2",
        ),
        (r#"{{ $value | printf "%9.1f|" }}"#, "   1234.6|"),
        (
            r#"{{ printf "%-7.1f|%+.1f|%07.2f" 0.25 0.35 -1.5 }}"#,
            "0.2    |+0.3|-001.50",
        ),
        (
            r#"{{ printf "%e %.3g %g %g" .Value .Value .Value 1e-7 }}"#,
            "1.234568e+03 1.23e+03 1234.5678 1e-07",
        ),
        (
            r#"{{ printf "%03d %6s %.2s %%" 7 $labels.shop .Labels.shop }}"#,
            "007  amber am %",
        ),
        (
            "{{ if gt $value 1234.569 }}a{{ else if gt $value 1234.5 }}b{{ end }}",
            "b",
        ),
        (
            "{{ range $name, $value := $labels }}{{ $name }}={{ $value }};{{ end }}",
            "Names=n;shop=amber;team=;",
        ),
        (
            "{{ with $value := 0.5 }}{{ $value }}{{ end }} {{ $value | humanize }}",
            "0.5 1.235k",
        ),
        (
            r#"a {{- or $labels.team (index $labels "shop") -}} b"#,
            "aamberb",
        ),
    ] {
        assert_eq!(rendered(template, json!(1234.5678)), expected, "{template}");
    }
}

#[test]
fn a_missing_value_is_false_and_equal_to_nothing() {
    let template = r#"{{ printf "%.2f" $value }} {{ or $value (lt $value 1) (eq $value "") }}"#;
    assert_eq!(rendered(template, json!(null)), "no data false");
}

#[test]
fn a_template_that_fails_gives_its_reason_within_bounds() {
    let loops = |body| "{{ range $labels }}".repeat(40) + body + &"{{ end }}".repeat(40);
    assert_eq!(rendered(&loops("a"), json!(1)), "a".repeat(4_093) + "…");
    for (template, reason) in [
        (&*loops(""), "steps"),
        ("{{ $labels.shop | humanize }}", "humanize does not support"),
        (
            r#"{{ printf (print "%99999999f") $value }}"#,
            "printf does not support",
        ),
        ("{{ humanizeTimestamp 1e10 }}", "does not support"),
    ] {
        let text = rendered(template, json!(1));
        assert!(
            text.starts_with("<template error: ") && text.contains(reason),
            "{text}"
        );
    }
}
