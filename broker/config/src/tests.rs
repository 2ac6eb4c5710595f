use super::*;

fn map(settings: &[(&str, &str)]) -> ConfigMap {
    settings
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect()
}

fn resolve(settings: &[(&str, &str)]) -> Result<TopicConfig, TopicConfigError> {
    let fixed = StaticSettings::default();
    TopicConfig::resolve(&map(settings), &BrokerLayers::of_static(&fixed))
}

fn load(yaml: &str) -> Result<BrokerConfig, ConfigError> {
    let mut loader = ConfigLoader::new();
    loader.yaml("s.yaml", yaml);
    loader.finish("here")
}

#[test]
fn tables_are_sorted_and_their_defaults_are_valid() {
    assert!(TOPIC_DEFINITIONS.is_sorted_by_key(|topic| topic.definition.name));
    assert!(BROKER_DEFINITIONS.is_sorted_by_key(|definition| definition.name));
    let groups = super::group::GROUP_DEFINITIONS;
    assert!(groups.is_sorted_by_key(|definition| definition.name));
    let topics = TOPIC_DEFINITIONS.iter().map(|topic| &topic.definition);
    for definition in topics.chain(BROKER_DEFINITIONS).chain(groups) {
        if let Some(default) = definition.default {
            definition.parse(default).unwrap();
        }
        assert!(!definition.documentation.is_empty());
    }
    for topic in TOPIC_DEFINITIONS {
        for synonym in topic.synonyms {
            assert!(
                broker_definition(synonym.name).is_some(),
                "{}",
                synonym.name
            );
        }
    }
}

#[test]
fn a_topic_without_overrides_has_kafkas_defaults() {
    let config = resolve(&[]).unwrap();
    assert_eq!(config.retention_ms, 604_800_000);
    assert_eq!(config.segment_bytes, 1 << 30);
    assert_eq!(config.max_message_bytes, 1_048_588);
    assert_eq!(config.flush, Flush::BeforeAcknowledge);
    assert_eq!(
        config.cleanup_policy,
        CleanupPolicy {
            compact: false,
            delete: true
        }
    );
    assert_eq!(config.aggregation, None);
}

/// The messages are those of `LogConfig.validate` in Apache Kafka 4.1.0.
#[test]
fn wrong_topic_settings_are_refused_in_kafkas_words() {
    for (name, value, message) in [
        (
            "retention.ms",
            "abc",
            "Invalid value abc for configuration retention.ms: Not a number of type LONG",
        ),
        (
            "retention.ms",
            "-5",
            "Invalid value -5 for configuration retention.ms: Value must be at least -1",
        ),
        (
            "retention.ms",
            "",
            "Invalid value  for configuration retention.ms: Not a number of type LONG",
        ),
        (
            "cleanup.policy",
            "foo",
            "Invalid value foo for configuration cleanup.policy: String must be one of: compact, delete",
        ),
        (
            "segment.bytes",
            "3",
            "Invalid value 3 for configuration segment.bytes: Value must be at least 1048576",
        ),
        (
            "segment.bytes",
            "99999999999",
            "Invalid value 99999999999 for configuration segment.bytes: Not a number of type INT",
        ),
        (
            "compression.type",
            "bar",
            "Invalid value bar for configuration compression.type: String must be one of: uncompressed, zstd, lz4, snappy, gzip, producer",
        ),
        (
            "compression.gzip.level",
            "0",
            "Invalid value 0 for configuration compression.gzip.level: Value must be between 1 and 9 or equal to -1",
        ),
        (
            "compression.zstd.level",
            "23",
            "Invalid value 23 for configuration compression.zstd.level: Value must be no more than 22",
        ),
        (
            "min.cleanable.dirty.ratio",
            "2",
            "Invalid value 2.0 for configuration min.cleanable.dirty.ratio: Value must be no more than 1",
        ),
        (
            "min.cleanable.dirty.ratio",
            "x",
            "Invalid value x for configuration min.cleanable.dirty.ratio: Not a number of type DOUBLE",
        ),
        (
            "preallocate",
            "maybe",
            "Invalid value maybe for configuration preallocate: Expected value to be either true or false",
        ),
        (
            "follower.replication.throttled.replicas",
            "abc",
            "Invalid value [abc] for configuration follower.replication.throttled.replicas: follower.replication.throttled.replicas must be the literal '*' or a list of replicas in the following format: [partitionId]:[brokerId],[partitionId]:[brokerId],...",
        ),
        (
            "unknown.config",
            "1",
            "Unknown topic config name: unknown.config",
        ),
    ] {
        let error = resolve(&[(name, value)]).unwrap_err();
        assert_eq!(error.to_string(), message);
    }
    assert_eq!(
        resolve(&[
            ("min.compaction.lag.ms", "100"),
            ("max.compaction.lag.ms", "50")
        ])
        .unwrap_err()
        .to_string(),
        "conflict topic config setting min.compaction.lag.ms (100) > max.compaction.lag.ms (50)"
    );
}

#[test]
fn what_kafka_takes_is_taken() {
    for (name, value) in [
        ("cleanup.policy", ""),
        ("cleanup.policy", "compact, delete"),
        ("preallocate", " TRUE "),
        ("retention.ms", " 5 "),
        ("follower.replication.throttled.replicas", "*"),
        ("follower.replication.throttled.replicas", "0:1,2:3"),
        ("leader.replication.throttled.replicas", ""),
        ("min.compaction.lag.ms", "9223372036854775807"),
        ("remote.storage.enable", "false"),
        ("remote.storage.enable", "true"),
    ] {
        resolve(&[(name, value)]).unwrap();
    }
}

#[test]
fn a_declaration_keeps_its_indentation() {
    let yaml = "  a:\n    b\n";
    let config = resolve(&[(AGGREGATION, yaml)]).unwrap();
    assert_eq!(config.aggregation.as_deref(), Some(yaml));
}

#[test]
fn asking_for_less_than_a_sync_a_write_is_told_from_the_default() {
    for (settings, expected) in [
        (&[("flush.messages", "1")][..], Flush::BeforeAcknowledge),
        (&[("flush.ms", "0")], Flush::BeforeAcknowledge),
        (
            &[("flush.messages", "1000")],
            Flush::Relaxed {
                messages: 1000,
                ms: i64::MAX,
            },
        ),
    ] {
        assert_eq!(resolve(settings).unwrap().flush, expected);
    }
}

#[test]
fn topic_defaults_come_from_the_finest_broker_setting_that_is_said() {
    let config = load("log.retention.hours: 2\nlog.roll.ms: 5\nlog.roll.hours: 9\n").unwrap();
    assert_eq!(config.topic_defaults.retention_ms, 7_200_000);
    assert_eq!(config.topic_defaults.segment_ms, 5);
    let unlimited = load("log.retention.hours: -1").unwrap();
    assert_eq!(unlimited.topic_defaults.retention_ms, -1);

    let dynamic = map(&[("log.retention.ms", "77")]);
    let layers = BrokerLayers {
        dynamic_default: &dynamic,
        ..config.layers()
    };
    let topic = TopicConfig::resolve(&ConfigMap::new(), &layers).unwrap();
    assert_eq!(topic.retention_ms, 77);
}

#[test]
fn a_broker_without_settings_listens_on_loopback_with_kafkas_defaults() {
    let config = load("").unwrap();
    assert_eq!(
        config.listeners[0].to_string(),
        "PLAINTEXT://127.0.0.1:9092"
    );
    assert_eq!(config.advertised_listeners, config.listeners);
    assert_eq!(config.group_initial_rebalance_delay_ms, 3_000);
    assert_eq!(config.shards, None);
}

#[test]
fn flags_win_over_environment_over_file_over_program() {
    let mut loader = ConfigLoader::new();
    for key in ["num.partitions", "node.id", "log.dirs", "group.max.size"] {
        loader.program(key, "10");
    }
    loader.yaml("s.yaml", "num.partitions: 20\nnode.id: 20\nlog.dirs: /20\n");
    loader.environment([
        ("STREAMGAUGE_NODE_ID".to_owned(), "30".to_owned()),
        ("STREAMGAUGE_DATA_DIR".to_owned(), "/30".to_owned()),
        ("STREAMGAUGE_SHARDS".to_owned(), "3".to_owned()),
        ("STREAMGAUGE_CONFIG".to_owned(), "s.yaml".to_owned()),
        ("HOME".to_owned(), "/".to_owned()),
    ]);
    loader.flag("--data-dir", "log.dirs", "/40");
    let config = loader.finish("here").unwrap();
    assert_eq!(config.group_max_size, 10);
    assert_eq!(config.num_partitions, 20);
    assert_eq!(config.node_id, 30);
    assert_eq!(config.log_dirs, [std::path::PathBuf::from("/40")]);
    assert_eq!(config.shards, Some(3));
}

#[test]
fn every_error_is_reported_at_once_with_its_place() {
    let error = load(
        "num.partition: 3\nlog.dirs: /a\nlog:\n  dirs: /b\nnode.id: x\nlisteners: [foo, SSL://:1]\ngroup.min.session.timeout.ms: 2000000\n",
    )
    .unwrap_err();
    assert_eq!(
        error.to_string().lines().collect::<Vec<_>>(),
        [
            "s.yaml:1: unknown setting num.partition; help: did you mean num.partitions?",
            "s.yaml:4: log.dirs is set twice",
            "s.yaml:5: Invalid value x for configuration node.id: Not a number of type INT",
            "s.yaml:6: listeners holds \"foo\": expected NAME://host:port",
            "s.yaml:7: group.min.session.timeout.ms (2000000) > group.max.session.timeout.ms (1800000)",
            "s.yaml:6: listener SSL needs ssl.keystore.location",
        ]
    );
}

#[test]
fn a_broker_that_asks_to_join_cannot_be_an_initial_voter() {
    let joining = "node.id: 5\ncontroller.quorum.voters: 1@a:2\nstreamgauge.peer.listener: e:2\n\
                   streamgauge.peer.join: 4@d:2";
    let config = load(joining).unwrap();
    assert_eq!(Vec::from_iter(config.join_peers()), [(4, "d:2".to_owned())]);
    assert_eq!(config.voters(), [1]);
    for (settings, reason) in [
        (joining.replace("1@a", "5@a"), "could form a new cluster"),
        (
            "streamgauge.peer.join: 4@d:2".to_owned(),
            "could form a new cluster",
        ),
        (joining.replace("4@d", "d"), "expected id@host:port"),
    ] {
        let error = load(&settings).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn brokers_must_log_in_if_clients_must() {
    let sasl = "listeners: SASL_PLAINTEXT://:9092\nsasl.enabled.mechanisms: SCRAM-SHA-512\n";
    let open = "node.id: 1\ncontroller.quorum.voters: 1@a:2,2@b:2\n";
    let error = load(&format!("{sasl}{open}")).unwrap_err().to_string();
    let remedy = "`streamgauge certs --dir certs --broker 1 --broker 2`";
    assert!(error.contains(remedy), "{error}");
    for settings in [
        format!("{sasl}{open}streamgauge.peer.certs.dir: certs"),
        format!("{sasl}{}", open.replace("@a", "@127.0.0.1")),
        sasl.to_owned(),
        open.to_owned(),
    ] {
        load(&settings).unwrap();
    }
}

#[test]
fn a_list_may_end_with_a_comma() {
    let config = load(
        "listeners: A://:1,\nadvertised.listeners: A://a:1,\nlog.dirs: /a,\n\
         listener.security.protocol.map: A:PLAINTEXT,\ncontroller.quorum.voters: 1@a:2,",
    );
    assert_eq!(config.unwrap().advertised_listeners.len(), 1);
}

#[test]
fn a_listener_on_every_interface_is_advertised_by_host_name() {
    let config = load(
        "listeners: PLAINTEXT://:9092,inside://[::1]:9093\n\
         listener.security.protocol.map: PLAINTEXT:PLAINTEXT,inside:PLAINTEXT",
    )
    .unwrap();
    let advertised: Vec<_> = config
        .advertised_listeners
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(advertised, ["PLAINTEXT://here:9092", "INSIDE://[::1]:9093"]);
    for wrong in [
        "advertised.listeners: PLAINTEXT://0.0.0.0:9092",
        "advertised.listeners: OTHER://a:9092",
        "listeners: PLAINTEXT://::1:9092",
        "listeners: PLAINTEXT://a:99999",
        "queued.max.request.bytes: 1000",
        "max.connections.per.ip.overrides: somewhere:1",
        "log.dirs: [/a, /a]",
        "default.replication.factor: 99999",
        "log.cleaner.min.compaction.lag.ms: 9\nlog.cleaner.max.compaction.lag.ms: 8",
    ] {
        assert!(load(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn memory_for_requests_has_no_limit_or_suffices_for_the_largest() {
    let limit = |bytes: i64| {
        let text = format!("queued.max.request.bytes: {bytes}\nsocket.request.max.bytes: 1000");
        load(&text).map(|config| config.queued_max_request_bytes)
    };
    assert_eq!(limit(-1).unwrap(), None);
    assert_eq!(limit(0).unwrap(), None);
    assert_eq!(limit(1000).unwrap(), Some(1000));
    let refused = limit(999).unwrap_err().to_string();
    assert!(
        refused.contains("must suffice for the largest one"),
        "{refused}"
    );
}

#[test]
fn a_listener_that_is_not_advertised_by_name_is_advertised_as_it_is() {
    let config = load(
        "listeners: IN://10.0.0.1:9092,OUT://0.0.0.0:9093,BACK://10.0.0.1:9094\n\
         advertised.listeners: OUT://kafka.example:443\n\
         listener.security.protocol.map: IN:PLAINTEXT,OUT:PLAINTEXT,BACK:PLAINTEXT,TLS:SSL",
    )
    .unwrap();
    let advertised: Vec<_> = config
        .advertised_listeners
        .iter()
        .map(ToString::to_string)
        .collect();
    let expected = [
        "IN://10.0.0.1:9092",
        "OUT://kafka.example:443",
        "BACK://10.0.0.1:9094",
    ];
    assert_eq!(advertised, expected);
}

#[test]
fn listeners_that_could_not_work_are_refused_with_the_reason() {
    let map = "listener.security.protocol.map: A:PLAINTEXT,B:PLAINTEXT,C:SASL_SSL\n";
    for (settings, reason) in [
        ("listeners: A://:1,B://:1", "listeners uses port 1 twice"),
        ("listeners: A://:1,a://:2", "listeners names A twice"),
        (
            "listeners: A://:1,C://:2",
            "listener C needs ssl.keystore.location",
        ),
        (
            "listeners: A://:1\nlistener.name.x.ssl.client.auth: required",
            "ssl.client.auth is set for the listener x, which is not in listeners",
        ),
        (
            "listeners: A://:1,D://:2",
            "listeners holds \"D://:2\": listener.security.protocol.map does not name D",
        ),
        (
            "listeners: A://:1\nadvertised.listeners: B://b:1",
            "advertised.listeners names B, which is not in listeners",
        ),
        (
            "listeners: A://:1\nadvertised.listeners: A://a:1,A://b:1",
            "advertised.listeners names A twice",
        ),
    ] {
        let error = load(&format!("{map}{settings}")).unwrap_err().to_string();
        assert!(
            error.ends_with(reason) && error.lines().count() == 1,
            "{error}"
        );
    }
    assert!(load(&format!("{map}listeners: A://127.0.0.1:1,B://[::1]:1")).is_ok());
    assert!(load("listener.security.protocol.map: A:TLS").is_err());
}

#[test]
fn topic_defaults_and_limits_change_at_run_time() {
    assert!(is_dynamic("log.retention.ms"));
    assert!(is_dynamic("message.max.bytes"));
    assert!(is_dynamic(AGGREGATION_STATE_BYTES_MAX));
    assert!(is_dynamic(CATCH_UP_RATE_MIN));
    assert!(is_dynamic("log.cleaner.backoff.ms"));
    assert!(!is_dynamic("log.retention.hours"));
    assert!(!is_dynamic("node.id"));
}

/// Rust code below `directory`, but for the settings' own and for tests in files of their own.
fn code_outside_config(directory: &std::path::Path, code: &mut String) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if path.is_dir() && !["config", "fuzz"].contains(&name) {
            code_outside_config(&path, code);
        } else if name.ends_with(".rs") && !name.ends_with("tests.rs") {
            code.push_str(&std::fs::read_to_string(&path).unwrap());
        }
    }
}

/// Whether `name` stands in `code` as a whole word.
fn has_word(code: &str, name: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    code.match_indices(name).any(|(at, _)| {
        !code[..at].ends_with(is_part) && !code[at + name.len()..].starts_with(is_part)
    })
}

#[test]
fn every_setting_is_read_or_marked_as_without_effect() {
    let source = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |file: &str| std::fs::read_to_string(source.join("src").join(file)).unwrap();
    let broker = [
        "broker.rs",
        "group.rs",
        "ingest.rs",
        "query.rs",
        "security.rs",
        "registry.rs",
        "remote.rs",
        "share.rs",
    ]
    .map(read)
    .concat();
    let topic = read("topic.rs");
    // A setting that takes one value only cannot be set to something else.
    let is_fixed = |definition: &Definition| matches!(definition.validator, Validator::Only(..));
    let is_read = |code: &str, name: &str| code.contains(&format!("\"{name}\""));

    for TopicDefinition { definition, .. } in TOPIC_DEFINITIONS {
        let name = definition.name;
        let is_read = is_job_setting(name) || is_read(&topic, name);
        assert!(
            is_read || !definition.has_effect || is_fixed(definition),
            "nothing reads the topic setting {name}: mark it `without_effect`"
        );
    }
    for definition in BROKER_DEFINITIONS {
        let name = definition.name;
        let mut topics = TOPIC_DEFINITIONS.iter().flat_map(|topic| topic.synonyms);
        assert!(
            is_read(&broker, name)
                || topics.any(|synonym| synonym.name == name)
                || is_dynamic_only(name)
                || !definition.has_effect,
            "nothing reads the broker setting {name}: mark it `without_effect`"
        );
    }

    // Reading a setting into a field that nobody looks at is no reading.
    let mut code = String::new();
    code_outside_config(&source.join(".."), &mut code);
    for (text, start) in [
        (&broker, "pub struct BrokerConfig {"),
        (&topic, "pub struct TopicConfig {"),
    ] {
        let (_, fields) = text.split_once(start).unwrap();
        let (fields, _) = fields.split_once("\n}").unwrap();
        for line in fields.lines() {
            if let Some((field, _)) = line
                .trim()
                .strip_prefix("pub ")
                .and_then(|f| f.split_once(':'))
            {
                assert!(
                    has_word(&code, field),
                    "nothing outside config/ uses {field}"
                );
            }
        }
    }
}

#[test]
fn public_ports_are_secured_or_warned_of() {
    let advice = |settings: &str| super::advice::on_broker(&load(settings).unwrap()).join("\n");
    assert_eq!(advice("listeners: PLAINTEXT://localhost:1"), "");
    assert!(advice("listeners: PLAINTEXT://:1").contains("PLAINTEXT://:1 has no security"));
    assert!(advice("controller.quorum.voters: 1@a:1").contains("can impersonate a broker"));
    let mixed = "listeners: PLAINTEXT://localhost:1,SASL_PLAINTEXT://:2\nhttp.listeners: 0.0.0.0:3";
    assert!(load(mixed).unwrap().security.http_login_required);
    assert!(advice(mixed).starts_with("HTTP://0.0.0.0:3 has no TLS"));
    let grpc = mixed.replace("http.listeners", "streamgauge.ingest.otlp.grpc.listeners");
    assert!(load(&grpc).unwrap().security.http_login_required);
    assert!(advice(&grpc).starts_with("HTTP://0.0.0.0:3 has no TLS"));
}
