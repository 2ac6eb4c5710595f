//! The layout of the repository: which way imports run, what must survive a move of files, and
//! which script runs each test.

mod builds;
mod cycles;
mod decompression;
mod layers;
mod levels;
mod links;
mod log_targets;
mod long;
mod planted;
mod scripts;
mod steps;
mod versions;

use std::fs;
use std::path::{Path, PathBuf};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

/// The files below `directory` with this extension, without build output.
fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let is_skipped = ["target", "node_modules", ".git"].map(|name| path.ends_with(name));
        if path.is_dir() && !is_skipped.contains(&true) {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|own| own == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}
