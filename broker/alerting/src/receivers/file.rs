//! Parses the receivers file, including receivers in the native (non-Alertmanager) format.
//!
//! ```yaml
//! route: { receiver: ops }
//! receivers:
//!   ops:
//!     slack: { url_file: slack-url }
//!     group_by: [alert]
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hyper::Uri;
use hyper::header::HeaderValue;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use streamgauge_common::yaml::{Kind, Node};
use streamgauge_physical_plan::template::Template;
use streamgauge_security::Secret;
use streamgauge_transport::tls::Trust;
use streamgauge_transport::tls::http::Proxy;

use super::files::Files;
use super::intervals::{self, Intervals};
use super::settings::{ConfigError, Notes, Settings};
use super::{Email, Endpoint, PagerDuty, Receiver, Receivers, Slack, Target, alertmanager, routes};
use crate::matcher::Dialect;
use crate::notification::Notification;
use crate::policy::{GroupBy, Manner, Policy, REFRESHED_FOR_MS};
use crate::routing::{Integrations, Routing};
use crate::template::{self, Templates};

pub(super) const PAGERDUTY_URL: &str = "https://events.pagerduty.com/v2/enqueue";
pub(super) const RECEIVERS_MAX: usize = 1_000;
const HEARTBEAT_MS_MIN: i64 = 1_000;
/// The default SMTP port for mail submission.
const SUBMISSION_PORT: u16 = 587;
/// The SMTP port that uses implicit TLS instead of STARTTLS.
pub(super) const IMPLICIT_TLS_PORT: u16 = 465;

/// A function that reads the file named by a `_file` setting.
trait ReadSecret: FnMut(&str) -> Result<String, String> {}
impl<F: FnMut(&str) -> Result<String, String>> ReadSecret for F {}

/// Parses the receivers file, or returns at least one error. `file` is its name in messages.
pub(super) fn parse(
    file: &str,
    text: &str,
    files: &mut dyn Files,
) -> Result<Receivers, Vec<String>> {
    let mut notes = Notes::default();
    let read = document(text, files, &mut notes).map_err(|config_error| notes.refuse(config_error));
    let [errors, warnings] = [notes.errors, notes.warnings].map(|all| {
        Vec::from_iter(
            all.iter()
                .map(|it| format!("{file}:{}: {}", it.line, it.reason)),
        )
    });
    match read {
        Ok(receivers) if errors.is_empty() => Ok(Receivers {
            warnings,
            ..receivers
        }),
        _ => Err(errors),
    }
}

/// Parses the YAML document. Recoverable errors are added to `notes`, and others are returned.
fn document(
    text: &str,
    files: &mut dyn Files,
    notes: &mut Notes,
) -> Result<Receivers, ConfigError> {
    let wrong = |line, reason: &str| ConfigError {
        line,
        reason: reason.to_owned(),
    };
    let mut documents =
        super::lenient::documents(text).map_err(|it| wrong(it.place.line, &it.reason))?;
    documents.retain(|document| !matches!(document.root.kind, Kind::Null));
    let root = match documents.as_slice() {
        [] => return Ok(Receivers::default()),
        [document] => &document.root,
        [_, second, ..] => return Err(wrong(second.first_line, "the file holds one document")),
    };
    let file = Settings(entries(root).ok_or_else(|| wrong(1, "expected `receivers:`"))?);
    let (mut receivers, mut integrations) = (Receivers::default(), Integrations::new());
    if alertmanager::is_its_file(file) {
        receivers.dialect = Dialect::Alertmanager;
        integrations = alertmanager::read(file, &mut receivers, files, notes);
    }
    // Routes are parsed only if all receiver and interval names were, to avoid follow-on errors.
    let (mut time_intervals, mut has_all_names) = (Intervals::new(), true);
    for (key, node) in file.0 {
        let read = match key.text.as_str() {
            // Before 0.24, Alertmanager called this `mute_time_intervals`.
            "time_intervals" | "mute_time_intervals" => {
                let read = intervals::read(node, &mut time_intervals, receivers.dialect, notes);
                read.map_err(|config_error| config_error.within(&key.text))
            }
            "receivers" if receivers.dialect == Dialect::Native => {
                native_receivers(node, &mut receivers, files, notes)
                    .map_err(|reason| wrong(key.line, &reason))
            }
            "tracing" | "event_recorder" => {
                notes.ignore(key);
                continue;
            }
            name => {
                let read = other_setting(name, node, &mut receivers);
                read.unwrap_or_else(|reason| notes.refuse(wrong(key.line, &reason)));
                continue;
            }
        };
        has_all_names &= read
            .map_err(|config_error| notes.refuse(config_error))
            .is_ok();
    }
    if has_all_names {
        let routing = routing(file.0, &mut receivers, integrations, &time_intervals, notes)?;
        receivers.routing = Arc::new(routing);
    }
    Ok(receivers)
}

fn other_setting(name: &str, node: &Node, receivers: &mut Receivers) -> Result<(), String> {
    let named = |reason| format!("{name}: {reason}");
    let only_with = "needs Alertmanager's list of receivers";
    match (name, receivers.dialect) {
        ("external_url", _) => {
            let Address(url) = read(node).map_err(named)?;
            receivers.external_url = url.to_string().trim_end_matches('/').to_owned();
        }
        ("topics", _) => List(receivers.topics) = read(node).map_err(named)?,
        ("global", Dialect::Native) => {
            return Err(format!(
                "{name} {only_with}; or set addresses and logins in each receiver"
            ));
        }
        ("templates", Dialect::Native) => {
            return Err(format!(
                "{name} {only_with}; or give a receiver a title and a text"
            ));
        }
        // These settings are parsed elsewhere.
        ("global" | "templates" | "receivers" | "route" | "inhibit_rules", _) => {}
        _ if ["webhook", "slack", "teams", "pagerduty", "email"]
            .iter()
            .any(|it| node.to_json().get(it).is_some()) =>
        {
            return Err(format!(
                "unknown setting {name}; indent a receiver below a line `receivers:`"
            ));
        }
        _ => {
            return Err(format!(
                "unknown setting {name}; there are receivers, route, inhibit_rules, \
                 time_intervals, topics and external_url, and Alertmanager's global and templates"
            ));
        }
    }
    Ok(())
}

fn native_receivers(
    node: &Node,
    receivers: &mut Receivers,
    files: &mut dyn Files,
    notes: &mut Notes,
) -> Result<(), String> {
    let named = entries(node).ok_or("receivers: expected names with settings, or a list")?;
    if named.len() > RECEIVERS_MAX {
        return Err(format!("there are more than {RECEIVERS_MAX} receivers"));
    }
    let mut seen = BTreeSet::new();
    for (key, node) in named {
        let (name, line) = (&key.text, key.line);
        let mut refuse = |reason| notes.refuse(ConfigError { line, reason });
        if !seen.insert(name) {
            refuse(format!("receiver {name} is defined twice"));
        }
        match receiver(node, &mut |name: &str| files.read(name)) {
            Ok((receiver, templates, heartbeat)) => {
                (receivers.heartbeats).extend(heartbeat.map(|every| (name.clone(), every)));
                receivers.templates.insert(name.clone(), templates);
                receivers.by_name.insert(name.clone(), receiver);
            }
            Err(_) if node.to_json().get("url").is_some() => refuse(format!(
                "receiver {name}: url belongs in the kind of receiver, as in webhook: {{ url: … }}"
            )),
            Err(reason) => refuse(format!("receiver {name}: {reason}")),
        }
    }
    Ok(())
}

/// Reads `route` and `inhibit_rules` among the top-level settings in `file`.
fn routing(
    file: &Entries,
    receivers: &mut Receivers,
    integrations: Integrations,
    known: &Intervals,
    notes: &mut Notes,
) -> Result<Routing, ConfigError> {
    let lists = file.iter().filter(|(key, _)| key.text == "receivers");
    let named = lists.filter_map(|(_, node)| entries(node)).flatten();
    let names = named.map(|(key, _)| &key.text).chain(integrations.keys());
    let names = Vec::from_iter(names.map(String::as_str));
    let mut reader = routes::Reader::new(&names, receivers, notes, known);
    let (mut routing, mut inhibit_rules) = (Routing::default(), Vec::new());
    for (key, node) in file {
        let named = |config_error: ConfigError| config_error.within(&key.text);
        match key.text.as_str() {
            "route" => routing = reader.tree(node).map_err(named)?,
            "inhibit_rules" => inhibit_rules.extend(reader.inhibit_rules(node).map_err(named)?),
            _ => {}
        }
    }
    (routing.inhibit_rules, routing.integrations) = (inhibit_rules, integrations);
    let root = routing
        .root()
        .filter(|it| it.dialect == Dialect::Alertmanager);
    let mut fallbacks = Vec::new();
    for (name, receiver) in &mut receivers.by_name {
        // An `alertmanager.yml` has no timing per receiver, so rules that name a receiver directly
        // use the root route's timing.
        if let Some(root) = root {
            receiver.policy = root.timing.over(&receiver.policy);
        }
        // Do not fall back to a heartbeat receiver, which would treat the alert as a heartbeat. In
        // an `alertmanager.yml`, any webhook outside the root's receiver may be one.
        let is_doubtful = matches!(receiver.target, Target::Webhook(_))
            && root.is_some_and(|root| !routing.integrations_of(&root.receiver).contains(name));
        let is_for_people = !is_doubtful && !receivers.heartbeats.contains_key(name);
        if is_for_people && receiver.policy.manner != Manner::Discarded {
            fallbacks.push(name.clone());
        }
    }
    routing.fallbacks = fallbacks;
    Ok(routing)
}

type Entries = [(streamgauge_logical_plan::declaration::Text, Node)];

/// Returns the entries of a mapping. A null value counts as an empty mapping.
fn entries(node: &Node) -> Option<&Entries> {
    match &node.kind {
        Kind::Map(entries) => Some(entries),
        Kind::Null => Some(&[]),
        Kind::Scalar | Kind::List(_) => None,
    }
}

fn read<T: DeserializeOwned>(node: &Node) -> Result<T, String> {
    serde_json::from_value(node.to_json()).map_err(|error| error.to_string())
}

/// The unvalidated settings of a native receiver. All scalars are deserialised from strings.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    webhook: Option<WrittenEndpoint>,
    alertmanager: Option<WrittenEndpoint>,
    slack: Option<WrittenSlack>,
    pagerduty: Option<WrittenPagerDuty>,
    email: Option<WrittenEmail>,
    teams: Option<WrittenEndpoint>,
    discard: Option<Flag>,
    title: Option<String>,
    text: Option<String>,
    group_by: Option<Labels>,
    group_wait: Option<Span>,
    group_interval: Option<Span>,
    repeat_interval: Option<Span>,
    send_resolved: Option<Flag>,
    heartbeat: Option<Span>,
}

#[derive(Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "an address, or settings such as { url: … }"
)]
struct WrittenEndpoint {
    url: Option<Address>,
    url_file: Option<String>,
    authorization: Option<String>,
    authorization_file: Option<String>,
    ca_file: Option<String>,
    proxy_url: Option<String>,
    proxy_url_file: Option<String>,
    proxy_from_environment: Option<Flag>,
}

#[derive(Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "an address, or settings such as { url: … }"
)]
struct WrittenSlack {
    url: Option<Address>,
    url_file: Option<String>,
    channel: Option<String>,
    ca_file: Option<String>,
    proxy_url: Option<String>,
    proxy_url_file: Option<String>,
    proxy_from_environment: Option<Flag>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "settings such as { routing_key: … }")]
struct WrittenPagerDuty {
    routing_key: Option<String>,
    routing_key_file: Option<String>,
    url: Option<Address>,
    ca_file: Option<String>,
    proxy_url: Option<String>,
    proxy_url_file: Option<String>,
    proxy_from_environment: Option<Flag>,
}

#[derive(Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "settings such as { server: smtp.example.com:587, from: …, to: … }"
)]
struct WrittenEmail {
    server: String,
    from: Mailbox,
    to: List,
    user: Option<String>,
    password: Option<String>,
    password_file: Option<String>,
    require_tls: Option<Flag>,
    force_implicit_tls: Option<Flag>,
    hello: Option<String>,
    ca_file: Option<String>,
}

/// Parses a native receiver. Also returns its templates and its heartbeat interval.
fn receiver(
    node: &Node,
    read_secret: &mut impl ReadSecret,
) -> Result<(Receiver, Templates, Option<Duration>), String> {
    let mut value = node.to_json();
    // `webhook: http://…` is short for `webhook: { url: http://… }`.
    for kind in ["webhook", "alertmanager", "slack", "teams"] {
        if let Some(address) = value.get_mut(kind).filter(|address| address.is_string()) {
            *address = serde_json::json!({ "url": address.take() });
        }
    }
    if !matches!(value, Value::Object(_)) {
        return Err("expected settings, such as `webhook: http://…`".to_owned());
    }
    let written: Written = serde_json::from_value(value).map_err(|error| error.to_string())?;
    let Written {
        webhook,
        alertmanager,
        slack,
        pagerduty,
        email,
        teams,
        discard,
        title,
        text,
        group_by,
        group_wait,
        group_interval,
        repeat_interval,
        send_resolved,
        heartbeat,
    } = written;
    let targets = [
        webhook.map(|written| Ok(Target::Webhook(endpoint(written, read_secret)?))),
        alertmanager.map(|written| {
            Ok(Target::Alertmanager(alerts_of(endpoint(
                written,
                read_secret,
            )?)?))
        }),
        slack.map(|written| slack_of(written, read_secret)),
        pagerduty.map(|written| pagerduty_of(written, read_secret)),
        email.map(|written| email_of(written, read_secret)),
        teams.map(|written| Ok(Target::Teams(endpoint(written, read_secret)?))),
        discard.filter(|flag| flag.0).map(|_| Ok(Target::Discard)),
    ];
    let mut targets = targets.into_iter().flatten();
    let (Some(target), None) = (targets.next(), targets.next()) else {
        let kinds = "webhook, alertmanager, slack, pagerduty, email, teams and `discard: true`";
        return Err(format!("needs exactly one of {kinds}"));
    };
    let target: Target = target?;

    // As in Alertmanager, `send_resolved` defaults to false for Slack and e-mail.
    let is_brief = matches!(target, Target::Slack(_) | Target::Email(_));
    let defaults = Policy::native();
    let or = |span: &Option<Span>, default: i64| span.as_ref().map_or(default, |span| span.0);
    let mut policy = Policy {
        manner: Manner::Messages,
        group_by: match &group_by {
            Some(Labels(labels)) if *labels == ["..."] => GroupBy::Everything,
            Some(Labels(labels)) => GroupBy::Labels(labels.clone()),
            None => defaults.group_by,
        },
        group_wait_ms: or(&group_wait, defaults.group_wait_ms),
        group_interval_ms: or(&group_interval, defaults.group_interval_ms),
        repeat_interval_ms: or(&repeat_interval, defaults.repeat_interval_ms),
        send_resolved: send_resolved.as_ref().map_or(!is_brief, |flag| flag.0),
        drops_short_alerts: matches!(target, Target::Alertmanager(_)),
    };
    if matches!(target, Target::Alertmanager(_)) {
        let spans = [group_wait, group_interval, repeat_interval];
        if group_by.is_some() || send_resolved.is_some() || spans.iter().any(Option::is_some) {
            return Err(
                "an Alertmanager groups alerts itself; leave out the group's settings, \
                        repeat_interval and send_resolved"
                    .to_owned(),
            );
        }
        policy.manner = Manner::Refreshed;
    }
    if matches!(target, Target::Discard) {
        policy.manner = Manner::Discarded;
    }
    let heartbeat = heartbeat.map(|span| heartbeat_of(&span, &target));
    let templates = Templates {
        title: template("title", title, &target)?,
        text: template("text", text, &target)?,
    };
    let receiver = Receiver { policy, target };
    Ok((receiver, templates, heartbeat.transpose()?))
}

fn template(name: &str, text: Option<String>, target: &Target) -> Result<Option<Template>, String> {
    let parsed = text.map(|text| match target {
        Target::Webhook(_) | Target::Alertmanager(_) | Target::Discard => {
            Err("has an effect only with slack, teams, pagerduty and email".to_owned())
        }
        _ => template::parse(&text)
            .and_then(|it| Notification::check_fields(&it, name == "title").map(|()| it)),
    });
    (parsed.transpose()).map_err(|reason| format!("{name}: {reason}"))
}

pub(super) fn heartbeat_of(span: &Span, target: &Target) -> Result<Duration, String> {
    let reason = match target {
        _ if span.0 < HEARTBEAT_MS_MIN => "must be at least 1s",
        Target::Discard => "would be discarded; use a webhook",
        Target::PagerDuty(_) => "would open an incident in PagerDuty; use a webhook",
        Target::Alertmanager(_) if span.0 >= REFRESHED_FOR_MS => {
            "must be less than 4m, after which an Alertmanager resolves the alert"
        }
        _ => return Ok(Duration::from_millis(span.0.unsigned_abs())),
    };
    Err(format!("heartbeat {reason}"))
}

/// Returns a secret that is given either inline (`here`) or in `file`. Fails if both are set.
fn secret(
    name: &str,
    here: Option<String>,
    file: Option<String>,
    read_secret: &mut impl ReadSecret,
) -> Result<Option<String>, String> {
    match (here, file) {
        (Some(_), Some(_)) => Err(format!("has both {name} and {name}_file")),
        (None, Some(file)) => {
            let text = read_secret(&file).map_err(|reason| format!("{name}_file: {reason}"))?;
            Ok(Some(text.trim().to_owned()))
        }
        (here, None) => Ok(here),
    }
}

fn needed<T>(name: &str, value: Option<T>) -> Result<T, String> {
    value.ok_or_else(|| format!("needs {name} or {name}_file"))
}

fn trust(ca_file: Option<String>, read_secret: &mut impl ReadSecret) -> Result<Trust, String> {
    let Some(file) = ca_file else {
        return Ok(Trust::System);
    };
    let certificates = read_secret(&file).and_then(|text| Trust::only(&text));
    certificates.map_err(|reason| format!("ca_file: {reason}"))
}

fn proxy(
    here: Option<String>,
    file: Option<String>,
    from_environment: Option<Flag>,
    read_secret: &mut impl ReadSecret,
) -> Result<Proxy, String> {
    let url = secret("proxy_url", here, file, read_secret)?.map(Secret::new);
    match (&url, from_environment) {
        (Some(_), Some(Flag(true))) => Err("has both proxy_url and proxy_from_environment".into()),
        (None, Some(Flag(true))) => Ok(Proxy::Environment),
        _ => Proxy::at(url.as_ref()),
    }
}

fn url(
    here: Option<Address>,
    file: Option<String>,
    read_secret: &mut impl ReadSecret,
) -> Result<Uri, String> {
    let here = here.map(|Address(url)| url.to_string());
    let text = needed("url", secret("url", here, file, read_secret)?)?;
    address(&text)
}

fn endpoint(
    written: WrittenEndpoint,
    read_secret: &mut impl ReadSecret,
) -> Result<Endpoint, String> {
    let (here, file) = (written.authorization, written.authorization_file);
    let authorization = secret("authorization", here, file, read_secret)?;
    let authorization = authorization.map(|text| {
        let mut header = HeaderValue::try_from(text)
            .map_err(|_| "authorization is not a header value such as `Bearer …`")?;
        header.set_sensitive(true);
        Ok::<_, String>(header)
    });
    Ok(Endpoint {
        url: url(written.url, written.url_file, read_secret)?,
        authorization: authorization.transpose()?,
        trust: trust(written.ca_file, read_secret)?,
        proxy: proxy(
            written.proxy_url,
            written.proxy_url_file,
            written.proxy_from_environment,
            read_secret,
        )?,
    })
}

/// Appends the path of Alertmanager's alerts API to the endpoint's URL, unless it is present.
fn alerts_of(mut endpoint: Endpoint) -> Result<Endpoint, String> {
    const PATH: &str = "/api/v2/alerts";
    let base = endpoint.url.to_string();
    let base = base.trim_end_matches('/');
    if !base.ends_with(PATH) {
        endpoint.url = address(&format!("{base}{PATH}"))?;
    }
    Ok(endpoint)
}

fn slack_of(written: WrittenSlack, read_secret: &mut impl ReadSecret) -> Result<Target, String> {
    Ok(Target::Slack(Slack {
        endpoint: Endpoint {
            url: url(written.url, written.url_file, read_secret)?,
            authorization: None,
            trust: trust(written.ca_file, read_secret)?,
            proxy: proxy(
                written.proxy_url,
                written.proxy_url_file,
                written.proxy_from_environment,
                read_secret,
            )?,
        },
        channel: written.channel,
    }))
}

fn pagerduty_of(
    written: WrittenPagerDuty,
    read_secret: &mut impl ReadSecret,
) -> Result<Target, String> {
    let (here, file) = (written.routing_key, written.routing_key_file);
    let routing_key = secret("routing_key", here, file, read_secret)?;
    let url = match written.url {
        Some(Address(url)) => url,
        None => address(PAGERDUTY_URL)?,
    };
    Ok(Target::PagerDuty(PagerDuty {
        endpoint: Endpoint {
            url,
            authorization: None,
            trust: trust(written.ca_file, read_secret)?,
            proxy: proxy(
                written.proxy_url,
                written.proxy_url_file,
                written.proxy_from_environment,
                read_secret,
            )?,
        },
        routing_key: needed("routing_key", routing_key)?,
    }))
}

fn email_of(written: WrittenEmail, read_secret: &mut impl ReadSecret) -> Result<Target, String> {
    let (host, port) = match written.server.rsplit_once(':') {
        Some((host, port)) => (host, port.parse().ok()),
        None => (written.server.as_str(), Some(SUBMISSION_PORT)),
    };
    let Some(port) = port.filter(|_| !host.is_empty()) else {
        return Err(format!(
            "server is {:?}, expected host:port",
            written.server
        ));
    };
    let to: Result<Vec<String>, String> = written
        .to
        .0
        .into_iter()
        .map(|address| mailbox(&address).map(|()| address))
        .collect();
    let to = to?;
    if to.is_empty() {
        return Err("`to` has no address".to_owned());
    }
    let (here, file) = (written.password, written.password_file);
    let password = secret("password", here, file, read_secret)?;
    let login = match (written.user, password) {
        (Some(user), Some(password)) => Some((user, password)),
        (None, None) => None,
        (Some(_), None) => return Err("has a user and no password".to_owned()),
        (None, Some(_)) => return Err("has a password and no user".to_owned()),
    };
    let is_name = |name: &String| !name.is_empty() && name.bytes().all(|it| it.is_ascii_graphic());
    if !written.hello.as_ref().is_none_or(is_name) {
        return Err("hello must be a host name".to_owned());
    }
    let forced = written.force_implicit_tls;
    Ok(Target::Email(Email {
        host: host.trim_matches(['[', ']']).to_owned(),
        port,
        from: written.from.0,
        to,
        login,
        require_tls: written.require_tls.is_none_or(|flag| flag.0),
        implicit_tls: forced.map_or(port == IMPLICIT_TLS_PORT, |flag| flag.0),
        hello: written.hello,
        trust: trust(written.ca_file, read_secret)?,
    }))
}

/// A validated HTTP or HTTPS URL.
struct Address(Uri);

pub(super) fn address(text: &str) -> Result<Uri, String> {
    // The URL may be a secret, so error messages do not include it.
    let expected = match text.starts_with('$') {
        true => "environment variables are not expanded; put the url into a file, and set url_file",
        false => "a url must have the form https://host/path or http://host/path",
    };
    let url: Uri = text.parse().map_err(|_| expected.to_owned())?;
    let is_web = matches!(url.scheme_str(), Some("http" | "https"));
    match url.authority() {
        Some(authority) if authority.as_str().contains('@') => {
            Err("a url has a user and password in it; put them into `authorization`".to_owned())
        }
        Some(_) if is_web => Ok(url),
        _ => Err(expected.to_owned()),
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Address, D::Error> {
        let text = String::deserialize(deserializer)?;
        address(&text).map(Address).map_err(D::Error::custom)
    }
}

/// An e-mail address of the form `name@host`.
struct Mailbox(String);

fn mailbox(text: &str) -> Result<(), String> {
    let is_plain = |letter: char| !letter.is_whitespace() && !letter.is_control();
    let is_address = text.split_once('@').is_some_and(|(name, host)| {
        !name.is_empty()
            && !host.is_empty()
            && !text.contains(['<', '>', ','])
            && text.chars().all(is_plain)
    });
    match is_address {
        true => Ok(()),
        false => Err(format!("{text:?} is not an address such as name@host")),
    }
}

impl<'de> Deserialize<'de> for Mailbox {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Mailbox, D::Error> {
        let text = String::deserialize(deserializer)?;
        mailbox(&text).map_err(D::Error::custom)?;
        Ok(Mailbox(text))
    }
}

/// A list of strings, which may also be written as a single string.
pub(super) struct List(pub Vec<String>);

impl<'de> Deserialize<'de> for List {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<List, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::String(text) => Ok(List(vec![text])),
            list => serde_json::from_value(list)
                .map(List)
                .map_err(|_| D::Error::custom("expected a list of texts")),
        }
    }
}

/// Names of labels, as a list or separated by commas.
pub(super) struct Labels(pub Vec<String>);

impl<'de> Deserialize<'de> for Labels {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Labels, D::Error> {
        let List(texts) = List::deserialize(deserializer)?;
        let names = texts.iter().flat_map(|text| text.split(',')).map(str::trim);
        let names = names.filter(|name| !name.is_empty());
        Ok(Labels(names.map(str::to_owned).collect()))
    }
}

/// A duration in milliseconds.
pub(super) struct Span(pub i64);

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Span, D::Error> {
        let text = String::deserialize(deserializer)?;
        let span = humantime::parse_duration(&text);
        let span = span
            .ok()
            .and_then(|span| i64::try_from(span.as_millis()).ok());
        // Allow about 292 years, as Alertmanager does. The limit keeps time sums from overflowing.
        let span = span
            .filter(|span| *span <= 292 * 366 * 86_400_000)
            .map(Span);
        let wrong =
            || D::Error::custom(format!("{text:?} is not a duration such as 30s, 5m or 4h"));
        span.ok_or_else(wrong)
    }
}

pub(super) struct Flag(pub bool);

impl<'de> Deserialize<'de> for Flag {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Flag, D::Error> {
        let word = String::deserialize(deserializer)?;
        // Accept the booleans of YAML 1.1, as Alertmanager does.
        match word.to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Ok(Flag(true)),
            "false" | "no" | "n" | "off" => Ok(Flag(false)),
            _ => Err(D::Error::custom(format!(
                "{word:?} is neither true nor false"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<Receivers, Vec<String>> {
        parse("r.yaml", text, &mut |name: &str| match name {
            "slack-url" => Ok("https://hooks.slack.example/T/B/x\n".to_owned()),
            "password" => Ok("12345".to_owned()),
            _ => Err(format!("{name}: not there")),
        })
    }

    #[test]
    fn the_example_is_right() {
        let example = include_str!("../../../../examples/settings/receivers.yaml");
        let receivers = parse("receivers.yaml", example, &mut |_: &str| {
            Ok("https://a.example".to_owned())
        });
        let receivers = receivers
            .map_err(|config_errors| config_errors.join("\n"))
            .unwrap_or_default();
        assert_eq!(receivers.by_name.len(), 8);
        let alert = crate::recipients::imagined(&["BrokerDown", "severity=critical"], &[], 0);
        assert_eq!(receivers.names_of(&alert.unwrap()), ["oncall"]);
        assert_eq!(receivers.heartbeats["watchdog"], Duration::from_secs(60));
    }

    #[test]
    fn a_route_or_a_heartbeat_that_cannot_work_is_refused() {
        let hook = "webhook: http://a";
        for (route, receiver, expected) in [
            ("{ receiver: opps }", hook, "1: route: there is no receiver"),
            ("ops", hook, "route: expected `{ receiver: NAME }`"),
            ("{ receiver: [ops] }", hook, "route: expected"),
            ("{ receiver: ops, paths: [] }", hook, "setting paths;"),
            ("{ receiver: ops }", "slack: http://a, heartbeat: 0s", "1s"),
            (
                "{ receiver: ops }",
                "alertmanager: http://a, heartbeat: 5m",
                "less than 4m",
            ),
            (
                "{ receiver: ops }",
                "pagerduty: { routing_key: k }, heartbeat: 1m",
                "an incident",
            ),
        ] {
            let text = format!("route: {route}\nreceivers:\n  ops: {{ {receiver} }}\n");
            let config_errors = parsed(&text).err().unwrap_or_default();
            assert!(
                matches!(&config_errors[..], [only] if only.contains(expected)),
                "{text}: {config_errors:?}"
            );
        }
    }

    #[test]
    fn defaults_are_alertmanagers() {
        let receivers = parsed(
            "receivers:\n  hook: { webhook: http://a }\n  ops: { slack: { url_file: slack-url } }\n  \
             am: { alertmanager: http://am:9093/base/ }\n",
        );
        let receivers = receivers
            .map_err(|config_errors| config_errors.join("\n"))
            .unwrap_or_default();
        assert_eq!(receivers.by_name["hook"].policy, Policy::native());
        assert!(!receivers.by_name["ops"].policy.send_resolved);
        let Target::Alertmanager(endpoint) = &receivers.by_name["am"].target else {
            panic!("not an Alertmanager");
        };
        assert_eq!(endpoint.url, "http://am:9093/base/api/v2/alerts");
    }

    #[test]
    fn a_flag_has_any_letter_case() {
        for (word, is_set) in [("TRUE", true), ("True", true), ("FALSE", false)] {
            let text = format!("receivers:\n  a: {{ webhook: http://a, send_resolved: {word} }}\n");
            let receivers = parsed(&text).unwrap();
            assert_eq!(receivers.by_name["a"].policy.send_resolved, is_set);
        }
    }

    #[test]
    fn a_password_that_looks_like_a_number_stays_a_text() {
        let receivers = parsed(
            "receivers:\n  a:\n    email: { server: 'mail:25', from: a@b, to: c@d, user: 1, password: 007 }\n",
        );
        let receivers = receivers
            .map_err(|config_errors| config_errors.join("\n"))
            .unwrap_or_default();
        let Target::Email(email) = &receivers.by_name["a"].target else {
            panic!("not an e-mail");
        };
        assert_eq!(email.login, Some(("1".to_owned(), "007".to_owned())));
        assert!(email.require_tls);
    }

    #[test]
    fn all_errors_are_reported_by_name() {
        let Err(config_errors) = parsed(
            "receivers:\n  none: {}\n  two: { webhook: http://a, slack: http://b }\n  \
             field: { webhook: { uri: http://a } }\n  wait: { webhook: http://a, group_wait: soon }\n  \
             gone: { slack: { url_file: nowhere } }\n  ftp: { webhook: ftp://a }\n  \
             am: { alertmanager: http://a, group_by: [shop] }\n  \
             mail: { email: { server: 'mail', from: 'a@b, e@f', to: c@d } }\nmore: 1\n",
        ) else {
            panic!("no mistake was found");
        };
        let expected = [
            "r.yaml:2: receiver none: needs exactly one of",
            "r.yaml:3: receiver two: needs exactly one of",
            "r.yaml:4: receiver field: unknown field `uri`, expected one of `url`",
            "r.yaml:5: receiver wait: \"soon\" is not a duration",
            "r.yaml:6: receiver gone: url_file: nowhere: not there",
            "r.yaml:7: receiver ftp: a url must have the form",
            "r.yaml:8: receiver am: an Alertmanager groups alerts itself",
            "r.yaml:9: receiver mail: ",
            "r.yaml:10: unknown setting more",
        ];
        assert_eq!(config_errors.len(), expected.len(), "{config_errors:#?}");
        for (config_error, expected) in config_errors.iter().zip(expected) {
            assert!(
                config_error.starts_with(expected),
                "{config_error}\n{expected}"
            );
        }
        for text in [
            "receivers: 5",
            "- a",
            "a: [",
            "receivers: {}\n---\nreceivers: {}",
        ] {
            assert!(parsed(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_template_with_a_field_that_it_cannot_have_is_refused() {
        let with = |name: &str| {
            let template = "{{ range .Alerts }}x{{ end }}";
            let slack = "slack: { url: 'https://example.com/hook' }";
            parsed(&format!(
                "receivers: {{ ops: {{ {slack}, {name}: '{template}' }} }}"
            ))
        };
        assert_eq!(with("title").err(), None);
        let errors = with("text").err().unwrap().concat();
        assert!(
            errors.contains("text: .Alerts is not available"),
            "{errors}"
        );
    }

    #[test]
    fn an_empty_file_has_no_receivers() {
        for text in ["", "receivers:\n", "# nothing yet\n"] {
            assert!(
                parsed(text).is_ok_and(|receivers| receivers.by_name.is_empty()),
                "{text}"
            );
        }
    }
}
