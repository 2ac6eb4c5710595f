//! The routes that query topics and change jobs, topics and groups.
//!
//! Each route runs the same operation as a CLI command, through an in-process Kafka client with the
//! caller's identity. It therefore needs the same permissions as the command.

mod groups;
mod import;
mod jobs;
mod records;
mod starters;
mod topics;

mod changes;
mod warnings;

mod queries;

mod call;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use streamgauge_batch::adhoc::Row;
use streamgauge_batch::source_query::SourceQuery;
use streamgauge_node::services::Broker;
use streamgauge_security::Caller;

use super::memory::{Admitted, retry_in_turn};
use super::{Answer, ApiRequest, Problem, access};
pub(super) use call::errors_as_json;
use call::{Call, Failure};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Query,
    Validate,
    Propose,
    TestAlerts,
    Fields,
    Configs,
    Tail,
    Records,
    Declaration,
    Starters,
    Starter,
    ValidateChanges,
    Apply,
    Pause,
    Resume,
    DeleteJob,
    CreateTopic,
    Produce,
    Import,
    AlterTopic,
    DeleteTopic,
    ResetOffsets,
    DeleteGroup,
}

impl Route {
    pub fn of(request: &ApiRequest) -> Option<Route> {
        let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
        Some(
            match (request.method.as_str(), path.strip_prefix(&["api"])?) {
                ("POST", ["queries"]) => Route::Query,
                ("POST", ["queries", "validate"]) => Route::Validate,
                ("POST", ["queries", "declaration"]) => Route::Propose,
                ("POST", ["alerts", "test"]) => Route::TestAlerts,
                ("GET", ["topics", _, "fields"]) => Route::Fields,
                ("GET", ["topics", _, "configs"]) => Route::Configs,
                ("GET", ["topics", _, "tail"]) => Route::Tail,
                ("GET", ["topics", _, "records"]) => Route::Records,
                ("GET", ["jobs", _, "declaration"]) => Route::Declaration,
                ("GET", ["starters"]) => Route::Starters,
                ("GET", ["starters", _]) => Route::Starter,
                ("POST", ["changes", "validate"]) => Route::ValidateChanges,
                ("POST", ["jobs"]) => Route::Apply,
                ("POST", ["jobs", _, "pause"]) => Route::Pause,
                ("POST", ["jobs", _, "resume"]) => Route::Resume,
                ("DELETE", ["jobs", _]) => Route::DeleteJob,
                ("POST", ["topics"]) => Route::CreateTopic,
                ("POST", ["topics", _, "records"]) => Route::Produce,
                ("POST", ["topics", _, "import"]) => Route::Import,
                ("POST", ["groups", _, "offsets"]) => Route::ResetOffsets,
                ("POST", ["topics", _, "configs"]) => Route::AlterTopic,
                ("DELETE", ["topics", _]) => Route::DeleteTopic,
                ("DELETE", ["groups", _]) => Route::DeleteGroup,
                _ => return None,
            },
        )
    }

    pub fn is_change(self) -> bool {
        !matches!(
            self,
            Route::Query
                | Route::Validate
                | Route::Propose
                | Route::TestAlerts
                | Route::Fields
                | Route::Configs
                | Route::Tail
                | Route::Records
                | Route::Declaration
                | Route::Starters
                | Route::Starter
        )
    }

    async fn run_when_memory_is_free(self, call: &Call) -> Result<Answer, Failure> {
        let is_retriable = |failure: &Failure| {
            failure.lacks_memory && !self.is_change() && !call.cancel.load(Ordering::Relaxed)
        };
        let time_max = call.broker.node.config.query.time_max;
        retry_in_turn(time_max, || self.run(call), is_retriable).await
    }

    async fn run(self, call: &Call) -> Result<Answer, Failure> {
        match self {
            Route::Query => queries::run(call).await,
            Route::Validate => queries::validate(call).await,
            Route::Propose => queries::propose(call).await,
            Route::TestAlerts => jobs::test_alerts(call).await,
            Route::Fields => queries::fields(call).await,
            Route::Configs => topics::configs(call).await,
            Route::Tail => records::tail(call).await,
            Route::Records => records::page(call).await,
            Route::Declaration => jobs::declaration(call).await,
            Route::Starters => starters::list(),
            Route::Starter => starters::describe(call).await,
            Route::ValidateChanges => changes::validate(call).await,
            Route::Apply => jobs::apply(call).await,
            Route::Pause => jobs::set_paused(call, true).await,
            Route::Resume => jobs::set_paused(call, false).await,
            Route::DeleteJob => jobs::delete(call).await,
            Route::CreateTopic => topics::create(call).await,
            Route::Produce => topics::produce(call).await,
            Route::Import => import::import(call).await,
            Route::AlterTopic => topics::alter(call).await,
            Route::DeleteTopic => topics::delete(call).await,
            Route::ResetOffsets => groups::reset_offsets(call).await,
            Route::DeleteGroup => groups::delete(call).await,
        }
    }
}

/// Runs a broker-generated query on behalf of a caller, and folds its rows on a blocking thread.
/// Returns the folded value, and true unless a limit cut the query short.
pub(super) async fn fold_rows<T: Send + 'static>(
    (broker, caller, request): (&Arc<Broker>, &Arc<Caller>, &ApiRequest),
    query: SourceQuery,
    start: T,
    add: fn(&mut T, &Row),
) -> Result<(T, bool), Answer> {
    let cancel = Cancel(Arc::default());
    let call = Call {
        broker: Arc::clone(broker),
        caller: access::reader(broker, caller),
        request: request.clone(),
        cancel: Arc::clone(&cancel.0),
    };
    // Spawn a task, so that the query holds its permit until it stops, even after a disconnect.
    let task = tokio::spawn(async move { queries::fold(&call, query, start, add).await });
    let folded = task.await;
    Ok(folded.map_err(|error| Answer::from(Problem::unavailable(error.to_string())))??)
}

/// Sets the cancellation flag when dropped.
struct Cancel(Arc<AtomicBool>);

impl Drop for Cancel {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub(super) async fn answer(
    broker: &Arc<Broker>,
    caller: &Arc<Caller>,
    route: Route,
    request: &ApiRequest,
    admitted: Admitted,
) -> Answer {
    let cancel = Cancel(Arc::default());
    let call = Call {
        broker: Arc::clone(broker),
        caller: match route.is_change() {
            true => Arc::clone(caller),
            false => access::reader(broker, caller),
        },
        request: request.clone(),
        cancel: Arc::clone(&cancel.0),
    };
    // Spawn a task that outlives a client disconnect, so that a change still writes its audit
    // event, and a query holds its permit until it has stopped.
    let task = tokio::spawn(async move {
        let answer = tokio::select! {
            answer = route.run_when_memory_is_free(&call) => answer.unwrap_or_else(Answer::from),
            () = call.broker.node.stopping() => Problem::unavailable("the broker is stopping").into(),
        };
        match route {
            // A query's response already holds the query's memory reservation.
            Route::Query => answer,
            _ => admitted
                .hold(answer, route.is_change())
                .unwrap_or_else(Answer::from),
        }
    });
    task.await
        .unwrap_or_else(|error| Problem::unavailable(error.to_string()).into())
}
