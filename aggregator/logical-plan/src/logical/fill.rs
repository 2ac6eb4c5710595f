//! Gap filling.

use super::{NamedScalar, Scalar};

/// In a bounded query, adds a row for each time bucket in which a group of the input aggregation
/// has no row. Its rows are never revised.
#[derive(Clone, Debug)]
pub struct Fill {
    /// The grouping keys of the aggregation other than the time bucket.
    pub groups: Vec<NamedScalar>,
    /// The column with the start of the bucket.
    pub bucket: String,
    /// An expression for the start of the bucket that contains the time in the `bucket` column.
    pub bucket_of: Scalar,
    pub bounds: Vec<FillBound>,
}

/// A constant that limits the period which is filled.
#[derive(Clone, Debug)]
pub struct FillBound<T = Scalar> {
    pub side: FillSide,
    pub time: T,
    /// True for an explicit bound. False for one inferred from WHERE, which may not be a time.
    pub is_written: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillSide {
    From,
    Before,
    Through,
}
