//! Settings in text form, and the layers that they come from. In order of precedence: the topic's
//! settings, this broker's dynamic ones, the cluster-wide dynamic ones, this broker's static ones
//! (file, environment, flags), and the defaults.

use std::collections::BTreeMap;
use std::fmt;

use super::broker_table::broker_definition;
use super::definition::{ConfigValue, Definition, InvalidValue};

/// Settings by name, as clients send them and the controller keeps them.
pub type ConfigMap = BTreeMap<String, String>;

/// Where a value comes from; the numbers are DescribeConfigs' `config_source` (KIP-226).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum ConfigSource {
    Topic = 1,
    DynamicBroker = 2,
    DynamicDefaultBroker = 3,
    StaticBroker = 4,
    Default = 5,
    BrokerLogger = 6,
    ClientMetrics = 7,
    Group = 8,
}

/// The settings that the broker was started with, each with its origin. Settings that were not
/// given are absent. Values have been checked.
#[derive(Clone, Default)]
pub struct StaticSettings {
    values: BTreeMap<&'static str, StaticValue>,
    /// The settings of individual listeners and mechanisms, keyed by [`scope_of`] their names.
    scoped: BTreeMap<String, StaticSettings>,
    /// The address of Kafka's controller listener, if it is bound instead of the peer address.
    pub(super) peer_bound_at: Option<String>,
    /// Warnings about settings and variables that are not used.
    pub(super) unused: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct StaticValue {
    pub text: String,
    pub origin: Origin,
}

/// The source of a static setting, for error messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    File {
        path: String,
        line: usize,
    },
    Environment {
        variable: String,
    },
    Flag {
        name: String,
    },
    /// A default chosen by the program, as in development mode.
    Program,
}

/// The layers of a broker's settings, for the defaults of topic settings and for DescribeConfigs.
#[derive(Clone, Copy, Debug)]
pub struct BrokerLayers<'a> {
    pub dynamic_broker: &'a ConfigMap,
    pub dynamic_default: &'a ConfigMap,
    pub fixed: &'a StaticSettings,
}

/// The settings made at run time, as the cluster's metadata holds them.
pub trait ConfigImage {
    /// Whether that broker is registered.
    fn knows_broker(&self, _broker: i32) -> bool {
        false
    }

    /// A topic's overrides, which may be empty; `None` if there is no such topic.
    fn topic_overrides(&self, topic: &str) -> Option<&ConfigMap>;
    /// The values that jobs imply for a topic in place of the defaults.
    fn implied_configs(&self, _topic: &str, _layers: &BrokerLayers<'_>) -> ConfigMap {
        ConfigMap::new()
    }
    /// The settings of one broker, or with `None` those for all brokers. Returns `None` if there
    /// are none.
    fn broker_overrides(&self, broker: Option<i32>) -> Option<&ConfigMap>;
    /// The settings of a subscription to client metrics; `None` if there is no such subscription.
    fn subscription_overrides(&self, _subscription: &str) -> Option<&ConfigMap> {
        None
    }

    /// The settings of groups, by group id.
    fn group_overrides(&self) -> &BTreeMap<String, ConfigMap> {
        static NO_GROUPS: BTreeMap<String, ConfigMap> = BTreeMap::new();
        &NO_GROUPS
    }
}

/// The dynamic value of a numeric setting: this broker's, or else the cluster-wide one.
pub fn dynamic_long(image: &dyn ConfigImage, broker: i32, name: &str) -> Option<i64> {
    [Some(broker), None].into_iter().find_map(|broker| {
        let text = image.broker_overrides(broker)?.get(name)?;
        text.trim().parse().ok()
    })
}

static NO_SETTINGS: ConfigMap = ConfigMap::new();

impl StaticSettings {
    /// Sets a value unless it is invalid. Later calls win over earlier ones.
    pub fn set(
        &mut self,
        definition: &'static Definition,
        text: &str,
        origin: Origin,
    ) -> Result<(), InvalidValue> {
        definition.parse(text)?;
        self.values.insert(
            definition.name,
            StaticValue {
                text: text.trim().to_owned(),
                origin,
            },
        );
        Ok(())
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.values.remove(name);
    }

    /// The settings of one listener or mechanism.
    pub fn scope(&mut self, scope: String) -> &mut StaticSettings {
        self.scoped.entry(scope).or_default()
    }

    /// The value that was given for one listener or mechanism, if any.
    pub fn scoped_value(&self, scope: &str, name: &str) -> Option<ConfigValue> {
        let scoped = self.scoped.get(scope)?;
        scoped.get(name).and_then(|_| scoped.value(name))
    }

    /// The scope and the name of each setting that was given for one listener or mechanism.
    pub fn scoped_names(&self) -> impl Iterator<Item = (&String, &'static str)> {
        self.scoped
            .iter()
            .flat_map(|(scope, of)| of.all().map(move |(name, _)| (scope, name)))
    }

    /// The value that was given at the start, if any.
    pub fn get(&self, name: &str) -> Option<&StaticValue> {
        self.values.get(name)
    }

    /// All settings that were given, by name.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, &StaticValue)> {
        self.values.iter().map(|(name, value)| (*name, value))
    }

    /// The value in force: the one that was given, or else the default; `None` if there is neither.
    ///
    /// # Panics
    /// If `name` is not in the table, which is a bug.
    pub fn value(&self, name: &str) -> Option<ConfigValue> {
        let definition = broker_definition(name)
            .unwrap_or_else(|| panic!("{name} is not in the table of broker settings"));
        let text = self
            .get(name)
            .map(|value| value.text.as_str())
            .or(definition.default)?;
        match definition.parse(text) {
            Ok(value) => Some(value),
            Err(error) => panic!("a checked setting does not parse: {error}"),
        }
    }
}

impl<'a> BrokerLayers<'a> {
    /// The layers of a broker without settings made at run time.
    pub fn of_static(fixed: &'a StaticSettings) -> Self {
        Self {
            dynamic_broker: &NO_SETTINGS,
            dynamic_default: &NO_SETTINGS,
            fixed,
        }
    }

    /// The layers of one broker.
    pub fn new(image: &'a dyn ConfigImage, broker: i32, fixed: &'a StaticSettings) -> Self {
        Self {
            dynamic_broker: image.broker_overrides(Some(broker)).unwrap_or(&NO_SETTINGS),
            dynamic_default: image.broker_overrides(None).unwrap_or(&NO_SETTINGS),
            fixed,
        }
    }

    /// The value in force, like [`StaticSettings::value`].
    pub fn value(&self, name: &str) -> Option<ConfigValue> {
        let mut dynamic = [self.dynamic_broker, self.dynamic_default].into_iter();
        let set = dynamic.find_map(|map| broker_definition(name)?.parse(map.get(name)?).ok());
        set.or_else(|| self.fixed.value(name))
    }

    /// All explicit values of the named settings with their sources, in order of precedence.
    /// Defaults are not included.
    pub fn said<'n>(
        &self,
        names: impl Iterator<Item = &'n str> + Clone,
    ) -> Vec<(&'n str, &'a str, ConfigSource)> {
        let Self {
            dynamic_broker,
            dynamic_default,
            fixed,
        } = *self;
        let mut said = Vec::new();
        for (map, source) in [
            (dynamic_broker, ConfigSource::DynamicBroker),
            (dynamic_default, ConfigSource::DynamicDefaultBroker),
        ] {
            for name in names.clone() {
                said.extend(map.get(name).map(|text| (name, text.as_str(), source)));
            }
        }
        for name in names {
            let text = fixed.get(name).map(|value| value.text.as_str());
            said.extend(text.map(|text| (name, text, ConfigSource::StaticBroker)));
        }
        said
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { path, line } => write!(formatter, "{path}:{line}"),
            Self::Environment { variable } => write!(formatter, "environment variable {variable}"),
            Self::Flag { name } => write!(formatter, "flag {name}"),
            Self::Program => formatter.write_str("the program"),
        }
    }
}

/// Shows only names, since some values are secret.
impl fmt::Debug for StaticSettings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self.values.keys()).finish()
    }
}

/// Normalises a listener name, with an optional mechanism, to lower case and dots, so that
/// environment variables can express it.
pub fn scope_of(name: &str) -> String {
    name.to_ascii_lowercase().replace(['_', '-'], ".")
}
