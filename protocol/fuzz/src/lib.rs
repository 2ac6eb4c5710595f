//! The bodies of the fuzz targets, as plain functions. The protocol crate's tests include this file
//! by its path, so that they also run on stable Rust in every test run.

pub mod layout;
pub mod mutation;
pub mod random;
pub mod records;
pub mod request;
pub mod response;
pub mod seeds;
