//! Walks through the [`table`] as many users, here and in Apache Kafka with the same ACLs, and
//! compares the answers: their error codes, authorized operations, and the names that they show.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use streamgauge_protocol::messages::create_acls_request::AclCreation;
use streamgauge_protocol::messages::{
    CreateAclsRequest, DeleteTopicsRequest, FindCoordinatorRequest,
};
use streamgauge_protocol::versions::APIS;
use streamgauge_security::acl::{CLUSTER_NAME, ResourceType};
use streamgauge_security::{Operation, Resource};
use streamgauge_tests::broker::{Broker, Peer, free_port};
use streamgauge_tests::fetch::java;
use streamgauge_tests::process::poll;
use uuid::Uuid;

use crate::secured::{PASSWORD, TIME_MAX, logged_in, text};
use crate::table::{self, TOPIC, TRANSACTION, new};

const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
/// The errors of topics, groups, the cluster and transactional ids.
const DENIALS: [&str; 4] = [
    "error_code: 29",
    "error_code: 30",
    "error_code: 31",
    "error_code: 53",
];

/// The ACLs for rights as the table writes them, on all names that begin with `shop`.
fn allow(rights: &str) -> Vec<AclCreation> {
    let acls = rights.split_terminator(", ").map(|right| {
        let (operation, kind) = right.split_once(' ').unwrap();
        let operation = Operation::EACH
            .iter()
            .find(|known| format!("{known:?}") == operation);
        let (name, pattern) = if kind == "Cluster" {
            (CLUSTER_NAME, LITERAL)
        } else {
            ("shop", PREFIXED)
        };
        let kind = ResourceType::EACH
            .iter()
            .find(|known| format!("{known:?}") == kind);
        new!(
            AclCreation,
            resource_type = *kind.unwrap() as i8,
            resource_name = text(name),
            resource_pattern_type = pattern,
            host = text("*"),
            operation = *operation.unwrap() as i8,
            permission_type = ALLOW
        )
    });
    acls.collect()
}

/// The ACLs of each user, by a description: each right alone, everything but that right, and what
/// each row needs.
fn users() -> BTreeMap<String, Vec<AclCreation>> {
    let all = allow("All Topic, All Group, All TransactionalId, All Cluster");
    let rows = table::rows(Uuid::nil()).into_iter();
    let mut users: BTreeMap<_, _> = rows
        .map(|row| (row.needs.to_owned(), allow(row.needs)))
        .collect();
    for resource in [
        Resource::Cluster,
        Resource::Topic(""),
        Resource::Group(""),
        Resource::TransactionalId(""),
    ] {
        for operation in resource.operations().iter().chain([&Operation::All]) {
            let right = format!("{operation:?} {:?}", resource.parts().0);
            let denial = allow(&right).remove(0).with_permission_type(DENY);
            users.insert(format!("all but {right}"), [&all[..], &[denial]].concat());
            users.insert(right.clone(), allow(&right));
        }
    }
    for (name, host) in [
        ("*", "127.0.0.1"),
        ("*", "10.0.0.1"),
        (TOPIC, "*"),
        ("shop", "*"),
    ] {
        let acl = all[0]
            .clone()
            .with_resource_pattern_type(LITERAL)
            .with_resource_name(text(name));
        users.insert(
            format!("topic {name} from {host}"),
            vec![acl.with_host(text(host))],
        );
    }
    users
}

/// Starts a broker with the users `u0`, `u1` …, and the things that the table expects.
fn start(peer: Peer) -> (Broker, Uuid) {
    let passwords: Vec<String> = (0..users().len())
        .map(|n| format!("user_u{n}={PASSWORD}"))
        .collect();
    let jaas = format!(
        "listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.\
         PlainLoginModule required user_admin={PASSWORD} {};",
        passwords.join(" ")
    );
    let listeners = format!(
        "listeners=SASL_PLAINTEXT://127.0.0.1:{{port}},PLAINTEXT://127.0.0.1:{}",
        free_port()
    );
    let settings = [
        &*listeners,
        &jaas,
        "sasl.enabled.mechanisms=PLAIN",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:admin;User:ANONYMOUS",
        "offsets.topic.num.partitions=1",
        "transaction.state.log.num.partitions=1",
    ];
    let broker = Broker::start_peer(peer, &format!("acls-{peer:?}"), &settings);
    let mut admin = logged_in(&broker, "admin");
    let acls = users().into_values().enumerate().flat_map(|(n, acls)| {
        acls.into_iter()
            .map(move |acl| acl.with_principal(text(&format!("User:u{n}"))))
    });
    let created = admin
        .ask(3, &new!(CreateAclsRequest, creations = acls.collect()))
        .unwrap();
    assert!(
        created.results.iter().all(|result| result.error_code == 0),
        "{created:?}"
    );
    let id = admin.ask(7, &table::create_topic(TOPIC)).unwrap().topics[0].topic_id;
    let ready = poll(TIME_MAX, || {
        for kind in [0, 1] {
            admin.ask(
                3,
                &new!(FindCoordinatorRequest, key_type = kind, key = text("x")),
            );
        }
        let errors = [
            admin.ask(9, &table::produce(TOPIC, id, 1))?.responses[0].partition_responses[0]
                .error_code,
            admin.ask(8, &table::commit())?.topics[0].partitions[0].error_code,
            admin
                .ask(4, &table::init_producer(Some(TRANSACTION)))?
                .error_code,
        ];
        (errors == [0; 3]).then_some(())
    });
    assert!(ready.is_some(), "{peer:?}");
    (broker, id)
}

/// The lines of an answer that both brokers must agree on.
fn gist(answer: &str) -> BTreeSet<String> {
    let lines = answer.lines().map(|line| line.trim().trim_end_matches(','));
    let matter = [
        "error_code",
        "authorized_operations",
        "\"shop",
        "principal: ",
    ];
    let lines = lines.filter(|line| matter.iter().any(|word| line.contains(word)));
    lines
        .filter(|line| !line.ends_with("error_code: 0") && !line.contains("shop? "))
        .map(str::to_owned)
        .collect()
}

/// The gist of all answers, by request and user.
fn walk(peer: Peer) -> BTreeMap<(String, String), BTreeSet<String>> {
    let (broker, id) = start(peer);
    let (rows, mut answers) = (table::rows(id), BTreeMap::new());
    for (n, user) in users().into_keys().enumerate() {
        let mut wire = logged_in(&broker, &format!("u{n}"));
        for (at, row) in rows.iter().enumerate() {
            let newest = match row.api.name {
                // Kafka 4.3 lacks the later ones.
                "ApiVersions" => 4,
                "DeleteGroups" => 2,
                "TxnOffsetCommit" => 5,
                _ => *row.versions.end(),
            };
            for version in BTreeSet::from([*row.versions.start(), newest]) {
                let request = format!("row {at}, {} {version}", row.api.name);
                let answer = (row.ask)(&mut wire, version)
                    .unwrap_or_else(|| panic!("{peer:?} has closed at {request} of {user}"));
                let answer = gist(&answer);
                let errors = answer
                    .iter()
                    .filter(|line| !line.starts_with("topic_config"));
                let is_denied = errors
                    .into_iter()
                    .any(|line| DENIALS.iter().any(|denial| line.ends_with(denial)));
                if user == row.needs || user.is_empty() {
                    assert_eq!(
                        is_denied,
                        user != row.needs,
                        "{peer:?}, {request} with {user:?}: {answer:?}"
                    );
                }
                answers.insert((request, user.clone()), answer);
            }
        }
    }
    // Last comes a request that changes something.
    let mut admin = logged_in(&broker, "admin");
    for (n, user) in users()
        .into_keys()
        .enumerate()
        .filter(|(_, user)| user.contains("De"))
    {
        admin.ask(7, &table::create_topic("shop-doomed"));
        let request = new!(
            DeleteTopicsRequest,
            topic_names = vec![text("shop-doomed")],
            timeout_ms = 60_000
        );
        let answer = logged_in(&broker, &format!("u{n}")).ask(5, &request);
        answers.insert(
            ("DeleteTopics".to_owned(), user),
            gist(&format!("{answer:#?}")),
        );
    }
    answers
}

#[test]
fn every_api_answers_every_user_as_kafka_does() {
    let ours = walk(Peer::Streamgauge);
    if java().is_none() {
        return;
    }
    let mut differences = BTreeMap::new();
    for (asked, expected) in walk(Peer::Kafka) {
        if ours[&asked] != expected {
            let difference = format!("{}: {:?}, but in Kafka {expected:?}", asked.0, ours[&asked]);
            differences.entry(difference).or_insert(asked.1);
        }
    }
    println!("{} answers compared", ours.len());
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn the_page_shows_the_table_and_no_api_is_missing() {
    let rows = table::rows(Uuid::nil());
    let mut lines = BTreeSet::new();
    for api in APIS.iter().filter(|api| api.is_advertised) {
        if api.name.starts_with("Sasl") || api.name.contains("Telemetry") {
            lines.insert(format!("| {} | nothing |  |\n", api.name));
        } else {
            assert!(
                rows.iter().any(|row| row.api == api),
                "{} needs a row",
                api.name
            );
        }
    }
    for row in &rows {
        let needs: Vec<String> = row
            .needs
            .split(", ")
            .map(|right| right.replace(' ', " on "))
            .collect();
        let needs = if row.needs.is_empty() {
            "nothing"
        } else {
            &needs.join(", ")
        };
        lines.insert(format!("| {} | {needs} | {} |\n", row.api.name, row.remark));
    }
    let table: String = lines.into_iter().collect();
    let page = fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../docs/reference/acls.md"
    ))
    .unwrap();
    assert!(
        page.ends_with(&format!("|---|\n{table}")),
        "docs/reference/acls.md must end with:\n{table}"
    );
}
