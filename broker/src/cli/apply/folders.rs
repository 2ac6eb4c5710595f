//! Expands directory arguments into files, and warns about the files that are skipped.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use streamgauge_jobs::declaration_files::{
    Depth, files_with_scripts, is_script, is_yaml, read_text, skipped_files,
};
use streamgauge_jobs::declared::Resources;

use crate::cli::report::warn;

#[derive(Debug, Args)]
pub struct FolderArgs {
    /// Also read the subdirectories of a directory, except hidden ones.
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Also read the *.sql files of a directory.
    #[arg(long)]
    include_sql: bool,
}

impl FolderArgs {
    /// Reads the files, and warns of those that are left out.
    pub fn read(&self, paths: &[PathBuf]) -> Resources {
        let skipped = self.skipped(paths).unwrap_or_default();
        let warnings = skipped.iter().filter_map(|file| self.on_skipped(file));
        BTreeSet::from_iter(warnings).into_iter().for_each(warn);
        Resources::read(&self.expanded(paths), self.depth())
    }

    /// The YAML and SQL files below these paths that are not read.
    pub(super) fn skipped(&self, paths: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
        skipped_files(&[paths, &self.expanded(paths)].concat(), self.depth())
    }

    fn depth(&self) -> Depth {
        match self.recursive {
            true => Depth::Recursive,
            false => Depth::Top,
        }
    }

    fn expanded(&self, paths: &[PathBuf]) -> Vec<PathBuf> {
        if !self.include_sql {
            return paths.to_vec();
        }
        let files = paths
            .iter()
            .flat_map(|it| files_with_scripts(it, self.depth()));
        let mut seen = BTreeSet::new();
        files.filter(|it| seen.insert(it.clone())).collect()
    }

    fn on_skipped(&self, file: &Path) -> Option<String> {
        let (name, directory) = (file.display(), file.parent().unwrap_or(file).display());
        if is_script(file) {
            let flag = if self.include_sql {
                "-R"
            } else {
                "--include-sql"
            };
            return Some(format!("{name} is not read; help: add {flag}"));
        }
        if !is_yaml(file) {
            return Some(format!(
                "{name} is not read; help: write its extension in lower case"
            ));
        }
        // Do not warn about YAML files that declare nothing, such as tests and settings.
        let declares = |line: &str| line.starts_with("topic:") || line.starts_with("dashboard:");
        let read = Resources::read(&[file.to_owned()], Depth::Top);
        let may_declare = read.declared.validation_errors.is_empty()
            || read_text(file).map_or(true, |it| it.lines().any(declares));
        may_declare.then(|| format!("{directory} is not read; help: add -R for subdirectories"))
    }
}

/// Warns about skipped SQL files, for a command that has no [`FolderArgs`].
pub(super) fn warn_of_scripts(paths: &[PathBuf]) {
    let skipped = skipped_files(paths, Depth::Top).unwrap_or_default();
    for file in skipped.iter().filter(|it| is_script(it)) {
        warn(format!(
            "{} is not read; help: name it with -f",
            file.display()
        ));
    }
}
