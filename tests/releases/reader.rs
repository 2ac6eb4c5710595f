//! Reads whole topics in this process. Unlike the command `consume`, it needs no timeout to find
//! the end of a topic, and it skips aborted transactions.

use std::time::Duration;

use streamgauge_client::{
    Client, ClientError, ClientOptions, ConsumedRecord, Consumer, ConsumerOptions, StartOffset,
    TopicPartition,
};
use streamgauge_tests::broker::Broker;
use tokio::runtime::{Builder, Runtime};

use crate::TIME_MAX;

const POLL_WAIT: Duration = Duration::from_millis(100);

pub struct Reader {
    consumer: Consumer,
    runtime: Runtime,
}

impl Reader {
    pub fn connect(broker: &Broker) -> Reader {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime");
        let client = runtime.block_on(Client::connect(ClientOptions {
            operation_timeout: TIME_MAX,
            ..ClientOptions::new(&broker.bootstrap())
        }));
        let options = ConsumerOptions {
            reset: None,
            reads_committed: true,
            ..ConsumerOptions::default()
        };
        let consumer = Consumer::new(client.expect("a connection"), options);
        Reader { consumer, runtime }
    }

    /// The committed records of a topic from offset 0 on, by partition. Waits for the topic.
    pub fn records(&mut self, topic: &str) -> Vec<ConsumedRecord> {
        let read = self.runtime.block_on(read(&mut self.consumer, topic));
        read.unwrap_or_else(|error| panic!("{topic} cannot be read: {error}"))
    }
}

async fn read(consumer: &mut Consumer, topic: &str) -> Result<Vec<ConsumedRecord>, ClientError> {
    let mut records = Vec::new();
    for index in consumer.client().partitions_of(topic).await? {
        let partition = TopicPartition::new(topic, index);
        let end = consumer.end_offset(&partition).await?;
        consumer.unassign_all();
        consumer
            .assign(partition.clone(), StartOffset::At(0))
            .await?;
        while consumer.position(&partition) < Some(end) {
            records.extend(consumer.poll(POLL_WAIT).await?);
        }
    }
    Ok(records)
}
