//! Routes that list and describe the starter projects, for the web UI to show and apply.

use serde_json::json;
use streamgauge_catalog::documents::Documents;
use streamgauge_operations::OperationError;
use streamgauge_operations::starters::{STARTERS, Starter};

use super::super::{Answer, Problem, json};
use super::call::{Call, Failure};

/// `GET /api/starters`
pub(super) fn list() -> Result<Answer, Failure> {
    let items = STARTERS
        .each_ref()
        .map(|it| json!({ "name": it.name, "description": it.description }));
    Ok(json(&json!({ "items": items }))?)
}

/// `GET /api/starters/NAME`: returns a starter's files and the request bodies that apply it.
pub(super) async fn describe(call: &Call) -> Result<Answer, Failure> {
    let starter = Starter::named(call.name()).map_err(Problem::not_found)?;
    let texts = Vec::from_iter(starter.declarations().map(|(_, text)| text));
    let parse = move || Documents::parse_with_topics(&texts.join("---\n"), starter.name);
    let parsed = tokio::task::spawn_blocking(parse).await;
    let parsed = parsed.map_err(|error| Problem::unavailable(error.to_string()))?;
    let (documents, topics) = parsed.map_err(OperationError::Invalid)?;
    let files = starter
        .files
        .iter()
        .filter(|(path, _)| !path.starts_with("tests/"));
    let topics = topics.iter().map(|it| {
        let configs = it
            .configs
            .iter()
            .map(|(name, value)| (name.clone(), json!(value)));
        json!({ "name": it.topic, "configs": serde_json::Map::from_iter(configs) })
    });
    Ok(json(&json!({
        "files": Vec::from_iter(files.map(|(path, text)| json!({ "path": path, "text": text }))),
        "sender": starter.sender,
        "topics": Vec::from_iter(topics),
        "jobs": Vec::from_iter(documents.declarations.iter().map(|it| &it.text)),
        "dashboards": Vec::from_iter(documents.dashboards.iter().map(|it| json!({ "name": it.name, "declaration": it.text }))),
    }))?)
}
