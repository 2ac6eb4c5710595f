use proptest::prelude::*;

use super::*;

fn refusal(query: &str) -> String {
    match Query::parse(query) {
        Ok(query) => panic!("{query:?}"),
        Err(error) => error.to_string(),
    }
}

#[test]
fn errors_name_their_place_and_cause() {
    for (query, part) in [
        ("rat(a[5m])", "1:1: parse error: unknown function rat"),
        ("RATE(a[5m])", "write rate"),
        ("histogram_count(a)", "results have no native histograms"),
        (
            "rate(a)",
            "1:6: parse error: rate needs a range vector here",
        ),
        ("sum(a[5m])", "apply a function such as sum_over_time"),
        ("topk(a)", "topk needs a scalar here"),
        ("round()", "expected round(instant vector, [scalar])"),
        ("abs(a, b)", "wrong number of arguments"),
        ("abs(a,)", "expected a metric"),
        ("label_join(a, '', '-')", "label cannot be empty"),
        ("label_replace(a, 'b', '', 'c', '(')", "unclosed group"),
        ("a[5m] + 1", "but got a range vector"),
        ("-'a'", "but got a string"),
        ("a or 0", "vector(0) converts a scalar"),
        ("a and on(b) group_left c", "takes no group_left"),
        ("a * on(b) 2", "need two instant vectors"),
        ("a * on(b) group_left(b) c", "cannot copy it"),
        ("sum(a)[5m]", "add a step as in [5m:1m]"),
        ("a offset 1m [5m]", "must directly follow a selector"),
        ("a[5m][1h:]", "a subquery needs an instant vector"),
        ("a[0s]", "at least 1ms"),
        ("a[5m:0]", "at least 1ms"),
        ("sum(a) offset 1m", "must follow a selector or a subquery"),
        ("a @ 1 offset 1m @ 2", "once each"),
        ("a @ now()", "start() or end()"),
        ("1 < 2", "needs the modifier bool"),
        ("sum(1)", "sum needs an instant vector"),
        ("{}", "needs a condition"),
        ("{shop=~\".*\"}", "needs a condition"),
        (
            "a{shop=~\"(\"}",
            "regular expression cannot be used: unclosed group",
        ),
        ("a{shop}", "expected =, !=, =~ or !~ after shop"),
        ("a +", "ends too early"),
        ("a\n  b", "2:3: parse error"),
        ("", "ends too early"),
        ("a offset inf", "expected a duration"),
    ] {
        let refusal = refusal(query);
        assert!(refusal.contains(part), "{query}: {refusal}");
    }
}

#[test]
fn an_offset_without_a_unit_is_in_seconds() {
    for (query, offset_ms) in [("a offset 60", 60_000), ("a offset -1.5", -1_500)] {
        assert_eq!(
            Query::parse(query).unwrap().tree.selections[0]
                .selector
                .offset_ms,
            offset_ms
        );
    }
}

#[test]
fn deep_and_long_expressions_are_refused() {
    for query in [
        "(".repeat(10_000),
        "-".repeat(10_000),
        format!("1{}", "+1".repeat(5_000)),
        format!("1{}", "^1".repeat(5_000)),
        "sum(".repeat(3_000),
    ] {
        assert!(
            refusal(&query).contains("more than 200 parts"),
            "{query:.20}"
        );
    }
    assert!(refusal(&" ".repeat(20_000)).contains("longer than"));
}

#[test]
fn all_patterns_of_a_query_share_a_limit() {
    let query = ["m{g=~\"a{25000}\"}"; 20].join(" + ");
    assert!(refusal(&query).contains("more than 8 MiB together"));
    let query = ["label_replace(m, 'a', '', 'b', 'a{25000}')"; 20].join(" + ");
    assert!(refusal(&query).contains("more than 8 MiB together"));
}

#[test]
fn selectors_of_all_forms_are_read() {
    for (text, takes, refuses) in [
        ("a", "a", "b"),
        ("{__name__=~\"a.*\"}", "ab", "ba"),
        ("{\"a\", }", "a", "b"),
        (r"{__name__=~`/{id}\w`}", "/{id}a", "/{id}ü"),
        ("{__name__!=\"b\", __name__!~\"c|\"}", "a", "c"),
    ] {
        let selector = Selector::parse(text).unwrap();
        let all = |name: &str| selector.matchers.iter().all(|matcher| matcher.takes(name));
        assert!(all(takes) && !all(refuses), "{text}");
    }
    for text in ["1", "a + b", "a[5m]", "a @ 1", "abs(a)"] {
        assert!(Selector::parse(text).is_err(), "{text}");
    }
}

#[test]
fn a_metric_may_have_the_name_of_a_keyword() {
    for name in [
        "on",
        "or",
        "group_left",
        "offset",
        "rate",
        "topk",
        "a:b",
        ":a",
    ] {
        let query = Query::parse(&format!("{name} + {name} or rate({name}[5m:])"));
        assert_eq!(query.unwrap().tree.selections.len(), 3, "{name}");
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn no_text_makes_the_parser_panic(
        text in "[a-c0-9.{}()\\[\\]\"'`\\\\=!~<>+*/^%, é#@:\n-]{0,40}",
    ) {
        let _ = Query::parse(&text);
    }
}
