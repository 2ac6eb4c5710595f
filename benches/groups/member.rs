//! Group members that send heartbeats as Java's consumer does, and fetch nothing.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_client::ClientOptions;
use streamgauge_client::connection::Connection;
use streamgauge_protocol::error::{ErrorCode, ParseResponseErrorCode};
use streamgauge_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use streamgauge_protocol::messages::{ConsumerGroupHeartbeatRequest, FindCoordinatorRequest};
use streamgauge_tests::requests::text;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const TIME_MAX: Duration = Duration::from_secs(120);

/// The number of partitions that each member owns.
type Owned = watch::Sender<BTreeMap<usize, usize>>;

/// Members of one group. They stop when this is dropped.
pub struct Group {
    address: SocketAddr,
    joining: ConsumerGroupHeartbeatRequest,
    partitions: usize,
    owned: Arc<Owned>,
    /// Makes each member leave, the oldest first.
    members: BTreeMap<usize, oneshot::Sender<()>>,
    tasks: JoinSet<()>,
}

impl Group {
    pub fn new(address: SocketAddr, name: &str, topic: &str, partitions: usize) -> Group {
        let joining = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(text(name))
            .with_rebalance_timeout_ms(300_000)
            .with_subscribed_topic_names(Some(vec![text(topic)]))
            .with_topic_partitions(Some(Vec::new()));
        Group {
            address,
            joining,
            partitions,
            owned: Arc::default(),
            members: BTreeMap::new(),
            tasks: JoinSet::new(),
        }
    }

    pub fn join(&mut self, delay: Duration) {
        let number = self.members.keys().last().map_or(0, |last| last + 1);
        let (leave, leaving) = oneshot::channel();
        self.members.insert(number, leave);
        self.owned.send_modify(|owned| _ = owned.insert(number, 0));
        let request = self
            .joining
            .clone()
            .with_member_id(text(&format!("member-{number}")));
        let (address, owned) = (self.address, Arc::clone(&self.owned));
        self.tasks.spawn(async move {
            sleep(delay).await;
            run(address, request, leaving, |count| {
                owned.send_modify(|owned| _ = owned.entry(number).and_modify(|it| *it = count));
            })
            .await;
        });
    }

    pub fn leave(&mut self) {
        let (number, leave) = self.members.pop_first().expect("a member");
        self.owned.send_modify(|owned| _ = owned.remove(&number));
        leave.send(()).expect("the member runs");
    }

    /// Waits until all partitions have an owner, and each member has its share.
    pub async fn settled(&self) {
        let mut owned = self.owned.subscribe();
        let settled = owned.wait_for(|owned| {
            let share = self.partitions / owned.len();
            owned.values().sum::<usize>() == self.partitions
                && owned
                    .values()
                    .all(|count| (share..=share + 1).contains(count))
        });
        assert!(
            timeout(TIME_MAX, settled).await.is_ok(),
            "the group does not settle"
        );
    }
}

async fn run(
    address: SocketAddr,
    mut request: ConsumerGroupHeartbeatRequest,
    mut leaving: oneshot::Receiver<()>,
    report: impl Fn(usize),
) {
    let address = address.to_string();
    let connection = Connection::open(&address, &ClientOptions::new(&address)).await;
    let mut connection = connection.expect("a member connects");
    loop {
        let response = connection
            .call(&request, 1, TIME_MAX)
            .await
            .expect("a response");
        match response.error_code.err() {
            None if response.member_epoch < 0 => return,
            None => {}
            Some(
                ErrorCode::NotCoordinator
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress,
            ) => {
                let find = FindCoordinatorRequest::default().with_key(request.group_id.0.clone());
                connection
                    .call(&find, 3, TIME_MAX)
                    .await
                    .expect("a response");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
            Some(error) => panic!("{error}: {:?}", response.error_message),
        }
        let had_reported = request.topic_partitions.take();
        request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(request.group_id)
            .with_member_id(request.member_id)
            .with_member_epoch(response.member_epoch);
        let assigned = response.assignment.map(|assignment| {
            Vec::from_iter(assignment.topic_partitions.into_iter().map(|topic| {
                TopicPartitions::default()
                    .with_topic_id(topic.topic_id)
                    .with_partitions(topic.partitions)
            }))
        });
        // A new assignment is acknowledged at once.
        if assigned.is_some() && assigned != had_reported {
            report(
                assigned
                    .iter()
                    .flatten()
                    .map(|it| it.partitions.len())
                    .sum(),
            );
            request.topic_partitions = assigned;
            continue;
        }
        let interval = Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into());
        tokio::select! {
            () = sleep(interval) => {}
            _ = &mut leaving => request.member_epoch = -1,
        }
    }
}
