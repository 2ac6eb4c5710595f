//! Declarations in files, and what has to change so that a topic is as declared. Both `apply -f`
//! and a broker's `streamgauge.declarations.dir` go by this.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use streamgauge_aggregator::check::check_rules_among;
use streamgauge_aggregator::cycle::check_cycles;
use streamgauge_aggregator::declaration::{
    DECLARATION_BYTES_MAX, Dashboard, Declaration, Documents,
};
use streamgauge_config::AGGREGATION;

/// The content of some files.
#[derive(Debug, Default)]
pub struct Declared {
    /// Each with its file, and no topic twice.
    pub declarations: Vec<(String, Declaration)>,
    /// Each with its file, and no name twice.
    pub dashboards: Vec<(String, Dashboard)>,
    /// The mistakes, each in one line that begins with the file.
    pub mistakes: Vec<String>,
}

impl Declared {
    /// Reads files, directories of `*.yaml` and `*.yml`, and `-` for stdin. A file with mistakes
    /// declares nothing.
    pub fn read(paths: &[PathBuf]) -> Declared {
        let mut declared = Declared::default();
        for path in paths {
            match files_of(path) {
                Ok(files) if files.is_empty() => declared
                    .mistakes
                    .push(format!("{}: has no *.yaml or *.yml files", path.display())),
                Ok(files) => {
                    for file in files {
                        declared.add_file(&file);
                    }
                }
                Err(error) => declared
                    .mistakes
                    .push(format!("{}: {error}", path.display())),
            }
        }
        declared.check_rules();
        declared
    }

    /// The declaration of a topic, if it is here.
    pub fn find(&self, topic: &str) -> Option<&Declaration> {
        let mut declarations = self.declarations.iter();
        let found = declarations.find(|(_, declaration)| declaration.topic == topic);
        found.map(|(_, declaration)| declaration)
    }

    /// Checks alert rules whose results are declared in another file.
    fn check_rules(&mut self) {
        let mut found = Vec::new();
        let is_good = |(_, declaration): &(String, Declaration)| match check_rules_among(
            declaration,
            |topic| self.find(topic),
        ) {
            Ok(()) => true,
            Err(mistakes) => {
                found.extend(mistakes.iter().map(ToString::to_string));
                false
            }
        };
        let are_good: Vec<bool> = self.declarations.iter().map(is_good).collect();
        let mut are_good = are_good.into_iter();
        self.declarations
            .retain(|_| are_good.next().unwrap_or(true));
        self.mistakes.append(&mut found);
    }

    fn add_file(&mut self, file: &Path) {
        let name = file.display().to_string();
        let text = match read_text(file) {
            Ok(text) => text,
            Err(error) => return self.mistakes.push(format!("{name}: {error}")),
        };
        let parsed = match is_script(file) {
            true => {
                let topic = file.file_stem().unwrap_or_default().to_string_lossy();
                Documents::parse_script(&text, &name, &topic)
            }
            false => Documents::parse(&text, &name),
        };
        match parsed {
            Ok(parsed) => {
                for declaration in parsed.declarations {
                    self.add(&name, declaration);
                }
                for dashboard in parsed.dashboards {
                    self.add_dashboard(&name, dashboard);
                }
            }
            Err(mistakes) => {
                let mistakes = mistakes.iter().map(ToString::to_string);
                self.mistakes.extend(mistakes);
            }
        }
    }

    fn add(&mut self, file: &str, declaration: Declaration) {
        let known = self
            .declarations
            .iter()
            .map(|(_, known)| (&*known.topic, &*known.text));
        let checked = declaration.check_length();
        if let Err(reason) =
            checked.and_then(|()| check_cycles(&declaration, &known.collect::<Vec<_>>()))
        {
            return self.mistakes.push(format!("{file}: {reason}"));
        }
        let topic = &declaration.topic;
        let mut known = self.declarations.iter();
        match known.find(|(_, known)| known.topic == *topic) {
            Some((other, _)) => self.mistakes.push(format!(
                "{file}: topic: '{topic}' is declared in {other} too"
            )),
            None => self.declarations.push((file.to_owned(), declaration)),
        }
    }

    fn add_dashboard(&mut self, file: &str, dashboard: Dashboard) {
        let name = &dashboard.name;
        let mut known = self.dashboards.iter();
        match known.find(|(_, known)| known.name == *name) {
            Some((other, _)) => self.mistakes.push(format!(
                "{file}: dashboard: '{name}' is declared in {other} too"
            )),
            None => self.dashboards.push((file.to_owned(), dashboard)),
        }
    }
}

/// The configs of a derived topic: the declaration, word for word, and those that it lists.
pub fn configs_of(declaration: &Declaration) -> BTreeMap<String, String> {
    let listed = declaration.configs.iter();
    let mut configs: BTreeMap<String, String> = listed
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    configs.insert(AGGREGATION.to_owned(), declaration.text.clone());
    configs
}

/// The configs that a topic does not have as declared. `in_force` gives the value of each.
pub fn changes_to(
    declaration: &Declaration,
    in_force: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut configs = configs_of(declaration);
    configs.retain(|name, value| in_force.get(name) != Some(value));
    configs
}

/// The topics of the SQL scripts that lie in the directories among `paths`, each with its file.
/// [`Declared::read`] leaves these out, since a directory may hold SQL for other programs.
pub fn scripts_in_directories(paths: &[PathBuf]) -> Vec<(String, String)> {
    let entries = paths.iter().filter_map(|path| fs::read_dir(path).ok());
    let files = entries
        .flatten()
        .filter_map(|entry| Some(entry.ok()?.path()));
    let scripts = files.filter(|file| is_script(file) && file.is_file());
    let declared = scripts.flat_map(|file| Declared::read(&[file]).declarations);
    declared.map(|(file, job)| (file, job.topic)).collect()
}

fn is_script(file: &Path) -> bool {
    file.extension()
        .is_some_and(|it| it.eq_ignore_ascii_case("sql"))
}

fn files_of(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        let extension = file.extension().and_then(|extension| extension.to_str());
        if matches!(extension, Some("yaml" | "yml")) && file.is_file() {
            files.push(file);
        }
    }
    files.sort();
    Ok(files)
}

fn read_text(path: &Path) -> io::Result<String> {
    let input: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    // Read more than allowed, so that a longer file is reported as too long, also in UTF-16.
    let mut bytes = Vec::new();
    let bytes_max = 2 * (DECLARATION_BYTES_MAX + 2);
    input.take(bytes_max as u64).read_to_end(&mut bytes)?;
    if bytes.len() == bytes_max {
        let reason = format!("is longer than {DECLARATION_BYTES_MAX} bytes");
        return Err(io::Error::other(reason));
    }
    text_of(&bytes).map_err(io::Error::other)
}

/// The text of a file in UTF-8 or UTF-16, without its byte order mark.
fn text_of(bytes: &[u8]) -> Result<String, String> {
    let utf16 = |unit_of: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks();
        let units: Vec<u16> = pairs.iter().copied().map(unit_of).collect();
        let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
        text.ok_or_else(|| "begins as UTF-16, but is damaged; save the file as UTF-8".to_owned())
    };
    let text = match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(u16::from_be_bytes)?,
        _ => String::from_utf8(bytes.to_vec()).map_err(|error| {
            let before = bytes.iter().take(error.utf8_error().valid_up_to());
            let line = before.filter(|byte| **byte == b'\n').count() + 1;
            format!("line {line} is not UTF-8; save the file as UTF-8")
        })?,
    };
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "topic: a\nfrom: { topic: s }\ntime: record\nwindow: { tumbling: 1m }\naggregate: { n: count(*) }\nconfigs: { retention.ms: 5 }\n";

    #[test]
    fn good_files_are_read_beside_bad_ones_and_each_mistake_names_its_file() {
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
            let mut mistakes = declared.mistakes.iter();
            assert!(
                mistakes.any(|mistake| mistake.contains(file)),
                "{file}: {:?}",
                declared.mistakes
            );
        }
        assert!(
            !declared
                .mistakes
                .iter()
                .any(|mistake| mistake.contains("notes"))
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
        let [mistake] = &declared.mistakes[..] else {
            panic!("{:?}", declared.mistakes);
        };
        assert!(
            mistake.contains("2.yaml:3:") && mistake.contains("'m'"),
            "{mistake}"
        );
    }

    #[test]
    fn a_file_may_have_a_byte_order_mark_or_be_in_utf16() {
        let marked = format!("\u{feff}{TEXT}");
        assert_eq!(text_of(marked.as_bytes()).unwrap(), TEXT);
        for text in [&marked, TEXT] {
            for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = text.encode_utf16().flat_map(bytes_of).collect();
                assert_eq!(text_of(&bytes).unwrap(), TEXT);
            }
        }
        let latin1 = text_of(b"topic: a\n# K\xf6ln\n").unwrap_err();
        assert_eq!(latin1, "line 2 is not UTF-8; save the file as UTF-8");
    }

    #[test]
    fn only_what_differs_is_changed() {
        let declaration = Declaration::parse_all(TEXT, "f").unwrap().remove(0);
        let mut in_force = configs_of(&declaration);
        in_force.insert("segment.ms".to_owned(), "9".to_owned());
        assert!(changes_to(&declaration, &in_force).is_empty());
        in_force.insert("retention.ms".to_owned(), "6".to_owned());
        let changes = changes_to(&declaration, &in_force);
        assert_eq!(
            changes,
            [("retention.ms".to_owned(), "5".to_owned())].into()
        );
    }
}
