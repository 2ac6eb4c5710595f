//! The folders of `streamgauge init`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, only_streamgauge, streamgauge};
use streamgauge_tests::process::{Finished, run};

const TIME_MAX: Duration = Duration::from_secs(60);

fn in_directory(directory: &Path, arguments: &[&str]) -> Finished {
    let mut command = streamgauge();
    command.args(arguments).current_dir(directory);
    run(command, TIME_MAX)
}

fn files(root: &Path) -> BTreeMap<String, String> {
    let (mut pending, mut found) = (vec![root.to_owned()], BTreeMap::new());
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|it| it.unwrap().path()));
        } else {
            let name = path.strip_prefix(root).unwrap().display().to_string();
            found.insert(name, fs::read_to_string(&path).unwrap());
        }
    }
    found
}

#[test]
fn each_starter_is_written_once_passes_its_tests_and_applies_without_a_warning() {
    if only_streamgauge("init") {
        return;
    }
    let original = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/starters");
    let receivers = format!("alert.receivers.file={}/receivers.yaml", original.display());
    let broker = Broker::start_with(
        "starters",
        &[&receivers, "http.listeners=127.0.0.1:0", NO_DISK_ALERT],
    );
    let directory = tempfile::tempdir().unwrap();
    let here = |arguments: &[&str]| in_directory(directory.path(), arguments);
    let listed = here(&["init"]).expect_success("init");
    let names = Vec::from_iter(
        listed
            .lines()
            .map_while(|line| line.split_once(' '))
            .map(|it| it.0),
    );
    assert_eq!(names, ["opentelemetry", "prometheus", "nginx", "shop"]);
    for name in test_scale::sample(1, names) {
        here(&["init", name]).expect_success(name);
        let folder = directory.path().join(name);
        let written = files(&folder);
        assert_eq!(written, files(&original.join(name)));
        let tests = written
            .keys()
            .filter(|it| it.starts_with("tests/") && it.ends_with(".yaml"));
        let test = Vec::from_iter(
            ["test", "--strict"]
                .into_iter()
                .chain(tests.map(String::as_str)),
        );
        in_directory(&folder, &test).expect_success(name);
        let applied = here(&["apply", "-f", name, "-b", &broker.bootstrap()]);
        assert_eq!(applied.stderr, "", "{name}");
        applied.expect_success(name);

        fs::remove_file(folder.join("topics.yaml")).unwrap();
        let again = here(&["init", name]);
        assert!(
            again.stderr.contains("exists, so nothing was written"),
            "{}",
            again.stderr
        );
        assert!(!folder.join("topics.yaml").exists());
    }
}
