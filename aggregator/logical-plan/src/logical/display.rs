//! Renders a plan as text: one operator per line, with its inputs indented below it.

use super::{
    ChangelogMode, Distribution, Elements, Firing, Frame, JoinBound, NamedScalar, Operator,
    OverCall, RankFunction, Relation, Scalar, SortKey, Trailing,
};
use crate::declaration::window::duration_text as duration;

impl Relation {
    /// Renders the plan as lines. Plans with equal lines give equal results for the same scans.
    pub fn lines(&self) -> Vec<String> {
        let below = self.inputs.iter().flat_map(Relation::lines);
        let mut own = self.line().replace('\n', " ");
        if self.is_revised {
            own.push_str(", revised for late rows");
        }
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
                let rest = project.rest.iter().map(|_| match &project.omitted[..] {
                    [] => "*".to_owned(),
                    names => format!("* except ({})", names.join(", ")),
                });
                format!(
                    "project {}",
                    list(rest.chain(project.columns.iter().map(column)))
                )
            }
            Operator::Unnest(unnest) => format!(
                "{}unnest {} as {}{}",
                if unnest.is_outer { "outer " } else { "" },
                elements(&unnest.elements),
                self.name,
                part(":", list(unnest.columns.iter().chain(&unnest.ordinality))),
            ),
            Operator::Windows(window) => format!("windows {}", window.text()),
            Operator::TemporalFilter(it) => {
                format!("keep for {} after {}", duration(it.length_ms), it.time.text)
            }
            Operator::Timed(time) => format!("go by the time {}", time.text),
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
                    JoinBound::Nearest => "with the nearest row".to_owned(),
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
                part("; by", columns(&found.by)),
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
            Operator::FirstSeen(_) if self.is_opening_row() => {
                "one row, with the job's first record".to_owned()
            }
            Operator::FirstSeen(distinct) => format!(
                "deduplicate{}{}",
                part(" by", columns(&distinct.by)),
                part("; within", list(distinct.within_ms.map(duration))),
            ),
            Operator::Over(over) => format!(
                "over {}{}{}",
                list(
                    over.calls
                        .iter()
                        .map(|(name, call)| format!("{name}: {}", over_call(call)))
                ),
                part("; per", columns(&over.partition_by)),
                match (over.firing, list(over.order_by.as_deref().map(keys))) {
                    (Some(when), keys) => part("; by", keys) + firing(when),
                    (None, keys) => part("; at the end, by", keys),
                },
            ),
            Operator::Fill(fill) => {
                let groups = part("; per", columns(&fill.groups));
                format!("fill the gaps of {}{groups}", fill.bucket_of.text)
            }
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

impl OverCall {
    /// The call as text, with only its main arguments and without its frame.
    pub fn short_text(&self) -> String {
        match self {
            OverCall::Aggregate { call, .. } => call.text.clone(),
            OverCall::Lag { value, offset, .. } => format!("{}({})", lag_name(*offset), value.text),
            OverCall::Number(function) => format!("{}()", function.name()),
            OverCall::Distribution(Distribution::PercentRank) => "PERCENT_RANK()".to_owned(),
            OverCall::Distribution(Distribution::CumeDist) => "CUME_DIST()".to_owned(),
            OverCall::Distribution(Distribution::Ntile(buckets)) => format!("NTILE({buckets})"),
            OverCall::Nth(value, nth) => match nth.index {
                Some(index) => format!("NTH_VALUE({}, {})", value.text, index + 1),
                None => format!("LAST_VALUE({})", value.text),
            },
            OverCall::Interpolate(value) => format!("interpolate({})", value.text),
        }
    }
}

fn lag_name(offset: i64) -> &'static str {
    if offset < 0 { "LEAD" } else { "LAG" }
}

fn over_call(call: &OverCall) -> String {
    match (call, call.frame()) {
        (
            OverCall::Lag {
                value,
                offset,
                default,
                ..
            },
            _,
        ) => {
            let default = part(",", list(default.iter().map(|default| &default.text)));
            let (name, rows) = (lag_name(*offset), offset.abs());
            format!("{name}({}, {rows}{default})", value.text)
        }
        (_, Some(frame)) => format!("{} of {}", call.short_text(), frame_text(frame)),
        _ => call.short_text(),
    }
}

fn frame_text(frame: Frame) -> String {
    let Some(Trailing { is_range, from, to }) = frame.trailing() else {
        return format!("{frame:?}");
    };
    let length = match (is_range, from) {
        (false, None) => "all rows so far".to_owned(),
        (true, None) => "all times so far".to_owned(),
        (false, Some(rows)) => format!("{} rows", (rows - to).saturating_add(1)),
        (true, Some(range_ms)) => duration(range_ms - to),
    };
    match (is_range, to) {
        (_, 0) => length,
        (false, rows) => format!("{length}, ending {rows} before the row"),
        (true, ms) => format!("{length}, ending {} before the row", duration(ms)),
    }
}

fn elements(elements: &Elements) -> String {
    let texts = |all: &[Scalar]| list(all.iter().map(|it| &it.text));
    match elements {
        Elements::List(list) => list.text.clone(),
        Elements::Rows(rows) => list(rows.iter().map(|row| {
            format!(
                "({}){}",
                texts(&row.values),
                part(" if", texts(&row.conditions))
            )
        })),
        Elements::Watermark => "the watermark".to_owned(),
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

/// Prefixes `text` with `label`. Returns an empty string if `text` is empty.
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
