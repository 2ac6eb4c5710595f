//! A plan in words: which stage does what.

use crate::compiled::flow::{Conditions, Flow};
use crate::compiled::job::Job;
use crate::compiled::plan::Plan;
use crate::formats::decode::{Decoder, path_text};
use crate::query::declaration::legacy::NEVER_MS;
use crate::query::declaration::window::duration_text as duration;
use crate::query::declaration::{Column, Declaration, Pattern, Window, Within};
use crate::query::event_time::EventTime;

/// Describes the plan of a declaration without rules.
pub fn explain(job: &Declaration, plan: &Plan) -> String {
    let mut lines = Lines(String::new());
    let flow = plan.flow.as_deref();
    for (number, (source, time)) in plan.inputs().into_iter().enumerate() {
        let input = plan.event_inputs().map(|inputs| &inputs[number]);
        lines.stage(&format!("combine {}", source.topic));
        lines.add("unnest", &source.unnest.join("."));
        lines.add(
            "decode",
            &fields(input.map_or(&plan.decoder, |input| &input.decoder)),
        );
        lines.add("time", &time_text(time, plan));
        lines.add(
            "where",
            &input.map_or_else(
                || list(plan.predicate.iter().map(|predicate| predicate.text())),
                |input| conditions(&input.filter),
            ),
        );
        lines.add(
            "sends",
            if plan.sends_events() {
                "each record"
            } else {
                "partial aggregates, by group and pane"
            },
        );
    }
    lines.stage(if plan.is_partitioned() || plan.is_copartitioned() {
        "merge, in each partition"
    } else {
        "merge, in one partition"
    });
    if plan.latest.is_some() {
        lines.add(
            "latest",
            "the last result of each key; a tombstone takes it back",
        );
    }
    if let Some(tree) = &job.tree {
        // Combine evaluates a filter that is right above a scan.
        lines
            .0
            .extend(tree.root.lines().iter().map(|line| format!("  {line}\n")));
        lines.add("forget after", &list(job.forget_after_ms.map(duration)));
        lines.results(job, plan);
        return lines.0;
    }
    if let Some(flow) = flow {
        lines.joins(job, flow);
    }
    if let Some(pattern) = &job.pattern {
        lines.pattern(pattern);
    }
    lines.add("window", &list(job.window.iter().map(Window::text)));
    lines.add("group by", &columns(&job.group_by));
    lines.add("aggregate", &columns(&job.aggregate));
    let growing = plan
        .aggregates
        .iter()
        .filter(|aggregate| aggregate.function.grows());
    lines.add(
        "state grows",
        &list(growing.map(|aggregate| &aggregate.name)),
    );
    lines.add(
        "having",
        &list(job.having.iter().map(|having| &having.text)),
    );
    lines.results(job, plan);
    lines.0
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

    fn results(&mut self, job: &Declaration, plan: &Plan) {
        self.stage(&format!("write {}", job.topic));
        self.add(
            "select",
            &columns(job.select.as_deref().unwrap_or_default()),
        );
        if plan.writes_upserts() {
            self.add(
                "upserts",
                "the last value of each key counts; a tombstone deletes its row",
            );
        }
        self.add("late", &list(&plan.late_topic));
        self.add("unreadable", &list(&plan.dead_letter_topic));
    }

    fn joins(&mut self, job: &Declaration, flow: &Flow) {
        for (declared, join) in job.join.iter().zip(&flow.joins) {
            let within = match join.within {
                Within::Interval {
                    before_ms,
                    after_ms,
                } => format!(
                    "from {} before to {} after",
                    duration(before_ms),
                    duration(after_ms)
                ),
                Within::SameWindow => "in the same window".to_owned(),
                Within::Table => "as of the event's time".to_owned(),
            };
            self.add(
                &format!("{:?} join", join.kind).to_lowercase(),
                &format!("{}, {within}", declared.source.topic),
            );
            let keys = join.left_key.0.iter().zip(&join.right_key.0);
            self.add(
                "  by key",
                &list(
                    keys.map(|((left, _), (right, _))| {
                        format!("{} = {}", left.text(), right.text())
                    }),
                ),
            );
            self.add("  each pair", &conditions(&join.residual));
        }
        self.add("where", &conditions(&flow.filter));
        if flow.result_delay_ms() > 0 {
            self.add(
                "delay",
                &format!(
                    "{}, for records without a partner",
                    duration(flow.result_delay_ms())
                ),
            );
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
        self.add("  by key", &columns(&pattern.by));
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

fn conditions(conditions: &Conditions) -> String {
    list(conditions.0.iter().map(|condition| condition.text()))
}

fn columns(columns: &[Column]) -> String {
    list(columns.iter().map(
        |Column { name, expression }| match *name == expression.text {
            true => name.clone(),
            false => format!("{name}: {}", expression.text),
        },
    ))
}

fn time_text(time: Option<&EventTime>, plan: &Plan) -> String {
    let time = match time {
        None => return "a table, which is read first".to_owned(),
        Some(EventTime::Field { expression, .. }) => expression.text(),
        Some(EventTime::Record) => "the record's timestamp",
        Some(clock) => return clock.text(),
    };
    let idleness = match plan.idle_timeout_ms {
        NEVER_MS => "never idle".to_owned(),
        timeout_ms => format!("idle after {}", duration(timeout_ms)),
    };
    let disorder = duration(plan.max_out_of_orderness_ms);
    format!("{time}, up to {disorder} out of order, {idleness}")
}
