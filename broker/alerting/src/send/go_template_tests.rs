//! Cases that a real Alertmanager cannot confirm. `tests/alerts/same_messages.rs` has the rest.

use proptest::prelude::*;
use streamgauge_physical_plan::template::{Library, Template};

use crate::notification::tests::message;
use crate::template::Markup;

/// Puts what comes from alerts into angle quotes.
fn run(text: &str) -> Result<String, String> {
    let mut library = Library::new();
    let template = Template::parse(text, &mut library)?;
    template.check(&library)?;
    let message = message(&[("elm", false), ("amber", true)]);
    let markup = Markup {
        escape: |value, _| format!("«{value}»"),
        bytes_max: 100,
        is_link: false,
    };
    message.renderer(&library)(&template, markup)
}

#[test]
fn what_comes_from_alerts_is_escaped_after_any_function() {
    for (action, expected) in [
        (r#"printf "*%s* %d" .Labels.shop 1"#, "*«amber»* 1"),
        (r#"stringSlice "a" .Labels.shop | join "*""#, "a*«amber»"),
        (r#"reReplaceAll "a" .Labels.shop "a""#, "«amber»"),
        ("printf .Labels.shop | trimSpace | title", "«Amber»"),
        (".StartsAt.Format .Labels.shop", "«amber»"),
        (
            r#".StartsAt | tz "Asia/Tokyo" | date "15:04Z07:00""#,
            "19:01+09:00",
        ),
    ] {
        let text = ["{{ range .Alerts.Firing }}{{", action, "}}{{ end }}"].concat();
        assert_eq!(run(&text).as_deref(), Ok(expected));
    }
}

#[test]
fn firing_alerts_come_first_in_a_text_that_is_cut() {
    let text = "{{ range .Alerts }}{{ .Status }}".to_owned() + &".".repeat(100) + "{{ end }}";
    assert!(run(&text).unwrap().starts_with("firing"));
}

#[test]
fn work_depth_and_output_are_bounded() {
    let loops = |body| "{{ range $.Alerts }}".repeat(40) + body + &"{{ end }}".repeat(40);
    assert_eq!(run(&loops("a")), Ok("a".repeat(101) + "… (alerts: 2)"));
    for (text, reason) in [
        (loops(""), "steps"),
        (
            "{{ $a := 1 }}".to_owned() + &loops("{{ $a = print $a $a }}"),
            "steps",
        ),
        (
            "{{define `a`}}{{template `a`}}{{end}}{{template `a`}}".to_owned(),
            "deeper",
        ),
        ("{{ if 1 }}".repeat(10_000), "deeper"),
        (
            "{{ if 1 }}".to_owned() + &"{{ else if 1 }}".repeat(10_000),
            "deeper",
        ),
        ("{{".to_owned() + &"(".repeat(10_000), "parts"),
        ("{{".to_owned() + &".a".repeat(10_000) + "}}", "parts"),
    ] {
        assert!(run(&text).unwrap_err().contains(reason), "{reason}");
    }
}

proptest! {
    #![proptest_config(test_scale::cases(2_048))]

    #[test]
    fn any_actions_give_a_text_or_a_reason(
        actions in "(\\{\\{-? (if |range |else |end )?\
                    (([.$()|,1ü\"]|:=|.Alerts|len) ?){0,4}\\}\\}){1,3}"
    ) {
        match run(&format!("a{actions}")) {
            Ok(text) => prop_assert!(text.starts_with('a')),
            Err(reason) => prop_assert!(!reason.is_empty()),
        }
    }
}
