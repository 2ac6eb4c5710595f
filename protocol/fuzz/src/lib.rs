//! The bodies of the fuzz targets, as plain functions. Tests of the protocol crate include this
//! file by its path, so that stable Rust and every run of the tests drive them too.

pub mod layout;
pub mod mutation;
pub mod random;
pub mod records;
pub mod request;
pub mod response;
pub mod seeds;
