//! The CREATE TABLE statements of an export.

use super::expression::Translator;
use super::fields::KEY;
use super::input::Input;
use super::query::Query;
use super::{interval, literal, quoted};
use crate::formats::source::Start;

impl Translator<'_> {
    pub fn alias(&self, input: usize) -> String {
        self.inputs[input].alias()
    }

    /// Each job has tables of its own, since jobs read different fields of the same topic.
    pub fn table(&self, input: usize) -> String {
        quoted(&format!(
            "{} from {}",
            self.job.topic, self.inputs[input].name
        ))
    }

    pub fn source_tables(&self) -> Result<Vec<String>, String> {
        let inputs = self.inputs.iter().enumerate();
        inputs
            .map(|(at, input)| self.source_table(at, input))
            .collect()
    }

    fn source_table(&self, at: usize, input: &Input) -> Result<String, String> {
        let mut fields = input.declared.clone();
        for ((_, path), known) in self.fields.iter().filter(|((of, _), _)| *of == at) {
            let given = self.options.types.get(&path.join("."));
            let declared = given.map_or(known.of_fields(), String::as_str);
            fields.entry(path.clone()).or_insert(declared.to_owned());
        }
        let time = input.event_time(&mut fields, self.options)?;
        let key = fields.remove(&[KEY.to_owned()][..]);
        let has_key = key.is_some();
        let mut columns = Vec::from_iter(key.map(|key| format!("{} {key}", quoted(KEY))));
        columns.extend(input.layout.columns(&fields)?);
        // Flink's SQL allows for a millisecond less than it says.
        let bound = interval(self.job.time.max_out_of_orderness_ms + 1);
        columns.extend([
            format!("`$time` {time}"),
            format!("WATERMARK FOR `$time` AS `$time` - {bound}"),
        ]);
        let idle_timeout = format!("{}ms", self.job.time.idle_timeout_ms);
        let mut options = vec![
            ("properties.isolation.level", "read_committed"),
            ("scan.watermark.emit.strategy", "on-event"),
            ("scan.watermark.idle-timeout", &idle_timeout),
        ];
        let of_format = input.layout.options(&fields, self.options);
        options.extend(of_format.iter().map(|(name, value)| (&**name, &**value)));
        if has_key {
            options.extend([
                ("key.format", "raw"),
                ("value.fields-include", "EXCEPT_KEY"),
            ]);
        }
        let connector = match (input.is_table, has_key) {
            (true, false) => {
                return Err("join.on: Flink SQL joins a table only on its key".to_owned());
            }
            (true, true) => {
                columns.push("PRIMARY KEY (`$key`) NOT ENFORCED".to_owned());
                "upsert-kafka"
            }
            (false, _) => {
                options.extend(has_key.then_some(("key.fields", KEY)));
                options.push((
                    "scan.startup.mode",
                    if input.source.start == Start::Latest {
                        "latest-offset"
                    } else {
                        "earliest-offset"
                    },
                ));
                "kafka"
            }
        };
        Ok(self.create(
            &self.table(at),
            &columns,
            connector,
            &input.source.topic,
            &options,
        ))
    }

    pub fn result_table(&self, query: &Query) -> String {
        let columns = query
            .columns
            .iter()
            .map(|(name, found)| format!("{} {}", quoted(name), found.of_results()));
        let key = query.key.join(";");
        let mut options = vec![
            ("value.format", "json"),
            ("value.json.encode.decimal-as-plain-number", "true"),
        ];
        if !key.is_empty() {
            options.extend([
                ("key.format", "json"),
                ("key.fields", &key),
                ("key.json.encode.decimal-as-plain-number", "true"),
            ]);
        }
        self.create(
            &quoted(&self.job.topic),
            &columns.collect::<Vec<_>>(),
            "kafka",
            &self.job.topic,
            &options,
        )
    }

    fn create(
        &self,
        name: &str,
        columns: &[String],
        connector: &str,
        topic: &str,
        options: &[(&str, &str)],
    ) -> String {
        let servers = &*self.options.bootstrap_servers;
        let common = [
            ("connector", connector),
            ("topic", topic),
            ("properties.bootstrap.servers", servers),
        ];
        let options: Vec<String> = common
            .iter()
            .chain(options)
            .map(|(name, value)| format!("'{name}' = {}", literal(value)))
            .collect();
        format!(
            "CREATE TABLE {name} (\n  {}\n) WITH (\n  {}\n)",
            columns.join(",\n  "),
            options.join(",\n  ")
        )
    }
}
