//! Credentials for S3. A broker uses only the configured source, and never falls back to another
//! one, such as the instance metadata service.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential};
use object_store::{CredentialProvider, Error};
use streamgauge_config::remote::{CREDENTIALS, CREDENTIALS_FILE, Credentials};
use tokio::sync::Mutex;
use tokio::time::Instant;

const REREAD_INTERVAL: Duration = Duration::from_secs(1);

/// The environment variables that EKS and ECS set. A method needs all variables in its list.
const WEB_IDENTITY: &[(&str, Key)] = &[
    ("AWS_ROLE_ARN", Key::RoleArn),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
];
const ECS_TASK: &[(&str, Key)] = &[(
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    Key::ContainerCredentialsRelativeUri,
)];
const POD_IDENTITY: &[(&str, Key)] = &[
    (
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        Key::ContainerCredentialsFullUri,
    ),
    (
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        Key::ContainerAuthorizationTokenFile,
    ),
];
const OPTIONAL: &[(&str, Key)] = &[
    ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
];

/// A function that looks up an environment variable.
pub type Variables = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

pub fn with_credentials(
    builder: AmazonS3Builder,
    credentials: &Credentials,
    variables: &Variables,
) -> Result<AmazonS3Builder, String> {
    match credentials {
        Credentials::WebIdentity => with_variables(builder, &[WEB_IDENTITY], variables),
        Credentials::Container => with_variables(builder, &[ECS_TASK, POD_IDENTITY], variables),
        Credentials::File(path) => {
            let (path, cached) = (path.clone(), Mutex::default());
            Ok(builder.with_credentials(Arc::new(KeyFile { path, cached })))
        }
        Credentials::Keys {
            id,
            secret,
            session_token,
        } => {
            let builder = builder
                .with_access_key_id(id)
                .with_secret_access_key(secret.expose());
            Ok(match session_token {
                Some(token) => builder.with_token(token.expose()),
                None => builder,
            })
        }
        // Without explicit credentials, `object_store` uses the instance metadata service.
        Credentials::Instance => Ok(builder),
    }
}

/// Configures `builder` from the first of the `choices` whose environment variables are all set.
fn with_variables(
    builder: AmazonS3Builder,
    choices: &[&[(&str, Key)]],
    variables: &Variables,
) -> Result<AmazonS3Builder, String> {
    let value = |it: &(&str, Key)| variables(it.0).filter(|it| !it.is_empty());
    let Some(required) = choices
        .iter()
        .find(|all| all.iter().all(|it| value(it).is_some()))
    else {
        let names = choices
            .iter()
            .map(|all| Vec::from_iter(all.iter().map(|it| it.0)).join(" and "));
        let names = Vec::from_iter(names).join(", or ");
        return Err(format!(
            "{CREDENTIALS} needs the environment variables {names}; give the broker's service \
             account or task a role, and restart it"
        ));
    };
    let given = required
        .iter()
        .chain(OPTIONAL)
        .filter_map(|it| Some((it.1, value(it)?)));
    Ok(given.fold(builder, |builder, (key, value)| {
        builder.with_config(key, value)
    }))
}

#[derive(Debug)]
struct KeyFile {
    path: PathBuf,
    cached: Mutex<Option<(Instant, Arc<AwsCredential>)>>,
}

impl KeyFile {
    async fn read(&self) -> Result<Arc<AwsCredential>, String> {
        let mut cached = self.cached.lock().await;
        if let Some((_, keys)) = cached
            .as_ref()
            .filter(|it| it.0.elapsed() < REREAD_INTERVAL)
        {
            return Ok(Arc::clone(keys));
        }
        let path = self.path.clone();
        let text = super::blocking(move || std::fs::read_to_string(path)).await?;
        let keys = Arc::new(parse(&text.map_err(|error| error.to_string())?)?);
        *cached = Some((Instant::now(), Arc::clone(&keys)));
        Ok(keys)
    }
}

impl CredentialProvider for KeyFile {
    type Credential = AwsCredential;

    fn get_credential<'a, 'future>(
        &'a self,
    ) -> BoxFuture<'future, Result<Arc<AwsCredential>, Error>>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async {
            self.read().await.map_err(|reason| Error::Generic {
                store: "S3",
                source: format!("{CREDENTIALS_FILE} {}: {reason}", self.path.display()).into(),
            })
        })
    }
}

/// Parses an AWS credentials file, using the profile `default` or the lines before any profile.
/// Errors never quote the file's contents.
pub(super) fn parse(text: &str) -> Result<AwsCredential, String> {
    let (mut is_default, mut values) = (true, BTreeMap::new());
    for line in text
        .trim_start_matches('\u{feff}')
        .split(['\n', '\r'])
        .map(str::trim)
    {
        if let Some((profile, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
            is_default = profile.trim() == "default";
        } else if let Some((name, value)) = line.split_once('=').filter(|_| is_default) {
            // Take only the first word, since a comment may follow the value.
            let value = value
                .split_whitespace()
                .next()
                .map(|it| it.trim_matches(['"', '\'']));
            values.extend(value.map(|it| (name.trim().to_ascii_lowercase(), it)));
        }
    }
    let optional = |name: &str| match values.get(name) {
        Some(it) if !it.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err(format!("{name} must have only visible ASCII characters"))
        }
        value => Ok(value.filter(|it| !it.is_empty()).map(|it| (*it).to_owned())),
    };
    let required =
        |name| optional(name)?.ok_or_else(|| format!("add {name} to the profile [default]"));
    Ok(AwsCredential {
        key_id: required("aws_access_key_id")?,
        secret_key: required("aws_secret_access_key")?,
        token: optional("aws_session_token")?,
    })
}
