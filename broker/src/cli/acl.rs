//! `acl list|add|remove`.

use clap::{ArgGroup, Args, Subcommand};
use streamgauge_security::acl::{Acl, PatternType, Permission, WILDCARD};
use streamgauge_security::{Operation, Principal, Resource};

use super::ConnectArgs;
use super::ask::{AnswerArgs, Format, print_rows};
use super::error::CommandError;
use super::topic::row;

#[derive(Debug, Subcommand)]
pub(super) enum AclCommand {
    /// List all ACLs.
    List(AnswerArgs),
    /// Add ACLs that allow or deny operations for a user.
    Add(AclArgs),
    /// Remove the ACLs that `add` creates with the same arguments.
    Remove(AclArgs),
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("resource").required(true).multiple(true)))]
pub(super) struct AclArgs {
    /// The user, as alice or User:alice, or * for all users.
    user: String,
    /// A comma-separated list of operations, such as read,write or all.
    #[arg(required = true, value_delimiter = ',', value_parser = operation)]
    operations: Vec<Operation>,
    /// A topic name, a prefix such as shop-*, or * for all topics. Can be repeated.
    #[arg(long, group = "resource", value_name = "NAME")]
    topic: Vec<String>,
    /// A consumer group id, a prefix such as shop-*, or * for all groups. Can be repeated.
    #[arg(long, group = "resource", value_name = "NAME")]
    group: Vec<String>,
    /// A transactional id, a prefix such as shop-*, or * for all ids. Can be repeated.
    #[arg(long, group = "resource", value_name = "NAME")]
    transactional_id: Vec<String>,
    /// The cluster resource.
    #[arg(long, group = "resource")]
    cluster: bool,
    /// Apply the ACLs only to clients at this IP address.
    #[arg(long, value_name = "IP")]
    host: Option<std::net::IpAddr>,
    /// Deny the operations. This takes precedence over ACLs that allow them.
    #[arg(long)]
    deny: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn operation(text: &str) -> Result<Operation, String> {
    let wanted = text.replace(['-', '_'], "");
    let found = Operation::EACH
        .iter()
        .find(|known| format!("{known:?}").eq_ignore_ascii_case(&wanted));
    found
        .copied()
        .ok_or_else(|| format!("expected one of {:?}", Operation::EACH))
}

impl AclArgs {
    fn acls(&self) -> Result<Vec<Acl>, CommandError> {
        let resources = (self.topic.iter().map(|name| Resource::Topic(name)))
            .chain(self.group.iter().map(|name| Resource::Group(name)))
            .chain(
                self.transactional_id
                    .iter()
                    .map(|name| Resource::TransactionalId(name)),
            )
            .chain(self.cluster.then_some(Resource::Cluster));
        let mut acls = Vec::new();
        for resource in resources {
            let (resource_type, name) = resource.parts();
            let prefix = name
                .strip_suffix(WILDCARD)
                .filter(|prefix| !prefix.is_empty());
            for &operation in &self.operations {
                let known = resource.operations();
                if operation != Operation::All && !known.contains(&operation) {
                    let reason =
                        format!("{resource} has no operation {operation:?}, only {known:?}");
                    return Err(CommandError::Refused(reason));
                }
                acls.push(Acl {
                    resource_type,
                    name: prefix.unwrap_or(name).to_owned(),
                    pattern_type: prefix.map_or(PatternType::Literal, |_| PatternType::Prefixed),
                    principal: Principal::user(
                        self.user.strip_prefix("User:").unwrap_or(&self.user),
                    ),
                    host: self
                        .host
                        .map_or(WILDCARD.to_owned(), |host| host.to_string()),
                    operation,
                    permission: if self.deny {
                        Permission::Deny
                    } else {
                        Permission::Allow
                    },
                });
            }
        }
        Ok(acls)
    }
}

pub(super) async fn run(command: AclCommand) -> Result<(), CommandError> {
    let format = match &command {
        AclCommand::List(args) => args.format,
        _ => Format::Text,
    };
    let acls = match command {
        AclCommand::List(args) => args.connect.connect_briefly().await?.list_acls().await?,
        AclCommand::Add(args) => {
            let acls = args.acls()?;
            args.connect
                .connect_briefly()
                .await?
                .create_acls(&acls)
                .await?;
            acls
        }
        AclCommand::Remove(args) => {
            let removed = args
                .connect
                .connect_briefly()
                .await?
                .delete_acls(&args.acls()?)
                .await?;
            if removed.is_empty() {
                return Err(CommandError::Refused(
                    "there is no such ACL; help: run `streamgauge acl list`".to_owned(),
                ));
            }
            removed
        }
    };
    let mut rows = vec![row([
        "PRINCIPAL",
        "HOST",
        "PERMISSION",
        "OPERATION",
        "RESOURCE",
    ])];
    rows.extend(acls.iter().map(|acl| {
        let more = if acl.pattern_type == PatternType::Prefixed {
            WILDCARD
        } else {
            ""
        };
        vec![
            acl.principal.to_string(),
            acl.host.clone(),
            format!("{:?}", acl.permission),
            format!("{:?}", acl.operation),
            format!("{:?}:{}{more}", acl.resource_type, acl.name),
        ]
    }));
    print_rows(format, &rows)
}
