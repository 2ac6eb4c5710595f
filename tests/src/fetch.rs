//! Clients that others wrote: fetched once, kept in a cache, used by every test.
//!
//! Versions are pinned in `clients/java/pom.xml`, `clients/python/requirements.txt`,
//! `flink/pom.xml`, `changes/pom.xml`, `durability/tiering/pom.xml` and `page/package.json`. A
//! cached set of clients is used as long as its pin has not changed. If a runtime is missing on
//! this machine, the tests say so loudly, and fail under `CI`.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};

use crate::process::run;

/// The first fetch goes over the network and may be slow.
const FETCH_TIME_MAX: Duration = Duration::from_secs(600);

/// Options for a short-lived JVM that starts fast.
const JAVA_OPTIONS: [&str; 5] = [
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-Xshare:auto",
    "-Xmx512m",
    "-Dorg.slf4j.simpleLogger.showDateTime=true",
];

/// `java` with Apache Kafka's jars on its class path. The caller adds the main class (or a `.java`
/// file).
pub fn java() -> Option<Command> {
    Some(java_with(&kafka_jars()?))
}

/// `java` with the clients of an earlier version of Apache Kafka on its class path.
pub fn java_of(version: &str) -> Option<Command> {
    let pom = clients_dir().join("java/earlier/pom.xml");
    let version_setting = format!("-Dkafka.version={version}");
    let jars = maven(
        &format!("kafka-clients-{version}"),
        &pom,
        &[&version_setting],
    )?;
    Some(java_with(&jars))
}

/// Like [`java`], with Apache Kafka 4.4, whose share groups have dead-letter queues.
pub fn java_4_4() -> Option<Command> {
    Some(java_with(&kafka_4_4_jars()?))
}

/// `java` with Spring Kafka on its class path.
pub fn spring_kafka() -> Option<Command> {
    let pom = clients_dir().join("share/spring/pom.xml");
    Some(java_with(&maven("spring-kafka", &pom, &[])?))
}

/// `java` with MirrorMaker 2 on its class path.
pub fn mirror_maker() -> Option<Command> {
    let pom = clients_dir().join("java/mirror/pom.xml");
    Some(java_with(&maven("mirror-maker", &pom, &[])?))
}

/// `java` with Kafka's broker and `LocalTieredStorage` on its class path.
pub fn tiered_kafka() -> Option<Command> {
    let pom = Path::new(env!("CARGO_MANIFEST_DIR")).join("durability/tiering/pom.xml");
    Some(java_with(&maven("tiered-kafka", &pom, &[])?))
}

/// `java` with Apache Flink, its SQL planner and its Kafka connector on its class path.
pub fn flink() -> Option<Command> {
    let pom = Path::new(env!("CARGO_MANIFEST_DIR")).join("flink/pom.xml");
    Some(java_with(&maven("flink", &pom, &[])?))
}

/// `java` with Kafka Connect and Debezium's connector for PostgreSQL on its class path.
pub fn debezium() -> Option<Command> {
    let pom = Path::new(env!("CARGO_MANIFEST_DIR")).join("changes/pom.xml");
    Some(java_with(&maven("debezium", &pom, &[])?))
}

/// The directory with OpenTelemetry's Java agent.
pub fn java_agent() -> Option<PathBuf> {
    let pom = Path::new(env!("CARGO_MANIFEST_DIR")).join("ingest/drills/services/pom.xml");
    maven("java-agent", &pom, &[])
}

fn java_with(jars: &Path) -> Command {
    let class_path = jars.join("*");
    let level = std::env::var("STREAMGAUGE_TEST_JAVA_LOG");
    let level = level.as_deref().unwrap_or("error");
    let mut command = Command::new("java");
    command
        .args(JAVA_OPTIONS)
        .arg(format!("-Dorg.slf4j.simpleLogger.defaultLogLevel={level}"))
        .arg("-cp")
        .arg(class_path);
    command
}

/// The directory with Apache Kafka's jars: broker, clients and tools.
pub fn kafka_jars() -> Option<PathBuf> {
    maven("kafka", &clients_dir().join("java/pom.xml"), &[])
}

/// Like [`kafka_jars`], with Apache Kafka 4.4.
pub fn kafka_4_4_jars() -> Option<PathBuf> {
    let pom = clients_dir().join("java/pom.xml");
    maven("kafka-4.4.0", &pom, &["-Dkafka.version=4.4.0"])
}

/// The directory with the jars that `pom` names.
fn maven(name: &str, pom: &Path, settings: &[&str]) -> Option<PathBuf> {
    if !on_path("java") || !on_path("mvn") {
        return missing(
            "Java 25 and Maven",
            "Apache Kafka's own clients, tools and broker, Apache Flink and Debezium,",
        );
    }
    Some(cached(name, pom, |into| {
        let mut maven = Command::new("mvn");
        maven
            .args(["-q", "-B", "-f"])
            .arg(pom)
            .args(settings)
            .arg("dependency:copy-dependencies");
        maven.arg(format!("-DoutputDirectory={}", into.display()));
        run(maven, FETCH_TIME_MAX).expect_success("fetching jars with Maven");
    }))
}

/// A Python with confluent-kafka (librdkafka) and kafka-python.
pub fn python() -> Option<PathBuf> {
    let requirements = clients_dir().join("python/requirements.txt");
    python_with(
        "python",
        &requirements,
        "librdkafka's and kafka-python's clients",
    )
}

/// A Python with the packages that a file names.
pub fn python_with(name: &str, requirements: &Path, needed_by: &str) -> Option<PathBuf> {
    if !on_path("python3") {
        return missing("Python 3", needed_by);
    }
    let environment = cached(name, requirements, |into| {
        let mut venv = Command::new("python3");
        venv.args(["-m", "venv"]).arg(into);
        run(venv, FETCH_TIME_MAX).expect_success("making a Python environment");
        let mut pip = Command::new(into.join("bin/python"));
        pip.args([
            "-m",
            "pip",
            "install",
            "-q",
            "--disable-pip-version-check",
            "--only-binary",
            ":all:",
            "-r",
        ])
        .arg(requirements);
        run(pip, FETCH_TIME_MAX).expect_success("fetching Python packages");
    });
    Some(environment.join("bin/python"))
}

/// The directory of the Node modules with which the tests drive a browser.
pub fn node_modules() -> Option<PathBuf> {
    node_packages("node", "page/package.json")
}

/// The directory of the Node modules that a package file below `tests/` names.
pub fn node_packages(name: &str, package: &str) -> Option<PathBuf> {
    if !on_path("node") || !on_path("npm") {
        return missing("Node 26 with npm", "the page and KafkaJS");
    }
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join(package);
    let directory = cached(name, &package, |into| {
        fs::create_dir_all(into).expect("the directory can be made");
        fs::copy(&package, into.join("package.json")).expect("the package file can be copied");
        let mut npm = Command::new("npm");
        npm.args(["install", "--no-audit", "--no-fund", "--loglevel=error"])
            .current_dir(into);
        run(npm, FETCH_TIME_MAX).expect_success("fetching Node modules");
    });
    Some(directory.join("node_modules"))
}

/// Builds the Go program in a directory.
pub fn go_program(name: &str, source: &Path) -> Option<PathBuf> {
    if !on_path("go") {
        return missing("Go", "Go's clients");
    }
    let files = ["go.mod", "main.go"]
        .map(|file| fs::read(source.join(file)).expect("the source can be read"));
    let directory = cached_as(name, &files.concat(), |into| {
        let mut go = Command::new("go");
        go.args(["build", "-buildvcs=false", "-o"])
            .arg(into.join(name))
            .current_dir(source);
        run(go, FETCH_TIME_MAX).expect_success("building a Go program");
    });
    Some(directory.join(name))
}

/// An OpenTelemetry Collector with the components that a directory's Go program names. It is built
/// without optimization.
pub fn collector(source: &Path) -> Option<PathBuf> {
    if !on_path("go") {
        return missing("Go", "the OpenTelemetry Collector");
    }
    let names = ["go.mod", "main.go"];
    let files = names.map(|file| fs::read(source.join(file)).expect("the source can be read"));
    let directory = cached_as("collector", &files.concat(), |into| {
        fs::create_dir_all(into).expect("the cache directory can be made");
        for (name, text) in names.iter().zip(&files) {
            fs::write(into.join(name), text).expect("the source can be copied");
        }
        let mut go = Command::new("go");
        go.args([
            "build",
            "-mod=mod",
            "-buildvcs=false",
            "-gcflags=all=-N -l",
            "-ldflags=-s -w",
        ])
        .current_dir(into);
        run(go, FETCH_TIME_MAX).expect_success("building the Collector");
    });
    Some(directory.join("collector"))
}

/// The tests of franz-go's package `kgo`, as a program.
pub fn franz_go_tests() -> Option<PathBuf> {
    const MODULE: &str = "module suite\ngo 1.27.0\nrequire github.com/twmb/franz-go v1.22.6\n";
    if !on_path("go") {
        return missing("Go", "franz-go's tests");
    }
    let directory = cached_as("franz-go-tests", MODULE.as_bytes(), |into| {
        fs::create_dir_all(into).expect("the cache directory can be made");
        fs::write(into.join("go.mod"), MODULE).expect("go.mod can be written");
        let mut go = Command::new("go");
        go.args(["test", "-mod=mod", "-c", "github.com/twmb/franz-go/pkg/kgo"])
            .current_dir(into);
        run(go, FETCH_TIME_MAX).expect_success("building franz-go's tests");
    });
    Some(directory.join("kgo.test"))
}

/// Prometheus 3, which Debian lacks. It is built from its Go module, without optimization and
/// without the plugins for service discovery.
pub fn prometheus_3() -> Option<PathBuf> {
    const MODULE: &str = "github.com/prometheus/prometheus@v0.308.1";
    if !on_path("go") {
        return missing("Go", "Prometheus 3");
    }
    let directory = cached_as("prometheus-3", MODULE.as_bytes(), |into| {
        fs::create_dir_all(into).expect("the cache directory can be made");
        let script = r#"
            source=$(go mod download -json "$1" | sed -n 's/.*"Dir": "\(.*\)",/\1/p')
            cp -r --no-preserve=mode "$source" source
            rm source/plugins/plugins.go
            go build -C source -trimpath -buildvcs=false -gcflags='all=-N -l' -ldflags='-s -w' \
              -o ../prometheus ./cmd/prometheus
            rm -r source"#;
        let mut build = Command::new("sh");
        build.args(["-ec", script, "sh", MODULE]).current_dir(into);
        run(build, 3 * FETCH_TIME_MAX).expect_success("building Prometheus 3");
    });
    Some(directory.join("prometheus"))
}

/// The Chromium browser, which must come from a system package.
pub fn chromium() -> Option<PathBuf> {
    let names = ["chromium", "chromium-browser", "google-chrome"];
    let found = names.into_iter().find_map(find_on_path);
    found.or_else(|| missing("Chromium", "the page"))
}

/// Firefox, and the Node modules that drive it.
pub fn firefox() -> Option<(PathBuf, PathBuf)> {
    let found = ["firefox-esr", "firefox"]
        .into_iter()
        .find_map(find_on_path);
    let program = found.or_else(|| missing("Firefox", "the page in Firefox"))?;
    let modules = node_packages("node-firefox", "page/firefox/package.json")?;
    Some((program, modules))
}

/// The `kcat` program, which must come from a system package.
pub fn kcat() -> Option<&'static str> {
    ["kcat", "kafkacat"]
        .into_iter()
        .find(|name| on_path(name))
        .or_else(|| missing("kcat", "the kcat test"))
}

/// The directory with the files of a Debian package. It is not installed, so no service starts. It
/// must not need libraries that are missing here.
pub fn debian(package: &str) -> Option<PathBuf> {
    if !on_path("apt-get") || !on_path("dpkg-deb") {
        return missing(&format!("the Debian package {package}"), "tests with it");
    }
    let cached = cached_as(package, package.as_bytes(), |into| {
        fs::create_dir_all(into).expect("the cache directory can be made");
        let apt = |arguments: &[&str]| {
            let mut apt = Command::new("apt-get");
            apt.arg("-q").args(arguments).current_dir(into);
            run(apt, FETCH_TIME_MAX)
        };
        // A new machine does not know yet which packages there are.
        if !apt(&["download", package]).status.success() {
            apt(&["update"]).expect_success("apt-get update");
            apt(&["download", package]).expect_success("fetching a Debian package");
        }
        let files = fs::read_dir(into).expect("the cache directory can be read");
        for file in files {
            let mut unpack = Command::new("dpkg-deb");
            let file = file.expect("the cache directory can be read").path();
            unpack.arg("-x").arg(&file).arg(into);
            run(unpack, FETCH_TIME_MAX).expect_success("unpacking a Debian package");
            fs::remove_file(file).expect("files can be removed");
        }
    });
    Some(cached)
}

/// The directory with the sources of the client programs.
pub fn clients_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients")
}

/// The build directory of the workspace, found from the running test
/// (see [`profile_dir`]).
pub fn target_dir() -> PathBuf {
    profile_dir()
        .parent()
        .expect("a profile lies in a target directory")
        .to_owned()
}

/// The directory of the profile that the running test was built with.
pub fn profile_dir() -> PathBuf {
    let test = std::env::current_exe().expect("a running program has a path");
    // Tests lie in `<profile>/build/<package>/<hash>/out`.
    let build = test.ancestors().find(|it| it.ends_with("build"));
    let profile = build.and_then(Path::parent);
    profile
        .expect("tests lie in Cargo's build directory")
        .to_owned()
}

/// Reports that something is missing which a test needs. Fails the test under `CI`, and skips it
/// elsewhere.
pub fn missing<T>(runtime: &str, needed_by: &str) -> Option<T> {
    assert!(
        std::env::var_os("CI").is_none(),
        "{runtime} is missing, and {needed_by} need it"
    );
    report_skipped(&format!(
        "{runtime} is missing on this machine, so {needed_by} were not tested"
    ));
    None
}

/// Prints the line by which `tests/steps.sh` knows that a test was skipped.
pub fn report_skipped(reason: &str) {
    // The test harness would swallow `eprintln!`, since the test passes.
    let line = format!("\n!!! SKIPPED: {reason} !!!\n");
    let _ = std::io::stderr().write_all(line.as_bytes());
}

pub fn on_path(program: &str) -> bool {
    find_on_path(program).is_some()
}

fn find_on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut places = std::env::split_paths(&path).map(|directory| directory.join(program));
    places.find(|place| place.is_file())
}

/// A directory that is filled once for a given pin file. Other processes wait for the one that
/// fills it.
fn cached(name: &str, pin: &Path, fill: impl FnOnce(&Path)) -> PathBuf {
    let wanted = fs::read(pin).expect("the pin file can be read");
    cached_as(name, &wanted, fill)
}

/// Like [`cached`], for a pin that is no file.
fn cached_as(name: &str, wanted: &[u8], fill: impl FnOnce(&Path)) -> PathBuf {
    let cache = std::env::var_os("STREAMGAUGE_TEST_CACHE")
        .map_or_else(|| target_dir().join("e2e-cache"), PathBuf::from);
    let _lock = lock(&cache, name);
    let (directory, stamp) = (cache.join(name), cache.join(format!("{name}.pin")));
    if fs::read(&stamp).is_ok_and(|have| have == wanted) {
        return directory;
    }
    let _ = fs::remove_dir_all(&directory);
    fill(&directory);
    fs::write(&stamp, wanted).expect("the stamp can be written");
    directory
}

/// Waits for a lock that excludes other threads and processes until the file is dropped.
pub fn lock(directory: &Path, name: &str) -> File {
    fs::create_dir_all(directory).expect("the directory of the lock can be made");
    let file = File::create(directory.join(format!("{name}.lock")));
    let file = file.expect("the lock file can be made");
    flock(&file, FlockOperation::LockExclusive).expect("the lock file can be locked");
    file
}
