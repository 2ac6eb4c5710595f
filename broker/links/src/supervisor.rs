//! Reloads the links, and runs those of their tasks that belong on this broker.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_client::Transport;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_process::logging;
use streamgauge_replica::topics::LINK_ALERTS_TOPIC;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::board::{Board, lock};
use crate::config::{self, LinkConfigs};
use crate::link::{Link, Links};
use crate::tasks::Tasks;
use crate::{alert, assignment, discovery, export, offsets, retention};

const TICK: Duration = Duration::from_millis(250);
const RELOAD_INTERVAL: Duration = Duration::from_secs(4);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Discovery,
    Offsets,
    Mirrors,
    Retention,
    Export(String, Uuid),
}

/// Supervises the links until aborted. `transport` connects to this cluster with a broker's
/// permissions.
pub async fn run(
    links: Arc<Links>,
    configs: LinkConfigs,
    node: Arc<Node>,
    transport: Arc<dyn Transport>,
) {
    let _installed = Installed(&links);
    *lock(&links.transport) = Some(Arc::clone(&transport));
    install(&links, configs, &node, &transport);
    let (mut tasks, mut alerts, mut loaded_at) = (Tasks::new(), Tasks::new(), Instant::now());
    loop {
        let current = lock(&links.by_name).clone();
        let keys = current.values().flat_map(|link| {
            work_here(link)
                .into_iter()
                .map(|work| (link.name.clone(), link.config.digest, work))
        });
        tasks.reconcile(keys, |(name, _, work)| {
            let link = Arc::clone(&current[&name]);
            async move {
                match work {
                    Work::Discovery => discovery::run(&link).await,
                    Work::Offsets => offsets::run(&link).await,
                    Work::Mirrors => assignment::run(&link).await,
                    Work::Retention => retention::run(&link).await,
                    Work::Export(topic, id) => export::run(&link, &topic, id).await,
                }
            }
        });
        alerts.reconcile(led_here(&node, LINK_ALERTS_TOPIC), |_| {
            alert::run(Arc::clone(&node), Arc::clone(&links))
        });
        sleep(TICK).await;
        if loaded_at.elapsed() >= RELOAD_INTERVAL && node.config.links_file().is_some() {
            let config = Arc::clone(&node.config);
            let loaded = tokio::task::spawn_blocking(move || config::load(&config)).await;
            let loaded = loaded.unwrap_or_else(|error| Err(error.to_string()));
            let problem = loaded
                .map(|configs| install(&links, configs, &node, &transport))
                .err();
            if problem.is_some() && problem != links.problem() {
                logging::error!(
                    problem,
                    "the links file is invalid, so the links stay as they were"
                );
            }
            (*lock(&links.problem), loaded_at) = (problem, Instant::now());
        }
    }
}

/// Removes the links when the broker stops, since their transport keeps the broker alive.
struct Installed<'l>(&'l Links);

impl Drop for Installed<'_> {
    fn drop(&mut self) {
        lock(&self.0.by_name).clear();
        *lock(&self.0.transport) = None;
    }
}

fn install(links: &Links, configs: LinkConfigs, node: &Arc<Node>, transport: &Arc<dyn Transport>) {
    let mut current = lock(&links.by_name);
    current.retain(|name, link| {
        configs
            .get(name)
            .is_some_and(|it| it.digest == link.config.digest)
    });
    for (name, config) in configs {
        current.entry(name.clone()).or_insert_with(|| {
            logging::info!(
                link = name,
                source = config.bootstrap_servers,
                "starting a link"
            );
            Arc::new(Link {
                board: Board::new(&name),
                name,
                config,
                node: Arc::clone(node),
                transport: Arc::clone(transport),
                copies: Default::default(),
            })
        });
    }
}

fn work_here(link: &Link) -> Vec<Work> {
    let controller = &link.node.controller;
    let mut work = vec![Work::Mirrors, Work::Retention];
    if controller.is_active() {
        work.push(Work::Discovery);
        work.extend((!link.config.groups.is_empty()).then_some(Work::Offsets));
    }
    for topic in &link.config.export {
        work.extend(led_here(&link.node, topic).map(|(id, _)| Work::Export(topic.clone(), id)));
    }
    work
}

/// The topic's id and the leader epoch, if this broker leads its first partition.
fn led_here(node: &Node, topic: &str) -> Option<(Uuid, i32)> {
    let first = node.topics.by_name(topic)?.partition(0)?;
    let view = first.view();
    view.is_serving()
        .then(|| (view.key().topic_id, view.leader_epoch()))
}
