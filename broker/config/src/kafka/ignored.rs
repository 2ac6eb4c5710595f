//! Decides which of Kafka's settings a broker can run without. The lists are taken from
//! `KafkaConfig.configDef()` of Kafka 2.8 to 4.4.

/// The broker settings of Kafka 4 that Streamgauge does not have. Security settings are excluded,
/// since ignoring one of them could leave a broker unprotected.
pub(crate) const IGNORED: &str = include_str!("ignored.txt");

/// The settings that Kafka has removed, besides those of ZooKeeper.
pub(super) const REMOVED: &str = include_str!("removed.txt");

/// Kafka's defaults for the remaining settings that Streamgauge does not have, and its defaults
/// that are invalid here. A setting without a default has an empty value.
pub(super) const DEFAULTS: &str = include_str!("defaults.txt");

/// Whether Kafka has or had this setting, and a broker can run without it.
pub(crate) fn may_ignore(name: &str, value: &str) -> bool {
    let mut names = IGNORED.lines().chain(REMOVED.lines());
    names.any(|listed| listed == name) || name.starts_with("zookeeper.") || is_default(name, value)
}

/// Whether `value` is the setting's default in [`DEFAULTS`]. `name` may have a listener prefix.
fn is_default(name: &str, value: &str) -> bool {
    let scoped = name.strip_prefix("listener.name.");
    let is_named = |listed: &str| match scoped.and_then(|rest| rest.strip_suffix(listed)) {
        Some(scope) => scope.ends_with('.'),
        None => name == listed,
    };
    let mut defaults = DEFAULTS.lines().filter_map(|line| line.split_once('='));
    defaults.any(|(listed, default)| is_named(listed) && is_same(value.trim(), default))
}

/// Whether two values are equal apart from spelling, like 0.80 and 0.8, or False and false.
fn is_same(value: &str, default: &str) -> bool {
    let number = |text: &str| text.parse::<f64>().ok();
    value.eq_ignore_ascii_case(default)
        || number(value).is_some_and(|it| number(default) == Some(it))
}

/// Whether a broker that ignored this unknown setting could be unprotected, or miss its cluster.
pub(crate) fn is_critical(name: &str) -> bool {
    const STEMS: &str = "acl auth delegation jaas keystore password policy principal providers \
                         quorum sasl security ssl tls truststore users zookeeper";
    let mut words = name.split(['.', '_', '-']);
    words.any(|word| STEMS.split(' ').any(|stem| word.starts_with(stem)))
}
