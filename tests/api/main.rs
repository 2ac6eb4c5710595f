//! A program that was written against a release keeps compiling and running.

mod programs;
mod surface;
