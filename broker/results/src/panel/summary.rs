//! One value for each group and column of a panel: for figures, tables and bars.
//!
//! A value covers the closed windows that end in the time range if the column has an exact total
//! over time, and otherwise the last of them. Open windows would make it jump, and could not be
//! compared with closed ones. Only if no closed window ends in the range, it is that of the open
//! window, or of the last one before the range.

use indexmap::IndexMap;
use serde::Serialize;

use super::shape::{Combine, Panel, PanelColumn};
use super::{Members, Selection, owned};
use crate::chart::{ChartQuestion, Number};
use crate::filter::group_name;
use crate::history::History;
use crate::table::Group;
use crate::topic::Merge;
use crate::watched::Contents;

/// See the top of this file.
#[derive(Debug, Serialize)]
pub(super) struct Summary {
    pub columns: Vec<SummaryColumn>,
    /// The largest in the first column come first.
    pub groups: Vec<SummaryGroup>,
    /// The number of groups that are not shown.
    pub more: usize,
    /// True if the values are those of a window that may still change.
    pub is_open: bool,
    /// True if the results begin later than the time range.
    pub is_partial: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct SummaryColumn {
    pub column: String,
    pub merged: Merge,
    /// The start of the first window and the end of the last one. Null for a table, and if there is
    /// no window.
    pub from: Option<i64>,
    pub to: Option<i64>,
    #[serde(skip)]
    ends: Option<Ends>,
}

#[derive(Debug, Serialize)]
pub(super) struct SummaryGroup {
    pub name: String,
    pub labels: IndexMap<String, String>,
    /// One for each column.
    pub values: Vec<Number>,
    /// The same for the earlier period. Empty without a comparison.
    pub previous: Vec<Number>,
}

/// The windows that end from `first` to `last`, both included.
#[derive(Debug, Clone, Copy)]
struct Ends {
    first: i64,
    last: i64,
}

impl Panel {
    /// Also returns the keys of the shown groups.
    pub(super) fn summary(
        &self,
        contents: &Contents,
        selection: &Selection<'_>,
        question: &ChartQuestion,
        closed_until: i64,
        history: History,
    ) -> (Summary, Vec<Vec<String>>) {
        let known_after = history.known_after(contents);
        let ends = self.ends(contents, question, closed_until, known_after);
        let columns = self.columns.iter();
        let columns = Vec::from_iter(columns.map(|column| self.summary_column(column, ends)));
        let has_results = |group: &&Group| match ends {
            Some(ends) => group.has_rows(ends.first.saturating_sub(1), ends.last),
            None => group.current().is_some(),
        };
        let ranked = selection.iter();
        let ranked = ranked.filter(|(_, members)| members.iter().any(has_results));
        let ranked = ranked.map(|(key, members)| {
            let both = self.columns.iter().zip(&columns);
            let values = both.map(|(column, shown)| self.value(members, column, shown.ends));
            (values.collect::<Vec<Number>>(), key, members)
        });
        let mut ranked: Vec<_> = ranked.collect();
        let size = |values: &[Number]| {
            let first = values.first().filter(|value| !value.0.is_nan());
            first.map_or(f64::NEG_INFINITY, |value| value.0)
        };
        ranked.sort_by(|(left, ..), (right, ..)| size(right).total_cmp(&size(left)));
        let more = ranked.len().saturating_sub(question.groups_max);
        ranked.truncate(question.groups_max);
        let keys = ranked.iter().map(|(_, key, _)| owned(key)).collect();
        let groups = ranked.into_iter().map(|(values, _, members)| {
            let labels = self.labels(members);
            let names = Vec::from_iter(labels.values().map(|label| Box::from(label.as_str())));
            SummaryGroup {
                name: group_name(&names),
                labels,
                values,
                previous: Vec::new(),
            }
        });
        let summary = Summary {
            columns,
            groups: groups.collect(),
            more,
            is_open: ends.is_some_and(|ends| ends.last - 1 > closed_until),
            is_partial: ends.is_some() && self.topic.next_end(question.from) <= known_after,
        };
        (summary, keys)
    }

    pub(super) fn compare_summary(
        &self,
        summary: &mut Summary,
        groups: &[Members<'_>],
        known_after: i64,
    ) {
        for (column, shown) in self.columns.iter().zip(&summary.columns) {
            let ends = shown.ends.filter(|_| !summary.is_open).map(|ends| Ends {
                first: self.earlier(ends.first),
                last: self.earlier(ends.last),
            });
            let ends = ends.filter(|ends| ends.first > known_after);
            for (group, members) in summary.groups.iter_mut().zip(groups) {
                group.previous.push(self.value(members, column, ends));
            }
        }
    }

    /// The windows of the time range; see the top of this file. `None` for a table.
    fn ends(
        &self,
        contents: &Contents,
        question: &ChartQuestion,
        closed_until: i64,
        known_after: i64,
    ) -> Option<Ends> {
        let (_, newest) = contents.table.extent().filter(|_| !self.topic.is_table())?;
        let until = question.to.min(closed_until.saturating_add(1));
        if known_after >= newest {
            return None;
        }
        let first = self.topic.next_end(question.from.max(known_after));
        let Some(step_ms) = self.topic.step_ms(question.from) else {
            return (first <= until).then_some(Ends { first, last: until });
        };
        // A job may be any time behind. Only the last window before the range is of interest.
        let mut last = None;
        let before = until.max(question.from);
        let mut time = before.saturating_sub(step_ms.saturating_mul(2));
        while time < until && self.topic.next_end(time) <= until {
            time = self.topic.next_end(time);
            last = Some(time);
        }
        if let Some(last) = last.filter(|last| first <= *last) {
            return Some(Ends { first, last });
        }
        let current = self
            .topic
            .next_end(question.to.min(question.now_ms).saturating_sub(1));
        let is_open = current - 1 > closed_until && self.topic.has_early_results();
        let only = (is_open && newest >= current).then_some(current).or(last);
        let only = only.filter(|end| *end > known_after)?;
        Some(Ends {
            first: only,
            last: only,
        })
    }

    fn summary_column(&self, column: &PanelColumn, ends: Option<Ends>) -> SummaryColumn {
        let windows = &self.topic.plan.window;
        let ends = ends.map(|Ends { first, last }| {
            // Each group has its own last session.
            let is_regular = self.topic.step_ms(last).is_some();
            let takes_last = column.along.is_none() && is_regular;
            let first = if takes_last { last } else { first };
            Ends { first, last }
        });
        let start = |ends: Ends| {
            let window = windows.next_ending_after(ends.first - 1);
            window.map_or(ends.first - 1, |window| window.start())
        };
        SummaryColumn {
            column: column.name.clone(),
            merged: match column.along {
                Some(Combine::Sum) => Merge::Sum,
                Some(Combine::Min) => Merge::Min,
                Some(Combine::Max) => Merge::Max,
                None => Merge::Last,
            },
            from: ends.map(start),
            to: ends.map(|ends| ends.last),
            ends,
        }
    }

    fn value(&self, members: &[&Group], column: &PanelColumn, ends: Option<Ends>) -> Number {
        let of_group = |group: &&Group| {
            let Some(ends) = ends else {
                let current = group.value_at(i64::MAX, column.at);
                return current.filter(|_| self.topic.is_table());
            };
            let totals = group.totals(ends.first.saturating_sub(1), ends.last, column.at);
            (totals.rows > 0).then_some(match column.along {
                Some(Combine::Sum) => totals.sum,
                Some(Combine::Min) => totals.min,
                Some(Combine::Max) => totals.max,
                None => totals.last,
            })
        };
        // Without `across`, there is only one member.
        let combine = |left, right| column.across.map_or(left, |across| across.of(left, right));
        let value = members.iter().filter_map(of_group).reduce(combine);
        let is_zero = ends.is_some() && column.is_zero_without_records;
        let value = value.filter(|value| !value.is_nan());
        Number(value.unwrap_or(if is_zero { 0.0 } else { f64::NAN }))
    }
}
