//! Starts, stops and changes the jobs that this broker leads.

pub mod clear;
mod copies;
pub mod declaration_files;
pub mod declared;
pub mod discovery;
mod gaps;
pub mod handover;
pub mod job;
mod migration;
pub mod prepare;
pub mod replan;
pub mod source_ends;
pub mod start_mark;
pub mod supervisor;
mod sweep;
mod whole_windows;
