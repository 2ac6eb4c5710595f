//! One producer that sends bursts after silence, in the order of their times, and a job whose
//! partitions become idle in between. No record may be late.
//!
//! This runs after the faults have ended. A fault may delay a batch past any grace period.

use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::messages::produce_request::PartitionProduceData;

use crate::client::Client;
use crate::host::{WALL_START_MS, sleep_ms};
use crate::windows::{producer_id, send};

pub const SOURCE: &str = "bursts";
pub const PARTITIONS: i32 = 3;
pub const DERIVED: &str = "bursts-per-window";
pub const LATE: &str = "bursts-late";

const IDLE_TIMEOUT_MS: u64 = 1_500;
const BURSTS: i64 = 2;
/// The records of each burst fill this many windows, with one record from each partition.
const WINDOWS_PER_BURST: i64 = 5;
pub const WINDOWS: i64 = BURSTS * WINDOWS_PER_BURST;

/// One seed in three has bursts.
pub fn has_bursts(seed: u64) -> bool {
    seed % 3 == 1
}

pub fn declaration() -> String {
    format!(
        "topic: {DERIVED}\nfrom: {{ topic: {SOURCE} }}\n\
         time: {{ field: t, unit: ms, max_out_of_orderness: 0s, idle_timeout: {IDLE_TIMEOUT_MS}ms }}\n\
         where: k = 'a'\ngroup_by: [k]\nwindow: {{ tumbling: 1s }}\n\
         aggregate: {{ n: count(*), total: sum(t) }}\nlate: {{ topic: {LATE} }}\n"
    )
}

/// Before the first burst all partitions are idle. Before the second, one still gets records.
pub async fn produce(mut client: Client) {
    let producer_id = producer_id(&mut client).await;
    let mut sequences = [0; PARTITIONS as usize];
    let mut write = async |client: &mut Client, partition: i32, key: &str, times: &[i64]| {
        let sequence = &mut sequences[partition as usize];
        let mut batch = BatchBuilder::new().producer(producer_id, 0, *sequence);
        for time in times.iter().map(|time| WALL_START_MS + time) {
            let json = format!(r#"{{"k":"{key}","t":{time}}}"#);
            batch = batch.record(time, None, Some(json.as_bytes()));
        }
        *sequence += times.len() as i32;
        let data = PartitionProduceData::default()
            .with_index(partition)
            .with_records(Some(batch.build().expect("a batch of valid records")));
        send(client, SOURCE, data).await;
    };
    for burst in 0..BURSTS {
        let windows = burst * WINDOWS_PER_BURST..(burst + 1) * WINDOWS_PER_BURST;
        let first = client.random.below(PARTITIONS as u64) as i32;
        for _ in 0..4 {
            if burst > 0 {
                write(&mut client, first, "trickle", &[windows.start * 1_000]).await;
            }
            sleep_ms(IDLE_TIMEOUT_MS / 2).await;
        }
        for partition in (first..first + PARTITIONS).map(|index| index % PARTITIONS) {
            let times = windows
                .clone()
                .map(|window| window * 1_000 + i64::from(partition));
            write(&mut client, partition, "a", &Vec::from_iter(times)).await;
        }
    }
}
