//! The cost of declaring many jobs, and of starting them again, against that of a few.

use streamgauge_benches::server::{Peer, Server};
use streamgauge_tests::http::get;

use crate::brokers::{self, create, wait_for_jobs};
use crate::{Bench, USUAL, jobs, trickle};

const FEW: usize = 40;

pub fn compare(bench: &mut Bench, many: usize) {
    let [few, many] = [FEW, many].map(|count| (count, measure(bench, count)));
    for (at, name) in ["apply", "restart"].into_iter().enumerate() {
        let row = format!("{name}, CPU per job, {} / {}", many.0, few.0);
        bench.add(&row, many.1[at] / few.1[at]);
    }
}

/// Returns the broker's CPU for each job and its rule: from `apply` until all run, and from a
/// restart until then. The second excludes the CPU of a start without jobs.
fn measure(bench: &mut Bench, count: usize) -> [f64; 2] {
    let mut server =
        Server::start_binary(Peer::Streamgauge, bench.baseline.as_deref(), &[]).expect("a broker");
    create(&[server.address()], trickle::TOPIC, USUAL.partitions);
    let restart = |server: &mut Server, declarations| {
        server.kill();
        server.start_again();
        wait_for_jobs(server.address(), declarations);
        server.cpu_seconds()
    };
    let empty_seconds = restart(&mut server, 0);
    let declarations = jobs(count, "1m");
    let mut apply = |kind: &str| {
        let before = requests(&server);
        brokers::apply(server.address(), &declarations);
        let each = (requests(&server) - before) / count as f64;
        bench.add(&format!("{count} jobs, requests per {kind} job"), each);
    };
    let before = server.cpu_seconds();
    apply("new");
    wait_for_jobs(server.address(), declarations.len());
    let apply_seconds = server.cpu_seconds() - before;
    apply("unchanged");
    let restart_seconds = restart(&mut server, declarations.len()) - empty_seconds;
    [("apply", apply_seconds), ("restart", restart_seconds)].map(|(name, seconds)| {
        let each_ms = 1e3 * seconds / count as f64;
        bench.add(&format!("{count} jobs, {name}, CPU ms per job"), each_ms);
        each_ms
    })
}

/// The Kafka requests that the broker has answered.
fn requests(server: &Server) -> f64 {
    let metrics = get(server.http_address(), "/metrics", &[]).body;
    let lines = metrics.lines();
    let counts = lines.filter(|it| it.starts_with("kafka_network_requestmetrics_requests"));
    let counts = counts.filter_map(|it| it.rsplit(' ').next()?.parse::<f64>().ok());
    counts.sum()
}
