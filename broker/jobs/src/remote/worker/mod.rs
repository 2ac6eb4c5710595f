//! Work that this broker does for jobs whose leader is another one: it folds the records of source
//! partitions that it leads ([`fold`]), and merges internal partitions that it leads ([`merge`]).
//!
//! The job leader decides everything, and does the work itself if this broker does not answer.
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
use streamgauge_engine::catalogue::{Definition, SourceTopic};
use streamgauge_engine::check::compile;
use streamgauge_engine::declaration::StoredJob;
use streamgauge_engine::plan::Plan;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::JobsConfig;
use crate::partitions::cluster::JobCluster;
use crate::status::requests::{DONE, Inbox};
use fold::FoldRequest;
use merge::{HostedMerges, MergeRequest};
use tables::HostedTables;

/// How long a request may take, beside the time for which it asks to be held.
const PATIENCE: Duration = Duration::from_secs(5);
const QUEUED_MAX: usize = 256;

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Asks whether the broker takes work.
    Ping,
    Fold(Box<FoldRequest>),
    Merge(MergeRequest),
}

/// Sends a request that the other broker may hold for `held`.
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

/// Everything that requests share.
struct Host {
    cluster: Arc<dyn JobCluster>,
    config: JobsConfig,
    /// Identifies this broker's plans in the catalogue, since they cache its registry's schemas.
    identity: Arc<()>,
    merges: HostedMerges,
    tables: HostedTables,
}

/// Serves requests until it is told to stop, then stops the merge tasks cleanly.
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
                let plan = compile(topic, declaration).and_then(|it| it.laid_out(declaration));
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
