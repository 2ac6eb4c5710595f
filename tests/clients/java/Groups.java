// Apache Kafka's Java consumer with group.protocol=consumer (KIP-848), against the broker at args[0].

import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.InvalidConfigurationException;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.coordinator.group.GroupCoordinatorRecordSerde;

public class Groups {
    static String bootstrap;
    static Admin admin;

    public static void main(String[] args) throws Exception {
        bootstrap = args[0];
        admin = Admin.create(Map.of("bootstrap.servers", bootstrap));
        aStaticMemberKeepsItsPartitions();
        aRollingUpgradeAndRollbackPauseNobody();
        offsetsAreCommittedInATransaction();
        aGroupHasSettings();
        kafkaReadsTheRecords();
        System.exit(0);
    }

    static void aStaticMemberKeepsItsPartitions() throws Exception {
        create("static", 4);
        var settings = Map.of("group.instance.id", "one", "group.remote.assignor", "range");
        var one = new Member("static", "consumer", settings);
        var two = new Member("static", "consumer", Map.of());
        settle(2, one, two);
        var before = describe("static");
        equal(List.of(before.type(), before.partitionAssignor()), List.of(GroupType.CONSUMER, "range"), "the group");
        var owned = Set.copyOf(one.owned);
        one.close();
        one = new Member("static", "consumer", settings);
        settle(2, one, two);
        equal(List.of(one.owned, describe("static").groupEpoch()), List.of(owned, before.groupEpoch()), "after the restart");
        admin.createPartitions(Map.of("static", NewPartitions.increaseTo(6))).all().get();
        settle(3, one, two);
        one.close();
        admin.removeMembersFromConsumerGroup("static", new RemoveMembersFromConsumerGroupOptions(List.of(new MemberToRemove("one")))).all().get();
        settle(6, two);
        two.close();
    }

    static void aRollingUpgradeAndRollbackPauseNobody() throws Exception {
        create("mixed", 6);
        var classic = Map.of("heartbeat.interval.ms", "100", "partition.assignment.strategy", CooperativeStickyAssignor.class.getName());
        var old = new Member("mixed", "classic", classic);
        settle(6, old);
        var upgraded = new Member("mixed", "consumer", Map.of());
        settle(3, old, upgraded);
        var late = new Member("mixed", "classic", classic);
        settle(2, old, upgraded, late);
        equal(describe("mixed").type(), GroupType.CONSUMER, "the mixed group");
        equal(List.of(old.revoked, upgraded.revoked), List.of(4, 1), "revocations");
        upgraded.close();
        settle(3, old, late);
        equal(describe("mixed").type(), GroupType.CLASSIC, "after the rollback");
        equal(List.of(old.revoked, late.revoked), List.of(4, 0), "revocations after the rollback");
        old.close();
        late.close();
    }

    static void offsetsAreCommittedInATransaction() throws Exception {
        create("read", 1);
        var partition = new TopicPartition("read", 0);
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "transactional.id", "t");
        try (var consumer = consumer("read", "consumer", Map.of());
                var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            consumer.subscribe(new SubscriptionPattern("re.d"));
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("read", new byte[1]));
            producer.commitTransaction();
            waitFor("the record", () -> !consumer.poll(Duration.ofMillis(50)).isEmpty());
            producer.beginTransaction();
            producer.sendOffsetsToTransaction(Map.of(partition, new OffsetAndMetadata(1)), consumer.groupMetadata());
            producer.commitTransaction();
            equal(consumer.committed(Set.of(partition)).get(partition).offset(), 1L, "the offset");
        }
    }

    static void aGroupHasSettings() throws Exception {
        var group = new ConfigResource(ConfigResource.Type.GROUP, "configured");
        String name = "consumer.session.timeout.ms";
        Callable<ConfigEntry> entry = () -> admin.describeConfigs(List.of(group)).all().get().get(group).get(name);
        equal(entry.call().value(), "45000", "the default");
        set(group, name, "50000");
        waitFor("the setting", () -> entry.call().value().equals("50000"));
        equal(entry.call().source(), ConfigEntry.ConfigSource.DYNAMIC_GROUP_CONFIG, "the source");
        try {
            set(group, name, "1000");
            throw new AssertionError("a timeout below the minimum was accepted");
        } catch (ExecutionException error) {
            equal(error.getCause().getClass(), InvalidConfigurationException.class, "the error");
        }
    }

    /** Kafka's own code reads each record of the groups above, and writes it as the same bytes. */
    static void kafkaReadsTheRecords() throws Exception {
        var serde = new GroupCoordinatorRecordSerde();
        var partition = new TopicPartition("__consumer_offsets", 0);
        var types = new TreeSet<Integer>();
        try (var consumer = consumer("unused", "classic", Map.of())) {
            consumer.assign(List.of(partition));
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            waitFor("the end", () -> {
                for (var record : consumer.poll(Duration.ofMillis(50))) {
                    var read = serde.deserialize(ByteBuffer.wrap(record.key()), record.value() == null ? null : ByteBuffer.wrap(record.value()));
                    equal(Arrays.toString(serde.serializeValue(read)), Arrays.toString(record.value()), read.toString());
                    types.add((int) read.key().apiKey());
                }
                return consumer.position(partition) >= end;
            });
        }
        equal(types, Set.of(1, 2, 3, 5, 6, 7, 8, 16), "the record types");
    }

    /** A consumer of the topic with its group's name, which polls on a thread of its own. */
    static class Member implements ConsumerRebalanceListener {
        static final Set<TopicPartition> ALL_OWNED = ConcurrentHashMap.newKeySet();
        static volatile String fault;
        final Set<TopicPartition> owned = ConcurrentHashMap.newKeySet();
        final Thread thread;
        volatile int revoked;
        volatile boolean isClosed;

        Member(String name, String protocol, Map<String, String> settings) {
            thread = new Thread(() -> {
                try (var consumer = consumer(name, protocol, settings)) {
                    consumer.subscribe(List.of(name), this);
                    while (!isClosed) consumer.poll(Duration.ofMillis(50));
                } catch (RuntimeException error) {
                    fault = error.toString();
                }
            });
            thread.setDaemon(true);
            thread.start();
        }

        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            for (var partition : partitions) if (!ALL_OWNED.add(partition)) fault = partition + " has two owners";
            owned.addAll(partitions);
        }

        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            revoked += partitions.size();
            owned.removeAll(partitions);
            ALL_OWNED.removeAll(partitions);
        }

        void close() throws Exception {
            isClosed = true;
            thread.join();
        }
    }

    static void settle(int each, Member... members) throws Exception {
        waitFor(each + " partitions each", () -> {
            equal(Member.fault, null, "a consumer");
            return Arrays.stream(members).allMatch(member -> member.owned.size() == each);
        });
    }

    static KafkaConsumer<byte[], byte[]> consumer(String group, String protocol, Map<String, String> settings) {
        Map<String, Object> all = new HashMap<>(settings);
        all.putAll(Map.of("bootstrap.servers", bootstrap, "group.id", group, "group.protocol", protocol,
            "auto.offset.reset", "earliest", "enable.auto.commit", "false"));
        return new KafkaConsumer<>(all, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    static void create(String topic, int partitions) throws Exception {
        admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 1))).all().get();
    }

    static ConsumerGroupDescription describe(String group) throws Exception {
        return admin.describeConsumerGroups(List.of(group)).all().get().get(group);
    }

    static void set(ConfigResource resource, String name, String value) throws Exception {
        var change = new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(resource, List.of(change))).all().get();
    }

    static void equal(Object got, Object wanted, String what) {
        if (!Objects.equals(got, wanted)) throw new AssertionError(what + ": got " + got + ", wanted " + wanted);
    }

    static void waitFor(String what, Callable<Boolean> question) throws Exception {
        long deadline = System.currentTimeMillis() + 30_000;
        while (!question.call()) {
            if (System.currentTimeMillis() > deadline) throw new AssertionError("not after 30 s: " + what);
            Thread.sleep(10);
        }
    }
}
