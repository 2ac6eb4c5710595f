//! Finds declaration files in directories, and decodes the text encodings that editors use.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use streamgauge_logical_plan::declaration::DECLARATION_BYTES_MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Only the files in a directory itself.
    Top,
    /// Also the files in subdirectories, except hidden directories such as `.git`.
    Recursive,
}

/// The path itself, or the YAML files of a directory.
pub(super) fn files_of(path: &Path, depth: Depth) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = files_below(path, depth)?;
    files.retain(|file| is_yaml(file));
    Ok(files)
}

/// The YAML and SQL files of a directory, or else the path itself.
pub fn files_with_scripts(path: &Path, depth: Depth) -> Vec<PathBuf> {
    let mut files = files_below(path, depth).unwrap_or_default();
    files.retain(|file| is_script(file) || is_yaml(file));
    if files.is_empty() {
        vec![path.to_owned()]
    } else {
        files
    }
}

/// The YAML and SQL files under `paths` that are not read at the given `depth`.
pub fn skipped_files(paths: &[PathBuf], depth: Depth) -> io::Result<Vec<PathBuf>> {
    let (mut seen, mut skipped) = (BTreeSet::new(), Vec::new());
    for path in paths {
        seen.extend(files_of(path, depth)?.iter().map(|file| identity(file)));
        if path.is_dir() {
            skipped.extend(files_below(path, Depth::Recursive)?);
        }
    }
    let may_declare = |file: &Path| {
        ["yaml", "yml", "sql"]
            .iter()
            .any(|it| has_extension(file, it))
    };
    skipped.retain(|file| may_declare(file) && seen.insert(identity(file)));
    Ok(skipped)
}

fn files_below(root: &Path, depth: Depth) -> io::Result<Vec<PathBuf>> {
    let (mut files, mut directories) = (Vec::new(), vec![root.to_owned()]);
    // Track visited directories, since symbolic links can form cycles.
    let mut seen = BTreeSet::from([identity(root)]);
    while let Some(directory) = directories.pop() {
        let entries = fs::read_dir(&directory).map_err(|error| match directory == root {
            true => error,
            false => io::Error::other(format!("{}: {error}", directory.display())),
        });
        for entry in entries? {
            let entry = entry?;
            let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
            let path = entry.path();
            if path.is_file() {
                files.push(path);
            } else if depth == Depth::Recursive
                && !is_hidden
                && path.is_dir()
                && seen.insert(identity(&path))
            {
                directories.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

/// The canonical path, which is the same for all paths of one file.
pub(super) fn identity(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

pub fn is_yaml(file: &Path) -> bool {
    file.extension()
        .is_some_and(|it| it == "yaml" || it == "yml")
}

pub fn is_script(file: &Path) -> bool {
    has_extension(file, "sql")
}

fn has_extension(file: &Path, wanted: &str) -> bool {
    file.extension()
        .is_some_and(|it| it.eq_ignore_ascii_case(wanted))
}

/// Reads and decodes a declaration file. The path `-` means stdin.
pub fn read_text(path: &Path) -> io::Result<String> {
    let input: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    // Read more than allowed, so that a longer file is reported as too long, also in UTF-16.
    let mut bytes = Vec::new();
    let bytes_max = 2 * (DECLARATION_BYTES_MAX + 2);
    input.take(bytes_max as u64).read_to_end(&mut bytes)?;
    if bytes.len() == bytes_max {
        let reason = format!("is longer than {DECLARATION_BYTES_MAX} bytes");
        return Err(io::Error::other(reason));
    }
    streamgauge_ingest::text::of_file(&bytes).map_err(io::Error::other)
}
