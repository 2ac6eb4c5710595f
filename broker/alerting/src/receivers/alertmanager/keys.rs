//! The settings of Alertmanager up to 0.34, classified as supported, ignored or rejected.

use streamgauge_common::yaml::{Kind, Node, items};

use crate::receivers::settings::{ConfigError, Notes, Settings, scalar};

/// The keys allowed in one YAML mapping. Each list is a string of space-separated names.
pub(super) struct Keys {
    /// The prefix of the keys' defaults in `global`.
    pub prefix: &'static str,
    read: &'static str,
    /// The keys whose values are templates for message content.
    pub content: &'static str,
    /// Unsupported keys that only cause a warning.
    ignored: &'static str,
    refused: &'static str,
    remedy: &'static str,
}

const NONE: Keys = Keys {
    prefix: "",
    read: "",
    content: "",
    ignored: "",
    refused: "",
    remedy: "send through a proxy or an adapter that does it",
};

pub(super) const GLOBAL: Keys = Keys {
    read: "resolve_timeout http_config smtp_from smtp_smarthost smtp_hello smtp_auth_username \
           smtp_auth_password smtp_auth_password_file smtp_require_tls smtp_tls_config \
           smtp_force_implicit_tls slack_api_url slack_api_url_file slack_app_token \
           slack_app_token_file slack_app_url pagerduty_url",
    ignored: "smtp_auth_identity smtp_auth_secret smtp_auth_secret_file jira_api_url \
              victorops_api_key victorops_api_key_file victorops_api_url opsgenie_api_key \
              opsgenie_api_key_file opsgenie_api_url rocketchat_api_url rocketchat_token \
              rocketchat_token_file rocketchat_token_id rocketchat_token_id_file wechat_api_url \
              wechat_api_secret wechat_api_secret_file wechat_api_corp_id telegram_api_url \
              telegram_bot_token telegram_bot_token_file webex_api_url mattermost_webhook_url \
              mattermost_webhook_url_file",
    ..NONE
};

pub(super) const RECEIVER: Keys = Keys {
    read: "name webhook_configs slack_configs pagerduty_configs email_configs msteams_configs \
           msteamsv2_configs",
    ignored: "labels",
    refused: "discord_configs incidentio_configs jira_configs mattermost_configs opsgenie_configs \
              pushover_configs rocketchat_configs sns_configs telegram_configs victorops_configs \
              webex_configs wechat_configs",
    remedy: "use webhook_configs, slack_configs (also for Mattermost), pagerduty_configs, \
             email_configs or msteamsv2_configs",
    ..NONE
};

pub(super) const HTTP: Keys = Keys {
    read: "basic_auth authorization bearer_token bearer_token_file proxy_url \
           proxy_from_environment tls_config follow_redirects enable_http2",
    refused: "oauth2 http_headers no_proxy proxy_connect_header",
    ..NONE
};

pub(super) const BASIC_AUTH: Keys = Keys {
    read: "username username_file password password_file",
    ..NONE
};

pub(super) const AUTHORIZATION: Keys = Keys {
    read: "type credentials credentials_file",
    ..NONE
};

pub(super) const TLS: Keys = Keys {
    read: "ca ca_file cert cert_file key key_file insecure_skip_verify",
    ignored: "server_name min_version max_version",
    ..NONE
};

/// Returns the keys of an integration type, such as `slack` for `slack_configs`.
pub(super) fn of_kind(kind: &str) -> Option<&'static Keys> {
    Some(match kind {
        "webhook" => &Keys {
            read: "send_resolved http_config url url_file max_alerts heartbeat",
            ignored: "timeout",
            refused: "payload",
            ..NONE
        },
        "slack" => &Keys {
            prefix: "slack_",
            read: "send_resolved http_config api_url api_url_file app_token app_token_file app_url",
            content: "channel username icon_emoji icon_url link_names message_text title \
                      title_link pretext text fallback color footer fields short_fields actions \
                      callback_id image_url thumb_url mrkdwn_in",
            ignored: "timeout update_message",
            ..NONE
        },
        "pagerduty" => &Keys {
            prefix: "pagerduty_",
            read: "send_resolved http_config url routing_key routing_key_file service_key \
                   service_key_file",
            content: "description severity source class component group details client client_url \
                      links images",
            ignored: "timeout",
            ..NONE
        },
        "email" => &Keys {
            prefix: "smtp_",
            read: "send_resolved to from smarthost hello auth_username auth_password \
                   auth_password_file require_tls force_implicit_tls tls_config",
            content: "headers text html",
            ignored: "auth_identity auth_secret auth_secret_file threading",
            ..NONE
        },
        "msteams" | "msteamsv2" => &Keys {
            read: "send_resolved http_config webhook_url webhook_url_file",
            content: "title text",
            ignored: "summary",
            ..NONE
        },
        _ => return None,
    })
}

impl Keys {
    pub fn check<'n>(&self, node: &'n Node, notes: &mut Notes) -> Settings<'n> {
        let lists = [self.read, self.content, self.ignored, self.refused];
        let known = Vec::from_iter(lists.into_iter().flat_map(str::split_whitespace));
        if let Err(config_error) = Settings::of(node, &known) {
            notes.refuse(config_error);
        }
        let Kind::Map(entries) = &node.kind else {
            return Settings(&[]);
        };
        for (key, value) in entries {
            let (line, name) = (key.line, key.text.as_str());
            let is_set = !items(value).is_empty() && scalar(value) != Some("");
            let is_in = |list: &str| is_set && list.split_whitespace().any(|it| it == name);
            if is_in(self.ignored) {
                notes.ignore(key);
            } else if is_in(self.refused) {
                let reason = format!("{name} is not supported; {}", self.remedy);
                notes.refuse(ConfigError { line, reason });
            }
        }
        Settings(entries)
    }
}
