//! One value for each group and column of a panel: for figures, tables and bars.
//!
//! If a column can be combined over windows, its value covers the closed windows that end in the
//! time range. Otherwise it is the value of the last of them. Open windows are excluded, because
//! they would make the value jump, and cannot be compared with closed ones. Only if no closed
//! window ends in the range is the open window used, or else the last window before the range.

use indexmap::IndexMap;
use serde::Serialize;

use super::shape::{Panel, PanelColumn};
use super::{Members, Selection, owned};
use crate::chart::{ChartQuery, Number};
use crate::filter::group_name;
use crate::history::History;
use crate::measure::Coverage;
use crate::table::{Group, Table};
use crate::topic::Merge;
use crate::watched::Contents;

#[derive(Debug, Serialize)]
pub(super) struct Summary {
    pub columns: Vec<SummaryColumn>,
    /// Sorted by the first column, in descending order.
    pub groups: Vec<SummaryGroup>,
    /// The number of groups that are not shown.
    pub more: usize,
    /// True if the values come from an open window, so they may still change.
    pub is_open: bool,
    /// True if the topic's results begin after the start of the time range.
    pub is_partial: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct SummaryColumn {
    pub column: String,
    pub merged: Merge,
    /// Why the values may differ from running the query over this period's records.
    pub caveat: Option<&'static str>,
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
    /// The group's value for each column.
    pub values: Vec<Number>,
    /// The group's value for each column in the comparison period. Empty without a comparison.
    pub previous: Vec<Number>,
}

/// One column's summary, for the legend of its lines.
#[derive(Debug, Serialize)]
pub(super) struct Totals {
    #[serde(flatten)]
    column: SummaryColumn,
    /// The total of each line.
    values: Vec<Number>,
}

/// The windows that end from `first` to `last`, both included.
#[derive(Debug, Clone, Copy)]
struct Ends {
    first: i64,
    last: i64,
}

impl Panel {
    /// Returns the panel's summary, and the keys of the shown groups.
    pub(super) fn summary(
        &self,
        contents: &Contents,
        selection: &Selection<'_>,
        query: &ChartQuery,
        closed_until: i64,
        history: History,
    ) -> (Summary, Vec<Vec<String>>) {
        let known_after = history.known_after(contents);
        let ends = self.ends(contents, query, closed_until, history);
        let columns = self.columns.iter();
        let columns = Vec::from_iter(columns.map(|column| self.summary_column(column, ends)));
        let has_results = |group: &&Group| match ends {
            Some(ends) => group.has_rows(ends.first.saturating_sub(1), ends.last),
            None => group.current().is_some(),
        };
        let is_shown = ends.is_some() && self.shows_silence(contents, query, history);
        let ranked = selection.iter();
        let ranked = ranked.filter(|(_, members)| is_shown || members.iter().any(has_results));
        let values = |members: &[&Group], count: usize| {
            let both = self.columns.iter().zip(&columns).take(count);
            Vec::from_iter(
                both.map(|(it, shown)| self.value(&contents.table, members, it, shown.ends)),
            )
        };
        let mut ranked = Vec::from_iter(ranked.map(|(key, members)| {
            let first = values(members, 1).pop().filter(|it| !it.0.is_nan());
            (first.map_or(f64::NEG_INFINITY, |it| it.0), key, members)
        }));
        ranked.sort_by(|(left, ..), (right, ..)| right.total_cmp(left));
        let more = ranked.len().saturating_sub(query.groups_max);
        ranked.truncate(query.groups_max);
        let keys = ranked.iter().map(|(_, key, _)| owned(key)).collect();
        let groups = ranked.into_iter().map(|(_, _, members)| {
            let labels = self.labels(members);
            let names = Vec::from_iter(labels.values().map(|label| Box::from(label.as_str())));
            SummaryGroup {
                name: group_name(&names),
                labels,
                values: values(members, usize::MAX),
                previous: Vec::new(),
            }
        });
        let summary = Summary {
            groups: groups.collect(),
            columns,
            more,
            is_open: ends.is_some_and(|ends| ends.last - 1 > closed_until),
            is_partial: ends.is_some() && self.topic.next_end(query.from) <= known_after,
        };
        (summary, keys)
    }

    /// Returns each column's totals over the time range, for the legend. An entry is `None` if the
    /// column's results do not determine such a value.
    pub(super) fn totals(
        &self,
        contents: &Contents,
        lines: &[Members<'_>],
        query: &ChartQuery,
        closed_until: i64,
        history: History,
    ) -> Vec<Option<Totals>> {
        let ends = self.ends(contents, query, closed_until, history);
        let ends = ends.filter(|it| it.first > query.from && it.last - 1 <= closed_until);
        let totals = |column: &PanelColumn| {
            let value = |members: &Members<'_>| self.value(&contents.table, members, column, ends);
            (ends.is_some() && !column.takes_last).then(|| Totals {
                column: self.summary_column(column, ends),
                values: lines.iter().map(value).collect(),
            })
        };
        self.columns.iter().map(totals).collect()
    }

    pub(super) fn compare_summary(
        &self,
        summary: &mut Summary,
        table: &Table,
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
                group
                    .previous
                    .push(self.value(table, members, column, ends));
            }
        }
    }

    /// The windows to summarise, chosen as the module comment describes. `None` for a table.
    fn ends(
        &self,
        contents: &Contents,
        query: &ChartQuery,
        closed_until: i64,
        history: History,
    ) -> Option<Ends> {
        let known_after = history.known_after(contents);
        let newest = contents.table.extent().map_or(i64::MIN, |it| it.1);
        let until = query.to.min(closed_until.saturating_add(1));
        let is_empty = known_after >= newest && !self.shows_silence(contents, query, history);
        if is_empty || self.topic.is_table() {
            return None;
        }
        let first = self.topic.next_end(query.from.max(known_after));
        let Some(step_ms) = self.topic.step_ms(query.from) else {
            return (first <= until).then_some(Ends { first, last: until });
        };
        // Find the last closed window. The job may lag by any amount, but of the windows before the
        // range only the last one matters.
        let mut last = None;
        let before = until.max(query.from);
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
            .next_end(query.to.min(query.now_ms).saturating_sub(1));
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
            // Keep the whole range for sessions, since each group has its own last session.
            let is_regular = self.topic.step_ms(last).is_some();
            let takes_last = column.takes_last && is_regular;
            let first = if takes_last { last } else { first };
            Ends { first, last }
        });
        let start = |ends: Ends| {
            let window = windows.next_ending_after(ends.first - 1);
            window.map_or(ends.first - 1, |window| window.start())
        };
        SummaryColumn {
            column: column.name.clone(),
            merged: match column.takes_last {
                true => Merge::Last,
                false => column.measure.merge,
            },
            caveat: column.measure.caveat(Coverage {
                has_groups: self.by.is_some(),
                has_windows: !column.takes_last,
                from_ms: ends
                    .map_or(i64::MAX, start)
                    .saturating_sub(self.compare_ms.unwrap_or(0)),
            }),
            from: ends.map(start),
            to: ends.map(|ends| ends.last),
            ends,
        }
    }

    fn value(
        &self,
        table: &Table,
        members: &[&Group],
        column: &PanelColumn,
        ends: Option<Ends>,
    ) -> Number {
        let measure = &column.measure;
        let value = match ends.map(|it| (it.first.saturating_sub(1), it.last)) {
            Some((after, until)) if column.takes_last => measure.of_rows(members, |group, at| {
                let totals = group.totals(after, until, at);
                (totals.rows > 0).then_some(totals.last)
            }),
            Some(range) => measure.total(table, members, range),
            None if self.topic.is_table() => measure.of_rows(members, |group, at| {
                Some(group.value_at(i64::MAX, at).unwrap_or(f64::NAN))
            }),
            None => None,
        };
        Number(value.or(ends.and(measure.empty)).unwrap_or(f64::NAN))
    }
}
