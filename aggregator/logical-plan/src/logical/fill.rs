//! Gap filling.

use super::{NamedScalar, Scalar};

/// In a query that ends, adds a row for each bucket of time in which a group of the aggregation
/// below has none. Its rows are never revised.
#[derive(Clone, Debug)]
pub struct Fill {
    /// The keys of the aggregation beside the bucket.
    pub groups: Vec<NamedScalar>,
    /// The column with the start of the bucket.
    pub bucket: String,
    /// The start of the bucket in which the time in that column lies.
    pub bucket_of: Scalar,
    pub bounds: Vec<FillBound>,
}

/// A constant that limits the period which is filled.
#[derive(Clone, Debug)]
pub struct FillBound<T = Scalar> {
    pub side: FillSide,
    pub time: T,
    /// False if it is taken from WHERE, and so need not be a time.
    pub is_written: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillSide {
    From,
    Before,
    Through,
}
