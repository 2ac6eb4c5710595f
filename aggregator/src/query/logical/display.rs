//! A plan as text: an operator a line, with its inputs indented below it.

use super::{
    ChangelogMode, Firing, Frame, JoinBound, NamedScalar, Operator, OverCall, RankFunction,
    Relation, SortKey,
};
use crate::query::declaration::window::duration_text as duration;

impl Relation {
    /// Plans with the same lines compute the same from the same scans.
    pub fn lines(&self) -> Vec<String> {
        let below = self.inputs.iter().flat_map(Relation::lines);
        let own = self.line().replace('\n', " ");
        let indented = below.map(|line| format!("  {line}"));
        std::iter::once(own).chain(indented).collect()
    }

    pub fn line(&self) -> String {
        match &self.operator {
            Operator::Scan(scan) => {
                let mode = match scan.changelog {
                    ChangelogMode::Append => "",
                    ChangelogMode::Upsert => ", the last row of each key",
                    ChangelogMode::Debezium => ", the last row of each key, from Debezium events",
                    ChangelogMode::Maxwell => ", the last row of each key, from Maxwell events",
                    ChangelogMode::Canal => ", the last row of each key, from Canal events",
                };
                let included = ["database", "table"].iter().zip(&scan.included);
                let included = String::from_iter(included.filter_map(|(kind, pattern)| {
                    Some(format!(", {kind} {}", pattern.as_ref()?.text))
                }));
                let topics = list(scan.sources.iter().map(|source| &source.topic));
                format!("scan {topics}{mode}{included}")
            }
            Operator::Filter(condition) => format!("filter {}", condition.text),
            Operator::Project(project) => {
                let rest = project.rest.iter().map(|_| "*".to_owned());
                format!(
                    "project {}",
                    list(rest.chain(project.columns.iter().map(column)))
                )
            }
            Operator::Unnest(unnest) => format!(
                "{}unnest {} as {}{}",
                if unnest.is_outer { "outer " } else { "" },
                unnest.list.text,
                self.name,
                part(":", list(unnest.columns.iter().chain(&unnest.ordinality))),
            ),
            Operator::Windows(window) => format!("windows {}", window.text()),
            Operator::Union => "union all".to_owned(),
            Operator::Join(join) => {
                let bound = match join.bound {
                    JoinBound::None => "without a bound on time".to_owned(),
                    JoinBound::Interval {
                        before_ms,
                        after_ms,
                    } => {
                        format!(
                            "from {} before to {} after",
                            duration(before_ms),
                            duration(after_ms)
                        )
                    }
                    JoinBound::Window => "in the same window".to_owned(),
                    JoinBound::AsOfEventTime => "as of the event's time".to_owned(),
                    JoinBound::AsOfProcessingTime => "with the current rows".to_owned(),
                };
                let kind = format!("{:?}", join.kind).to_lowercase();
                format!("{kind} join on {}; {bound}", join.on.text)
            }
            Operator::Aggregate(aggregate) => format!(
                "aggregate {}{}{}{}{}",
                columns(&aggregate.columns),
                part("; by", columns(&aggregate.group_by)),
                part(
                    ";",
                    list(aggregate.window.iter().map(|window| window.text()))
                ),
                part(
                    "; having",
                    list(aggregate.having.iter().map(|having| &having.text))
                ),
                firing(aggregate.firing),
            ),
            Operator::Match(found) => format!(
                "match {}{}; measures {}",
                list(found.pattern.sequence.iter().map(|step| &step.name)),
                part("; by", columns(&NamedScalar::all_of(&found.pattern.by))),
                columns(&found.columns),
            ),
            Operator::Rank(rank) => format!(
                "top {} by {}{}{}{}",
                rank.limit.unwrap_or(0),
                rank.function.name(),
                part(" of", keys(&rank.order_by)),
                part("; per", columns(&rank.partition_by)),
                firing(rank.firing),
            ),
            Operator::FirstSeen(distinct) => format!(
                "deduplicate{}{}",
                part(" by", columns(&distinct.by)),
                part("; within", list(distinct.within_ms.map(duration))),
            ),
            Operator::Over(over) => format!(
                "over {}{}",
                list(
                    over.calls
                        .iter()
                        .map(|(name, call)| format!("{name}: {}", over_call(call)))
                ),
                part("; per", columns(&over.partition_by)),
            ),
            Operator::Sort(then) => format!("sort by event time{}", part(",", keys(then))),
        }
    }
}

impl RankFunction {
    pub fn name(self) -> &'static str {
        match self {
            RankFunction::RowNumber => "ROW_NUMBER",
            RankFunction::Rank => "RANK",
            RankFunction::DenseRank => "DENSE_RANK",
        }
    }
}

fn over_call(call: &OverCall) -> String {
    match call {
        OverCall::Aggregate { call, frame } => {
            let frame = match frame {
                Frame::Rows(None) => "all rows so far".to_owned(),
                Frame::Range(None) => "all times so far".to_owned(),
                Frame::Rows(Some(rows)) => format!("{} rows", rows + 1),
                Frame::Range(Some(range_ms)) => duration(*range_ms),
            };
            format!("{} of {frame}", call.text)
        }
        OverCall::Lag {
            value,
            offset,
            default,
        } => {
            let default = list(default.iter().map(|default| &default.text));
            format!("LAG({}, {offset}{})", value.text, part(",", default))
        }
        OverCall::Number(function) => format!("{}()", function.name()),
    }
}

fn firing(firing: Firing) -> &'static str {
    match firing {
        Firing::Continuous => "; updated continuously",
        Firing::PerWindow => "",
        Firing::Final => "; final results only",
    }
}

fn keys(keys: &[SortKey]) -> String {
    list(keys.iter().map(|key| {
        let order = match (key.is_descending, key.nulls_first) {
            (false, true) => "",
            (false, false) => " NULLS LAST",
            (true, false) => " DESC",
            (true, true) => " DESC NULLS FIRST",
        };
        format!("{}{order}", key.expression.text)
    }))
}

fn columns(columns: &[NamedScalar]) -> String {
    list(columns.iter().map(column))
}

fn column(NamedScalar { name, expression }: &NamedScalar) -> String {
    match *name == expression.text {
        true => name.clone(),
        false => format!("{name}: {}", expression.text),
    }
}

/// Nothing if the text is empty.
fn part(label: &str, text: String) -> String {
    if text.is_empty() {
        text
    } else {
        format!("{label} {text}")
    }
}

fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}
