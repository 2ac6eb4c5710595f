//! The records of alert topics. The aggregator defines them, because its jobs write them.

pub(crate) use streamgauge_physical_plan::alert::bounds;
pub use streamgauge_physical_plan::alert::change::{
    ALERT, ALERT_NAME, AlertId, Change, DATA_STOPPED, EVENT_ID, NULL, NULL_COLUMNS, State, Time,
    digest, text,
};

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A change of a sample alert for `shop`, which notifies the receiver `ops`.
    pub fn change(shop: &str, state: State) -> Change {
        let key = format!(r#"{{"alert":"RevenueDropped","shop":"{shop}"}}"#);
        let value = format!(
            r#"{{"alert":"RevenueDropped","state":"{}","before":"pending",
            "labels":{{"shop":"{shop}","severity":"page"}},
            "annotations":{{"summary":"{shop} took 12 in a minute"}},
            "value":12.3,"values":{{"orders":3,"revenue":12.3}},"expr":"revenue < 100",
            "source":"orders-per-minute","window_start":"2026-12-17T10:00:00.000Z",
            "window_end":"2026-12-17T10:01:00.000Z","since":"2026-12-17T09:58:00.000Z",
            "fired_at":"2026-12-17T10:01:00.000Z","notify":["ops"]}}"#,
            state.name()
        );
        let read = Change::read(Some(key.as_bytes()), Some(value.as_bytes()));
        read.unwrap().unwrap()
    }

    /// Like [`change`], for the group whose shop is NULL.
    pub fn change_of_null(state: State) -> Change {
        let value = change("", state).write(State::Pending);
        let read = Change::read(Some(br#"{"shop":null}"#), Some(value.as_bytes()));
        read.unwrap().unwrap()
    }

    #[test]
    fn a_record_is_read_with_its_group_and_writes_back() {
        let change = change("amber", State::Firing);
        assert_eq!(
            change.group,
            [("shop".to_owned(), "amber".to_owned())].into()
        );
        assert_eq!(change.label("severity"), Some("page"));
        assert_eq!(change.label("alertname"), Some("RevenueDropped"));
        assert_eq!(change.began_at().to_string(), "2026-12-17T10:01:00.000Z");
        let written = serde_json::to_vec(&change).unwrap();
        assert_eq!(serde_json::from_slice::<Change>(&written).unwrap(), change);
    }

    #[test]
    fn topics_may_have_alerts_of_the_same_name_and_labels() {
        let change = change("amber", State::Firing);
        assert_ne!(AlertId::new("a", &change), AlertId::new("b", &change));
        let id = AlertId::new("a", &change);
        let written = serde_json::to_string(&id).unwrap();
        assert_eq!(serde_json::from_str::<AlertId>(&written).unwrap(), id);
    }
}
