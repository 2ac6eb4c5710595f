//! Measures what TLS and ACLs cost, in Streamgauge and in Apache Kafka.
//!
//! One broker of each has three listeners. Clients of the plain one and of the one with TLS are
//! super users, whom no ACL is looked up for. Those of the third are checked against 10,000 ACLs.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use streamgauge_benches::load::{Connection, batch, produce_request};
use streamgauge_benches::server::{Peer, Server, settle};
use streamgauge_benches::table::Table;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientOptions};
use streamgauge_security::acl::{Acl, PatternType, Permission, ResourceType};
use streamgauge_security::{Operation, Principal};
use streamgauge_tests::broker::free_port;
use streamgauge_tests::fetch::target_dir;
use streamgauge_tests::process::poll;
use streamgauge_transport::tls::Trust;
use streamgauge_transport::tls::authority::{AUTHORITY_FILE, Authority};

const ACLS: usize = 10_000;
const BATCHES: usize = 4_096;
const RECORDS_PER_BATCH: usize = 64;
const RECORD_BYTES: usize = 1_024;
const SMALL_REQUESTS: usize = 20_000;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let repeats: usize =
        std::env::var("BENCH_REPEATS").map_or(3, |text| text.parse().expect("a number"));
    let certs = target_dir().join("benches/certs");
    let keys = Authority::open(&certs)
        .and_then(|authority| authority.broker(1, &["localhost".to_owned()], 1));
    let keys = keys.expect("a certificate");
    let authority = std::fs::read_to_string(certs.join(AUTHORITY_FILE)).expect("an authority");
    let Ok(Trust::Only(trust)) = Trust::only(&authority) else {
        panic!("the authority is not trusted")
    };
    let mut servers = Vec::new();
    for peer in [Peer::Streamgauge, Peer::Kafka] {
        let [tls, sasl] = [(); 2].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
        let settings = [
            &format!(
                "listeners=PLAINTEXT://127.0.0.1:{{port}},SSL://{tls},SASL_PLAINTEXT://{sasl}"
            ),
            &format!("ssl.keystore.location={}", keys.display()),
            "ssl.keystore.type=PEM",
            "sasl.enabled.mechanisms=PLAIN",
            "listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.\
             plain.PlainLoginModule required user_team5000=secret;",
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users=User:ANONYMOUS",
        ];
        let Some(server) = Server::start_with(peer, &settings.map(str::to_owned)) else {
            continue;
        };
        let admin = Client::connect(ClientOptions::new(&server.address().to_string())).await;
        let mut admin = admin.expect("a client connects");
        for acls in (0..ACLS).map(acl).collect::<Vec<_>>().chunks(1_000) {
            admin.create_acls(acls).await.expect("ACLs are made");
        }
        servers.push((server, admin, tls, sasl));
    }
    let (mut warm_up, mut table) = (Table::default(), Table::default());
    for round in 0..=repeats {
        for (server, admin, tls, sasl) in &mut servers {
            for way in ["plain", "TLS", "ACLs"] {
                let topic = NewTopic {
                    name: format!("team5000-{way}-{round}"),
                    partitions: Some(1),
                    replication_factor: None,
                    configs: server.peer.column().topic_configs(),
                };
                admin
                    .create_topic(&topic, false)
                    .await
                    .expect("a topic is made");
                let connection = match way {
                    "plain" => Connection::open(server.address()),
                    "TLS" => Connection::open(*tls).secured(trust.clone()),
                    _ => Connection::open(*sasl).logged_in("team5000", "secret"),
                };
                measure(
                    server,
                    connection,
                    &topic.name,
                    way,
                    if round == 0 { &mut warm_up } else { &mut table },
                );
                admin
                    .delete_topic(&topic.name)
                    .await
                    .expect("a topic is deleted");
            }
        }
    }
    println!("{}", table.markdown());
}

fn acl(team: usize) -> Acl {
    Acl {
        resource_type: ResourceType::Topic,
        name: format!("team{team}-"),
        pattern_type: PatternType::Prefixed,
        principal: Principal::user(&format!("team{team}")),
        host: "*".to_owned(),
        operation: Operation::All,
        permission: Permission::Allow,
    }
}

fn measure(server: &Server, mut connection: Connection, topic: &str, way: &str, table: &mut Table) {
    poll(Duration::from_secs(60), || {
        connection.serves(topic, 0).then_some(())
    })
    .expect("the topic is served");
    let timed = |load: &mut dyn FnMut()| {
        settle();
        let (start, cpu) = (Instant::now(), server.cpu_seconds());
        load();
        (start.elapsed().as_secs_f64(), server.cpu_seconds() - cpu)
    };
    let column = server.peer.column();
    let (_, cpu) = timed(&mut || assert!((0..SMALL_REQUESTS).all(|_| connection.serves(topic, 0))));
    table.add(
        &format!("{way}, an empty fetch: broker CPU us"),
        column,
        cpu * 1e6 / SMALL_REQUESTS as f64,
    );
    let request = produce_request(
        topic,
        0,
        &batch(RECORDS_PER_BATCH, 0, |_| vec![7; RECORD_BYTES]),
    );
    let records = BATCHES * RECORDS_PER_BATCH;
    let produced = timed(&mut || connection.produce(topic, (0..BATCHES).map(|_| &request[..]), 5));
    let fetched = timed(&mut || assert!(connection.fetch(topic, 0, 0, records as i64) > 0));
    let gigabytes = (records * RECORD_BYTES) as f64 / 1e9;
    for (what, (wall, cpu)) in [("produce", produced), ("fetch", fetched)] {
        table.add(
            &format!("{way}, {what}: MB/s"),
            column,
            gigabytes * 1e3 / wall,
        );
        table.add(
            &format!("{way}, {what}: broker CPU s/GB"),
            column,
            cpu / gigabytes,
        );
    }
}
