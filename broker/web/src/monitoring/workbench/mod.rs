//! The routes that query topics and change jobs, topics and groups.
//!
//! Each runs the operation of a command, with a Kafka client inside this broker that has the
//! caller's identity. So it needs the same rights as the command.

mod jobs;
mod queries;
mod topics;

mod call;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use streamgauge_node::services::Broker;
use streamgauge_security::Caller;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Answer, Problem, Question, access};
pub(super) use call::errors_as_json;
use call::{Call, Failure};

const MEMORY_RETRY_BACKOFF: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Query,
    Validate,
    Propose,
    TestAlerts,
    Fields,
    Configs,
    Records,
    Declaration,
    Apply,
    Pause,
    Resume,
    DeleteJob,
    CreateTopic,
    Produce,
    ResetOffsets,
}

impl Route {
    pub fn of(question: &Question) -> Option<Route> {
        let path: Vec<&str> = question.path.iter().map(String::as_str).collect();
        Some(
            match (question.method.as_str(), path.strip_prefix(&["api"])?) {
                ("POST", ["queries"]) => Route::Query,
                ("POST", ["queries", "validate"]) => Route::Validate,
                ("POST", ["queries", "declaration"]) => Route::Propose,
                ("POST", ["alerts", "test"]) => Route::TestAlerts,
                ("GET", ["topics", _, "fields"]) => Route::Fields,
                ("GET", ["topics", _, "configs"]) => Route::Configs,
                ("GET", ["topics", _, "records"]) => Route::Records,
                ("GET", ["jobs", _, "declaration"]) => Route::Declaration,
                ("POST", ["jobs"]) => Route::Apply,
                ("POST", ["jobs", _, "pause"]) => Route::Pause,
                ("POST", ["jobs", _, "resume"]) => Route::Resume,
                ("DELETE", ["jobs", _]) => Route::DeleteJob,
                ("POST", ["topics"]) => Route::CreateTopic,
                ("POST", ["topics", _, "records"]) => Route::Produce,
                ("POST", ["groups", _, "offsets"]) => Route::ResetOffsets,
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
                | Route::Records
                | Route::Declaration
        )
    }

    /// A request that holds working memory must not wait for more. So one that lacks it frees what
    /// it has, and begins again. Those take turns, or they could fail each other for ever.
    async fn run_when_memory_is_free(self, call: &Call) -> Result<Answer, Failure> {
        static TURN: Mutex<()> = Mutex::const_new(());
        let deadline = Instant::now() + call.broker.node.config.query.time_max;
        let mut turn = None;
        loop {
            let failure = match self.run(call).await {
                Err(failure) if failure.lacks_memory && !self.is_change() => failure,
                outcome => return outcome,
            };
            if turn.is_none() {
                turn = timeout_at(deadline, TURN.lock()).await.ok();
            }
            sleep(MEMORY_RETRY_BACKOFF).await;
            if Instant::now() >= deadline || call.cancel.load(Ordering::Relaxed) {
                return Err(failure);
            }
        }
    }

    async fn run(self, call: &Call) -> Result<Answer, Failure> {
        match self {
            Route::Query => queries::run(call).await,
            Route::Validate => queries::validate(call).await,
            Route::Propose => queries::propose(call).await,
            Route::TestAlerts => jobs::test_alerts(call).await,
            Route::Fields => queries::fields(call).await,
            Route::Configs => topics::configs(call).await,
            Route::Records => topics::records(call).await,
            Route::Declaration => jobs::declaration(call).await,
            Route::Apply => jobs::apply(call).await,
            Route::Pause => jobs::set_paused(call, true).await,
            Route::Resume => jobs::set_paused(call, false).await,
            Route::DeleteJob => jobs::delete(call).await,
            Route::CreateTopic => topics::create(call).await,
            Route::Produce => topics::produce(call).await,
            Route::ResetOffsets => topics::reset_offsets(call).await,
        }
    }
}

/// Sets a flag when it is dropped.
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
    question: &Question,
) -> Answer {
    let cancel = Cancel(Arc::default());
    let call = Call {
        broker: Arc::clone(broker),
        caller: match route.is_change() {
            true => Arc::clone(caller),
            false => access::reader(broker, caller),
        },
        question: question.clone(),
        cancel: Arc::clone(&cancel.0),
    };
    // If the caller leaves, a change still ends with its audit event, and a query keeps its permit
    // until it has stopped.
    let task = tokio::spawn(async move {
        tokio::select! {
            answer = route.run_when_memory_is_free(&call) => answer.unwrap_or_else(Answer::from),
            () = call.broker.node.stopping() => Problem::unavailable("the broker is stopping").into(),
        }
    });
    task.await
        .unwrap_or_else(|error| Problem::unavailable(error.to_string()).into())
}
