//! `user list|set|delete`: the users that log in with a password.

use std::io::{self, IsTerminal};

use clap::{Args, Subcommand};
use streamgauge_security::Secret;
use streamgauge_security::sasl::Mechanism;
use streamgauge_security::scram::Hash;

use super::ConnectArgs;
use super::ask::{AnswerArgs, print_rows};
use super::error::CommandError;
use super::terminal::print;
use super::topic::row;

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
            print(&format!("set the password of {user}\n"))
        }
        UserCommand::Delete(NameArgs { user, connect }) => {
            let mut client = connect.connect_briefly().await?;
            let hashes = client.list_users().await?.remove(&user);
            for hash in
                hashes.ok_or_else(|| CommandError::Refused(format!("there is no user {user}")))?
            {
                client.set_password(&user, hash, None).await?;
            }
            print(&format!("deleted {user}\n"))
        }
    }
}

/// Reads from a pipe or a file: an argument or a terminal would show the password to others.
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
