//! A job as Apache Flink's SQL.

use crate::job::{Job, Time};
use crate::window::interval;

impl Job {
    /// The statements, one a line.
    pub fn statements(&self, bootstrap: &str) -> Vec<String> {
        // `Queries.java` knows this one.
        let zone = self.window.zone.map(|zone| format!("ZONE {zone}"));
        let statements = [
            self.source_table(bootstrap),
            self.view(),
            self.results_table(bootstrap),
            self.query(),
        ];
        zone.into_iter().chain(statements).collect()
    }

    fn source_table(&self, bootstrap: &str) -> String {
        let event_time = match self.time {
            Time::Record => "event_time TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL",
            Time::Field => "t BIGINT, event_time AS TO_TIMESTAMP_LTZ(t, 3)",
        };
        // In Flink's Java API and here, the watermark is another millisecond lower than in SQL.
        let bound = interval(self.bound_ms + 1);
        format!(
            "CREATE TABLE source_{} (shop STRING, customer ROW<country STRING>, status STRING, \
             amount DECIMAL(20, 4), quantity BIGINT, flag BOOLEAN, \
             `partition` INT METADATA VIRTUAL, `offset` BIGINT METADATA VIRTUAL, {event_time}, \
             WATERMARK FOR event_time AS event_time - {bound}) \
             WITH ({}, 'json.ignore-parse-errors' = 'true', \
             'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset', \
             'scan.watermark.emit.strategy' = 'on-event')",
            self.seed,
            connector(&self.source(), bootstrap)
        )
    }

    /// The records that count, with the group columns, and with `place`: event time, partition and
    /// offset as text that sorts like them.
    fn view(&self) -> String {
        let time = match self.time {
            Time::Record => "DATE_FORMAT(event_time, 'MMddHHmmssSSS')",
            Time::Field => "CAST(t AS STRING)",
        };
        let groups = self.groups.iter();
        let groups = groups.filter(|group| group.name != group.declared);
        let groups: String = groups
            .map(|group| format!(", {} AS {}", group.declared, group.name))
            .collect();
        let condition = self.condition.as_ref();
        let condition = condition.map_or(String::new(), |text| format!(" AND ({text})"));
        format!(
            "CREATE VIEW view_{0} AS SELECT *, {time} || CAST(10 + `partition` AS STRING) || \
             CAST(1000000 + `offset` AS STRING) AS place{groups} FROM source_{0} \
             WHERE event_time IS NOT NULL{condition}",
            self.seed
        )
    }

    fn results_table(&self, bootstrap: &str) -> String {
        let groups = self.groups.iter().map(|group| (group.name, group.sql_type));
        let columns = self.columns.iter();
        let columns = columns.map(|column| (&*column.name, column.sql_type));
        let columns: String = groups
            .chain(columns)
            .map(|(name, sql_type)| format!(", {name} {sql_type}"))
            .collect();
        format!(
            "CREATE TABLE results_{} (window_start STRING, window_end STRING{columns}) WITH ({})",
            self.seed,
            connector(&self.flink(), bootstrap)
        )
    }

    fn query(&self) -> String {
        let names: Vec<&str> = self.groups.iter().map(|group| group.name).collect();
        let groups: String = names.iter().map(|name| format!(", {name}")).collect();
        let columns = self.columns.iter();
        let columns: String = columns
            .map(|column| format!(", {} AS {}", column.sql.replace("{}", ""), column.name))
            .collect();
        let having = self.having.as_ref();
        let having = having.map_or(String::new(), |text| format!(" WHERE {text}"));
        format!(
            "INSERT INTO results_{0} SELECT * FROM (SELECT {1} AS window_start, \
             {2} AS window_end{groups}{columns} FROM {3} \
             GROUP BY window_start, window_end{groups}){having}",
            self.seed,
            self.window.bound("window_start"),
            self.window.bound("window_end"),
            self.window
                .sql(&format!("view_{}", self.seed), &names.join(", ")),
        )
    }
}

pub fn connector(topic: &str, bootstrap: &str) -> String {
    format!(
        "'connector' = 'kafka', 'topic' = '{topic}', 'format' = 'json', \
         'properties.bootstrap.servers' = '{bootstrap}'"
    )
}
