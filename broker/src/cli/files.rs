//! Opens files for `import` and `sql` with a progress bar, and prints their detected format and
//! schema.

use std::path::Path;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use streamgauge_files::{Conventions, Error, Input, Options, Reader, Record, ScannedFile};

use super::error::CommandError;
use super::report::{warn, warn_about};
use super::terminal::{printable, table};
use super::topic::row;

/// A validated input file. Its methods do blocking I/O.
pub(super) struct OpenFile {
    pub name: String,
    pub reader: Reader,
    progress: ProgressBar,
}

impl OpenFile {
    /// Scans all files first, then infers each one's schema and calls `decided` with the open file.
    pub fn open_all(
        paths: &[impl AsRef<Path>],
        options: &Options,
        topic: &mut Conventions,
        decided: impl Fn(&mut OpenFile),
    ) -> Result<Vec<OpenFile>, CommandError> {
        let scanned = paths.iter().map(|it| stats(it.as_ref(), options, topic));
        let scanned = Result::<Vec<_>, _>::from_iter(scanned)?;
        let scanned_files = Vec::from_iter(scanned.iter().map(|(_, scanned_file, _)| scanned_file));
        ScannedFile::agree(&scanned_files, topic)
            .into_iter()
            .for_each(warn);
        let files = scanned.into_iter().map(|(name, scanned_file, progress)| {
            progress.reset();
            let reader = scanned_file
                .decide(topic)
                .map_err(|error| failed(&name, &error))?;
            progress.finish_and_clear();
            let mut file = OpenFile {
                name,
                reader,
                progress,
            };
            decided(&mut file);
            Ok(file)
        });
        files.collect()
    }

    pub fn read(
        &mut self,
        visit: impl FnMut(Record<'_>) -> Result<(), Error>,
    ) -> Result<(), CommandError> {
        let read = self.with_progress(|reader| reader.read(visit));
        read.map_err(|error| failed(&self.name, &error))
    }

    pub fn with_progress<T>(&mut self, read: impl FnOnce(&mut Reader) -> T) -> T {
        self.progress.set_message(format!("reading {}", self.name));
        self.progress.reset();
        let outcome = read(&mut self.reader);
        self.progress.finish_and_clear();
        outcome
    }

    pub fn print_decisions(&mut self) {
        let report = &self.reader.report;
        let mut rows = vec![row(["COLUMN", "TYPE", "NOTES"])];
        rows.extend(report.columns.iter().map(|it| it.to_vec()));
        eprintln!("{}: {}", self.name, report.summary);
        table(&rows).lines().for_each(|line| eprintln!("  {line}"));
        eprintln!("{}", printable(&report.event_time));
        self.print_warnings();
    }

    /// Prints the warnings that have been added since the last call.
    pub fn print_warnings(&mut self) {
        for warning in self.reader.report.warnings.drain(..) {
            let mut lines = warning.lines();
            warn_about(&self.name, lines.next().unwrap_or_default());
            lines.for_each(|line| eprintln!("{}", printable(line)));
        }
    }
}

fn stats(
    path: &Path,
    options: &Options,
    topic: &Conventions,
) -> Result<(String, ScannedFile, ProgressBar), CommandError> {
    let name = match path.as_os_str() == "-" {
        true => "stdin".to_owned(),
        false => printable(&path.to_string_lossy()),
    };
    let style = ProgressStyle::with_template("{msg} {wide_bar} {percent}% of {total_bytes}");
    let progress = ProgressBar::no_length()
        .with_style(style.expect("the template is valid"))
        .with_message(format!("checking {name}"))
        .with_finish(ProgressFinish::AndClear);
    let bar = progress.clone();
    let show = move |position, size| {
        bar.set_length(size);
        bar.set_position(position);
    };
    let input = Input::open(path, Box::new(show)).map_err(CommandError::io(&name))?;
    let scanned_file =
        ScannedFile::new(input, options, topic).map_err(|error| failed(&name, &error))?;
    progress.finish_and_clear();
    Ok((name, scanned_file, progress))
}

pub(super) fn failed(name: &str, error: &Error) -> CommandError {
    CommandError::Refused(format!("{name}: {error}"))
}
