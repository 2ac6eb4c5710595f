//! `POST /api/topics/TOPIC/import`: imports the file in the body, as `streamgauge import` does. The
//! import stops if the client disconnects. Repeating the request imports the remainder.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::json;
use streamgauge_cluster::controller::decide::check_topic_name;
use streamgauge_files::{Error, ImportOptions, Input, ScannedFile, UPLOAD_MEMORY_BYTES};
use streamgauge_operations::import::{Destination, LateRecords, Sender};
use streamgauge_protocol::memory::BUDGET;
use tokio::sync::Mutex;

use super::super::{Answer, Problem, audit, json};
use super::call::{Call, Failure};

pub(super) async fn import(call: &Call) -> Result<Answer, Failure> {
    static TURN: Mutex<()> = Mutex::const_new(());
    call.check_ingest()?;
    let (topic, request) = (call.name(), &call.request);
    check_topic_name(topic).map_err(|refusal| Problem::bad_request(refusal.message))?;
    let mut names = request.parameters.iter().map(|(name, _)| name.as_str());
    if let Some(name) = names.find(|it| !["name", "dry_run", "arg"].contains(it)) {
        let reason =
            format!("there is no parameter '{name}'; pass flags as in arg=--decimal=comma");
        return Err(Problem::bad_request(reason).into());
    }
    let time_max = call.broker.node.config.query.time_max;
    let turn = tokio::time::timeout(time_max, TURN.lock()).await;
    let _turn = turn
        .map_err(|_| Problem::unavailable("other files are being imported; help: retry later"))?;
    let mut destination = Destination::look_up(call.client().await?, topic).await?;
    if let Some(existing) = call.broker.node.topics.by_name(topic) {
        existing.check_writable().map_err(Problem::bad_request)?;
    }
    let mut memory = BUDGET.nothing();
    let reserved = memory.try_grow_to(UPLOAD_MEMORY_BYTES);
    reserved.map_err(|it| Problem::unavailable(it.to_string()))?;

    let arguments = request.parameters.iter().filter(|(name, _)| name == "arg");
    let arguments = Vec::from_iter(arguments.map(|(_, value)| value.clone()));
    let name = request.parameter("name").unwrap_or("the file").to_owned();
    let input = Input::of_upload(&name, request.body.clone(), time_max);
    let opened = blocking(move || -> Result<_, Error> {
        let options = ImportOptions::of_upload(arguments)?;
        let topic = &mut destination.conventions;
        let mut file = ScannedFile::new(input?, &options.reading(), topic)?.decide(topic)?;
        options.check_columns(&[&file.report])?;
        let pending = destination.plan(&mut file, std::iter::empty(), &options)?;
        Ok((
            file.first_records()?,
            file,
            pending,
            options.key,
            destination,
        ))
    });
    let (records, mut file, pending, key, mut destination) = opened
        .await?
        .map_err(|error| Problem::bad_request(format!("{name}: {error}")))?;

    let (mut report, mut imported) = (file.report.clone(), file.report.rows - pending.known);
    let files = Vec::from_iter((!pending.is_empty()).then_some(&file));
    if request.parameter("dry_run") == Some("true") {
        let mut client = call.client().await?;
        (destination.preview(&mut client, &files, key.is_some())).await?;
    } else {
        let cancel = Arc::clone(&call.cancel);
        let is_cancelled = move || cancel.load(Ordering::Relaxed);
        if is_cancelled() {
            return Err(Problem::bad_request("the import was cancelled").into());
        }
        let mut sender = Sender::new(call.client().await?, &mut destination, &files, key).await?;
        let mut client = call.client().await?;
        let late = LateRecords::before(&mut client, topic).await;
        // Omit the body: readers of the audit log may lack permission to read the topic.
        audit(&call.broker, &call.caller, request, &[]);
        let sending = move || {
            sender
                .send(&mut file, pending, is_cancelled)
                .map(|it| (it, file.report))
        };
        (imported, report) = blocking(sending).await??;
        if imported > 0 {
            report
                .warnings
                .extend(late.warnings(&mut client, imported).await);
        }
    }
    let columns = report.columns.iter();
    let columns =
        columns.map(|[name, kind, notes]| json!({ "name": name, "type": kind, "notes": notes }));
    Ok(json(&json!({
        "rows": report.rows,
        "imported": imported,
        "summary": report.summary,
        "columns": Vec::from_iter(columns),
        "event_time": report.event_time,
        "records": records,
        "warnings": Vec::from_iter(report.warnings.iter().chain(&destination.warnings)),
        "changes": destination.changes,
    }))?)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Problem> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Problem::unavailable(error.to_string()))
}
