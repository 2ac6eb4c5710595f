//! Reads declarations from YAML and SQL, and reports all their validation errors at once.

mod read;
mod regex_format;
mod sql;
pub mod yaml;

use crate::query::declaration::{Dashboard, Declaration, PlainTopic};
use crate::types::diagnostic::Diagnostic;
pub(crate) use read::AdHocJob;
pub(crate) use sql::{AdHocStatement, OrderKey, with_dashes};
pub use sql::{Environment, Inspection, ScanBounds};

/// Everything that a file declares.
#[derive(Clone, Debug, Default)]
pub struct Documents {
    pub declarations: Vec<Declaration>,
    pub dashboards: Vec<Dashboard>,
}

impl Documents {
    /// Like [`Declaration::parse_all`], for files that may have dashboards too.
    pub fn parse(text: &str, file_name: &str) -> Result<Documents, Vec<Diagnostic>> {
        read::parse(text, file_name, None)
    }

    /// Like [`Documents::parse`], for files that may have plain topics too.
    pub fn parse_with_topics(
        text: &str,
        file_name: &str,
    ) -> Result<(Documents, Vec<PlainTopic>), Vec<Diagnostic>> {
        let mut topics = Vec::new();
        Ok((read::parse(text, file_name, Some(&mut topics))?, topics))
    }

    /// Reads an SQL script. Each topic that it inserts into gets a declaration. If it ends with a
    /// SELECT, `topic` gets the results.
    pub fn parse_script(
        text: &str,
        file_name: &str,
        topic: &str,
    ) -> Result<Documents, Vec<Diagnostic>> {
        read::parse_script(text, file_name, topic)
    }
}

impl Declaration {
    /// Reads a file of one or several documents. Returns either all declarations, with valid
    /// expressions, or every mistake.
    pub fn parse_all(text: &str, file_name: &str) -> Result<Vec<Declaration>, Vec<Diagnostic>> {
        Documents::parse(text, file_name).map(|documents| documents.declarations)
    }
}

#[cfg(test)]
mod source_tests;
#[cfg(test)]
mod tests;
