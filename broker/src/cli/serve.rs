//! `serve`: runs a broker in the foreground.
//!
//! Settings come from the config file, `KAFKA_*` variables, `STREAMGAUGE_*` variables, `--set`,
//! and the flags for single settings. Later ones in this order win.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use rustix::fs::Mode;
use streamgauge_common::message::with_help;
use streamgauge_config::{BrokerConfig, ConfigLoader, ConfigProblem, LogFormat, local_hostname};
use streamgauge_process::fatal::Failure;
use streamgauge_process::log_levels;
use streamgauge_server::server::{self, ServeError};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{EnvFilter, reload};

use super::error::CommandError;
use super::report;
use super::terminal::PrintableFields;
use super::topic::key_value;

/// The exit code if an essential part of the broker fails (`EX_SOFTWARE` of sysexits.h).
const BROKER_FAILED: i32 = 70;

/// The data directory of our container image, and the path at which compose files for Kafka's
/// images mount a volume.
const IMAGE_DATA: &str = "/var/lib/streamgauge/data";
const KAFKA_DATA: &str = "/var/lib/kafka/data";

#[derive(Clone, Debug, Args)]
pub(super) struct ServeArgs {
    /// The data directory. Default: ./data.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// The address to listen on, as host:port or NAME://host:port. Default: 127.0.0.1:9092.
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// A file of broker settings, in YAML or in the format of Kafka's server.properties.
    #[arg(long, env = "STREAMGAUGE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Apply the KAFKA_* and KAFKA_CFG_* environment variables, as Kafka's container images do.
    #[arg(long)]
    kafka_env: bool,
    /// The id of this broker in its cluster. Default: 1.
    #[arg(long, value_name = "N")]
    node_id: Option<String>,
    /// The initial voters of the cluster, with their inter-broker addresses. Must be the same on
    /// all brokers. Sets controller.quorum.voters.
    #[arg(long, value_name = "ID@HOST:PORT,…")]
    peers: Option<String>,
    /// The inter-broker address of a broker that joins an existing cluster and is not listed in
    /// --peers. Sets streamgauge.peer.listener.
    #[arg(long, value_name = "HOST:PORT")]
    peer_listen: Option<String>,
    /// Current brokers to join through, if all those in --peers have been removed. Sets
    /// streamgauge.peer.join.
    #[arg(long, value_name = "ID@HOST:PORT,…")]
    join: Option<String>,
    /// Mirror topics of another Kafka cluster, such as kafka-1:9092/orders,clicks. Sets
    /// streamgauge.mirror.
    #[arg(long, value_name = "HOST:PORT/TOPIC,…")]
    mirror: Option<String>,
    /// A broker setting, such as num.partitions=4, or http.listeners=127.0.0.1:9644 for the web UI.
    /// Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    set: Vec<(String, String)>,
    /// The log format. Default: text.
    #[arg(long, value_enum)]
    log_format: Option<LogFormatArg>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum LogFormatArg {
    Text,
    Json,
}

pub(super) async fn run(config: BrokerConfig) -> Result<(), CommandError> {
    log_as_configured(&config)?;
    if cfg!(debug_assertions) {
        tracing::info!("{}", super::UNOPTIMISED);
    }
    // Create files with access for their owner only, since they hold records and credentials.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    server::serve(config).await.map_err(|error| match error {
        ServeError::Failed(failure) => end(&failure),
        error => CommandError::Refused(error.to_string()),
    })
}

/// Ends the process, with the failure as the last line of the log.
fn end(failure: &Failure) -> ! {
    // Hold the stderr lock, so that the threads that still run cannot log after this line.
    let _stderr = io::stderr().lock();
    tracing::error!(
        part = failure.part,
        reason = failure.reason,
        "the broker ends so that it can be restarted"
    );
    std::process::exit(BROKER_FAILED)
}

/// Loads the broker settings from the config file, the environment and the flags.
pub(super) fn load(args: &ServeArgs) -> Result<BrokerConfig, CommandError> {
    let mut loader = ConfigLoader::new();
    if let Some(path) = &args.config {
        let name = path.display().to_string();
        let text = std::fs::read(path).map_err(CommandError::io(name.clone()))?;
        // Java reads properties as Latin-1.
        let text = String::from_utf8(text)
            .unwrap_or_else(|error| error.into_bytes().into_iter().map(char::from).collect());
        loader.file(&name, &text);
    }
    match args.kafka_env {
        true => loader.kafka_environment(environment()),
        false => loader.ignore_kafka_environment(environment()),
    }
    loader.environment(environment());
    for (key, value) in &args.set {
        loader.flag("--set", key, value);
    }
    if let Some(directory) = &args.data_dir {
        loader.flag("--data-dir", "log.dirs", directory);
    }
    if let Some(listen) = &args.listen {
        loader.flag("--listen", "listeners", &listener(listen));
    }
    if let Some(node_id) = &args.node_id {
        loader.flag("--node-id", "node.id", node_id);
    }
    if let Some(peers) = &args.peers {
        loader.flag("--peers", "controller.quorum.voters", peers);
    }
    if let Some(address) = &args.peer_listen {
        loader.flag("--peer-listen", "streamgauge.peer.listener", address);
    }
    if let Some(peers) = &args.join {
        loader.flag("--join", "streamgauge.peer.join", peers);
    }
    if let Some(topics) = &args.mirror {
        loader.flag("--mirror", "streamgauge.mirror", topics);
    }
    match args.log_format {
        Some(LogFormatArg::Text) => loader.flag("--log-format", "streamgauge.log.format", "text"),
        Some(LogFormatArg::Json) => loader.flag("--log-format", "streamgauge.log.format", "json"),
        None => {}
    }
    let config = finish(loader)?;
    if args.data_dir.is_none()
        && config.log_dirs == [Path::new(IMAGE_DATA)]
        && is_meant_instead(Path::new(KAFKA_DATA), Path::new(IMAGE_DATA))
    {
        let args = ServeArgs {
            data_dir: Some(KAFKA_DATA.to_owned()),
            ..args.clone()
        };
        return load(&args);
    }
    Ok(config)
}

/// Whether a volume is mounted at `volume`, and `default` has no data yet.
fn is_meant_instead(volume: &Path, default: &Path) -> bool {
    let device = |path: &Path| Some(path.metadata().ok()?.dev());
    device(volume).is_some_and(|it| Some(it) != device(Path::new("/")))
        && !default.join("meta.properties").exists()
}

/// Returns the settings, or prints every error to stderr.
pub(super) fn finish(loader: ConfigLoader) -> Result<BrokerConfig, CommandError> {
    loader.finish(&local_hostname()).map_err(|error| {
        for problem in error.problems {
            let help = match &problem {
                ConfigProblem::Invalid { error, .. } => {
                    report::duration_help(&error.name, &error.value)
                }
                _ => None,
            };
            report::error(with_help(problem, help.unwrap_or_default()));
        }
        CommandError::Reported
    })
}

/// Prefixes `host:port` with the listener name `PLAINTEXT`, unless it already has a name.
pub(super) fn listener(text: &str) -> String {
    if text.contains("://") {
        text.to_owned()
    } else {
        format!("PLAINTEXT://{text}")
    }
}

/// The environment variables that are valid UTF-8, as all settings are.
pub(super) fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        Some((name, value.into_string().ok()?))
    })
}

/// Sends the broker's log to stderr, in colour on a terminal.
fn log_as_configured(config: &BrokerConfig) -> Result<(), CommandError> {
    let filter = EnvFilter::try_new(&config.log_filter).map_err(|error| {
        CommandError::Refused(format!(
            "streamgauge.log.filter: {}: {error}",
            config.log_filter
        ))
    })?;
    let (filter, handle) = reload::Layer::new(filter);
    log_levels::install(&config.log_filter, move |filter| {
        // The filter is the configured one plus extra log level directives, so it is valid.
        drop(handle.reload(EnvFilter::new(filter)));
    });
    let filtered = tracing_subscriber::registry().with(filter);
    let output = tracing_subscriber::fmt::layer().with_writer(io::stderr);
    let set = match config.log_format {
        LogFormat::Text => {
            let colour = io::IsTerminal::is_terminal(&io::stderr());
            let output = output.with_ansi(colour).fmt_fields(PrintableFields);
            tracing::subscriber::set_global_default(filtered.with(output))
        }
        LogFormat::Json => tracing::subscriber::set_global_default(filtered.with(output.json())),
    };
    // This fails only if the program has set a subscriber before.
    set.map_err(|error| CommandError::Refused(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_meant_unless_the_default_has_data() {
        let (default, mounted) = (tempfile::tempdir().unwrap(), Path::new("/dev"));
        assert!(is_meant_instead(mounted, default.path()));
        for other in ["/", "/no/such/directory"] {
            assert!(!is_meant_instead(Path::new(other), default.path()));
        }
        std::fs::write(default.path().join("meta.properties"), "").unwrap();
        assert!(!is_meant_instead(mounted, default.path()));
    }
}
