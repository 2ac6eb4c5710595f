//! Jobs over the results of other jobs.
