//! `export declarations`: writes a file for each topic, job and dashboard of a cluster.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use clap::Args;
use streamgauge_common::message::with_help;
use streamgauge_jobs::declared::Declared;
use streamgauge_operations::export::{Exported, declarations};

use super::error::CommandError;
use super::terminal::print;
use super::{ConnectArgs, report};

/// Limits the name within a file name, which has at most 255 bytes. A topic name alone may
/// have 249.
const NAME_CHARS_MAX: usize = 200;

#[derive(Debug, Args)]
pub(super) struct DeclarationsArgs {
    /// The directory for the files. It must be new, or have only hidden files such as .git.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(
    DeclarationsArgs { directory, connect }: &DeclarationsArgs,
) -> Result<(), CommandError> {
    let exported = declarations(&mut connect.connect_briefly().await?).await?;
    let failed = || CommandError::io(directory.display().to_string());
    fs::create_dir_all(directory).map_err(failed())?;
    let mut entries = fs::read_dir(directory).map_err(failed())?.flatten();
    if entries.any(|it| !it.file_name().as_encoded_bytes().starts_with(b".")) {
        return Err(CommandError::Refused(format!(
            "{} has files, which an export does not overwrite; help: name a new directory",
            directory.display()
        )));
    }
    let (mut taken, mut written) = (BTreeSet::new(), String::new());
    for declaration in &exported.declarations {
        let file = directory.join(file_name(declaration, &mut taken));
        fs::write(&file, &declaration.text).map_err(failed())?;
        written.push_str(&format!("{}\n", file.display()));
    }
    if let Some(first) = exported.hidden.first() {
        let count = exported.hidden.len();
        report::warn(with_help(
            format!(
                "left out {count} of the topics and jobs, which this user may not \
                 describe, such as '{first}'"
            ),
            "export as a user with Describe and DescribeConfigs on all topics",
        ));
    }
    // Warn if the export is invalid. For example, a stored rule may use a column that its job has
    // dropped.
    for error in Declared::read(std::slice::from_ref(directory)).validation_errors {
        report::warn(format!("apply would refuse this: {error}"));
    }
    print(&written)
}

/// Chooses a file name that is not in `taken`, even on a case-insensitive file system.
fn file_name(Exported { kind, name, .. }: &Exported, taken: &mut BTreeSet<String>) -> String {
    let is_safe = |it: &char| it.is_ascii_alphanumeric() || "._-".contains(*it);
    let name = String::from_iter(name.chars().filter(is_safe).take(NAME_CHARS_MAX));
    let (mut file, mut number) = (format!("{kind}-{name}.yaml"), 1);
    while !taken.insert(file.to_lowercase()) {
        number += 1;
        file = format!("{kind}-{name}-{number}.yaml");
    }
    file
}
