//! Validates the `join` field of a flat declaration, so that the join's state stays bounded.

use std::collections::BTreeSet;

use streamgauge_common::compilation::Compilation;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_formats::decode::Projection;
use streamgauge_formats::decode::naming::Naming;
use streamgauge_logical_plan::declaration::{Declaration, Join, WindowKind, Within};
use streamgauge_logical_plan::expression::Conjunct;

use crate::events::{FlowCompiler, containment, naming};
use crate::plan::Plan;

/// The maximum number of join windows that contain one record. It is stored once for each.
const OVERLAP_MAX: i64 = 100;

/// Validates the joins. Returns the lines of [`super::Plan::state_text`] for the joins and for the
/// filter after them.
pub(super) fn check_joins(
    declaration: &Declaration,
    compilation: &Compilation,
    diagnostics: &mut Vec<Diagnostic>,
) -> Vec<String> {
    let mut projection = Projection::with_naming(naming(declaration, compilation));
    let mut compiler = FlowCompiler::new(declaration, &mut projection, diagnostics);
    for (input, join) in (1..).zip(&declaration.join) {
        if let Some((field, reason)) =
            why_not(declaration, &compiler.projection.naming, input, join)
        {
            compiler.refuse(&join.on, field, reason);
        }
        let Join {
            source,
            kind,
            within,
            ..
        } = join;
        compiler
            .lines
            .push(format!("join {source:?} {kind:?} {within:?}"));
        let Some(parts) = compiler.conjuncts(&join.on, "join.on") else {
            continue;
        };
        let texts = parts.iter().map(|part| part.whole.expression.text());
        compiler
            .lines
            .extend(texts.map(|text| format!("join on {text}")));
        let wholes = Vec::from_iter(parts.iter().map(|part| &part.whole.expression));
        let has_range = join.within == Within::Table
            && declaration.state_format.has_level_35_defaults()
            && containment(&wholes, input, compiler.projection).is_some();
        let naming = &compiler.projection.naming;
        if let Some(reason) = why_not_on(&parts, naming, (input, join), has_range) {
            compiler.refuse(&join.on, "join.on", reason);
        }
    }
    let mut lines = compiler.lines;
    let predicate = declaration.predicate.iter();
    let parts =
        predicate.flat_map(|text| declaration.scalar(text).compile_conjuncts(&mut projection));
    lines.extend(
        parts
            .flatten()
            .map(|part| format!("where {}", part.whole.expression.text())),
    );
    lines
}

/// Returns the reason if the conjuncts of `on` are not a valid condition for joining `input`.
fn why_not_on(
    parts: &[Conjunct],
    naming: &Naming,
    (input, join): (usize, &Join),
    has_range: bool,
) -> Option<String> {
    if let Some(part) = parts
        .iter()
        .find(|part| part.whole.inputs.last() > Some(&input))
    {
        let text = part.whole.expression.text();
        return Some(format!("'{text}' names a topic that is joined later"));
    }
    let is_key = |left: &BTreeSet<usize>, right: &BTreeSet<usize>| {
        left.last().is_some_and(|last| *last < input) && right.iter().eq([&input])
    };
    let mut equalities = parts.iter().filter_map(|part| part.sides.as_ref());
    // A window join needs no equality: the window serves as its key.
    let has_key = has_range
        || join.within == Within::SameWindow
        || equalities.any(|(one, other)| {
            is_key(&one.inputs, &other.inputs) || is_key(&other.inputs, &one.inputs)
        });
    let (left, right) = (&naming.inputs[0].name, &naming.inputs[input].name);
    let or_range = match join.within {
        Within::Table => {
            format!(", or a range such as {left}.n BETWEEN {right}.low AND {right}.high")
        }
        _ => String::new(),
    };
    (!has_key).then(|| {
        format!("needs an equality between the two sides, such as {left}.id = {right}.id{or_range}")
    })
}

/// Validates a join. Returns the offending field and the reason if it is invalid.
fn why_not(
    declaration: &Declaration,
    naming: &Naming,
    input: usize,
    join: &Join,
) -> Option<(&'static str, String)> {
    let Naming {
        inputs, has_window, ..
    } = naming;
    let name = &inputs[input].name;
    if inputs[..input].iter().any(|other| other.name == *name) {
        return Some((
            "join.as",
            format!("two topics are called '{name}'; help: give each its own name with 'as'"),
        ));
    }
    let Declaration {
        window,
        pattern,
        time,
        ..
    } = declaration;
    let window = window.as_ref();
    let (field, reason) = match join.within {
        Within::Table if join.kind.keeps_right() => (
            "join.type",
            "a table is only looked up: its join is inner or left",
        ),
        Within::Table => return None,
        _ if join.time.is_some() && time.clock.is_some() => (
            "join.time",
            "has no effect: the job uses append time or processing time",
        ),
        Within::Interval { .. } if *has_window => (
            "join.within",
            "cannot be an interval if another join has 'same window'",
        ),
        Within::Interval {
            before_ms,
            after_ms,
        } if before_ms + after_ms < 0 => ("join.within", "the interval is empty"),
        Within::Interval { .. } => return None,
        Within::SameWindow if pattern.is_some() => (
            "join.within",
            "must be an interval, since the job has a pattern",
        ),
        Within::SameWindow if matches!(window?.kind, WindowKind::Session { .. }) => (
            "join.within",
            "two topics have no sessions in common; help: use an interval or other windows",
        ),
        Within::SameWindow if window?.overlap() > OVERLAP_MAX => (
            "window.every",
            "a record would be joined in more than 100 windows",
        ),
        Within::SameWindow => return None,
    };
    Some((field, reason.to_owned()))
}

impl Plan {
    /// True if the job has lookup joins that can run in combine.
    pub fn has_broadcast_joins(&self) -> bool {
        (self.tree.as_ref()).is_some_and(|tree| !tree.broadcasts.is_empty())
    }
}
