//! `init`: lists the starter folders, or writes one.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use clap::Args;
use streamgauge_common::message::with_help;
use streamgauge_operations::starters::{STARTERS, Starter};

use super::error::CommandError;
use super::terminal::print;

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// The starter, which becomes a folder of this name in the current directory. Without it, the
    /// starters are listed.
    name: Option<String>,
}

pub(super) fn run(args: &InitArgs) -> Result<(), CommandError> {
    let Some(name) = &args.name else {
        let lines = STARTERS
            .each_ref()
            .map(|it| format!("{:<15}{}\n", it.name, it.description));
        return print(&format!(
            "{}\nWrite one with: streamgauge init NAME\n",
            lines.concat()
        ));
    };
    let starter = Starter::named(name).map_err(CommandError::Refused)?;
    let files = || (starter.files.iter()).map(|(path, text)| (Path::new(name).join(path), text));
    if let Some((path, _)) = files().find(|(path, _)| path.symlink_metadata().is_ok()) {
        return Err(CommandError::Refused(with_help(
            format!("{} exists, so nothing was written", path.display()),
            "run this in another directory",
        )));
    }
    for (path, text) in files() {
        let written = (path.parent().map_or(Ok(()), fs::create_dir_all))
            .and_then(|()| File::create_new(&path)?.write_all(text.as_bytes()));
        written.map_err(CommandError::io(path.display().to_string()))?;
    }
    print(&format!(
        "Wrote {} files to {name}/. Start a broker, apply them, and send data:\n\n  \
         streamgauge serve --set alert.receivers.file={name}/settings/receivers.yaml &\n  \
         streamgauge apply -f {name}\n  {}\n\n\
         The dashboard is then at http://localhost:9644. Alerts go to the webhook in\n\
         {name}/settings/receivers.yaml. After a change, run: streamgauge test --strict {name}/tests/*.yaml\n",
        starter.files.len(),
        starter.sender,
    ))
}
