//! Shared parts of the workbench routes: the request, a Kafka client, permits and errors.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use streamgauge_client::{Client, ClientError, ClientOptions};
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_node::services::Broker;
use streamgauge_operations::OperationError;
use streamgauge_process::clock;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::Caller;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::super::{Answer, ApiRequest, JSON, Problem, audit};

/// The client id in quotas and logs.
const CLIENT_ID: &str = "streamgauge-web";
pub(super) const OPERATION_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a request waits for a permit. A cancelled query returns its permit within this time.
const PERMIT_WAIT_MAX: Duration = Duration::from_secs(1);

pub(super) struct Call {
    pub broker: Arc<Broker>,
    pub caller: Arc<Caller>,
    pub request: ApiRequest,
    /// Set when the HTTP client disconnects.
    pub cancel: Arc<AtomicBool>,
}

impl Call {
    /// The topic, group or starter name in the URL path.
    pub fn name(&self) -> &str {
        self.request.path.get(2).map_or("", String::as_str)
    }

    pub fn body<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        serde_json::from_slice(&self.request.body)
            .map_err(|error| Problem::bad_request(format!("the body is invalid: {error}")))
    }

    /// Rejects a non-empty body, so that a field such as `dry_run` is not silently ignored.
    pub fn check_no_body(&self) -> Result<(), Problem> {
        let mut text = self.request.body.to_vec();
        text.retain(|byte| !byte.is_ascii_whitespace());
        match text.is_empty() || text == b"{}" {
            true => Ok(()),
            false => Err(Problem::bad_request(
                "this route takes no body, and has no dry run",
            )),
        }
    }

    pub fn check_ingest(&self) -> Result<(), Problem> {
        match self.broker.node.config.ingest.is_enabled {
            true => Ok(()),
            false => Err(Problem {
                status: StatusCode::FORBIDDEN,
                reason: "records over HTTP are disabled by streamgauge.ingest.enable".to_owned(),
            }),
        }
    }

    pub async fn client(&self) -> Result<Client, ClientError> {
        self.client_within(OPERATION_TIME_MAX).await
    }

    pub async fn client_within(&self, operation_timeout: Duration) -> Result<Client, ClientError> {
        let options = ClientOptions {
            client_id: CLIENT_ID.to_owned(),
            operation_timeout,
            ..ClientOptions::new("")
        };
        let transport = (self.broker.transport)(&self.broker, Arc::clone(&self.caller));
        Client::connect_through(transport, options).await
    }

    pub async fn permit<'p>(&self, permits: &'p Semaphore) -> Result<SemaphorePermit<'p>, Problem> {
        let count = self.broker.node.config.query.concurrent_max;
        if count == 0 {
            return Err(Problem {
                status: StatusCode::FORBIDDEN,
                reason: "queries are disabled by streamgauge.query.concurrent.max; help: use `streamgauge sql`".to_owned(),
            });
        }
        let permit = tokio::time::timeout(PERMIT_WAIT_MAX, permits.acquire()).await;
        permit.ok().and_then(Result::ok).ok_or_else(|| Problem {
            status: StatusCode::TOO_MANY_REQUESTS,
            reason: format!(
                "this broker is running its limit of {count} queries \
                 (streamgauge.query.concurrent.max); help: retry later, or use `streamgauge sql`"
            ),
        })
    }

    /// Records this request in the audit log. Call it after the change has been made.
    pub fn audit(&self) {
        audit(
            &self.broker,
            &self.caller,
            &self.request,
            &self.request.body,
        );
    }
}

/// Converts a time to an absolute timestamp. Zero and negative times are relative to now.
pub(super) fn absolute(time_ms: i64) -> i64 {
    match time_ms {
        ..=0 => clock::now_ms().saturating_add(time_ms),
        _ => time_ms,
    }
}

/// A route's error response, with the line and column of each validation error.
pub(super) struct Failure {
    pub problem: Problem,
    errors: Vec<Diagnostic>,
    /// True if the working memory was in use by other work, so a retry can succeed.
    pub lacks_memory: bool,
}

pub(in crate::monitoring) fn errors_as_json(errors: &[Diagnostic]) -> Value {
    let errors = errors.iter().map(|error| {
        let reason = match error.field.as_str() {
            "" => error.reason.clone(),
            field => format!("{field}: {}", error.reason),
        };
        json!({ "line": error.line, "column": error.column, "reason": reason, "suggestion": error.suggestion })
    });
    errors.collect()
}

impl From<Failure> for Answer {
    fn from(
        Failure {
            problem, errors, ..
        }: Failure,
    ) -> Answer {
        if errors.is_empty() {
            return problem.into();
        }
        let body = json!({ "error": problem.reason, "errors": errors_as_json(&errors) });
        Answer {
            status: problem.status,
            content_type: JSON,
            body: Bytes::from(body.to_string()),
        }
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Failure {
        Failure {
            problem,
            errors: Vec::new(),
            lacks_memory: false,
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        use ErrorCode::{
            ClusterAuthorizationFailed, GroupAuthorizationFailed, TopicAuthorizationFailed,
        };
        let status = match error.code() {
            Some(
                TopicAuthorizationFailed | GroupAuthorizationFailed | ClusterAuthorizationFailed,
            ) => StatusCode::FORBIDDEN,
            Some(ErrorCode::UnknownTopicOrPartition) => StatusCode::NOT_FOUND,
            Some(ErrorCode::TopicAlreadyExists) => StatusCode::CONFLICT,
            _ if error.is_retriable() || streamgauge_client::shortage_of(&error).is_some() => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            _ => StatusCode::BAD_REQUEST,
        };
        let reason = match &error {
            ClientError::Refused {
                what,
                message: None,
                ..
            } if status == StatusCode::FORBIDDEN => {
                format!("{what}: not authorized; help: ask for the ACL that this action needs")
            }
            _ => error.to_string(),
        };
        Failure {
            lacks_memory: error.lacks_memory(),
            ..Problem { status, reason }.into()
        }
    }
}

impl From<OperationError> for Failure {
    fn from(error: OperationError) -> Failure {
        let problem = Problem::bad_request(error.to_string());
        match error {
            OperationError::Client(error) => error.into(),
            OperationError::Invalid(errors) => Failure {
                errors,
                ..problem.into()
            },
            OperationError::Refused(_) => problem.into(),
        }
    }
}
