//! `consume --decode`: converts values with a schema id to JSON, using schemas from the broker.

use streamgauge_client::ConsumedRecord;
use streamgauge_formats::decode::{DecodeError, Schemas, WriterSchema, split_schema_id};
use streamgauge_formats::schema::SchemaText;

use super::error::CommandError;
use super::{ConnectArgs, ask, report};

const JSON_BYTES_MAX: usize = 64 << 20;

/// Replaces each value with its JSON. One that cannot be decoded is left unchanged, with a warning.
pub(super) async fn decode(
    records: &mut [ConsumedRecord],
    schemas: &Schemas,
    connect: &ConnectArgs,
) -> Result<(), CommandError> {
    schemas.forget_unknown();
    for record in records {
        let Some(Ok((id, payload))) = record.value.as_deref().map(split_schema_id) else {
            continue;
        };
        let (partition, offset) = (record.partition, record.offset);
        fetch_schema(record, schemas, connect).await?;
        let json = schemas.get(id).and_then(|schema| {
            schema
                .to_json(payload, JSON_BYTES_MAX)
                .ok_or(DecodeError::NotOfSchema)
        });
        match json {
            Ok(json) => record.value = Some(json.into()),
            Err(reason) => {
                report::warn(format!("partition {partition}, offset {offset}: {reason}"))
            }
        }
    }
    Ok(())
}

/// Fetches the schema that a record's value refers to, unless `schemas` already has it.
pub(super) async fn fetch_schema(
    record: &ConsumedRecord,
    schemas: &Schemas,
    connect: &ConnectArgs,
) -> Result<(), CommandError> {
    let Some(Ok((id, _))) = record.value.as_deref().map(split_schema_id) else {
        return Ok(());
    };
    let (partition, offset) = (record.partition, record.offset);
    if let Err(DecodeError::NeedsSchema { .. }) = schemas.get(id) {
        let topic = ask::encoded(&record.topic);
        let target = format!("/api/topics/{topic}/schema?partition={partition}&offset={offset}");
        let answer =
            serde_json::from_slice::<Option<SchemaText>>(&ask::get(connect, &target).await?);
        match answer.map_err(|error| CommandError::Refused(format!("schema {id}: {error}")))? {
            Some(text) => schemas.insert(id, WriterSchema::parse(&text)),
            None => schemas.insert_unknown(id),
        }
    }
    Ok(())
}
