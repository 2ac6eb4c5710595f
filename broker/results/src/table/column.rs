//! Reads one column of a group, whether its table is packed or not. Each method covers the windows
//! that end after `after` and at or before `until`.

use super::Group;
use super::totals::Totals;

/// A column's values with the ends of their windows, in order.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    pub ends: Vec<i64>,
    pub values: Vec<f64>,
}

impl Group {
    pub(crate) fn has_rows(&self, after: i64, until: i64) -> bool {
        let mut blocks = self.packed.within(after, until);
        self.rows(after, until).next().is_some() || blocks.any(|(_, rows)| !rows.is_empty())
    }

    pub(crate) fn totals(&self, after: i64, until: i64, column: usize) -> Totals {
        let blocks = self.packed.within(after, until);
        let blocks = blocks.map(|(block, rows)| block.totals(rows, column));
        blocks.fold(Totals::of(self.plain(after, until, column)), Totals::then)
    }

    /// Replaces the contents of `out`.
    pub(crate) fn read_samples(&self, after: i64, until: i64, column: usize, out: &mut Samples) {
        out.ends.clear();
        out.values.clear();
        (out.ends).extend(self.rows(after, until).map(|(window, _)| window.end));
        out.values.extend(self.plain(after, until, column));
        for (block, rows) in self.packed.within(after, until) {
            block.read_ends(rows.clone(), &mut out.ends);
            block.read_column(rows, column, &mut out.values);
        }
    }

    fn plain(&self, after: i64, until: i64, column: usize) -> impl Iterator<Item = f64> {
        let rows = self.rows(after, until);
        rows.map(move |(_, values)| values.get(column).copied().unwrap_or(f64::NAN))
    }
}
