//! Checks and plans a command before it changes anything.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use streamgauge_client::Client;
use streamgauge_config::CORDONED_BROKERS;

use super::super::error::CommandError;
use super::admin::{self, Resource};
use super::cluster_state::ClusterState;
use super::decide::{self, Vote};
use super::plan::Move;
use super::state::{State, Task};
use super::throttle::{RATES, elements};
use super::{Options, STEP_INTERVAL, is_transient};

/// How long to wait for leader elections, for example after a broker has just stopped.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(15);
const INITIAL_VOTERS: &str = "controller.quorum.voters";

pub(super) struct Prepared {
    pub cluster: ClusterState,
    pub state: State,
    pub moves: Vec<Move>,
    /// Notes to print for the operator together with the plan.
    pub notes: Vec<String>,
}

/// Reads the cluster state. Retries for up to `SETTLE_TIME_MAX` on transient errors, and until
/// `is_settled` is true.
pub(super) async fn cluster(
    client: &mut Client,
    is_settled: impl Fn(&ClusterState) -> bool,
) -> Result<ClusterState, CommandError> {
    let begun = Instant::now();
    loop {
        let may_wait = begun.elapsed() < SETTLE_TIME_MAX;
        match ClusterState::take(client).await {
            Ok(cluster) if may_wait && !is_settled(&cluster) => {}
            Err(error) if may_wait && is_transient(&error) => {}
            result => return Ok(result?),
        }
        tokio::time::sleep(STEP_INTERVAL).await;
    }
}

pub(super) async fn prepare(
    client: &mut Client,
    options: &Options,
) -> Result<Prepared, CommandError> {
    let task = options.task;
    let cluster = cluster(client, |cluster| match task {
        Task::Remove(id) => decide::leaderless(cluster, id).is_none(),
        Task::Rebalance => true,
    })
    .await?;
    let quorum = admin::quorum(client).await?;
    let mut notes = Vec::new();
    let state = match State::load(&cluster)? {
        Some(state) if state.task != task => {
            return Err(CommandError::Refused(format!(
                "{} is unfinished. Let it finish, run it again, or run it with --cancel",
                state.task
            )));
        }
        Some(state) => {
            let throttle = options.throttle.or(state.throttle);
            let throttle = throttle.map(|rate| format!(", throttled to {rate} bytes per second"));
            notes.push(format!(
                "Continuing an unfinished run{}.",
                throttle.unwrap_or_default()
            ));
            state
        }
        None => {
            if let Task::Remove(id) = task
                && !cluster.brokers.contains_key(&id)
            {
                return Err(CommandError::Refused(format!(
                    "broker {id} is not registered; help: run `streamgauge broker list`"
                )));
            }
            State::new(task, quorum.voters.len())
        }
    };
    let refuse = |reason| CommandError::Refused(format!("{reason}. Nothing was changed."));
    let moves = decide::moves(&cluster, options).map_err(refuse)?;
    let brokers = cluster.plan_brokers(options.free_percent_min);
    if let Task::Remove(id) = task {
        match decide::vote(&brokers, &quorum, id, state.voters).map_err(refuse)? {
            Vote::PassTo(next) => {
                notes.push(format!("Broker {next} takes over the metadata vote."))
            }
            Vote::Drop if quorum.voters.len() <= state.voters => notes.push(format!(
                "No broker can take over the metadata vote, which leaves {} of {} voters.",
                quorum.voters.len() - 1,
                quorum.voters.len()
            )),
            Vote::Drop | Vote::None => {}
        }
    }
    for broker in brokers.iter().filter(|it| task != Task::Remove(it.id)) {
        let id = broker.id;
        if broker.is_cordoned {
            let removal = Task::Remove(id);
            notes.push(format!(
                "Broker {id} is cordoned; {removal} with --cancel reverts that."
            ));
        } else if broker.room == 0 {
            notes.push(format!(
                "Broker {id} has less than --min-free-percent of its disk free, and takes only \
                 nearly empty replicas."
            ));
        }
    }
    let moving = cluster
        .partitions
        .values()
        .filter(|it| it.reassignment.is_some());
    let own = state.moves.iter().filter(|it| it.is_moving(&cluster));
    if let others @ 1.. = moving.count().saturating_sub(own.count()) {
        notes.push(format!(
            "Reassignments by others, which are left alone: {others}."
        ));
    }
    check_brokers(client, &cluster, &state, options, &mut notes).await?;
    if options.throttle.or(state.throttle).is_some() {
        notes.push(
            "The throttle also applies to replicas that topics already list as throttled."
                .to_owned(),
        );
    }
    Ok(Prepared {
        cluster,
        state,
        moves,
        notes,
    })
}

/// Checks the versions of the running brokers, and notes the settings that affect the command.
async fn check_brokers(
    client: &mut Client,
    cluster: &ClusterState,
    state: &State,
    options: &Options,
    notes: &mut Vec<String>,
) -> Result<(), CommandError> {
    let is_throttled = options.throttle.or(state.throttle).is_some();
    let mut note_rate = |holder: &str, name: &str, rate: Option<&String>| {
        let rate = rate.filter(|rate| rate.parse::<i64>().is_ok_and(|rate| rate < i64::MAX));
        notes.extend(rate.filter(|_| is_throttled).map(|rate| {
            format!("{holder} already has {name}={rate}, which stays and overrides --throttle.")
        }));
    };
    for (side, name) in RATES.into_iter().enumerate() {
        let rate = cluster.defaults.get(name);
        note_rate(
            "The cluster",
            name,
            rate.filter(|_| !state.owns_rate(cluster, side)),
        );
    }
    let names = [RATES[0], RATES[1], CORDONED_BROKERS, INITIAL_VOTERS];
    let mut initial_voters = BTreeSet::<i32>::new();
    for &id in cluster.brokers.keys().filter(|id| cluster.is_up(**id)) {
        let configs = admin::configs(client, Resource::Broker(id), &names).await?;
        if !configs.contains_key(CORDONED_BROKERS) {
            return Err(CommandError::Refused(format!(
                "broker {id} runs an earlier version, or is not Streamgauge. Upgrade it, or use \
                 kafka-reassign-partitions.sh"
            )));
        }
        for name in RATES {
            note_rate(&format!("Broker {id}"), name, configs.get(name));
        }
        let listed = elements(configs.get(INITIAL_VOTERS));
        initial_voters.extend(listed.filter_map(|it| it.split_once('@')?.0.parse::<i32>().ok()));
    }
    initial_voters.retain(|id| cluster.brokers.contains_key(id));
    if let Task::Remove(id) = options.task
        && initial_voters == BTreeSet::from([id])
    {
        notes.push(format!(
            "Broker {id} is the last one in --peers. Without it, a new broker must also name a \
             current one with `serve --join ID@HOST:PORT`. Leave --peers as it is."
        ));
    }
    Ok(())
}

/// Fails if the caller lacks a permission that the moves will need.
pub(super) async fn check_permissions(
    client: &mut Client,
    prepared: &Prepared,
    options: &Options,
) -> Result<(), CommandError> {
    admin::reassign(client, &[], false).await?;
    if options.throttle.or(prepared.state.throttle).is_some() {
        let copied = prepared.moves.iter().filter(|it| it.copies());
        for topic in BTreeSet::from_iter(copied.map(|it| &it.partition.topic)) {
            admin::alter(client, Resource::Topic(topic), Vec::new()).await?;
        }
    }
    Ok(())
}
