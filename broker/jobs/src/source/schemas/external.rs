//! A client of Confluent's HTTP API, for a registry outside of the cluster.

use std::collections::HashSet;
use std::error::Error;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::future::BoxFuture;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use streamgauge_config::registry::RegistryConfig;
use streamgauge_formats::schema::{
    Reference, SchemaText, SchemaType, is_of_other_records, subject_of_readers,
};
use streamgauge_transport::tls::Trust;
use streamgauge_transport::tls::http::{Client, Proxy};

use super::SchemaRegistry;

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
/// The registry's error codes for an unknown subject and an unknown id. A 404 without one of them
/// may come from a proxy or a wrong URL.
const NOT_FOUND: [i64; 2] = [40401, 40403];
/// The characters that are percent-encoded in a query string.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
/// The maximum size of a response body, and of a schema together with its references.
const SCHEMA_BYTES_MAX: usize = 16 << 20;
const REFERENCES_MAX: usize = 1000;
/// The maximum number of characters quoted from the registry's error message.
const MESSAGE_LETTERS_MAX: usize = 300;

pub struct ExternalRegistry {
    config: RegistryConfig,
    client: Client,
    /// The index of the URL that last responded, which is tried first.
    preferred: AtomicUsize,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    schema: String,
    /// Begins with `:.CONTEXT:` outside the default context. Older registries leave it out.
    subject: Option<String>,
    /// The registry omits this for Avro.
    schema_type: Option<String>,
    references: Option<Vec<Link>>,
}

impl Stored {
    /// Removes and returns the references, qualifying those without a context with this schema's.
    fn take_links(&mut self) -> Vec<Link> {
        let mut links = self.references.take().unwrap_or_default();
        let qualified = self.subject.as_deref().and_then(|it| it.strip_prefix(":."));
        if let Some((context, _)) = qualified.and_then(|rest| rest.split_once(':')) {
            for link in links.iter_mut().filter(|it| !it.subject.starts_with(":.")) {
                link.subject = format!(":.{context}:{}", link.subject);
            }
        }
        links
    }
}

#[derive(Deserialize)]
struct Link {
    name: String,
    subject: String,
    version: i32,
}

#[derive(Deserialize)]
struct Holder {
    subject: String,
}

#[derive(Deserialize)]
struct Registered {
    id: i32,
}

impl SchemaRegistry for ExternalRegistry {
    fn schema(&self, id: i32) -> BoxFuture<'_, Result<Option<SchemaText>, String>> {
        Box::pin(self.schema_at(format!("/schemas/ids/{id}")))
    }

    fn schema_in_subject<'a>(
        &'a self,
        id: i32,
        subject: &'a str,
    ) -> BoxFuture<'a, Result<Option<SchemaText>, String>> {
        let subject = utf8_percent_encode(subject, RESERVED);
        Box::pin(self.schema_at(format!("/schemas/ids/{id}?subject={subject}")))
    }

    fn versions<'a>(
        &'a self,
        id: i32,
        subjects: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<SchemaText>, String>> {
        Box::pin(async move {
            let (subject, is_of_other_records) = self.subject_of_readers(id, subjects).await?;
            let marked = |it| SchemaText {
                is_of_other_records,
                ..it
            };
            let subject = match subject {
                Some(subject) => subject,
                None if is_of_other_records => {
                    return Ok(Vec::from_iter(self.schema(id).await?.map(marked)));
                }
                None => return Ok(Vec::new()),
            };
            let path = versions(&subject);
            let mut numbers: Vec<i32> = self.ask(&path, None).await?.unwrap_or_default();
            numbers.sort_unstable();
            let mut found = Vec::new();
            for number in numbers.iter().rev().take(SchemaText::VERSIONS_MAX) {
                found.extend(
                    self.schema_at(format!("{path}/{number}"))
                        .await?
                        .map(marked),
                );
                if found.iter().map(SchemaText::bytes).sum::<usize>()
                    > SchemaText::VERSIONS_BYTES_MAX
                {
                    break;
                }
            }
            Ok(found)
        })
    }

    fn register<'a>(
        &'a self,
        subject: &'a str,
        schema: &'a str,
    ) -> BoxFuture<'a, Result<i32, String>> {
        Box::pin(async move {
            let body = json!({ "schema": schema });
            let answer: Option<Registered> = self.ask(&versions(subject), Some(&body)).await?;
            Ok(answer.ok_or("the registry has given no id")?.id)
        })
    }
}

impl ExternalRegistry {
    /// Fails if a TLS store cannot be read, or the proxy URL is invalid.
    pub fn new(config: &RegistryConfig) -> Result<ExternalRegistry, String> {
        let trust = match config.stores.files().is_empty() {
            true => Trust::System,
            false => Trust::of(&config.stores)?,
        };
        let proxy = Proxy::at(config.proxy_url.as_ref())?;
        Ok(ExternalRegistry {
            config: config.clone(),
            client: Client { trust, proxy },
            preferred: AtomicUsize::new(0),
        })
    }

    /// Finds the subject whose versions are the reader schemas for schema `id`. Also returns
    /// [`is_of_other_records`].
    async fn subject_of_readers(
        &self,
        id: i32,
        subjects: &[String],
    ) -> Result<(Option<String>, bool), String> {
        let in_subject = |it: &String| format!("?subject={}", utf8_percent_encode(it, RESERVED));
        for query in subjects.iter().map(in_subject).chain([String::new()]) {
            let path = format!("/schemas/ids/{id}/versions{query}");
            if let Some(holders) = self.ask::<Vec<Holder>>(&path, None).await? {
                let holders = Vec::from_iter(holders.iter().map(|it| &*it.subject));
                let wanted = Vec::from_iter(subjects.iter().map(String::as_str));
                let subject = subject_of_readers(&holders, &wanted).map(str::to_owned);
                return Ok((subject, is_of_other_records(&holders, &wanted)));
            }
        }
        Ok((None, false))
    }

    async fn schema_at(&self, path: String) -> Result<Option<SchemaText>, String> {
        let Some(mut stored) = self.ask::<Stored>(&path, None).await? else {
            return Ok(None);
        };
        let name = stored.schema_type.as_deref().unwrap_or("AVRO");
        Ok(Some(SchemaText {
            is_of_other_records: false,
            versions: Vec::new(),
            schema_type: SchemaType::from_name(name)
                .ok_or_else(|| format!("its type {name} is unknown"))?,
            references: self.resolve(stored.take_links()).await?,
            text: stored.schema,
        }))
    }

    /// Fetches the referenced schemas recursively, and orders each after its dependencies.
    async fn resolve(&self, links: Vec<Link>) -> Result<Vec<Reference>, String> {
        enum Task {
            Fetch(Link),
            Keep(Reference),
        }
        let mut tasks: Vec<Task> = links.into_iter().rev().map(Task::Fetch).collect();
        let (mut resolved, mut seen, mut bytes) = (Vec::new(), HashSet::new(), 0);
        while let Some(task) = tasks.pop() {
            match task {
                Task::Keep(reference) => resolved.push(reference),
                Task::Fetch(link) if !seen.insert(link.name.clone()) => {}
                Task::Fetch(Link {
                    name,
                    subject,
                    version,
                }) => {
                    let path = format!("{}/{version}?deleted=true", versions(&subject));
                    let stored: Option<Stored> = self.ask(&path, None).await?;
                    let mut stored =
                        stored.ok_or_else(|| format!("its reference {name} is missing"))?;
                    bytes += stored.schema.len();
                    let links = stored.take_links();
                    tasks.push(Task::Keep(Reference {
                        name,
                        text: stored.schema,
                    }));
                    tasks.extend(links.into_iter().rev().map(Task::Fetch));
                }
            }
            if seen.len().max(tasks.len()) > REFERENCES_MAX || bytes > SCHEMA_BYTES_MAX {
                return Err("its references are too many or too large".to_owned());
            }
        }
        Ok(resolved)
    }

    /// Sends a request to each registry URL in turn until one succeeds. Returns `None` if the
    /// registry has no such schema or subject.
    async fn ask<T: DeserializeOwned>(
        &self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Option<T>, String> {
        let urls = &self.config.urls;
        let first = self.preferred.load(Ordering::Relaxed);
        let mut reasons = Vec::new();
        for (at, url) in urls.iter().enumerate().cycle().skip(first).take(urls.len()) {
            match tokio::time::timeout(REQUEST_TIME_MAX, self.send(format!("{url}{path}"), body))
                .await
            {
                Ok(Ok(answer)) => {
                    self.preferred.store(at, Ordering::Relaxed);
                    return Ok(answer);
                }
                Ok(Err(reason)) => reasons.push(format!("{url}: {reason}")),
                Err(_) => reasons.push(format!("{url} does not answer")),
            }
        }
        Err(reasons.join("; "))
    }

    async fn send<T: DeserializeOwned>(
        &self,
        url: String,
        body: Option<&Value>,
    ) -> Result<Option<T>, Box<dyn Error + Send + Sync>> {
        let mut request = Request::get(url);
        if let Some(token) = &self.config.token {
            request = request.header(AUTHORIZATION, format!("Bearer {}", token.expose()));
        }
        if let Some(user_info) = &self.config.user_info {
            let encoded = BASE64_STANDARD.encode(user_info.expose());
            request = request.header(AUTHORIZATION, format!("Basic {encoded}"));
        }
        if body.is_some() {
            request = request
                .method(Method::POST)
                .header(CONTENT_TYPE, MEDIA_TYPE);
        }
        let body = body.map(Value::to_string).unwrap_or_default();
        let request = request.header(ACCEPT, MEDIA_TYPE).body(body.into())?;
        let response = self.client.send(request).await?;
        let status = response.status();
        let body = response.body(SCHEMA_BYTES_MAX).await?;
        Ok(read_answer(status, &body)?)
    }
}

fn read_answer<T: DeserializeOwned>(status: StatusCode, body: &[u8]) -> Result<Option<T>, String> {
    if status.is_success() {
        let answer = serde_json::from_slice(body).map(Some);
        return answer.map_err(|error| format!("the answer is not that of a registry: {error}"));
    }
    let problem: Value = serde_json::from_slice(body).unwrap_or_default();
    if status == StatusCode::NOT_FOUND && NOT_FOUND.iter().any(|it| problem["error_code"] == *it) {
        return Ok(None);
    }
    Err(match problem["message"].as_str() {
        Some(message) => format!("answered {status}: {message:.MESSAGE_LETTERS_MAX$}"),
        None => format!("answered {status}"),
    })
}

fn versions(subject: &str) -> String {
    format!(
        "/subjects/{}/versions",
        utf8_percent_encode(subject, NON_ALPHANUMERIC)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_is_in_the_context_of_its_schema() {
        let links = ["a", ":.other:b"].map(|it| json!({ "name": "", "subject": it, "version": 1 }));
        for (subject, expected) in [("sales", "a"), (":.eu:sales", ":.eu:a")] {
            let stored = json!({ "schema": "", "subject": subject, "references": links });
            let links = serde_json::from_value::<Stored>(stored)
                .unwrap()
                .take_links();
            assert_eq!(
                [&links[0].subject, &links[1].subject],
                [expected, ":.other:b"]
            );
        }
    }

    #[test]
    fn only_the_registry_itself_can_say_that_an_id_is_unknown() {
        let read = |status, body: &str| {
            let status = StatusCode::from_u16(status).unwrap();
            read_answer::<Stored>(status, body.as_bytes()).map(|stored| stored.is_some())
        };
        assert_eq!(
            read(200, r#"{"schema":"\"int\"","references":null}"#),
            Ok(true)
        );
        assert_eq!(read(404, r#"{"error_code":40403}"#), Ok(false));
        assert_eq!(
            read(401, r#"{"message":"Who?"}"#).unwrap_err(),
            "answered 401 Unauthorized: Who?"
        );
        for (status, body) in [
            (404, "<html>"),
            (404, r#"{"error_code":404}"#),
            (200, "null"),
            (500, ""),
        ] {
            assert!(read(status, body).is_err(), "{status} {body}");
        }
    }
}
