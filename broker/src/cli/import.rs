//! `import TOPIC FILE…`: writes the rows of files as JSON records, with their event times as
//! timestamps. All files are validated before the first record is sent.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use streamgauge_engine::health::count_text;
use streamgauge_engine::message::not_found_or;
use streamgauge_files::ImportOptions;
use streamgauge_operations::import::{Destination, OPERATION_TIME_MAX, Sender};
use tokio::task::block_in_place;

use super::ConnectArgs;
use super::error::CommandError;
use super::files::OpenFile;
use super::report;
use super::terminal::{print, printable, stop_signal};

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
    if args.dry_run {
        return block_in_place(|| files.iter_mut().try_for_each(print_first_records));
    }
    let client = args.connect.connect(OPERATION_TIME_MAX).await?;
    let readers = Vec::from_iter(files.iter().map(|it| &it.reader));
    let sender = Sender::new(client, &mut destination, &readers, args.options.key.clone()).await;
    print_notes(&mut destination);
    let (mut sender, stopped) = (sender?, tokio::spawn(stop_signal()));
    for file in &mut files {
        block_in_place(|| file.with_progress(|it| sender.send(it, || stopped.is_finished())))?;
        let records = count_text(file.reader.report.rows, "record");
        print(&format!(
            "imported {records} from {} into {}\n",
            file.name, args.topic
        ))?;
    }
    Ok(())
}

fn open(args: &ImportArgs, destination: &mut Destination) -> Result<Vec<OpenFile>, CommandError> {
    let (options, mut files) = (args.options.reading(), Vec::new());
    for path in &args.files {
        let file = OpenFile::open(path, &options, &mut destination.conventions)?;
        file.print_decisions();
        files.push(file);
    }
    args.options
        .check_columns(&Vec::from_iter(files.iter().map(|it| &it.reader.report)))?;
    Ok(files)
}

fn print_notes(destination: &mut Destination) {
    destination
        .changes
        .drain(..)
        .for_each(|it| eprintln!("{it}"));
    destination.warnings.drain(..).for_each(report::warn);
}

fn print_first_records(file: &mut OpenFile) -> Result<(), CommandError> {
    let records = file.reader.first_records()?;
    print(&String::from_iter(
        records.iter().map(|it| printable(it) + "\n"),
    ))
}
