//! Explains a job as text: what combine reads and sends, the plan that runs, and the output topics.

mod names;
mod stages;

use streamgauge_formats::decode::{Decoder, path_text};
use streamgauge_logical_plan::declaration::window::duration_text as duration;
use streamgauge_logical_plan::declaration::{Declaration, Pattern};
use streamgauge_logical_plan::event_time::EventTime;
use streamgauge_logical_plan::logical::Operator;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::Stages;
use streamgauge_sql::AdHocStatement;

/// Describes the plan of a declaration without rules.
pub fn explain(job: &Declaration, plan: &Plan) -> String {
    // Partition counts are not shown, so use 2 to stand for any parallel layout.
    let parallelism = job.parallelism.map_or(2, |declared| declared.min(2));
    let stages = plan.stages_for(parallelism, job.parallelism.is_some(), 2);
    let stages = stages.filter(|_| plan.sends_events());
    let merge = match stages.as_ref().map(|it| &it.layout.stages[..]) {
        Some(all @ [_, _, ..]) => &format!("merge, in {} stages", all.len()),
        Some([2]) => "merge, in each partition",
        None if plan.is_partitioned() || plan.is_copartitioned() => "merge, in each partition",
        _ => "merge, in one partition",
    };
    computation(job, plan, merge, stages.as_ref()) + &outputs(job, plan)
}

/// Describes the plan of an ad hoc query, which has no stages and writes no topic.
pub(crate) fn explain_query(query: &AdHocStatement, job: &Declaration, plan: &Plan) -> String {
    let mut lines = Lines(computation(job, plan, "merge", None));
    let order = query.order.iter().map(|key| match key.is_descending {
        true => format!("{} DESC", key.column),
        false => key.column.clone(),
    });
    lines.stage("return the rows");
    lines.add("order by", &list(order));
    lines.add(
        "offset",
        &list((query.offset > 0).then(|| query.offset.to_string())),
    );
    lines.add("limit", &list(query.limit.map(|it| it.to_string())));
    lines.0
}

/// Describes combine for each input, and then the operators under the heading `merge`.
fn computation(job: &Declaration, plan: &Plan, merge: &str, stages: Option<&Stages>) -> String {
    let mut lines = Lines(String::new());
    for (number, (source, time)) in plan.inputs().into_iter().enumerate() {
        let input = plan.event_inputs().and_then(|inputs| inputs.get(number));
        let decoder = input.map_or(&plan.decoder, |input| &input.decoder);
        lines.stage(&format!("combine {}", source.topic));
        lines.add("unnest", &source.unnest.join("."));
        lines.add("decode", &fields(decoder));
        lines.add("time", &time_text(time, plan));
        lines.add("looks up", &broadcast_tables(plan, number));
        lines.add("sends", sent(plan, number));
    }
    lines.stage(merge);
    // Legacy operator chains have no compiled logical plan, and run the declared one.
    let compiled = plan.tree.as_ref().and_then(|tree| tree.logical.clone());
    let logical = compiled.unwrap_or_else(|| job.logical_plan());
    let (operators, names) = names::named_lines(&logical.root);
    for line in operators {
        lines.stage(&format!("  {line}"));
    }
    for relation in logical.root.all() {
        if let Operator::Match(found) = &relation.operator {
            lines.pattern(&found.pattern);
        }
    }
    for (label, text) in stages.into_iter().flat_map(stages::lines) {
        lines.add(&label, &names::shown(&text, &names));
    }
    if plan.latest.is_some() {
        let latest = "the last result of each key; a tombstone takes it back";
        lines.add("latest", latest);
    }
    let delay = Some(plan.result_delay_ms()).filter(|delay_ms| *delay_ms > 0);
    let delay = delay.map(|it| format!("{}, for records without a partner", duration(it)));
    lines.add("delay", &list(delay));
    let growing = plan.aggregates.iter().filter(|it| it.function.grows());
    lines.add("state grows", &list(growing.map(|it| &it.name)));
    lines.add("forget after", &list(job.forget_after_ms.map(duration)));
    lines.0
}

fn outputs(job: &Declaration, plan: &Plan) -> String {
    let mut lines = Lines(String::new());
    lines.stage(&format!("write {}", job.topic));
    if plan.writes_upserts() {
        let upserts = "the last value of each key counts; a tombstone deletes its row";
        lines.add("upserts", upserts);
    }
    lines.add("late", &list(&plan.late_topic));
    lines.add("unreadable", &list(&plan.dead_letter_topic));
    lines.0
}

/// Describes combine's output for an input, after the filter right above the scan.
fn sent(plan: &Plan, input: usize) -> &'static str {
    let scan = plan.tree.as_ref().and_then(|tree| tree.scans.get(input));
    if !plan.sends_events()
        || scan.is_some_and(|scan| scan.partials.is_some()) && plan.latest.is_none()
    {
        "partial aggregates, by group and pane"
    } else if let Some(way) = plan.tree.as_ref().and_then(|tree| tree.broadcast(input)) {
        match way.partials {
            Some(_) => "partial aggregates, and each record that merge must look up",
            None => "joined rows, and each record that merge must look up",
        }
    } else if plan.selection().is_some() {
        "each result"
    } else {
        "each record"
    }
}

/// The tables in which combine looks up the records of an input.
fn broadcast_tables(plan: &Plan, input: usize) -> String {
    let way = plan.tree.as_ref().and_then(|tree| tree.broadcast(input));
    let topics = plan.source_topics();
    way.map_or(String::new(), |way| {
        let tables = list(way.tables.iter().filter_map(|table| topics.get(*table)));
        format!("{tables}, in a copy of up to 128 MiB (broadcast join)")
    })
}

struct Lines(String);

impl Lines {
    fn stage(&mut self, name: &str) {
        self.0 += &format!("{name}\n");
    }

    fn add(&mut self, label: &str, text: &str) {
        if !text.is_empty() {
            self.0 += &format!("  {label:<11} {text}\n");
        }
    }

    fn pattern(&mut self, pattern: &Pattern) {
        let order = if pattern.is_strict {
            "strict"
        } else {
            "relaxed"
        };
        let within = pattern.within_ms.map_or(String::new(), |within_ms| {
            format!(", within {}", duration(within_ms))
        });
        self.add(
            "pattern",
            &format!(
                "{order}{within}, at most {} partial matches for a key",
                pattern.partial_matches_max
            ),
        );
        for step in &pattern.sequence {
            let times = match step.quantifier.map(|times| (times.min, times.max)) {
                None => "none".to_owned(),
                Some((min, u32::MAX)) => format!("{min} or more"),
                Some((min, max)) if min == max => min.to_string(),
                Some((min, max)) => format!("{min} to {max}"),
            };
            self.add(
                "  step",
                &format!("{} ({times}): {}", step.name, step.condition.text),
            );
        }
    }
}

fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    items
        .into_iter()
        .map(|item| item.to_string())
        .collect::<Vec<_>>()
        .join(", ")
}

fn fields(decoder: &Decoder) -> String {
    let paths = (0..).map(|slot| decoder.projection().path(slot));
    list(paths.take_while(|path| !path.is_empty()).map(path_text))
}

fn time_text(time: Option<&EventTime>, plan: &Plan) -> String {
    let time = match time {
        None => return "a table, which is read first".to_owned(),
        Some(EventTime::Field { expression, .. }) => expression.text(),
        Some(EventTime::Record) => "the record's timestamp",
        Some(clock) => return clock.text(),
    };
    let idle = duration(plan.idle_timeout_ms);
    let disorder = duration(plan.max_out_of_orderness_ms);
    format!("{time}, up to {disorder} out of order, idle after {idle}")
}
