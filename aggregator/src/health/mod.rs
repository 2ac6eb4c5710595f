//! Tells whether a job sees what its declaration names.
