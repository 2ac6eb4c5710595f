//! Writes the rows of a query as CSV or Parquet.

pub mod csv;
mod parquet;
mod types;

pub use self::parquet::ParquetFile;
pub use crate::rows::text_of;
