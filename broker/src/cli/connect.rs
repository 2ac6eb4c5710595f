//! Connects a command to its cluster, and explains the errors of that connection.

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use clap::Args;
use streamgauge_client::{Client, ClientError, ClientOptions, ClientSecurity, without_code};
use streamgauge_common::message::{not_found_or, with_help};
use streamgauge_operations::ask;
use streamgauge_protocol::error::ErrorCode;
use tokio::net::TcpStream;
use tracing_subscriber::EnvFilter;

use super::error::CommandError;
use super::report::{CONNECTION_OPTIONS, shell_word, warn, warn_about};
use super::terminal;

const DEFAULT_SERVER: &str = "127.0.0.1:9092";
pub(super) const BRIEF_OPERATION_TIME_MAX: Duration = Duration::from_secs(10);
/// How long to wait before warning that no broker is reachable. A broker that was started together
/// with the command is listening by then.
const SILENT_WAIT: Duration = Duration::from_millis(300);

/// The arguments of the command's first connection.
static USED: OnceLock<ConnectArgs> = OnceLock::new();

/// The options for connecting to a cluster.
#[derive(Clone, Debug, Args)]
pub(super) struct ConnectArgs {
    /// The bootstrap brokers, as a comma-separated list of host:port.
    #[arg(
        short = 'b',
        long = "bootstrap-server",
        env = "STREAMGAUGE_BOOTSTRAP_SERVER",
        default_value = DEFAULT_SERVER,
        value_name = "HOST:PORT"
    )]
    pub bootstrap_server: String,
    /// A properties file with TLS and SASL client settings, as used by Kafka's tools.
    #[arg(long, env = "STREAMGAUGE_COMMAND_CONFIG", value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// Log progress to stderr. Repeat for debug output.
    #[arg(short, long, action = clap::ArgAction::Count)]
    pub verbose: u8,
}

impl ConnectArgs {
    /// Connects; operations give up after `operation_timeout`.
    pub async fn connect(&self, operation_timeout: Duration) -> Result<Client, ClientError> {
        self.connect_with(|options| options.operation_timeout = operation_timeout)
            .await
    }

    pub async fn connect_with(
        &self,
        set: impl FnOnce(&mut ClientOptions),
    ) -> Result<Client, ClientError> {
        let mut options = self.options()?;
        set(&mut options);
        self.await_connection(Client::connect(options)).await
    }

    /// Like [`ConnectArgs::connect_briefly`], but uses [`Client::open`], which fetches metadata
    /// lazily.
    pub async fn open_briefly(&self) -> Result<Client, ClientError> {
        let mut options = self.options()?;
        options.operation_timeout = BRIEF_OPERATION_TIME_MAX;
        self.await_connection(Client::open(options)).await
    }

    async fn await_connection(
        &self,
        connecting: impl Future<Output = Result<Client, ClientError>>,
    ) -> Result<Client, ClientError> {
        let mut connecting = std::pin::pin!(connecting);
        tokio::select! {
            connected = &mut connecting => connected,
            () = warn_if_down(&self.bootstrap_server) => connecting.await,
        }
    }

    /// A client that connects only if a request needs it.
    pub fn unconnected(&self) -> Result<Client, ClientError> {
        let mut options = self.options()?;
        options.operation_timeout = BRIEF_OPERATION_TIME_MAX;
        Ok(Client::unconnected(options))
    }

    /// Builds the client options from the arguments, and initialises logging.
    pub fn options(&self) -> Result<ClientOptions, ClientError> {
        let level = match self.verbose {
            0 => "warn",
            1 => "info",
            _ => "debug",
        };
        terminal::log_to_stderr(EnvFilter::new(level));
        let is_first = USED.set(self.clone()).is_ok();
        CONNECTION_OPTIONS.get_or_init(|| self.flags());
        let mut options = ClientOptions::new(&self.bootstrap_server);
        if let Some(path) = &self.command_config {
            let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
            let ignored = ClientSecurity::ignored_properties(text.as_deref().unwrap_or_default());
            if is_first && !ignored.is_empty() {
                let text = format!(
                    "these properties are unknown and ignored: {}",
                    ignored.join(", ")
                );
                warn_about(&path.to_string_lossy(), text);
            }
            let security = text.and_then(|text| ClientSecurity::from_properties(&text));
            options.security = security.map_err(|reason| ClientError::Invalid {
                what: path.display().to_string(),
                reason,
            })?;
        }
        Ok(options)
    }

    /// The connection flags that differ from the defaults and the environment, quoted for a shell.
    fn flags(&self) -> String {
        let mut flags = String::new();
        let default = std::env::var("STREAMGAUGE_BOOTSTRAP_SERVER");
        if self.bootstrap_server != default.as_deref().unwrap_or(DEFAULT_SERVER) {
            flags = format!(" -b {}", shell_word(&self.bootstrap_server));
        }
        let default = std::env::var_os("STREAMGAUGE_COMMAND_CONFIG").map(PathBuf::from);
        if let Some(path) = self
            .command_config
            .as_ref()
            .filter(|_| self.command_config != default)
        {
            flags += &format!(" --command-config {}", shell_word(&path.to_string_lossy()));
        }
        flags
    }

    /// Connects with a short timeout, for one-off commands that should fail fast without a broker.
    pub async fn connect_briefly(&self) -> Result<Client, ClientError> {
        self.connect(BRIEF_OPERATION_TIME_MAX).await
    }
}

/// Warns if no bootstrap server accepts a connection. The command keeps waiting, as one may be
/// starting.
async fn warn_if_down(servers: &str) {
    tokio::time::sleep(SILENT_WAIT).await;
    let mut cause = String::new();
    for server in servers.split(',') {
        cause = match TcpStream::connect(server.trim()).await {
            Ok(_) => return,
            Err(error) if error.raw_os_error().is_some() => error.kind().to_string(),
            Err(error) => error.to_string(),
        };
    }
    let help = match servers.contains("://") || !servers.contains(':') {
        true => "write the address as HOST:PORT, such as 127.0.0.1:9092",
        false => "start a broker with `streamgauge serve`, or pass its HOST:PORT with -b",
    };
    let text = format!("cannot connect to {servers}: {cause}; retrying");
    warn(with_help(text, help));
}

/// The message for an error of the client. Kafka's error code appears with `-v`.
pub(super) fn client_error_text(error: &ClientError) -> String {
    match USED.get().is_some_and(|it| it.verbose > 0) {
        true => error.to_string(),
        false => without_code(error),
    }
}

/// The kind of resource that a command names. To Kafka's API, a job is a topic too.
#[derive(Clone, Copy)]
pub(super) enum Named {
    Topic,
    Job,
}

/// Rewords Kafka's unknown-topic error, and suggests a similar existing name.
pub(super) async fn with_similar_name(error: CommandError, named: Named) -> CommandError {
    let CommandError::Client(ClientError::Refused {
        what,
        code: ErrorCode::UnknownTopicOrPartition,
        ..
    }) = &error
    else {
        return error;
    };
    let text = async {
        let name = what.strip_prefix("topic ")?;
        let mut client = USED
            .get()
            .filter(|it| it.verbose == 0)?
            .unconnected()
            .ok()?;
        let (kind, known) = match named {
            Named::Topic => (
                "topic",
                client
                    .list_topics()
                    .await
                    .ok()?
                    .into_iter()
                    .map(|it| it.name)
                    .collect(),
            ),
            Named::Job => (
                "job",
                ask::names(&mut client, "/api/jobs", "topic").await.ok()?,
            ),
        };
        let text = not_found_or(
            kind,
            name,
            &known,
            &format!("run `streamgauge {kind} list`"),
        );
        known.iter().all(|it| it != name).then_some(text)
    };
    text.await.map_or(error, CommandError::Refused)
}
