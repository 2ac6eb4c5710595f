//! The options for connecting to the brokers and for decoding records.

use std::sync::Arc;

use clap::Args;
use streamgauge_config::registry::RegistryConfig;
use streamgauge_jobs::schemas::{ExternalRegistry, SchemaRegistry};
use streamgauge_operations::query::Session;
use streamgauge_security::Secret;

use super::super::ConnectArgs;
use super::super::error::CommandError;

#[derive(Clone, Debug, Args)]
pub(super) struct SourceArgs {
    /// The format of the records, as in a declaration, such as logfmt or "{csv: [id, shop]}".
    /// Default: detected from the records.
    #[arg(long)]
    pub format: Option<String>,
    /// The schema registry for Avro and Protobuf. Default: that of the broker, if it is Streamgauge.
    #[arg(long, env = "STREAMGAUGE_SCHEMA_REGISTRY", value_name = "URL")]
    schema_registry: Option<String>,
    /// The credentials for that registry.
    #[arg(
        long,
        env = "STREAMGAUGE_SCHEMA_REGISTRY_LOGIN",
        hide_env_values = true,
        value_name = "USER:PASSWORD"
    )]
    schema_registry_login: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl SourceArgs {
    pub async fn session(&self) -> Result<Session, CommandError> {
        let registry = self.external_registry()?;
        Ok(Session::new(self.connect.open_briefly().await?, registry))
    }

    /// A session that connects only if a query reads a topic.
    pub fn unconnected_session(&self) -> Result<Session, CommandError> {
        Ok(Session::new(
            self.connect.unconnected()?,
            self.external_registry()?,
        ))
    }

    fn external_registry(&self) -> Result<Option<Arc<dyn SchemaRegistry>>, CommandError> {
        let registry = self
            .schema_registry
            .as_deref()
            .map(|url| self.registry(url));
        registry.transpose().map_err(CommandError::Refused)
    }

    fn registry(&self, url: &str) -> Result<Arc<dyn SchemaRegistry>, String> {
        if !url.starts_with("http://") && !url.starts_with("https://") || url.contains('@') {
            return Err(
                "--schema-registry must be a URL such as https://registry:8081, with its \
                        credentials in --schema-registry-login"
                    .to_owned(),
            );
        }
        let config = RegistryConfig {
            urls: vec![url.trim_end_matches('/').to_owned()],
            user_info: self.schema_registry_login.clone().map(Secret::new),
            token: None,
            stores: Default::default(),
            proxy_url: None,
        };
        Ok(Arc::new(ExternalRegistry::new(&config)?))
    }
}
