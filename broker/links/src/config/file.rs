//! Parses the links file. docs/reference/links.md describes its fields.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Read;
use std::path::Path;

use streamgauge_client::ClientSecurity;
use streamgauge_cluster::controller::decide::check_topic_name;
use streamgauge_common::yaml::{self, Kind, Node, items};
use streamgauge_config::{is_job_setting, properties, topic_definition};
use streamgauge_replica::topics::is_internal;

use super::{LinkConfig, LinkConfigs, MirrorRule, addresses, patterns, split};

const FILE_BYTES_MAX: u64 = 1 << 20;
const LINKS_MAX: usize = 100;

pub fn load(path: &Path) -> Result<LinkConfigs, String> {
    // Replace no-break spaces, which text pasted from a web page often has.
    let text = read_text(path)?.replace('\u{a0}', " ");
    let mut parser = Parser {
        path,
        errors: Vec::new(),
    };
    let mut links = LinkConfigs::new();
    let documents = yaml::documents(&text)
        .map_err(|error| format!("{}:{}: {}", path.display(), error.place.line, error.reason))?;
    for document in &documents {
        parser.fields(&document.root, |parser, field, node| {
            if field != "links" {
                return Err("unknown field; the file begins with `links:`".to_owned());
            }
            parser.fields(node, |parser, name, node| {
                check_topic_name(name).map_err(|_| "a name may have letters, digits, . _ and -")?;
                match links.insert(name.to_owned(), parser.link(node)?) {
                    Some(_) => Err("is defined twice".to_owned()),
                    None if links.len() > LINKS_MAX => {
                        Err(format!("the limit is {LINKS_MAX} links"))
                    }
                    None => Ok(()),
                }
            });
            Ok(())
        });
    }
    match parser.errors.is_empty() {
        true => Ok(links),
        false => Err(parser.errors.join("\n")),
    }
}

struct Parser<'p> {
    path: &'p Path,
    errors: Vec<String>,
}

impl Parser<'_> {
    /// Calls `read` for each field of a mapping. Returns false if there was an error.
    fn fields(
        &mut self,
        node: &Node,
        mut read: impl FnMut(&mut Self, &str, &Node) -> Result<(), String>,
    ) -> bool {
        let (file, errors_before) = (self.path.display(), self.errors.len());
        let entries = match &node.kind {
            Kind::Map(entries) => entries,
            Kind::Null => return true,
            Kind::Scalar | Kind::List(_) => {
                self.errors.push(format!(
                    "{file}:{}: expected `name: value`",
                    node.place.line
                ));
                return false;
            }
        };
        let mut seen = BTreeSet::new();
        for (key, value) in entries {
            let outcome = match seen.insert(&key.text) {
                true => read(self, &key.text, value),
                false => Err("is defined twice".to_owned()),
            };
            if let Err(reason) = outcome {
                // Show only the part before `=`, since a line pasted from a properties file may
                // have a password.
                let name = key.text.split('=').next().unwrap_or_default();
                self.errors
                    .push(format!("{file}:{}: {name}: {reason}", key.line));
            }
        }
        self.errors.len() == errors_before
    }

    fn link(&mut self, node: &Node) -> Result<LinkConfig, String> {
        let (mut link, mut hasher) = (LinkConfig::default(), DefaultHasher::new());
        node.to_json().to_string().hash(&mut hasher);
        let is_valid = self.fields(node, |parser, field, node| {
            match field {
                "bootstrap.servers" => link.bootstrap_servers = addresses(list(node)?)?,
                "command.config" => {
                    let directory = parser.path.parent().unwrap_or(Path::new(""));
                    read_security(&directory.join(scalar(node)?), &mut link, &mut hasher)?;
                }
                "mirror" => {
                    for item in items(node) {
                        link.mirror.push(parser.rule(item)?);
                    }
                }
                "exclude" => link.exclude = patterns(list(node)?)?,
                "prefix" => {
                    link.prefix = scalar(node)?.to_owned();
                    let name = link.mirror_name("t");
                    if check_topic_name(&name).is_err() || name.starts_with("__") {
                        let rule = "may have letters, digits, . _ and -, and not begin with __";
                        return Err(rule.to_owned());
                    }
                }
                "groups" => link.groups = patterns(list(node)?)?,
                "export" => {
                    for topic in list(node)? {
                        if check_topic_name(topic).is_err() || is_internal(topic) {
                            return Err(format!(
                                "'{topic}' is not the name of an ordinary topic; export takes no \
                                 patterns"
                            ));
                        }
                        link.export.insert(topic.to_owned());
                    }
                }
                "notify" => link.notify = list(node)?.into_iter().map(str::to_owned).collect(),
                "alert_after" => {
                    let time = humantime::parse_duration(scalar(node)?);
                    link.alert_after = Some(time.map_err(|_| "expected a duration such as 30s")?);
                }
                _ => return Err(unknown_field(field).to_owned()),
            }
            Ok(())
        });
        if is_valid && link.bootstrap_servers.is_empty() {
            return Err("bootstrap.servers is missing".to_owned());
        }
        if link.mirror.is_empty() && link.export.is_empty() {
            link.warnings
                .push("the link has neither `mirror` nor `export`".to_owned());
        }
        link.digest = hasher.finish();
        Ok(link)
    }

    fn rule(&mut self, node: &Node) -> Result<MirrorRule, String> {
        let mut rule = MirrorRule::default();
        if let Kind::Scalar = node.kind {
            rule.topics = patterns(list(node)?)?;
            return Ok(rule);
        }
        let is_valid = self.fields(node, |parser, field, node| {
            match field {
                "topics" => rule.topics = patterns(list(node)?)?,
                "from" => {
                    rule.from_latest = match scalar(node)?.to_lowercase().as_str() {
                        "earliest" => false,
                        "latest" => true,
                        _ => return Err("expected earliest or latest".to_owned()),
                    }
                }
                "follow.start.offset" => {
                    let follows = scalar(node)?.to_lowercase().parse();
                    rule.follow_start_offset = follows.map_err(|_| "expected true or false")?;
                }
                "replication.factor" => {
                    let factor = scalar(node)?.parse().ok().filter(|factor| *factor > 0);
                    rule.replication_factor = Some(factor.ok_or("expected a positive number")?);
                }
                "configs" => {
                    parser.fields(node, |_, name, node| {
                        let known = topic_definition(name).filter(|_| !is_job_setting(name));
                        let known = known.ok_or("a mirror has no such topic config")?;
                        let value = list(node)?.join(",");
                        known
                            .definition
                            .parse(&value)
                            .map_err(|error| error.to_string())?;
                        rule.configs.insert(name.to_owned(), value);
                        Ok(())
                    });
                }
                "exclude" | "prefix" => {
                    return Err("is a field of the link; put it beside `mirror`".to_owned());
                }
                _ => {
                    let known = "topics, from, follow.start.offset, configs and replication.factor";
                    return Err(format!("unknown field; there are {known}"));
                }
            }
            Ok(())
        });
        match is_valid && rule.topics.is_empty() {
            true => Err("an entry has no topics".to_owned()),
            false => Ok(rule),
        }
    }
}

fn unknown_field(field: &str) -> &'static str {
    match field.split('.').next() {
        Some("sasl" | "ssl" | "security") => "belongs in the file that command.config names",
        Some("schema") => "use the broker setting streamgauge.schema.registry.url",
        _ => {
            "unknown field; there are bootstrap.servers, command.config, mirror, exclude, prefix, \
             groups, export, notify and alert_after"
        }
    }
}

fn read_security(
    path: &Path,
    link: &mut LinkConfig,
    hasher: &mut DefaultHasher,
) -> Result<(), String> {
    let text = read_text(path)?;
    text.hash(hasher);
    // Hash the referenced files too, since certificates and tokens are renewed in place.
    for property in properties::parse(&text) {
        let store = property
            .name
            .ends_with(".location")
            .then_some(&*property.value);
        if let Some(file) = store.or(property.value.strip_prefix("file:")) {
            read(Path::new(file)).hash(hasher);
        }
    }
    link.security = ClientSecurity::from_properties(&text)?;
    let ignored = ClientSecurity::ignored_properties(&text).join(", ");
    if !ignored.is_empty() {
        link.warnings.push(format!(
            "command.config: these properties are ignored: {ignored}"
        ));
    }
    Ok(())
}

fn scalar(node: &Node) -> Result<&str, String> {
    match node.kind {
        Kind::Scalar => Ok(node.place.text.trim()),
        _ => Err("expected a value".to_owned()),
    }
}

fn list(node: &Node) -> Result<Vec<&str>, String> {
    let texts: Result<Vec<_>, _> = items(node).iter().map(scalar).collect();
    Ok(texts?.into_iter().flat_map(split).collect())
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path);
    match file.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(length) if length as u64 <= FILE_BYTES_MAX => Ok(bytes),
        Ok(_) => Err(format!(
            "{}: is longer than {FILE_BYTES_MAX} bytes",
            path.display()
        )),
        Err(error) => Err(format!("{}: {error}", path.display())),
    }
}

fn read_text(path: &Path) -> Result<String, String> {
    let text = streamgauge_ingest::text::of_file(&read(path)?);
    let text = text.map_err(|reason| format!("{}: {reason}", path.display()))?;
    Ok(text.replace("\r\n", "\n"))
}
