//! Finds windows that are shorter than a day over times that have no time of day.

use streamgauge_common::value::Value;
use streamgauge_physical_plan::observed::Observed;
use streamgauge_physical_plan::plan::{EventTime, Plan};

use crate::{Warning, WarningKind};

const DAY_MS: i64 = 86_400_000;

pub(crate) fn in_short_windows(plan: &Plan, observed: &Observed) -> Option<Warning> {
    // A job without windows has a reach of 1 ms, and gets no warning.
    if !(2..DAY_MS).contains(&plan.window.reach_ms()) {
        return None;
    }
    let inputs = plan.inputs();
    let EventTime::Field { expression, .. } = inputs.first()?.1? else {
        return None;
    };
    let (mut has_date, mut has_other) = (false, false);
    for sample in observed.samples.iter().filter(|it| it.input() == 0) {
        plan.visit_rows(sample, |_, row| match expression.evaluate(row) {
            Ok(Value::String(text)) if is_date(&text) => has_date = true,
            Ok(Value::Null) | Err(_) => {}
            Ok(_) => has_other = true,
        });
    }
    (has_date && !has_other).then(|| {
        let time = expression.text();
        let summary = format!("`{time}` has only dates, so all records of a day count at midnight");
        let advice = format!(
            "use windows of a day, or add the time of day, as in concat({time}, ' ', other_field)"
        );
        Warning::new(WarningKind::Other, summary, &advice)
    })
}

/// True for `2026-01-31` and `31.01.2026`.
fn is_date(text: &str) -> bool {
    let digits = text.bytes().filter(u8::is_ascii_digit).count();
    text.len() == 10 && digits == 8 && text.matches(['-', '/', '.']).count() == 2
}
