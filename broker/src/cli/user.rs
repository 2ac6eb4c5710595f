//! `user list|set|delete`: the users that log in with a password.

use std::io::{self, IsTerminal};

use clap::{Args, Subcommand};
use streamgauge_client::Client;
use streamgauge_common::message::{not_found, with_help};
use streamgauge_protocol::messages::DescribeConfigsRequest;
use streamgauge_protocol::messages::describe_configs_request::DescribeConfigsResource;
use streamgauge_security::Secret;
use streamgauge_security::sasl::Mechanism;
use streamgauge_security::scram::Hash;

use super::ConnectArgs;
use super::ask::{AnswerArgs, print_rows};
use super::error::CommandError;
use super::report::warn;
use super::terminal::print;
use super::topic::row;

pub(super) const LOGIN_HELP: &str = r#"To log in, pass a file like this one to --command-config:
  security.protocol=SASL_PLAINTEXT
  sasl.mechanism=SCRAM-SHA-512
  sasl.jaas.config=ScramLoginModule required username="admin" password="admin-secret";"#;

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// List all users.
    List(AnswerArgs),
    /// Create a user or change its password. The password is read from the first line of stdin.
    Set(NameArgs),
    /// Delete a user. Its ACLs are not removed.
    Delete(NameArgs),
}

#[derive(Debug, Args)]
pub(super) struct NameArgs {
    /// The name of the user.
    user: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(command: UserCommand) -> Result<(), CommandError> {
    match command {
        UserCommand::List(AnswerArgs { format, connect }) => {
            let mut rows = vec![row(["USER", "MECHANISMS"])];
            for (user, hashes) in connect.connect_briefly().await?.list_users().await? {
                let names: Vec<&str> = hashes
                    .into_iter()
                    .map(|hash| Mechanism::Scram(hash).name())
                    .collect();
                rows.push(vec![user, names.join(",")]);
            }
            print_rows(format, &rows)
        }
        UserCommand::Set(NameArgs { user, connect }) => {
            let password = password()?;
            let mut client = connect.connect_briefly().await?;
            for hash in Hash::EACH {
                client.set_password(&user, hash, Some(&password)).await?;
            }
            if asks_for_login(&mut client).await == Some(false) {
                let address = connect
                    .bootstrap_server
                    .split(',')
                    .next()
                    .unwrap_or_default();
                warn(with_help(
                    "no listener asks for a login, so the password protects nothing yet",
                    format!("restart the broker with `--listen SASL_PLAINTEXT://{address}`"),
                ));
            }
            print(&format!("set the password of {user}\n"))
        }
        UserCommand::Delete(NameArgs { user, connect }) => {
            let mut client = connect.connect_briefly().await?;
            let mut users = client.list_users().await?;
            let Some(hashes) = users.remove(&user) else {
                return Err(CommandError::Refused(not_found(
                    "user",
                    &user,
                    &Vec::from_iter(users.keys()),
                )));
            };
            let locks_out = users.is_empty() && asks_for_login(&mut client).await == Some(true);
            for hash in hashes {
                client.set_password(&user, hash, None).await?;
            }
            if locks_out {
                warn(with_help(
                    format!("{user} was the last user, so no SCRAM login works any more"),
                    "restart a broker with `--listen 127.0.0.1:9092`, and create a user there",
                ));
            }
            print(&format!("deleted {user}\n"))
        }
    }
}

/// Whether the first broker has a SASL listener. `None` if its configs cannot be read, as when the
/// user lacks the permission.
async fn asks_for_login(client: &mut Client) -> Option<bool> {
    const BROKER_RESOURCE: i8 = 4;
    let broker = *client.broker_ids().first()?;
    let resource = DescribeConfigsResource::default()
        .with_resource_type(BROKER_RESOURCE)
        .with_resource_name(broker.to_string().into())
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response = client.call_broker(broker, &request, i16::MAX).await.ok()?;
    let configs = &response.results.first()?.configs;
    let value = |name: &str| {
        Some(
            configs
                .iter()
                .find(|it| it.name.as_str() == name)?
                .value
                .as_ref()?
                .to_uppercase(),
        )
    };
    let (listeners, protocols) = (
        value("listeners")?,
        value("listener.security.protocol.map").unwrap_or_default(),
    );
    let mut names = listeners
        .split(',')
        .filter_map(|it| Some(it.split_once("://")?.0.trim()));
    Some(names.any(|name| {
        let mapped = protocols
            .split(',')
            .filter_map(|it| it.split_once(':'))
            .find(|it| it.0.trim() == name);
        mapped.map_or(name, |it| it.1.trim()).starts_with("SASL_")
    }))
}

/// Reads the password from stdin, which must be a pipe or a file. An argument or a terminal would
/// expose it to others.
fn password() -> Result<Secret, CommandError> {
    let mut line = String::new();
    if !io::stdin().is_terminal() {
        io::stdin()
            .read_line(&mut line)
            .map_err(CommandError::io("stdin"))?;
    }
    match line.trim_end_matches(['\r', '\n']) {
        "" => Err(CommandError::Refused(
            "give the password on stdin: streamgauge user set NAME < FILE".to_owned(),
        )),
        password => Ok(Secret::new(password)),
    }
}
