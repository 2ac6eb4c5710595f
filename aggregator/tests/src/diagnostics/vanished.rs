//! Tests `vanished` with whole jobs.

use streamgauge_batch::dry_run::DryRun;
use streamgauge_catalog::check::compile;
use streamgauge_diagnostics::InputHealth;
use streamgauge_diagnostics::vanished::{SampledFields, VanishedFields};
use streamgauge_logical_plan::syntax::PARSED;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::combine::CombinerCounters;

const START_MS: i64 = 1_767_268_801_000;

/// Sends a record a second, with `temp` for each `t` and `temperature` for each `-`.
fn watch(aggregate: &str, records: &str) -> VanishedFields {
    let text = format!(
        "topic: t\nfrom: {{ topic: s }}\ntime: record\nwindow: {{ tumbling: 1m }}\n\
         aggregate:\n  hottest: {aggregate}\n"
    );
    let plan = compile("t", &text).unwrap();
    let mut vanished = VanishedFields::default();
    let mut counters = CombinerCounters::default();
    for (second, record) in records.chars().enumerate() {
        let name = if record == 't' { "temp" } else { "temperature" };
        let value = format!(r#"{{"{name}":{second}}}"#);
        let mut batch = BatchBuilder::new();
        batch.push(START_MS, Some(b"k"), Some(value.as_bytes()), &[]);
        // The clock of a dry run stands still, so one dry run would stop taking samples.
        let mut dry_run = DryRun::new(plan.clone(), &[0], START_MS);
        dry_run.add(0, &batch.build().unwrap()).unwrap();
        counters
            .observed
            .add(dry_run.counters().observed.clone(), 0);
        PARSED.take();
        vanished.note(SampledFields::new(&plan, &counters), second as i64 * 1_000);
        assert_eq!(
            PARSED.get(),
            0,
            "examining the samples has run the SQL parser"
        );
    }
    vanished
}

fn warnings(aggregate: &str, records: &str) -> Vec<String> {
    let vanished = watch(aggregate, records);
    vanished.warnings().map(|(it, _)| it.text).collect()
}

#[test]
fn a_field_is_known_to_be_there_only_while_the_latest_sample_has_it() {
    for (records, input_health) in [
        ("-".repeat(60), InputHealth::Unknown),
        ("tt--".to_owned(), InputHealth::Unknown),
        ("--t".to_owned(), InputHealth::Sees),
        ("t".repeat(20) + &"-".repeat(31), InputHealth::Blind),
    ] {
        let vanished = watch("max(temp)", &records);
        assert_eq!(
            Vec::from_iter(vanished.input_healths()),
            [("temp", input_health)]
        );
    }
}

#[test]
fn a_renamed_field_is_reported_until_it_returns() {
    let renamed = "t".repeat(20) + &"-".repeat(31);
    let expected =
        "recent records lack `temp`, which earlier ones had; recent records have temperature";
    assert_eq!(warnings("max(temp)", &renamed), [expected]);
    assert!(warnings("max(coalesce(temp, temperature))", &renamed).is_empty());
    assert!(warnings("max(temp)", &(renamed + "t")).is_empty());
}

#[test]
fn an_optional_field_and_a_short_absence_are_not_reported() {
    for (before, absent) in [
        ("tt-".repeat(20), 60),
        ("t".repeat(3), 60),
        ("t".repeat(40), 25),
    ] {
        let records = before + &"-".repeat(absent);
        assert!(warnings("max(temp)", &records).is_empty(), "{records}");
    }
}
