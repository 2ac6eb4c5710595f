//! A block of consecutive results of one group. An open block is mutable. A sealed one is
//! compressed, and stores the totals of each column.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::codec::{Integers, Numbers};
use super::totals::Totals;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Block {
    Open(Rows),
    Sealed(Sealed),
}

/// The rows of an open block, sorted by window end.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Rows {
    pub ends: Vec<i64>,
    /// The record that each row comes from; see [`super::Origin`].
    pub origins: Vec<i64>,
    /// The columns of the first row, then those of the second, and so on.
    pub values: Vec<f64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Sealed {
    extent: (i64, i64),
    heap_bytes: usize,
    ends: Integers,
    origins: Integers,
    columns: Box<[(Numbers, Totals)]>,
}

impl Rows {
    fn width(&self) -> usize {
        self.values.len() / self.ends.len().max(1)
    }

    fn column(&self, rows: Range<usize>, column: usize) -> impl Iterator<Item = f64> {
        let width = self.width();
        rows.map(move |row| match column < width {
            true => self.values[row * width + column],
            false => f64::NAN,
        })
    }

    pub fn split_off(&mut self, at: usize) -> Rows {
        let width = self.width();
        Rows {
            ends: self.ends.split_off(at),
            origins: self.origins.split_off(at),
            values: self.values.split_off(at * width),
        }
    }

    /// Keeps the rows for which `keeps(end, origin)` is true.
    pub fn retain(&mut self, keeps: impl Fn(i64, i64) -> bool) {
        let (width, mut kept) = (self.width(), 0);
        for row in 0..self.ends.len() {
            let (end, origin) = (self.ends[row], self.origins[row]);
            if keeps(end, origin) {
                (self.ends[kept], self.origins[kept]) = (end, origin);
                (self.values).copy_within(row * width..(row + 1) * width, kept * width);
                kept += 1;
            }
        }
        self.ends.truncate(kept);
        self.origins.truncate(kept);
        self.values.truncate(kept * width);
    }
}

impl Block {
    pub fn len(&self) -> usize {
        match self {
            Block::Open(rows) => rows.ends.len(),
            Block::Sealed(sealed) => sealed.ends.len(),
        }
    }

    /// The first and the last window end, or zeros if the block is empty.
    pub fn extent(&self) -> (i64, i64) {
        match self {
            Block::Open(Rows { ends, .. }) => {
                (*ends.first().unwrap_or(&0), *ends.last().unwrap_or(&0))
            }
            Block::Sealed(sealed) => sealed.extent,
        }
    }

    pub fn heap_bytes(&self) -> usize {
        match self {
            Block::Open(rows) => {
                (rows.ends.capacity() + rows.origins.capacity() + rows.values.capacity()) * 8
            }
            Block::Sealed(sealed) => sealed.heap_bytes,
        }
    }

    pub fn seal(&mut self) {
        let Block::Open(rows) = &*self else {
            return;
        };
        let columns = (0..rows.width()).map(|column| {
            let values = Vec::from_iter(rows.column(0..rows.ends.len(), column));
            (Numbers::new(&values), Totals::of(values))
        });
        let columns: Box<[_]> = columns.collect();
        let (ends, origins) = (Integers::new(&rows.ends), Integers::new(&rows.origins));
        // Count the totals a second time, because the block's group keeps a copy of them.
        let each = columns
            .iter()
            .map(|it| it.0.heap_bytes() + size_of::<Totals>());
        let column_bytes = size_of_val(&*columns) + each.sum::<usize>();
        *self = Block::Sealed(Sealed {
            extent: self.extent(),
            heap_bytes: ends.heap_bytes() + origins.heap_bytes() + column_bytes,
            ends,
            origins,
            columns,
        });
    }

    pub fn open(&mut self) -> &mut Rows {
        match self {
            Block::Open(rows) => rows,
            Block::Sealed(sealed) => {
                *self = Block::Open(sealed.to_rows());
                self.open()
            }
        }
    }

    /// True if `passes(end, origin)` holds for every row.
    pub fn all(&self, passes: impl Fn(i64, i64) -> bool) -> bool {
        let all = |ends: &[i64], origins: &[i64]| {
            let mut rows = ends.iter().zip(origins);
            rows.all(|(end, origin)| passes(*end, *origin))
        };
        match self {
            Block::Open(rows) => all(&rows.ends, &rows.origins),
            Block::Sealed(sealed) => all(&sealed.ends.to_vec(), &sealed.origins.to_vec()),
        }
    }

    /// The rows that end after `after` and at or before `until`.
    pub fn within(&self, after: i64, until: i64) -> Range<usize> {
        let of = |ends: &[i64]| {
            let start = ends.partition_point(|end| *end <= after);
            start..ends.partition_point(|end| *end <= until).max(start)
        };
        match (self, self.extent()) {
            (_, (first, last)) if after < first && last <= until => 0..self.len(),
            (_, (first, last)) if last <= after || until < first => 0..0,
            (Block::Open(rows), _) => of(&rows.ends),
            (Block::Sealed(sealed), _) => of(&sealed.ends.to_vec()),
        }
    }

    pub fn read_ends(&self, rows: Range<usize>, out: &mut Vec<i64>) {
        match self {
            Block::Open(open) => out.extend_from_slice(&open.ends[rows]),
            Block::Sealed(sealed) => sealed.ends.read(rows, out),
        }
    }

    pub fn read_column(&self, rows: Range<usize>, column: usize, out: &mut Vec<f64>) {
        match self {
            Block::Open(open) => out.extend(open.column(rows, column)),
            Block::Sealed(sealed) => match sealed.columns.get(column) {
                Some((numbers, _)) => numbers.read(rows, out),
                None => out.extend(rows.map(|_| f64::NAN)),
            },
        }
    }

    /// Returns a compressed copy of the window ends and one column of `rows`.
    pub fn copy_column(&self, rows: Range<usize>, column: usize) -> (Integers, Numbers) {
        if let Block::Sealed(sealed) = self
            && rows.len() == self.len()
            && let Some((numbers, _)) = sealed.columns.get(column)
        {
            return (sealed.ends.clone(), numbers.clone());
        }
        let (mut ends, mut values) = (Vec::new(), Vec::new());
        self.read_ends(rows.clone(), &mut ends);
        self.read_column(rows, column, &mut values);
        (Integers::new(&ends), Numbers::new(&values))
    }

    /// The totals of each column. An open block has none.
    pub fn totals(&self) -> impl ExactSizeIterator<Item = Totals> {
        let columns = match self {
            Block::Open(_) => &[][..],
            Block::Sealed(sealed) => &sealed.columns[..],
        };
        columns.iter().map(|(_, totals)| *totals)
    }
}

impl Sealed {
    fn to_rows(&self) -> Rows {
        let (len, width) = (self.ends.len(), self.columns.len());
        let (mut values, mut column) = (vec![f64::NAN; len * width], Vec::new());
        for (at, (numbers, _)) in self.columns.iter().enumerate() {
            column.clear();
            numbers.read(0..len, &mut column);
            let places = values.iter_mut().skip(at).step_by(width);
            places.zip(&column).for_each(|(place, it)| *place = *it);
        }
        Rows {
            ends: self.ends.to_vec(),
            origins: self.origins.to_vec(),
            values,
        }
    }
}
