//! MirrorMaker 2 as a dedicated process that copies records in one direction.

use std::fs;
use std::path::PathBuf;
use std::process::Child;

use streamgauge_benches::server::{KAFKA_JVM_OPTIONS, KEEP_JIT_THREADS, Server};
use streamgauge_tests::fetch::mirror_maker;
use streamgauge_tests::process::{latest_output, spawn_logged};

const PROPERTIES: &str = "\
clusters=source,target
source->target.enabled=true
replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
dedicated.mode.enable.internal.rest=false
emit.heartbeats.enabled=false
emit.checkpoints.enabled=false
sync.topic.acls.enabled=false
plugin.discovery=service_load
replication.factor=1
heartbeats.topic.replication.factor=1
offset-syncs.topic.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
config.storage.replication.factor=1
";

/// The process is killed when this is dropped.
pub struct MirrorMaker {
    process: Child,
    log: PathBuf,
}

impl MirrorMaker {
    pub fn start(source: &Server, target: &Server, topics: &str) -> MirrorMaker {
        let overrides = std::env::var("BENCH_MIRROR_MAKER").unwrap_or_default();
        let properties = format!(
            "{PROPERTIES}source.bootstrap.servers={}\ntarget.bootstrap.servers={}\n\
             source->target.topics={topics}\n{}\n",
            source.address(),
            target.address(),
            overrides.replace(' ', "\n")
        );
        let file = target.data_dir().with_file_name("mirror-maker.properties");
        let log = file.with_extension("log");
        fs::write(&file, properties).expect("the properties can be written");
        let mut java = mirror_maker().expect("Java is installed");
        // The tests' options make Java start fast and run slowly. Later options override them.
        java.args(["-XX:TieredStopAtLevel=4", "-XX:-UseSerialGC"])
            .args(KAFKA_JVM_OPTIONS)
            .arg(KEEP_JIT_THREADS)
            .arg("org.apache.kafka.connect.mirror.MirrorMaker")
            .arg(file);
        let process = spawn_logged(java, &log);
        MirrorMaker { process, log }
    }

    pub fn process_id(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for MirrorMaker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            eprintln!("--- MirrorMaker's log\n{}", latest_output(&self.log));
        }
    }
}
