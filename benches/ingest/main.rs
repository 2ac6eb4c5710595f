//! Compares the broker's CPU time for JSON lines over HTTP with that for the same records through
//! Produce. Both send the same records per request, with one request at a time.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use streamgauge_benches::load::{Connection, batch, order, produce_request};
use streamgauge_benches::server::{Peer, Server, settle};
use streamgauge_benches::table::{cell, spread};
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientOptions};
use streamgauge_tests::process::poll;

/// Records per request, and requests per round.
const LOADS: [(usize, usize); 3] = [(1, 10_000), (400, 5_000), (6_000, 500)];

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let repeats: usize =
        std::env::var("BENCH_REPEATS").map_or(3, |text| text.parse().expect("a number"));
    let server = Server::start(Peer::Streamgauge).expect("STREAMGAUGE_BIN names a broker");
    let admin = Client::connect(ClientOptions::new(&server.address().to_string())).await;
    let mut admin = admin.expect("a client connects");
    println!("| records per request | Produce, CPU µs per request | HTTP | ratio |");
    println!("|---|---|---|---|");
    for (records, requests) in LOADS {
        let mut costs = [Vec::new(), Vec::new()];
        for round in 0..=repeats {
            for (is_http, costs) in [false, true].into_iter().zip(&mut costs) {
                let topic = NewTopic {
                    name: format!("orders-{records}-{round}-{is_http}"),
                    partitions: Some(1),
                    replication_factor: None,
                    configs: server.peer.column().topic_configs(),
                };
                let created = admin.create_topic(&topic, false).await;
                created.expect("a topic is made");
                let mut connection = Connection::open(server.address());
                let time_max = std::time::Duration::from_secs(30);
                poll(time_max, || connection.serves(&topic.name, 0).then_some(()));
                settle();
                let before = server.cpu_seconds();
                if is_http {
                    post(&server, &topic.name, records, requests);
                } else {
                    let request = produce_request(&topic.name, 0, &batch(records, 0, order));
                    connection.produce(&topic.name, vec![&request[..]; requests], 1);
                }
                let cpu_seconds = server.cpu_seconds() - before;
                // The first round is a warm-up.
                costs.extend((round > 0).then_some(cpu_seconds * 1e6 / requests as f64));
                admin
                    .delete_topic(&topic.name)
                    .await
                    .expect("it is deleted");
            }
        }
        let [produce, http] = costs.map(|costs| spread(&costs));
        let ratio = http.zip(produce).map_or(0.0, |(a, b)| a.0 / b.0);
        let (produce, http) = (cell(produce), cell(http));
        println!("| {records} | {produce} | {http} | {ratio:.2} |");
    }
}

fn post(server: &Server, topic: &str, records: usize, requests: usize) {
    let body = (0..records).map(order).collect::<Vec<_>>().join(&b'\n');
    let head = format!(
        "POST /topics/{topic} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let request = [head.as_bytes(), &body].concat();
    let stream = TcpStream::connect(server.http_address()).expect("the port is open");
    stream.set_nodelay(true).expect("the socket takes options");
    let mut stream = BufReader::new(stream);
    for _ in 0..requests {
        let sent = stream.get_mut().write_all(&request);
        sent.expect("a request is taken");
        let lines = stream.by_ref().lines().map(|line| line.expect("an answer"));
        let mut lines = lines.skip_while(|line| !line.is_empty());
        let answer = lines.nth(1).expect("a body of one line");
        assert!(
            answer.contains(&format!("\"records\":{records},")),
            "{answer}"
        );
    }
}
