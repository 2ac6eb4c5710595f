//! Binds the column names of a statement to the fields found in its topics' records.

use std::pin::Pin;

use streamgauge_batch::adhoc::{AdHoc, Samples, Watermarks};

use super::preview::samples;
use super::{Query, QueryOptions, Session};
use crate::error::{OperationError, blocking};

pub(super) async fn bound(
    session: &mut Session,
    statement: AdHoc,
    options: &QueryOptions,
) -> Result<AdHoc, OperationError> {
    let mut fields = samples(
        session,
        statement.topics_to_sample(),
        options.format.clone(),
    )
    .await;
    if fields.is_empty() {
        return Ok(statement);
    }
    let bind = |fields: Samples| {
        let statement = statement.clone();
        blocking(move || {
            statement
                .with_samples(&fields)
                .map_err(|it| OperationError::Invalid(vec![it]))
        })
    };
    let (by_sample, mut has_more) = (bind(fields.clone()).await?, false);
    for (topic, name) in by_sample.substituted_fields() {
        if may_have(session, &topic, std::slice::from_ref(&name), options).await {
            fields.add_field(&topic, &name);
            has_more = true;
        }
    }
    if has_more {
        bind(fields).await
    } else {
        Ok(by_sample)
    }
}

/// Searches `topic` for the field `path`. Returns false only if no record in the query's period has
/// it. The future is boxed because the search is itself a query.
pub(super) fn may_have<'s>(
    session: &'s mut Session,
    topic: &str,
    path: &[String],
    options: &QueryOptions,
) -> Pin<Box<dyn Future<Output = bool> + Send + 's>> {
    let topic = topic.replace('`', "``");
    let name = Vec::from_iter(path.iter().map(|it| it.replace('`', "``"))).join("`.`");
    let sql =
        format!("SELECT 1 AS found FROM `{topic}` AS `$t` WHERE `$t`.`{name}` IS NOT NULL LIMIT 1");
    let options = QueryOptions {
        watermarks: Watermarks::Held,
        job: None,
        ..options.clone()
    };
    Box::pin(async move {
        match Query::start(session, &sql, options).await {
            Ok(mut query) => {
                !query.collect().await.is_ok_and(|rows| rows.is_empty())
                    || query.summary().limit.is_some()
            }
            // `Invalid` means that the format has fixed fields, and this is not one of them.
            Err(error) => !matches!(error, OperationError::Invalid(_)),
        }
    })
}
