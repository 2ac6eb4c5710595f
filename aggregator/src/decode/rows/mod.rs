//! Turns a source record into the rows that a job evaluates.
