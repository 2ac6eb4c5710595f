//! The size and time limits for reading a file. Uploads have tighter ones, to protect the broker.

use std::time::{Duration, Instant};

use crate::error::Error;

/// The maximum memory used for reading one upload.
pub const UPLOAD_MEMORY_BYTES: usize = 32 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub row_bytes: usize,
    /// The size of the sample from which the format is detected.
    pub sample_bytes: usize,
    pub columns: usize,
    /// The limit on the total size of the JSON records, each of which repeats the column names.
    pub records_bytes: usize,
    /// The time by which the file must be validated.
    pub deadline: Option<Instant>,
}

impl Limits {
    pub const OF_FILE: Limits = Limits {
        row_bytes: 64 << 20,
        sample_bytes: 4 << 20,
        columns: usize::MAX,
        records_bytes: usize::MAX,
        deadline: None,
    };

    pub fn of_upload(time_max: Duration) -> Limits {
        Limits {
            row_bytes: 128 << 10,
            sample_bytes: 64 << 10,
            columns: 1000,
            records_bytes: 256 << 20,
            deadline: Instant::now().checked_add(time_max),
        }
    }

    pub fn check_deadline(&self) -> Result<(), Error> {
        match self.deadline.is_some_and(|it| Instant::now() > it) {
            true => Err(not_uploadable("takes too long to read")),
            false => Ok(()),
        }
    }

    #[inline]
    pub fn check_row(&self, line: u64, bytes: usize) -> Result<(), Error> {
        match self.deadline {
            _ if bytes < self.row_bytes => Ok(()),
            Some(_) => Err(not_uploadable(&format!(
                "has more than 128 KiB in the row of line {line}"
            ))),
            None => Err(Error::Invalid(format!(
                "the row in line {line} has more than 64 MiB; help: write a line for each record"
            ))),
        }
    }
}

pub(crate) fn not_uploadable(cause: &str) -> Error {
    Error::Invalid(format!(
        "{cause}, so it cannot be uploaded; help: load it with streamgauge import"
    ))
}
