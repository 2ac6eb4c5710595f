//! Results in memory: for each group its windows in the order of their ends, and the values of all
//! columns as numbers.

use std::collections::HashMap;

/// See the file's head.
#[derive(Debug, Default)]
pub struct Table {
    columns: usize,
    groups: HashMap<Box<str>, Group>,
    rows: usize,
    /// The memory that groups take besides their rows.
    group_bytes: usize,
}

/// The results of one group.
#[derive(Debug)]
pub struct Group {
    /// The group columns as text.
    pub labels: Box<[Box<str>]>,
    windows: Vec<Span>,
    /// The columns of the first window, then those of the second, and so on. NaN stands for what is
    /// no number.
    values: Vec<f64>,
}

/// The time of a window, in milliseconds since the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub start: i64,
    /// No two windows of a group have the same end.
    pub end: i64,
}

/// About what a group takes in the hash table and on the heap, without its text.
const GROUP_BYTES: usize = 160;

impl Table {
    pub fn new(columns: usize) -> Table {
        Table {
            columns,
            ..Table::default()
        }
    }

    /// Adds a result, or replaces the one of the same group and window.
    pub fn put(
        &mut self,
        group: &str,
        labels: impl FnOnce() -> Box<[Box<str>]>,
        window: Span,
        values: impl IntoIterator<Item = f64>,
    ) {
        if !self.groups.contains_key(group) {
            let labels = labels();
            self.group_bytes += group_bytes(group, &labels);
            let new = Group {
                labels,
                windows: Vec::new(),
                values: Vec::new(),
            };
            self.groups.insert(group.into(), new);
        }
        let Some(found) = self.groups.get_mut(group) else {
            return;
        };
        let columns = self.columns;
        let padded = values.into_iter().chain(std::iter::repeat(f64::NAN));
        let values = padded.take(columns);
        match found.position(window.end) {
            Ok(at) => {
                found.windows[at] = window;
                let places = &mut found.values[at * columns..(at + 1) * columns];
                places
                    .iter_mut()
                    .zip(values)
                    .for_each(|(place, value)| *place = value);
            }
            Err(at) => {
                found.windows.insert(at, window);
                found.values.splice(at * columns..at * columns, values);
                self.rows += 1;
            }
        }
    }

    /// Removes a result that was taken back.
    pub fn remove(&mut self, group: &str, window_end: i64) {
        if let Some(found) = self.groups.get_mut(group)
            && let Ok(at) = found.position(window_end)
        {
            found.remove(at..at + 1, self.columns);
            self.rows -= 1;
        }
    }

    /// Removes the windows that end at or before a time, and the groups that then have none.
    pub fn forget_until(&mut self, time_ms: i64) {
        let (columns, rows, group_bytes_all) =
            (self.columns, &mut self.rows, &mut self.group_bytes);
        self.groups.retain(|name, group| {
            let old = group.windows.partition_point(|span| span.end <= time_ms);
            group.remove(0..old, columns);
            *rows -= old;
            if group.windows.is_empty() {
                *group_bytes_all -= group_bytes(name, &group.labels);
            }
            !group.windows.is_empty()
        });
    }

    pub fn has_group(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    /// The groups by their names, in no particular order.
    pub fn groups(&self) -> impl Iterator<Item = (&str, &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, group))
    }

    pub fn rows(&self) -> usize {
        self.rows
    }

    /// About the memory in use.
    pub fn bytes(&self) -> usize {
        self.rows * (size_of::<Span>() + self.columns * size_of::<f64>()) + self.group_bytes
    }

    /// The ends of the first and the last window.
    pub fn extent(&self) -> Option<(i64, i64)> {
        let ends = self.groups.values().filter_map(|group| {
            let (first, last) = (group.windows.first()?, group.windows.last()?);
            Some((first.end, last.end))
        });
        ends.reduce(|(first, last), (start, end)| (first.min(start), last.max(end)))
    }
}

fn group_bytes(name: &str, labels: &[Box<str>]) -> usize {
    let text: usize = labels.iter().map(|label| label.len() + 32).sum();
    GROUP_BYTES + name.len() + text
}

impl Group {
    /// The place of the window with this end, or where it would go. Most windows are the last.
    fn position(&self, end: i64) -> Result<usize, usize> {
        match self.windows.last() {
            Some(last) if last.end == end => Ok(self.windows.len() - 1),
            Some(last) if last.end > end => {
                self.windows.binary_search_by(|span| span.end.cmp(&end))
            }
            _ => Err(self.windows.len()),
        }
    }

    fn remove(&mut self, rows: std::ops::Range<usize>, columns: usize) {
        self.values.drain(rows.start * columns..rows.end * columns);
        self.windows.drain(rows);
    }

    /// The windows that end after `after` and at or before `until`, each with its values.
    pub fn rows(&self, after: i64, until: i64) -> impl Iterator<Item = (Span, &[f64])> {
        let from = self.windows.partition_point(|span| span.end <= after);
        let to = self.windows.partition_point(|span| span.end <= until);
        let columns = self.values.len() / self.windows.len().max(1);
        (from..to.max(from)).map(move |at| {
            let values = &self.values[at * columns..(at + 1) * columns];
            (self.windows[at], values)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Change {
        Put { group: u8, end: i64, value: i32 },
        Remove { group: u8, end: i64 },
        Forget(i64),
    }

    fn change() -> impl Strategy<Value = Change> {
        prop_oneof![
            8 => (0..4u8, 1..30i64, any::<i32>())
                .prop_map(|(group, end, value)| Change::Put { group, end, value }),
            1 => (0..4u8, 1..30i64).prop_map(|(group, end)| Change::Remove { group, end }),
            1 => (0..30i64).prop_map(Change::Forget),
        ]
    }

    proptest! {
        #[test]
        fn a_table_holds_the_latest_result_of_each_window(
            changes in prop::collection::vec(change(), 0..80),
            after in 0..30i64,
        ) {
            let mut table = Table::new(2);
            let mut model = BTreeMap::new();
            for change in changes {
                match change {
                    Change::Put { group, end, value } => {
                        let window = Span { start: end - 1, end };
                        let labels = || Box::from([format!("{group}").into()]);
                        table.put(&group.to_string(), labels, window, [f64::from(value), 1.0]);
                        model.insert((group.to_string(), end), f64::from(value));
                    }
                    Change::Remove { group, end } => {
                        table.remove(&group.to_string(), end);
                        model.remove(&(group.to_string(), end));
                    }
                    Change::Forget(time) => {
                        table.forget_until(time);
                        model.retain(|(_, end), _| *end > time);
                    }
                }
            }
            prop_assert_eq!(table.rows(), model.len());
            let ends = || model.keys().map(|(_, end)| *end);
            prop_assert_eq!(table.extent(), ends().min().zip(ends().max()));
            let mut found = BTreeMap::new();
            for (name, group) in table.groups() {
                prop_assert_eq!(name, &*group.labels[0]);
                for (span, values) in group.rows(after, 20) {
                    prop_assert_eq!(values[1], 1.0);
                    found.insert((name.to_owned(), span.end), values[0]);
                }
            }
            model.retain(|(_, end), _| *end > after && *end <= 20);
            prop_assert_eq!(found, model);
            table.forget_until(i64::MAX);
            prop_assert_eq!(table.bytes(), 0);
        }
    }
}
