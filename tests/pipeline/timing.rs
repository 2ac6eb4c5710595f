//! No record is late or skipped because of when it comes.
