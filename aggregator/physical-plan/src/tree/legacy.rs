//! The legacy planner's reader of Debezium events, superseded by `tree/changes.rs`. Each event is
//! an upsert under the bytes of its key.

use streamgauge_formats::decode::change::NO_EVENT;
use streamgauge_formats::decode::rows::Unread;
use streamgauge_formats::decode::{DecodeError, Decoder, PathStep, Row, compact, text_at};
use streamgauge_protocol::batch::RecordRef;

use super::scan::{NO_BEFORE, Reader};
use crate::events::tuple::JsonObject;

impl Reader<'_> {
    pub fn put_change_event(
        &self,
        envelope: &Decoder,
        primary_key: &[String],
        record: &RecordRef<'_>,
        out: &mut Vec<u8>,
    ) -> Result<i64, Unread> {
        // Skip the tombstone that follows each delete event: it exists only for compaction.
        let json = envelope.to_json(record.value.ok_or(DecodeError::NoData)?)?;
        let payload = member(&json, "payload").filter(|_| member(&json, "op").is_none());
        let event = payload.unwrap_or(&json);
        let (before, after) = match (member(event, "op"), member(event, "after")) {
            (Some("\"c\"" | "\"r\""), Some(after)) => (None, Some(after)),
            (Some("\"u\""), Some(after)) => (Some(member(event, "before")), Some(after)),
            (Some("\"d\""), _) => (Some(member(event, "before")), None),
            _ => return Err(NO_EVENT.into()),
        };
        let key_of = |row: Option<&str>| match (primary_key, record.key, row) {
            ([], Some(key), _) => Some(key.to_vec()),
            (_, _, None) => None,
            ([], None, Some(row)) => Some(compact(row.as_bytes()).into()),
            (columns, _, Some(row)) => {
                let mut key = JsonObject::new();
                for name in columns {
                    key.member(name)
                        .push_str(member(row, name).unwrap_or("null"));
                }
                Some(key.finish())
            }
        };
        let new_key = after.and_then(|after| key_of(Some(after)));
        let old_key = match before.map(key_of) {
            Some(None) if primary_key.is_empty() || after.is_none() => return Err(NO_BEFORE.into()),
            old_key => old_key
                .flatten()
                .filter(|old| Some(old) != new_key.as_ref()),
        };
        let mut event_time = record.timestamp;
        if let Some(key) = old_key {
            event_time = self.put_deletion(&key, record, out);
        }
        if let Some((key, after)) = new_key.zip(after) {
            let mut row = Row::new();
            self.decode_row(after, record, &mut row)?;
            (event_time, _) = self.put_row([&key, &key], &row, out)?;
        }
        Ok(event_time)
    }
}

/// The JSON text of an object's member; `None` if it is missing or null.
fn member<'j>(object: &'j str, name: &str) -> Option<&'j str> {
    text_at(object, &[PathStep::Field(name.to_owned())]).filter(|text| *text != "null")
}
