//! A request to the registry, independent of the HTTP server.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use streamgauge_security::Caller;

use super::{Code, Error};

/// The body of a successful answer, or the error.
pub type Reply = Result<String, Error>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub method: String,
    /// The parts of the path, decoded.
    pub path: Vec<String>,
    pub parameters: Vec<(String, String)>,
    pub body: String,
    pub caller: Caller,
    /// Whether the caller is one of `http.viewers`.
    pub is_viewer: bool,
    /// Whether the client has declared that it accepts unknown JSON members. Only then do responses
    /// include the members added in version 8 of Confluent's registry.
    pub accepts_unknown: bool,
}

/// Whether a path of the HTTP port belongs to the registry.
pub fn is_registry_path(path: &str) -> bool {
    matches!(
        path.split('/').find(|part| !part.is_empty()),
        // Serializers request `associations`, and continue if they get a registry-style 404.
        Some(
            "schemas"
                | "subjects"
                | "compatibility"
                | "config"
                | "mode"
                | "contexts"
                | "associations"
        )
    )
}

impl Request {
    /// Builds an internal request, with the broker itself as the caller.
    pub(super) fn own(method: &str, path: &[&str], body: String) -> Request {
        Request {
            method: method.to_owned(),
            path: path.iter().map(|part| (*part).to_owned()).collect(),
            parameters: Vec::new(),
            body,
            caller: Caller::clone(&Caller::broker()),
            is_viewer: false,
            accepts_unknown: false,
        }
    }

    pub(super) fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        let named = self
            .parameters
            .iter()
            .filter(move |(other, _)| other == name);
        named.map(|(_, value)| value.as_str())
    }

    pub(super) fn parameter(&self, name: &'static str) -> Option<&str> {
        self.all(name).find(|value| !value.is_empty())
    }

    /// Whether a boolean parameter is true. Ignores case, since Python writes `True`.
    pub(super) fn flag(&self, name: &'static str) -> bool {
        self.all(name)
            .any(|value| value.eq_ignore_ascii_case("true"))
    }

    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_str(&self.body).map_err(|error| {
            let code = match self.body.is_empty() || error.is_data() {
                true => Code::Unprocessable,
                false => Code::BadRequest,
            };
            Error::new(
                code,
                format!("The body of the request is not valid: {error}"),
            )
        })
    }

    /// Builds a reply with the page of `items` that the parameters `offset` and `limit` select.
    pub(super) fn page<T: Serialize>(&self, items: impl IntoIterator<Item = T>) -> Reply {
        let number = |name| match self.parameter(name).map(str::parse::<i64>).transpose() {
            Ok(number) => Ok(number.and_then(|number| usize::try_from(number).ok())),
            Err(_) => Err(Error::new(
                Code::BadRequest,
                format!("{name} must be a number"),
            )),
        };
        let limit = number("limit")?.filter(|limit| *limit > 0);
        let items = items.into_iter().skip(number("offset")?.unwrap_or(0));
        let items: Vec<T> = items.take(limit.unwrap_or(usize::MAX)).collect();
        Ok(json!(items).to_string())
    }
}
