//! The remote worker, which serves jobs that other brokers lead. It pre-aggregates the source
//! partitions that this broker leads ([`fold`]), and merges its internal partitions ([`merge`]).
//!
//! The job leader makes all decisions, and does the work itself if this broker does not respond.
//!
//! ```text
//! request   a Request, JSON
//! answer    0 │ what was asked for, or 1 │ the reason of a failure
//! ```

pub mod fold;
pub mod merge;
mod tables;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};
use streamgauge_catalog::catalogue::{Definition, SourceTopic};
use streamgauge_catalog::check::compile;
use streamgauge_catalog::parallelism::laid_out;
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_physical_plan::plan::Plan;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::JobsConfig;
use crate::partitions::cluster::JobCluster;
use crate::status::requests::{DONE, Inbox};
use fold::FoldRequest;
use merge::{HostedMerges, MergeRequest};
use tables::HostedTables;

/// The request timeout, in addition to the wait of a long poll.
const PATIENCE: Duration = Duration::from_secs(5);
const QUEUED_MAX: usize = 256;

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Checks whether the broker accepts work.
    Ping,
    Fold(Box<FoldRequest>),
    Merge(MergeRequest),
}

/// Sends a request whose response the other broker may delay for up to `held`.
pub fn ask(
    cluster: &dyn JobCluster,
    broker: i32,
    request: &Request,
    held: Duration,
) -> impl Future<Output = Result<Bytes, String>> + use<> {
    let asking = cluster.ask(broker, json(request).into(), held + PATIENCE);
    async move {
        let mut answer = asking.await?;
        match answer.try_get_u8() {
            Ok(DONE) => Ok(answer),
            _ => Err(String::from_utf8_lossy(&answer).into_owned()),
        }
    }
}

fn json(value: &impl Serialize) -> Vec<u8> {
    // Strings and numbers cannot fail to serialise.
    serde_json::to_vec(value).unwrap_or_default()
}

/// The state that all requests share.
struct Host {
    cluster: Arc<dyn JobCluster>,
    config: JobsConfig,
    /// Keys this broker's own plans in the catalogue. Plans are not shared between brokers, since
    /// they cache schemas from a broker's registry.
    identity: Arc<()>,
    merges: HostedMerges,
    tables: HostedTables,
}

/// Serves requests until it is stopped, and then stops the merge tasks cleanly.
pub async fn serve(
    inbox: &Inbox,
    cluster: Arc<dyn JobCluster>,
    config: JobsConfig,
    mut stop: watch::Receiver<bool>,
) {
    let mut letters = inbox.open(QUEUED_MAX);
    let host = Arc::new(Host {
        cluster,
        config,
        identity: Arc::default(),
        merges: HostedMerges::default(),
        tables: HostedTables::default(),
    });
    let mut answering = JoinSet::new();
    let mut expiry = tokio::time::interval(tables::KEPT_FOR / 4);
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => break,
            Some(_) = answering.join_next() => {}
            _ = expiry.tick() => host.tables.expire(),
            Some((request, reply)) = letters.recv() => {
                let host = Arc::clone(&host);
                answering.spawn(async move { drop(reply.send(host.answer(&request).await)) });
            }
        }
    }
    drop(letters);
    answering.shutdown().await;
    host.merges.stop_all().await;
}

impl Host {
    async fn answer(&self, request: &[u8]) -> Result<Vec<u8>, String> {
        if self.cluster.refuses_work() {
            return Err("all jobs are paused on this broker".to_owned());
        }
        match serde_json::from_slice(request).map_err(|error| error.to_string())? {
            Request::Ping => Ok(Vec::new()),
            Request::Fold(request) => fold::answer(self, *request).await,
            Request::Merge(request) => Ok(json(&merge::answer(self, request).await?)),
        }
    }

    fn plan(&self, topic: &str, declaration: &StoredJob) -> Result<Arc<Plan>, String> {
        if let Some(reason) = self.cluster.pause_reason(topic) {
            return Err(reason);
        }
        let view = Definition::of(declaration).view(
            &|_| SourceTopic::Missing,
            |(owner, name, _): &(Arc<()>, String, _)| {
                Arc::ptr_eq(owner, &self.identity) && name == topic
            },
            |_| {
                let plan = compile(topic, declaration).and_then(|it| laid_out(it, declaration));
                (
                    Arc::clone(&self.identity),
                    topic.to_owned(),
                    plan.map(Arc::new),
                )
            },
        );
        view.2.clone()
    }
}
