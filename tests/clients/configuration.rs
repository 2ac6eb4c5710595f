//! A broker that is configured as Kafka is: by its file, its variables and its admin APIs.

use std::ffi::OsString;
use std::fs;
use std::time::Duration;

use streamgauge_protocol::messages::alter_configs_request as legacy;
use streamgauge_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use streamgauge_protocol::messages::describe_configs_request::DescribeConfigsResource;
use streamgauge_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use streamgauge_protocol::messages::{
    AlterConfigsRequest, CreateTopicsRequest, DescribeConfigsRequest,
    IncrementalAlterConfigsRequest, ListTransactionsRequest,
};
use streamgauge_tests::broker::{
    Broker, Peer, empty_directory, free_ports, only_streamgauge, streamgauge,
};
use streamgauge_tests::fetch::{clients_dir, java};
use streamgauge_tests::process::{poll, run, spawn_logged};
use streamgauge_tests::requests::{self, text};
use streamgauge_tests::wire::Wire;

const TIME_MAX: Duration = Duration::from_secs(60);
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;

/// Sets configs, or deletes those without a value. Returns the error code.
fn alter(wire: &mut Wire, kind: i8, name: &str, configs: &[(&str, Option<&str>)]) -> i16 {
    let configs = configs.iter().map(|(name, value)| {
        AlterableConfig::default()
            .with_name(text(name))
            .with_config_operation(i8::from(value.is_none()))
            .with_value(value.map(text))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    wire.ask(1, &request).unwrap().responses[0].error_code
}

fn value_of(wire: &mut Wire, kind: i8, name: &str, config: &str) -> String {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(Some(vec![text(config)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let described = wire.ask(4, &request).unwrap();
    described.results[0].configs[0]
        .value
        .as_deref()
        .unwrap()
        .to_owned()
}

#[test]
fn three_brokers_form_a_cluster_from_kafkas_file_and_variables() {
    if only_streamgauge("--kafka-env") {
        return;
    }
    let (directory, first) = (empty_directory("e2e", "kafka-config"), free_ports(6));
    let voters = [1, 2, 3].map(|id| format!("{id}@127.0.0.1:{}", first + 2 + id));
    let file = directory.join("server.properties");
    let properties = format!(
        "# Saved on Windows\r\nprocess.roles=broker,controller\r\nnum.io.threads=8\r\n\
         controller.listener.names=CONTROLLER\r\nhttp.listeners=\r\ncontroller.quorum.voters={}\r\n",
        voters.join(",\\\r\n  ")
    );
    fs::write(&file, properties).unwrap();
    let log = |id: u16| directory.join(format!("{id}.log"));
    let mut brokers = [1, 2, 3].map(|id| {
        let (client, peer) = (first + id - 1, first + 2 + id);
        let listeners = format!("PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{peer}");
        let mut command = streamgauge();
        command
            .args(["serve", "--kafka-env", "--config"])
            .arg(&file)
            .env("KAFKA_NODE_ID", id.to_string())
            .env("KAFKA_CFG_LISTENERS", listeners)
            .env("KAFKA_LOG_DIRS", directory.join(id.to_string()))
            .env("STREAMGAUGE_SERVICE_HOST", "10.0.0.1");
        spawn_logged(command, &log(id))
    });
    let checks = std::panic::catch_unwind(|| {
        for id in [1, 2, 3] {
            let address = format!("127.0.0.1:{}", first + id - 1);
            let serves = poll(TIME_MAX, || {
                let mut list = streamgauge();
                list.args(["topic", "list", "-b", &address]);
                run(list, TIME_MAX).status.success().then_some(())
            });
            let said = fs::read_to_string(log(id)).unwrap();
            assert!(serves.is_some(), "{said}");
            assert!(said.contains("are ignored: num.io.threads"), "{said}");
            assert!(!said.contains("DEBUG"), "{said}");

            // Two of the brokers are not the controller, and must not forward this.
            let (mut wire, name) = (Wire::connect(address.parse().unwrap()), id.to_string());
            let levels = [("streamgauge", Some("DEBUG"))];
            assert_eq!(alter(&mut wire, BROKER_LOGGER, &name, &levels), 0);
            let level = value_of(&mut wire, BROKER_LOGGER, &name, "streamgauge.jobs");
            assert_eq!(level, "DEBUG");
            let pattern = Some(text("("));
            wire.ask(
                2,
                &ListTransactionsRequest::default().with_transactional_id_pattern(pattern),
            );
            let said = fs::read_to_string(log(id)).unwrap();
            assert!(
                said.contains("DEBUG streamgauge_server::api::list_transactions"),
                "{said}"
            );
        }
    });
    for broker in &mut brokers {
        broker.kill().unwrap();
        broker.wait().unwrap();
    }
    assert!(checks.is_ok());
}

/// Starts a broker with a `server.properties`, and with these variables set to the file's path.
fn start_with_file(name: &str, properties: &str, mut variables: Vec<OsString>) -> Broker {
    let directory = empty_directory("e2e", name);
    let file = directory.join("server.properties");
    fs::write(&file, properties).unwrap();
    variables.push("STREAMGAUGE_CONFIG".into());
    let program = Box::new(move || {
        let mut command = streamgauge();
        command.envs(variables.iter().map(|variable| (variable, &file)));
        command
    });
    let settings = vec!["http.listeners=127.0.0.1:0".to_owned()];
    Broker::start_in(directory, Peer::Streamgauge, program, settings)
}

#[test]
fn a_broker_starts_with_all_of_kafkas_defaults_and_with_removed_settings() {
    let Some(mut java) = java().filter(|_| !only_streamgauge("ignored settings")) else {
        return;
    };
    java.arg(clients_dir().join("java/Defaults.java"));
    let defaults = run(java, TIME_MAX).expect_success("Defaults.java");
    assert!(defaults.lines().count() > 250, "{defaults}");
    let removed = "inter.broker.protocol.version=3.9\nlog.message.format.version=2.8\n";
    let broker = start_with_file("kafka-defaults", &(defaults + removed), Vec::new());
    let mut wire = Wire::connect(broker.address());
    assert!(wire.ask(12, &requests::metadata(None)).is_some());
    let log = fs::read_to_string(broker.scratch_dir().join("broker.log")).unwrap();
    let warning = log.lines().find(|line| line.contains("are ignored"));
    for name in ["inter.broker.protocol.version", "ssl.keymanager.algorithm"] {
        assert!(warning.is_some_and(|line| line.contains(name)), "{log}");
    }
}

#[test]
fn the_variables_of_other_commands_do_not_prevent_a_start() {
    if only_streamgauge("the command line") {
        return;
    }
    let (mut commands, mut variables) = (vec![streamgauge::cli::command()], Vec::new());
    while let Some(command) = commands.pop() {
        let names = command.get_arguments().filter_map(clap::Arg::get_env);
        variables.extend(names.map(OsString::from));
        commands.extend(command.get_subcommands().cloned());
    }
    assert!(variables.contains(&"STREAMGAUGE_SCHEMA_REGISTRY".into()));
    start_with_file("command-variables", "node.id=1", variables).assert_alive();
}

#[test]
fn connection_limits_change_at_run_time() {
    let broker = Broker::start("connection-limits");
    let mut admin = Wire::connect(broker.address());
    let is_served = || Wire::connect(broker.address()).ask(12, &requests::metadata(None));
    let overrides = "max.connections.per.ip.overrides";
    assert_ne!(alter(&mut admin, BROKER, "1", &[(overrides, Some("x"))]), 0);
    for (name, value) in [
        ("max.connections", "1"),
        ("max.connections.per.ip", "1"),
        (overrides, "127.0.0.1:1"),
    ] {
        assert_eq!(alter(&mut admin, BROKER, "1", &[(name, Some(value))]), 0);
        assert!(poll(TIME_MAX, || is_served().is_none().then_some(())).is_some());
        assert_eq!(alter(&mut admin, BROKER, "1", &[(name, None)]), 0);
        assert!(poll(TIME_MAX, is_served).is_some());
    }
}

#[test]
fn replacing_the_configs_of_a_derived_topic_leaves_its_job_alone() {
    if only_streamgauge("derived topics") {
        return;
    }
    let broker = Broker::start("replaced-configs");
    let mut wire = Wire::connect(broker.address());
    let declaration = "topic: copy\nfrom: { topic: orders }\nwhere: n > 0";
    let configs = [
        ("aggregation", declaration),
        ("aggregation.paused", "true"),
        ("remote.copy.lag.ms", "0"),
        ("remote.copy.lag.bytes", "-1"),
        ("errors.deadletterqueue.group.enable", "false"),
    ];
    let created = configs.map(|(name, value)| {
        CreatableTopicConfig::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
    });
    let topic = CreatableTopic::default()
        .with_name(text("copy"))
        .with_num_partitions(1)
        .with_replication_factor(1)
        .with_configs(created.into());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]);
    let created = &wire.ask(7, &request).unwrap().topics[0];
    assert_eq!((created.error_code, &created.error_message), (0, &None));
    let shown = |wire: &mut Wire| {
        ["retention.ms", "aggregation", "aggregation.paused"]
            .map(|it| value_of(wire, TOPIC, "copy", it))
    };

    let mut replaced = Vec::from(configs.map(|(name, _)| (name, None)));
    replaced.push(("retention.ms", Some("1000")));
    assert_eq!(alter(&mut wire, TOPIC, "copy", &replaced), 0);
    assert_eq!(shown(&mut wire), ["1000", declaration, "true"]);

    let retention = legacy::AlterableConfig::default()
        .with_name(text("retention.ms"))
        .with_value(Some(text("2000")));
    let resource = legacy::AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text("copy"))
        .with_configs(vec![retention]);
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(wire.ask(2, &request).unwrap().responses[0].error_code, 0);
    assert_eq!(shown(&mut wire), ["2000", declaration, "true"]);

    assert_ne!(alter(&mut wire, TOPIC, "copy", &[("aggregation", None)]), 0);
}
