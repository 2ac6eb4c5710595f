use super::ignored::{DEFAULTS, IGNORED, REMOVED};
use crate::{BrokerConfig, ConfigLoader, advice, broker_definition};

/// The settings of a combined node, as Kafka 4 ships them.
const COMBINED: &str = "\
process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers=localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL
num.io.threads=8
share.coordinator.state.topic.min.isr=1
log.retention.hours=168
";

const THREE: &str = "controller.quorum.voters=1@a:9093,2@b:9093,3@c:9093\n";

fn finish(loader: ConfigLoader) -> Result<BrokerConfig, String> {
    loader.finish("here").map_err(|error| error.to_string())
}

fn load(more: &str) -> Result<BrokerConfig, String> {
    let mut loader = ConfigLoader::new();
    loader.file("server.properties", &format!("{COMBINED}{more}"));
    finish(loader)
}

fn of_variables(variables: &str, applies: bool) -> Result<BrokerConfig, String> {
    let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
    let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut loader = ConfigLoader::new();
    match applies {
        true => loader.kafka_environment(pairs.clone()),
        false => loader.ignore_kafka_environment(pairs.clone()),
    }
    loader.environment(pairs);
    finish(loader)
}

fn warning(config: &BrokerConfig, word: &str) -> String {
    let mut warnings = advice::on_broker(config);
    warnings.retain(|warning| warning.contains(word));
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    warnings.remove(0)
}

#[test]
fn the_ignored_settings_are_none_of_ours() {
    assert_eq!(
        IGNORED
            .lines()
            .chain(REMOVED.lines())
            .find_map(broker_definition)
            .map(|it| it.name),
        None
    );
}

#[test]
fn the_file_of_a_combined_node_starts_a_cluster_of_one() {
    let config = load("").unwrap();
    let listeners = [&config.listeners, &config.advertised_listeners];
    let listeners = listeners.map(|list| Vec::from_iter(list.iter().map(ToString::to_string)));
    assert_eq!(
        listeners,
        [["PLAINTEXT://:9092"], ["PLAINTEXT://localhost:9092"]]
    );
    assert_eq!(config.voters(), [1]);
    assert_eq!(config.peer_bind_address(), Some("localhost:9093"));
    assert_eq!(
        warning(&config, "Kafka"),
        "these Kafka settings have no meaning here and are ignored: inter.broker.listener.name, \
         num.io.threads"
    );
}

#[test]
fn removed_settings_and_kafkas_defaults_are_ignored_and_named() {
    let removed = REMOVED.lines().map(|name| format!("{name}=1"));
    let others = [
        "zookeeper.connect=z:2181",
        "zookeeper.clientCnxnSocket=a.B",
        "ssl.allow.dn.changes=False",
        "listener.name.a.plain.sasl.login.refresh.window.factor=0.80",
    ];
    for line in removed.chain(DEFAULTS.lines().chain(others).map(str::to_owned)) {
        let config = load(&line).unwrap();
        let (name, _) = line.split_once('=').unwrap();
        assert!(warning(&config, "Kafka").contains(name), "{line}");
        assert_eq!(config.voters(), [1]);
    }
    let mut replaced = ConfigLoader::new();
    replaced.file("server.properties", "node.id=-1");
    replaced.flag("--node-id", "node.id", "1");
    assert_eq!(advice::on_broker(&finish(replaced).unwrap()), [""; 0]);
    let config = of_variables("KAFKA_SSL_KEYMANAGER_ALGORITHM=SunX509", true).unwrap();
    assert!(warning(&config, "Kafka").ends_with("ssl.keymanager.algorithm"));
}

#[test]
fn a_value_other_than_kafkas_default_is_refused() {
    for (name, default) in DEFAULTS.lines().filter_map(|line| line.split_once('=')) {
        for prefix in ["", "listener.name.plaintext."] {
            let line = format!("{prefix}{name}={default}2");
            assert!(load(&line).is_err(), "{line}");
        }
    }
    let mut loader = ConfigLoader::new();
    loader.flag("--peers", "controller.quorum.voters", "");
    assert!(finish(loader).is_err());
}

#[test]
fn a_listener_that_would_use_kerberos_is_refused() {
    let sasl = "listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:SASL_PLAINTEXT";
    let (all, own) = ("sasl.enabled.mechanisms", "listener.name.plaintext.");
    for prefix in ["", own] {
        let error = load(&format!("{sasl}\n{prefix}{all}=GSSAPI")).map(drop);
        assert!(error.is_err_and(|error| error.contains("other than GSSAPI")));
    }
    assert!(load(&format!("{sasl}\n{all}=GSSAPI\n{own}{all}=PLAIN")).is_ok());
}

#[test]
fn the_controller_listener_is_the_peer_listener() {
    let addresses = |more: &str| {
        let config = load(&format!("{THREE}{more}")).unwrap();
        let bound = config.peer_bind_address().unwrap().to_owned();
        [config.peer_address.unwrap(), bound]
    };
    assert_eq!(addresses(""), ["a:9093", "0.0.0.0:9093"]);
    let listeners = "listeners=PLAINTEXT://:9092,controller://[::1]:19093";
    assert_eq!(addresses(listeners), ["a:9093", "[::1]:19093"]);
    let joins = "node.id=4\nadvertised.listeners=PLAINTEXT://d:9092";
    assert_eq!(addresses(joins), ["here:9093", "0.0.0.0:9093"]);
    warning(&load(THREE).unwrap(), "can impersonate a broker");
}

#[test]
fn what_cannot_be_ignored_is_an_error_with_its_line() {
    let protected = "listener.security.protocol.map=CONTROLLER:SSL,PLAINTEXT:PLAINTEXT\n";
    for (more, reason) in [
        (
            "num.io.thread=8",
            ":12: unknown setting num.io.thread; help: did you mean num.io.threads?",
        ),
        (
            "principal.builder.class=a.B",
            ":12: unknown setting principal.builder.class",
        ),
        (
            "ssl.engine.factory.class=a.B",
            ":12: unknown setting ssl.engine.factory.class",
        ),
        (
            "security.inter.broker.protocol=SSL",
            ":12: security.inter.broker.protocol has no",
        ),
        (
            "process.roles=controller",
            ":12: process.roles must include broker",
        ),
        (
            "controller.quorum.bootstrap.servers=b:9093",
            "set controller.quorum.voters",
        ),
        (
            &format!("{THREE}{protected}"),
            ":7: controller.listener.names names a listener with TLS",
        ),
    ] {
        let error = load(more).map(drop).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
    assert!(
        load(&format!(
            "{protected}security.inter.broker.protocol=PLAINTEXT"
        ))
        .is_ok()
    );
}

#[test]
fn the_variables_of_kafkas_images_are_applied_or_named() {
    let variables = "KAFKA_CFG_NUM_PARTITIONS=3 KAFKA_NUM_PARTITIONS=2 KAFKA_NODE_ID=5 \
                     STREAMGAUGE_NODE_ID=6 KAFKA_AUTO_CREATE_TOPICS_ENABLE=false CLUSTER_ID=c \
                     KAFKA_BROKER_RACK= KAFKA_HEAP_OPTS=-Xmx1G KAFKA_NUM_IO_THREADS=8 PATH=/bin";
    let config = of_variables(variables, true).unwrap();
    assert_eq!((config.num_partitions, config.node_id), (3, 6));
    assert_eq!(config.cluster_id.as_deref(), Some("c"));
    assert!(!config.auto_create_topics_enable);
    assert!(warning(&config, "Kafka").ends_with("ignored: KAFKA_HEAP_OPTS, num.io.threads"));

    let config = of_variables(variables, false).unwrap();
    assert_eq!(
        (config.num_partitions, config.cluster_id.as_deref()),
        (1, None)
    );
    let said = warning(&config, "--kafka-env");
    assert!(
        said.contains("KAFKA_NODE_ID") && !said.contains("PATH"),
        "{said}"
    );

    let error = of_variables("KAFKA_SSL_KEYSTORE_FILENAME=a", true)
        .map(drop)
        .unwrap_err();
    assert!(
        error.contains("KAFKA_SSL_KEYSTORE_FILENAME: unknown setting"),
        "{error}"
    );
    assert_eq!(super::setting_of("KAFKA_A_B__C___D").unwrap(), "a.b_c-d");
}

#[test]
fn a_broker_does_not_start_alone_or_unprotected_by_mistake() {
    for (variables, reason) in [
        ("KAFKA_PROCESS_ROLES=broker", "set controller.quorum.voters"),
        (
            "KAFKA_ZOOKEEPER_CONNECT=z:2181",
            "unknown setting zookeeper",
        ),
        (
            "KAFKA_CONTROLLER_QUORUM_VOTER=1@a:1",
            "did you mean controller.quorum.voters",
        ),
        ("KAFKA_AUTHORISER_CLASS_NAME=a", "did you mean authorizer"),
    ] {
        let error = of_variables(variables, true).map(drop).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
    let alone = |controller: &str, clients: &str| {
        load(&format!(
            "controller.quorum.voters=1@a:9093\n\
             listener.security.protocol.map=CONTROLLER:{controller},PLAINTEXT:{clients}"
        ))
    };
    assert!(alone("SSL", "PLAINTEXT").is_err_and(|error| error.contains("peer.certs.dir")));
    let error = alone("PLAINTEXT", "SASL_PLAINTEXT").map(drop).unwrap_err();
    assert!(error.contains("streamgauge certs"), "{error}");
    assert!(alone("PLAINTEXT", "PLAINTEXT").is_ok());
}

#[test]
fn a_setting_wins_over_its_alias() {
    for config in [
        load("log.dirs=a\nlog.dir=b"),
        of_variables("KAFKA_LOG_DIRS=a KAFKA_LOG_DIR=b", true),
    ] {
        assert_eq!(config.unwrap().log_dirs, [std::path::Path::new("a")]);
    }
}

#[test]
fn the_lines_of_a_key_without_backslashes_are_not_printed() {
    let error = load("ssl.keystore.key=-----BEGIN\nMIIEsecret\nsecret==")
        .map(drop)
        .unwrap_err();
    assert!(
        error.contains(":13: expected") && !error.contains("secret"),
        "{error}"
    );
}

#[test]
fn the_variables_of_kubernetes_services_do_no_harm() {
    for service in ["STREAMGAUGE", "STREAMGAUGE_UI", "KAFKA", "KAFKA_SSL"] {
        let variables = "SERVICE_HOST=10.0.0.1 SERVICE_PORT=9092 SERVICE_PORT_HTTP_ALT=9644 \
                         PORT=tcp://10.0.0.1:9092 PORT_9092_TCP=tcp://10.0.0.1:9092 \
                         PORT_9092_TCP_PROTO=tcp PORT_53_UDP_PORT=53 PORT_9092_TCP_ADDR=10.0.0.1";
        let variables = Vec::from_iter(variables.split(' ').map(|it| format!("{service}_{it}")));
        for applies in [false, true] {
            let config = of_variables(&variables.join(" "), applies).unwrap();
            assert_eq!(advice::on_broker(&config), [""; 0]);
        }
    }
    assert!(of_variables("STREAMGAUGE_PORT=9092", false).is_err());
}
