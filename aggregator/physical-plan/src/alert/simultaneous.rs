//! Evaluates rules where a group can have several rows in one window. A condition holds if it holds
//! for any of them, so that a harmless row cannot hide an alarming one.

use streamgauge_aggregates::window::Window;

use super::Rules;
use super::columns::Columns;
use super::history::Verdicts;
use super::record::EvalContext;
use super::state::Verdict;

/// Like [`super::evaluator::look`], for several rows. `rows` is a JSON array with the text of each.
/// If a row is unreadable, it may be the alarming one, so every verdict but `Holds` becomes
/// `Unknown`.
pub(super) fn look<T>(
    rules: &Rules,
    group: &[u8],
    window: Window,
    rows: &str,
    then: impl FnOnce(&EvalContext<'_>, Verdicts) -> T,
) -> T {
    let texts: Vec<String> = serde_json::from_str(rows).unwrap_or_default();
    let mut has_failure = false;
    let rows = Vec::from_iter(texts.iter().filter_map(|json| {
        let mut row = rules.columns.decode(json)?;
        Columns::add_omitted_bounds(&rules.source, rules.shown(window), &mut row);
        has_failure |= rules.iter().any(|rule| rule.failure(&mut row).is_some());
        Some((json.as_str(), row))
    }));
    let (mut verdicts, mut deciding) = (Verdicts::OVER, Vec::new());
    for (at, rule) in rules.iter().enumerate() {
        let evaluated = rows.iter().map(|it| (rule.evaluate(Some(&it.1), None), it));
        let most_urgent = evaluated.max_by_key(|(verdict, _)| urgency(*verdict));
        let known = most_urgent.filter(|it| it.0 == Verdict::Holds || rows.len() == texts.len());
        verdicts.set(at, known.map_or(Verdict::Unknown, |it| it.0));
        deciding.extend(most_urgent.map(|(_, (json, row))| (*json, row)));
    }
    let context = EvalContext {
        rules,
        group,
        window,
        json: None,
        row: None,
        deciding: &deciding,
        is_silent: false,
        has_failure,
        forecasts: &[],
    };
    then(&context, verdicts)
}

/// Merges a late row's verdicts with the window's earlier ones, keeping the more urgent.
pub(super) fn with_earlier(
    context: &EvalContext<'_>,
    earlier: Verdicts,
    mut late: Verdicts,
) -> Verdicts {
    for (at, rule) in context.rules.iter().enumerate() {
        // Ignore an earlier verdict that an empty window also gets: no row may have caused it.
        let is_of_row = earlier.get(at) != rule.evaluate(None, None);
        if is_of_row && urgency(earlier.get(at)) > urgency(late.get(at)) {
            late.set(at, earlier.get(at));
        }
    }
    late
}

fn urgency(verdict: Verdict) -> u8 {
    match verdict {
        Verdict::Unknown => 0,
        Verdict::Over => 1,
        Verdict::Between => 2,
        Verdict::Holds => 3,
    }
}
