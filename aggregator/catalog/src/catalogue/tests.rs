use std::cell::Cell;

use streamgauge_formats::decode::DecodeError;

use super::*;
use crate::check::{compile, compile_over};

fn text(topic: &str, format: &str) -> String {
    format!(
        "topic: {topic}\nfrom: {{ topic: s, format: {format} }}\ntime: record\n\
         window: {{ tumbling: 1m }}\naggregate: {{ n: sum(v) }}\n"
    )
}

#[test]
fn a_definition_that_is_held_is_compiled_once_among_any_number_of_others() {
    let texts = Vec::from_iter((0..4 * NEWEST_MAX).map(|at| text(&format!("held-{at}"), "json")));
    let held = Vec::from_iter(texts.iter().map(Definition::of));
    let plans = Vec::from_iter(texts.iter().map(|text| plan(text).unwrap()));
    for ((text, first), held) in texts.iter().zip(&plans).zip(&held) {
        assert!(Arc::ptr_eq(first, &plan(text).unwrap()));
        assert!(Arc::ptr_eq(
            held.job().unwrap(),
            &declaration(text).unwrap()
        ));
    }
}

#[test]
fn definitions_that_nobody_holds_are_bounded_in_number_and_size() {
    let mut catalogue = Catalogue::default();
    for (bytes, alive_max) in [(1, NEWEST_MAX), (NEWEST_TEXT_BYTES_MAX / 2, 3)] {
        let texts = (0..20 * NEWEST_MAX).map(|at| format!("{at}{}", "#".repeat(bytes)));
        let all =
            Vec::from_iter(texts.map(|it| Arc::downgrade(&catalogue.get_or_insert(it.into()))));
        let alive = all.iter().filter(|it| it.strong_count() > 0).count();
        assert!((1..=alive_max).contains(&alive), "{alive}");
        assert!(catalogue.by_job.len() <= 6 * NEWEST_MAX);
    }
}

#[test]
fn plans_that_run_share_no_schemas() {
    let keyed = "json, key_format: avro";
    for text in ["avro", "protobuf", keyed].map(|format| text("t", format)) {
        compile("t", &text).unwrap().schemas.insert_unknown(1);
        let answer = compile("t", &text).unwrap().schemas.get(1);
        assert!(matches!(answer, Err(DecodeError::NeedsSchema { .. })));
    }
}

#[test]
fn a_view_is_made_again_only_after_a_change_of_what_it_has_looked_up() {
    let (definition, made) = (Definition::of(text("viewed", "json")), Cell::new(0));
    let view = |changed: &str, fits: bool| {
        let find = |topic: &str| SourceTopic::of((topic == changed).then_some("changed"));
        let make = |find: &dyn Fn(&str) -> SourceTopic| {
            made.set(made.get() + 1);
            find("s")
        };
        let found = definition.view(&find, |_| fits, make);
        (*found == SourceTopic::Plain, made.get())
    };
    assert_eq!(view("", true), (true, 1));
    assert_eq!(view("other", true), (true, 1));
    assert_eq!(view("s", true), (false, 2));
    assert_eq!(view("", true), (true, 2));
    assert_eq!(view("s", false), (false, 3));
    for _ in 0..2 * VIEWS_MAX {
        let (_, before) = view("s", false);
        assert_eq!(view("", true), (true, before), "a view in use stays");
    }
    assert_eq!(lock(&definition.views).len(), VIEWS_MAX);
}

#[test]
fn rules_are_compiled_once_for_each_version_of_their_source() {
    let rules = "topic: once\nfrom: { topic: t }\nrules: [{ alert: High, expr: n > 1 }]\n";
    let _held = Definition::of(rules);
    let over = |source: &str| {
        let plan = compile_over("once", rules, |_| SourceTopic::of(Some(source)));
        plan.map(|plan| plan.rules.unwrap())
    };
    let (present, next) = (text("t", "json"), text("t", "json").replace("1m", "5m"));
    let [first, second] = [&present, &next].map(|source| over(source).unwrap());
    assert!(!Arc::ptr_eq(&first, &second));
    assert!(over(&present.replace("n: sum", "m: sum")).is_err());
    assert!(Arc::ptr_eq(&first, &over(&present).unwrap()));
    assert!(Arc::ptr_eq(&second, &over(&next).unwrap()));
}

#[test]
fn only_the_stored_declaration_gets_the_stored_plan() {
    let stored = Definition::of(text("stored", "json"));
    let job = stored.job().unwrap();
    assert!(Arc::ptr_eq(&plan_of(job).unwrap(), stored.plan().unwrap()));
    let mut edited = Declaration::clone(job);
    edited.topic = "edited".to_owned();
    assert_eq!(plan_of(&edited).unwrap().topic, "edited");
}
