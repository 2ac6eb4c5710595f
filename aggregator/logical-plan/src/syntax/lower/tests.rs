use proptest::prelude::*;
use proptest::sample::select;

use crate::syntax::parse;

/// Released names of columns have these spellings.
const SPELLINGS: [(&str, &str); 18] = [
    ("j.'k'", "j.'k'"),
    ("case when a then when end", "CASE WHEN a THEN when END"),
    ("a==1 or b!=2", "a = 1 OR b <> 2"),
    ("x not null", "x IS NOT NULL"),
    ("a.tags[1:2]", "(a.tags)[1:2]"),
    ("x>any(a)", "x > ANY(a)"),
    ("cast(x as numeric(9, 2))", "CAST(x AS NUMERIC(9,2))"),
    ("x::array<array<int32>>", "x::ARRAY<ARRAY<Int32>>"),
    ("x::character varying(4)", "x::CHARACTER VARYING(4)"),
    (
        "interval '1' day(3) to hour",
        "INTERVAL '1' DAY (3) TO HOUR",
    ),
    ("trim(leading from s)", "TRIM(LEADING ' ' FROM s)"),
    ("substr(s,1,2)", "SUBSTR(s, 1, 2)"),
    ("floor(t to min)", "FLOOR(t TO min)"),
    ("map['a',1]", "map('a', 1)"),
    ("json_objectagg(key k value v)", "json_objectagg(k, v)"),
    ("json_object(key 'k' value v)", "json_object('k' VALUE v)"),
    (
        "quantile(0.9)(x)filter(where y)",
        "quantile(0.9)(x) FILTER (WHERE y)",
    ),
    (
        "f(x)within group(order by y desc)",
        "f(x) WITHIN GROUP (ORDER BY y DESC)",
    ),
];

#[test]
fn an_expression_has_its_released_spelling() {
    for (written, spelling) in SPELLINGS {
        assert_eq!(parse(written).unwrap().to_string(), spelling);
    }
}

#[test]
fn a_syntax_error_names_its_word_and_place() {
    for (text, column, reason) in [
        ("a + ", 3, "something is missing after '+'"),
        ("f(a b)", 5, "unexpected 'b'"),
        ("cast(a, int)", 7, "unexpected ','"),
        ("case when a then b", 18, "END is missing after 'b'"),
        ("v => 10", 3, "unexpected '=>'"),
        ("a not + b", 7, "unexpected '+'"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(error.reason.ends_with(reason), "{text}: {}", error.reason);
        assert_eq!(error.column, column, "{text}");
    }
}

proptest! {
    #![proptest_config(test_scale::cases(2_000))]

    #[test]
    fn any_words_give_an_error_or_a_tree_that_its_spelling_gives_again(
        words in prop::collection::vec(select(Vec::from_iter(
            "a b.c 1 'x' ( ) [ ] { } , . : :: * + - = not and in is null between case when then end \
             cast as int array < > interval day to trim from f( distinct order by over".split(' '),
        )), 1..9),
    ) {
        if let Ok(tree) = parse(&words.join(" "))
            && !format!("{tree:?}").contains("Unsupported")
            && !tree.to_string().contains("--")
        {
            prop_assert_eq!(parse(&tree.to_string()).ok(), Some(tree));
        }
    }
}
