//! Loads the files of a statement as local tables.

use std::path::Path;

use clap::ValueEnum;
use streamgauge_batch::adhoc::{AdHoc, Environment, FileTables, Inspection, Needs};
use streamgauge_files::{Conventions, FileFormat, Options};
use streamgauge_operations::query::LocalTable;
use streamgauge_process::clock::now_ms;

use super::super::error::CommandError;
use super::super::files::OpenFile;

pub(super) fn files_of(sql: &str) -> Option<FileTables> {
    let found = FileTables::find(sql)?;
    // In `DESCRIBE 'name'`, the name is a topic unless a file with that name exists.
    let is_topic = matches!(Inspection::parse(sql), Some(Inspection::Describe(name)) if !Path::new(&name).is_file());
    (!is_topic).then_some(found)
}

/// Returns the statement with its file paths removed, if it reads only the columns that it names.
/// Returns `None` if it may read others, such as the event time.
pub(super) fn naming_its_columns(sql: &str, found: &FileTables) -> Option<String> {
    let text = String::from_iter(sql.to_lowercase().split_whitespace());
    let stars = ["select*", "distinct*", "all*", ",*", ".*", "*/"];
    let mut others = stars.iter().chain(&["_timestamp", "$rowtime", "natural"]);
    let names_them = (text.starts_with("select") || text.starts_with("with"))
        && !others.any(|it| text.contains(it));
    let paths = found.files.iter().map(|(_, path)| format!("'{path}'"));
    names_them.then(|| paths.fold(sql.to_owned(), |sql, path| sql.replace(&path, "")))
}

/// Returns which fields and how many records the statement reads. See [`AdHoc::needs`].
pub(super) fn needs(found: &FileTables, zone: &str) -> Needs {
    let words = found
        .sql
        .split(|it: char| !it.is_alphanumeric() && it != '_');
    let is_metadata = |word: &str| {
        ["_time", "_value"]
            .iter()
            .any(|it| it.eq_ignore_ascii_case(word))
    };
    let environment = Environment::bounded(now_ms()).in_time_zone(zone).ok();
    let statement = environment.and_then(|it| AdHoc::parse_in(&found.sql, &it).ok());
    let statement = statement.filter(|_| !words.into_iter().any(is_metadata));
    statement.map(|it| it.needs()).unwrap_or_default()
}

/// Reads the statement's files into local tables, with the query's `format` and `zone`. Blocks.
pub(super) fn load(
    found: &FileTables,
    options: &Options,
    format: Option<&str>,
    zone: &str,
) -> Result<Vec<(String, LocalTable)>, CommandError> {
    let options = Options {
        format: format.and_then(|it| FileFormat::from_str(it, true).ok()),
        time_zone: (zone != "UTC").then(|| zone.to_owned()),
        ..options.clone()
    };
    let mut files = Vec::new();
    for (_, path) in &found.files {
        files.extend(OpenFile::open_all(
            &[path],
            &options,
            &mut Conventions::default(),
            |_| (),
        )?);
    }
    options.check_columns(&Vec::from_iter(files.iter().map(|it| &it.reader.report)))?;
    let (mut tables, now_ms) = (Vec::new(), now_ms());
    let scratch = || CommandError::io("a scratch file in TMPDIR");
    for ((name, _), file) in found.files.iter().zip(&mut files) {
        eprintln!("{}: {}", file.name, file.reader.report.summary);
        file.print_warnings();
        let mut table = LocalTable::new(tempfile::tempfile().map_err(scratch())?);
        file.read(|record| {
            Ok(table.push(record.time_ms.map_or(now_ms, |it| it.max(0)), record.json)?)
        })?;
        table.flush().map_err(scratch())?;
        tables.push((name.clone(), table));
    }
    Ok(tables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_and_a_product_name_no_column() {
        let named = |sql| naming_its_columns(sql, &FileTables::find(sql).unwrap());
        assert_eq!(
            named("SELECT v * 2 FROM 'date.csv'").unwrap(),
            "SELECT v * 2 FROM "
        );
        for sql in ["SELECT * FROM 'a.csv'", "SELECT v, a.* FROM 'a.csv'"] {
            assert_eq!(named(sql), None);
        }
    }
}
