//! Reads a file as JSON records with event times, for `import` and for queries of files.
//!
//! The schema is inferred from the whole file before the first record is produced. A file is
//! therefore read in several passes, with memory that does not grow with its size:
//!
//! 1. `input` finds the encoding, and `rows` the format, the delimiter and the header.
//! 2. `column_stats` counts the spellings in each column. Once all files of a command are scanned
//!    (`scanned_file`), `schema` derives the types.
//! 3. `convert` validates all rows, and finds where the clocks went back (`repeated_hour`).
//! 4. `convert` writes the records.
//!
//! A query parses its file only once, and keeps the cells that it needs in a scratch file for these
//! passes. `output` writes the rows of a query as a file.

pub mod output;

mod flags;

mod scanned_file;

mod reader;

mod convert;

mod schema;

mod event_time;

mod column_stats;

mod rows;

mod input;
mod number;
mod repeated_hour;
mod time;

mod limits;

mod error;
mod options;

#[cfg(test)]
mod same_values_tests;
#[cfg(test)]
mod tests;

pub use convert::Record;
pub use error::Error;
pub use flags::ImportOptions;
pub use input::{Fingerprint, Input, Progress};
pub use limits::UPLOAD_MEMORY_BYTES;
pub use options::{Conventions, FileFormat, Options, Type};
pub use reader::{Reader, Report};
pub use scanned_file::ScannedFile;
