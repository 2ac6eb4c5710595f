//! `completions` and `manpages`: help that is generated from the definition of the command line.

use std::path::Path;

use clap::Command;
use clap_complete::Shell;

use super::error::CommandError;
use super::terminal::print;

pub(super) fn completions(mut command: Command, shell: Shell) -> Result<(), CommandError> {
    // The generator panics on a closed stdout, so it writes to a buffer.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "streamgauge", &mut script);
    print(&String::from_utf8_lossy(&script))
}

pub(super) fn man_pages(command: Command, directory: &Path) -> Result<(), CommandError> {
    std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(command, directory))
        .map_err(CommandError::io(directory.display().to_string()))
}
