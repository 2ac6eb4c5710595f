//! Loads the files of a statement as local tables.

use std::path::Path;

use clap::ValueEnum;
use streamgauge_engine::adhoc::{FileTables, Inspection};
use streamgauge_files::{Conventions, FileFormat, Options};
use streamgauge_operations::query::LocalTable;
use streamgauge_process::clock::now_ms;

use super::super::error::CommandError;
use super::super::files::OpenFile;

pub(super) fn files_of(sql: &str) -> Option<FileTables> {
    let found = FileTables::find(sql)?;
    // DESCRIBE takes a topic in single quotes too.
    let is_topic = matches!(Inspection::parse(sql), Some(Inspection::Describe(name)) if !Path::new(&name).is_file());
    (!is_topic).then_some(found)
}

/// False if a statement may read columns that it does not name, such as the event time.
pub(super) fn names_its_columns(sql: &str) -> bool {
    let sql = String::from_iter(sql.to_lowercase().split_whitespace());
    let others = ["*", "_timestamp", "$rowtime", "natural"];
    (sql.starts_with("select") || sql.starts_with("with"))
        && !others.iter().any(|it| sql.replace("(*)", "").contains(it))
}

/// Blocks. `format` and `zone` are those of the query.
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
