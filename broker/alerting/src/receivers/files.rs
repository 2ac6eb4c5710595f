//! Reads the receivers file, and the files that it names.

use std::hash::{DefaultHasher, Hash};
use std::path::Path;

use regex::Regex;

/// The largest file that is read.
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) trait Files {
    fn read(&mut self, name: &str) -> Result<String, String>;

    /// Returns the sorted file names that match a glob with `*` and `?` in its last component.
    fn matching(&self, pattern: &str) -> Vec<String>;
}

/// The directory of the receivers file.
pub(super) struct Directory<'p> {
    pub path: &'p Path,
    /// Hashes all files that were read.
    pub hasher: DefaultHasher,
}

impl Files for Directory<'_> {
    fn read(&mut self, name: &str) -> Result<String, String> {
        let text = read(&self.path.join(name));
        text.hash(&mut self.hasher);
        text
    }

    fn matching(&self, pattern: &str) -> Vec<String> {
        let (folder, last) = pattern.split_at(pattern.rfind('/').map_or(0, |at| at + 1));
        let last = regex::escape(last).replace(r"\*", ".*").replace(r"\?", ".");
        let last = Regex::new(&format!("^{last}$"));
        let entries = self.path.join(folder).join(".").read_dir();
        let entries = entries.into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let names = names.filter(|name| last.as_ref().is_ok_and(|it| it.is_match(name)));
        let mut names = Vec::from_iter(names.map(|name| format!("{folder}{name}")));
        names.sort();
        names
    }
}

pub(super) fn read(path: &Path) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", path.display());
    let length = std::fs::metadata(path).map_err(failed)?.len();
    if length > FILE_BYTES_MAX {
        return Err(format!(
            "{}: is longer than {FILE_BYTES_MAX} bytes",
            path.display()
        ));
    }
    let bytes = std::fs::read(path).map_err(failed)?;
    streamgauge_ingest::text::of_file(&bytes)
        .map_err(|reason| format!("{}: {reason}", path.display()))
}

#[cfg(test)]
impl<F: FnMut(&str) -> Result<String, String>> Files for F {
    fn read(&mut self, name: &str) -> Result<String, String> {
        self(name)
    }

    fn matching(&self, pattern: &str) -> Vec<String> {
        vec![pattern.to_owned()]
    }
}
