//! Reads declarations from files, and works out the changes that make a topic match them. Used by
//! both `apply -f` and a broker's `streamgauge.declarations.dir`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use streamgauge_catalog::catalogue;
use streamgauge_catalog::check::check_rules_among;
use streamgauge_catalog::cycle::check_cycles_among;
use streamgauge_catalog::documents::Documents;
use streamgauge_common::diagnostic::{Diagnostic, did_you_mean};
use streamgauge_common::message::{Message, Severity};
use streamgauge_config::{AGGREGATION, ConfigMap, TOPIC_DEFINITIONS, topic_definition};
use streamgauge_logical_plan::declaration::{Dashboard, Declaration, PlainTopic, StoredJob};

use super::declaration_files::{Depth, files_of, identity, is_script, read_text};

/// The error for declaring a job on an existing topic that has other producers' records.
pub const ADOPTION_REFUSED: &str = "it exists without a job, and has records of other producers. \
    Give the job another name; or, to mix its results with those records, use apply --force or \
    the config aggregation.adopted=true";
/// The error for declaring an existing derived topic as a plain topic.
pub const HAS_JOB: &str = "it has a job, and the file declares none; to delete the job and keep \
    the topic, use job detach";

/// The jobs, dashboards and plain topics declared in a set of files.
#[derive(Debug, Default)]
pub struct Resources {
    pub declared: Declared,
    /// The plain topics, each with its file name. None has the same name as a job.
    pub topics: Vec<(String, PlainTopic)>,
    /// The errors with a source location, keyed by their text in [`Declared::validation_errors`].
    located: BTreeMap<String, Diagnostic>,
    /// The text of each file, kept for error messages because stdin cannot be read again.
    texts: BTreeMap<String, String>,
}

impl Resources {
    /// Like [`Declared::read`], but also reads plain topics, and takes a `depth`.
    pub fn read(paths: &[PathBuf], depth: Depth) -> Resources {
        let (mut all, mut seen) = (Resources::default(), BTreeSet::new());
        for path in paths {
            let error = match files_of(path, depth) {
                Ok(files) if !files.is_empty() => {
                    // Deduplicate files, except scripts: a script's name is its topic's name, so
                    // each link to it is a separate job.
                    let files = files
                        .iter()
                        .filter(|it| is_script(it) || seen.insert(identity(it)));
                    files.for_each(|file| all.add_file(file));
                    continue;
                }
                Ok(_) if files_of(path, Depth::Recursive).is_ok_and(|it| !it.is_empty()) => {
                    "has no *.yaml or *.yml files but in subdirectories, which apply -R reads"
                        .into()
                }
                Ok(_) => "has no *.yaml or *.yml files".to_owned(),
                Err(error) => error.to_string(),
            };
            all.declared
                .validation_errors
                .push(format!("{}: {error}", path.display()));
        }
        let errors = all.declared.check_rules();
        all.add_errors(errors);
        all.check_topic_names();
        all
    }

    /// Validates the names and values of all configs, as far as possible without a broker.
    pub fn check_configs(&mut self) {
        let of_jobs = self
            .declared
            .declarations
            .iter()
            .map(|(file, it)| (file, &it.configs));
        let of_topics = self.topics.iter().map(|(file, it)| (file, &it.configs));
        for (file, configs) in of_jobs.chain(of_topics) {
            for (name, value) in configs {
                let error = config_error(name, value);
                let error = error.map(|error| format!("{file}: configs.{name}: {error}"));
                self.declared.validation_errors.extend(error);
            }
        }
    }

    /// All validation errors, with their source lines.
    pub fn errors(&self) -> Vec<Message> {
        let errors = self.declared.validation_errors.iter().map(|line| {
            let Some(error) = self.located.get(line) else {
                return Message::error(line);
            };
            let text = self.texts.get(&error.file).map_or("", String::as_str);
            let mut error = error.clone();
            if error.file == "-" {
                "<stdin>".clone_into(&mut error.file);
            }
            Message::located(Severity::Error, &error, text)
        });
        errors.collect()
    }

    fn add_errors(&mut self, errors: Vec<Diagnostic>) {
        for error in errors {
            self.declared.validation_errors.push(error.to_string());
            self.located.insert(error.to_string(), error);
        }
    }

    fn add_file(&mut self, file: &Path) {
        let (name, declared) = (file.display().to_string(), &mut self.declared);
        let text = match read_text(file) {
            Ok(text) => text,
            Err(error) => return declared.validation_errors.push(format!("{name}: {error}")),
        };
        let parsed = match is_script(file) {
            true => {
                let topic = file.file_stem().unwrap_or_default().to_string_lossy();
                Documents::parse_script(&text, &name, &topic).map(|it| (it, Vec::new()))
            }
            false => Documents::parse_with_topics(&text, &name),
        };
        self.texts.insert(name.clone(), text);
        let (documents, mut topics) = match parsed {
            Ok(parsed) => parsed,
            Err(errors) => return self.add_errors(errors),
        };
        for mut job in documents.declarations {
            // A topic document with only configs overrides those of its job. An export can thus
            // carry the effective configs without changing the job's text.
            let overrides = topics.iter().position(|it| {
                it.topic == job.topic && it.partitions.is_none() && it.replication_factor.is_none()
            });
            if let Some(at) = overrides {
                job.configs.extend(topics.remove(at).configs);
            }
            declared.add(&name, job);
        }
        for dashboard in documents.dashboards {
            declared.add_dashboard(&name, dashboard);
        }
        self.topics
            .extend(topics.into_iter().map(|topic| (name.clone(), topic)));
    }

    fn check_topic_names(&mut self) {
        let jobs = self.declared.declarations.iter();
        let mut files =
            BTreeMap::from_iter(jobs.map(|(file, it)| (it.topic.clone(), file.clone())));
        self.topics.retain(|(file, PlainTopic { topic, .. })| {
            let Some(other) = files.insert(topic.clone(), file.clone()) else {
                return true;
            };
            let error = format!("{file}: topic: '{topic}' is declared in {other} too");
            self.declared.validation_errors.push(error);
            self.declared
                .declarations
                .retain(|(_, job)| job.topic != *topic);
            false
        });
    }
}

fn config_error(name: &str, value: &str) -> Option<String> {
    if let Some(known) = topic_definition(name) {
        return known.definition.parse(value).err().map(|it| it.to_string());
    }
    let similar = did_you_mean(name, TOPIC_DEFINITIONS.iter().map(|it| it.definition.name));
    let advice = similar.unwrap_or_else(|| "see docs/reference/settings.md".to_owned());
    Some(format!("unknown topic config ({advice})"))
}

/// The jobs and dashboards declared in a set of files.
#[derive(Debug, Default)]
pub struct Declared {
    /// The jobs, each with its file name. Their topics are unique.
    pub declarations: Vec<(String, Declaration)>,
    /// The dashboards, each with its file name. Their names are unique.
    pub dashboards: Vec<(String, Dashboard)>,
    /// The validation errors, each in one line that begins with the file.
    pub validation_errors: Vec<String>,
}

impl Declared {
    /// Reads files, directories of `*.yaml` and `*.yml`, and `-` for stdin. A file with errors
    /// declares nothing.
    pub fn read(paths: &[PathBuf]) -> Declared {
        Resources::read(paths, Depth::Top).declared
    }

    /// Finds the declaration of a topic.
    pub fn find(&self, topic: &str) -> Option<&Declaration> {
        let mut declarations = self.declarations.iter();
        let found = declarations.find(|(_, declaration)| declaration.topic == topic);
        found.map(|(_, declaration)| declaration)
    }

    /// Checks alert rules against source jobs from other files, and removes the invalid ones.
    fn check_rules(&mut self) -> Vec<Diagnostic> {
        let mut found = Vec::new();
        let is_good = |(_, declaration): &(String, Declaration)| match check_rules_among(
            declaration,
            |topic| self.find(topic),
        ) {
            Ok(()) => true,
            Err(validation_errors) => {
                found.extend(validation_errors);
                false
            }
        };
        let are_good: Vec<bool> = self.declarations.iter().map(is_good).collect();
        let mut are_good = are_good.into_iter();
        self.declarations
            .retain(|_| are_good.next().unwrap_or(true));
        found
    }

    fn add(&mut self, file: &str, declaration: Declaration) {
        let known = self.declarations.iter().map(|(_, known)| known);
        let checked = declaration.check_length();
        if let Err(reason) = checked.and_then(|()| check_cycles_among(&declaration, known)) {
            return self.validation_errors.push(format!("{file}: {reason}"));
        }
        let topic = &declaration.topic;
        let mut known = self.declarations.iter();
        match known.find(|(_, known)| known.topic == *topic) {
            Some((other, _)) => self.validation_errors.push(format!(
                "{file}: topic: '{topic}' is declared in {other} too"
            )),
            None => self.declarations.push((file.to_owned(), declaration)),
        }
    }

    fn add_dashboard(&mut self, file: &str, dashboard: Dashboard) {
        let name = &dashboard.name;
        let mut known = self.dashboards.iter();
        match known.find(|(_, known)| known.name == *name) {
            Some((other, _)) => self.validation_errors.push(format!(
                "{file}: dashboard: '{name}' is declared in {other} too"
            )),
            None => self.dashboards.push((file.to_owned(), dashboard)),
        }
    }
}

/// The configs of a derived topic: the declaration's verbatim text, and the configs it lists.
pub fn configs_of(declaration: &Declaration) -> BTreeMap<String, String> {
    let listed = declaration.configs.iter();
    let mut configs: BTreeMap<String, String> = listed
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    configs.insert(AGGREGATION.to_owned(), declaration.text.clone());
    configs
}

/// The `wanted` configs that differ from those `in_force`, comparing parsed values.
pub fn differing(mut wanted: ConfigMap, in_force: &ConfigMap) -> ConfigMap {
    wanted.retain(|name, new| {
        let value = |text: &str| match name.as_str() {
            AGGREGATION => Some(
                catalogue::declaration(StoredJob::new(text))?
                    .text
                    .trim_end()
                    .to_owned(),
            ),
            _ => Some(
                topic_definition(name)?
                    .definition
                    .parse(text)
                    .ok()?
                    .to_string(),
            ),
        };
        let is_same =
            |old: &String| old == new || value(old).is_some_and(|it| Some(it) == value(new));
        !in_force.get(name).is_some_and(is_same)
    });
    wanted
}

/// The file name and topic of each SQL script in the directories among `paths`. [`Declared::read`]
/// skips these, since a directory may hold SQL for other programs.
pub fn scripts_in_directories(paths: &[PathBuf]) -> Vec<(String, String)> {
    let entries = paths.iter().filter_map(|path| fs::read_dir(path).ok());
    let files = entries
        .flatten()
        .filter_map(|entry| Some(entry.ok()?.path()));
    let scripts = files.filter(|file| is_script(file) && file.is_file());
    let declared = scripts.flat_map(|file| Declared::read(&[file]).declarations);
    declared.map(|(file, job)| (file, job.topic)).collect()
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::documents::parse_declarations;
    use streamgauge_ingest::text::of_file as text_of;

    use super::*;

    const TEXT: &str = "topic: a\nfrom: { topic: s }\ntime: record\nwindow: { tumbling: 1m }\naggregate: { n: count(*) }\nconfigs: { retention.ms: 5 }\n";

    #[test]
    fn good_files_are_read_beside_bad_ones_and_each_error_names_its_file() {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("1.yaml", TEXT),
            ("2.yaml", "topic: b\n"),
            ("3.yml", &TEXT.replace("topic: a", "topic: c")),
            ("4.yaml", TEXT),
            ("5.yaml", "dashboard: d\ncharts: [{ topic: a }]\n"),
            ("notes.txt", "no declaration"),
        ] {
            fs::write(directory.path().join(name), text).unwrap();
        }
        let missing = directory.path().join("missing.yaml");
        let declared = Declared::read(&[directory.path().to_owned(), missing]);
        let declarations = declared.declarations.iter();
        let topics: Vec<&str> = declarations
            .map(|(_, found)| found.topic.as_str())
            .collect();
        assert_eq!(topics, ["a", "c"]);
        let (file, dashboard) = &declared.dashboards[0];
        assert!(file.ends_with("5.yaml") && dashboard.name == "d");
        for file in [
            "2.yaml:",
            "4.yaml: topic: 'a' is declared in",
            "missing.yaml: No such file",
        ] {
            let mut validation_errors = declared.validation_errors.iter();
            assert!(
                validation_errors.any(|validation_error| validation_error.contains(file)),
                "{file}: {:?}",
                declared.validation_errors
            );
        }
        assert!(
            !declared
                .validation_errors
                .iter()
                .any(|validation_error| validation_error.contains("notes"))
        );
    }

    #[test]
    fn rules_are_checked_against_results_that_another_file_declares() {
        let directory = tempfile::tempdir().unwrap();
        let alerts = |topic: &str, expr: &str| {
            format!(
                "topic: {topic}\nfrom: {{ topic: a }}\nrules: [{{ alert: Few, expr: {expr} }}]\n"
            )
        };
        for (name, text) in [
            ("1.yaml", alerts("good", "n < 5")),
            ("2.yaml", alerts("bad", "m < 5")),
            ("3.yaml", TEXT.to_owned()),
        ] {
            fs::write(directory.path().join(name), text).unwrap();
        }
        let declared = Declared::read(&[directory.path().to_owned()]);
        assert!(declared.find("good").is_some() && declared.find("bad").is_none());
        let [validation_error] = &declared.validation_errors[..] else {
            panic!("{:?}", declared.validation_errors);
        };
        assert!(
            validation_error.contains("2.yaml:3:") && validation_error.contains("'m'"),
            "{validation_error}"
        );
    }

    #[test]
    fn a_file_may_have_a_byte_order_mark_or_be_in_utf16() {
        let marked = format!("\u{feff}{TEXT}");
        assert_eq!(text_of(marked.as_bytes()).unwrap(), TEXT);
        for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = marked.encode_utf16().flat_map(bytes_of).collect();
            assert_eq!(text_of(&bytes).unwrap(), TEXT);
            assert!(
                text_of(&bytes[2..])
                    .unwrap_err()
                    .starts_with("line 1 is not UTF-8")
            );
        }
        let latin1 = text_of(b"topic: a\n# K\xf6ln\n").unwrap_err();
        assert_eq!(latin1, "line 2 is not UTF-8; save the file as UTF-8");
    }

    #[test]
    fn lines_may_end_in_a_carriage_return_alone() {
        let text = format!("# Two jobs\n{TEXT}---\n{}", TEXT.replace(": a\n", ": b\n"));
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text.replace('\n', "\r")).unwrap();
        let declared = Declared::read(&[file.path().to_owned()]).declarations;
        let texts = Vec::from_iter(declared.iter().map(|(_, job)| job.text.as_str()));
        assert_eq!((texts.len(), texts.concat()), (2, text));
        let latin1 = text_of(b"topic: a\r# K\xf6ln\r").unwrap_err();
        assert!(latin1.starts_with("line 2 "), "{latin1}");
    }

    #[test]
    fn only_what_differs_is_changed() {
        let declaration = parse_declarations(TEXT, "f").unwrap().remove(0);
        let mut in_force = configs_of(&declaration);
        in_force.insert("segment.ms".to_owned(), "9".to_owned());
        assert!(differing(configs_of(&declaration), &in_force).is_empty());
        in_force.insert("retention.ms".to_owned(), "6".to_owned());
        let changes = differing(configs_of(&declaration), &in_force);
        assert_eq!(
            changes,
            [("retention.ms".to_owned(), "5".to_owned())].into()
        );
    }
}
