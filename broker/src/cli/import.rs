//! `import TOPIC FILE…`: writes the rows of files as JSON records, with their event times as
//! timestamps. All files are validated before the first record is sent, and rows that were already
//! imported into the topic are skipped.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use streamgauge_common::message::not_found_or;
use streamgauge_diagnostics::count_text;
use streamgauge_files::ImportOptions;
use streamgauge_operations::import::{
    Destination, LateRecords, OPERATION_TIME_MAX, Pending, Sender,
};
use tokio::task::block_in_place;

use super::error::CommandError;
use super::files::{OpenFile, failed};
use super::terminal::{print, printable, stop_signal};
use super::{ConnectArgs, report};

const IMPORTED_BEFORE: &str = "it was imported before (see --force)";

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// The topic to write to. It is created if it does not exist.
    topic: String,
    /// The files to read, in order; - is stdin. gzip and zstd are decompressed.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Print the detected format, the column types and the first records of each file, and write
    /// nothing. Needs no broker.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    options: ImportOptions,
}

pub(super) async fn run(args: &ImportArgs) -> Result<(), CommandError> {
    if let [file] = &args.files[..]
        && file.as_os_str() != "-"
        && !file.exists()
        && PathBuf::from(&args.topic).is_file()
    {
        let (name, file) = (file.to_string_lossy(), report::shell_word(&args.topic));
        let help = format!("name the topic first: {} {file}", report::shell_word(&name));
        return Err(CommandError::Refused(not_found_or::<&str>(
            "file",
            &name,
            &[],
            &help,
        )));
    }
    let mut destination = match args.dry_run && args.connect.connect(Duration::ZERO).await.is_err()
    {
        true => {
            eprintln!("No broker is reachable, so this dry run assumes a new topic.");
            Destination::default()
        }
        false => Destination::look_up(args.connect.connect_briefly().await?, &args.topic).await?,
    };
    print_notes(&mut destination);
    let mut files = block_in_place(|| open(args, &mut destination))?;
    print_notes(&mut destination);
    if args.dry_run {
        return block_in_place(|| files.iter_mut().try_for_each(print_first_records));
    }
    let client = args.connect.connect(OPERATION_TIME_MAX).await?;
    let readers = files.iter().filter(|(_, pending)| !pending.is_empty());
    let readers = Vec::from_iter(readers.map(|(file, _)| &file.reader));
    let sender = Sender::new(client, &mut destination, &readers, args.options.key.clone()).await;
    print_notes(&mut destination);
    let (mut sender, mut client) = (sender?, args.connect.connect_briefly().await?);
    let late = LateRecords::before(&mut client, &args.topic).await;
    let (stopped, mut total) = (tokio::spawn(stop_signal()), 0);
    for (mut file, pending) in files {
        let (rows, is_known) = (file.reader.report.rows, pending.is_empty());
        let send = |it: &mut _| sender.send(it, pending, || stopped.is_finished());
        let sent = block_in_place(|| file.with_progress(send))?;
        file.print_warnings();
        total += sent;
        let (name, records) = (&file.name, count_text(sent, "record"));
        print(&match rows - sent {
            0 => format!("imported {records} from {name} into {}\n", args.topic),
            _ if is_known => format!("skipped {name}: {IMPORTED_BEFORE}\n"),
            known => format!(
                "imported {records} from {name} into {}, after {known} imported before\n",
                args.topic
            ),
        })?;
    }
    tokio::select! {
        warnings = late.warnings(&mut client, total), if total > 0 => {
            warnings.into_iter().for_each(report::warn);
        }
        _ = stopped, if total > 0 => {}
        else => {}
    }
    Ok(())
}

fn open(
    args: &ImportArgs,
    destination: &mut Destination,
) -> Result<Vec<(OpenFile, Pending)>, CommandError> {
    let (options, topic) = (args.options.reading(), &mut destination.conventions);
    let files = OpenFile::open_all(&args.files, &options, topic, OpenFile::print_decisions)?;
    args.options
        .check_columns(&Vec::from_iter(files.iter().map(|it| &it.reader.report)))?;
    let mut planned = Vec::<(OpenFile, Pending)>::new();
    for mut file in files {
        let before = (planned.iter_mut()).map(|(file, pending)| (&mut file.reader, pending));
        let pending = file.with_progress(|it| destination.plan(it, before, &args.options));
        let pending = pending.map_err(|error| failed(&file.name, &error))?;
        file.print_warnings();
        planned.push((file, pending));
    }
    Ok(planned)
}

fn print_notes(destination: &mut Destination) {
    destination
        .changes
        .drain(..)
        .for_each(|it| eprintln!("{it}"));
    destination.warnings.drain(..).for_each(report::warn);
}

fn print_first_records((file, pending): &mut (OpenFile, Pending)) -> Result<(), CommandError> {
    match pending.known {
        0 => {}
        _ if pending.is_empty() => eprintln!("{} would be skipped: {IMPORTED_BEFORE}", file.name),
        known => eprintln!(
            "{}: {} imported before",
            file.name,
            count_text(known, "row")
        ),
    }
    let records = file.reader.first_records()?;
    print(&String::from_iter(
        records.iter().map(|it| printable(it) + "\n"),
    ))
}
