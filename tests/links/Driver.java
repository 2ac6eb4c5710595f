// Kafka's Java clients as a service, so that all scenarios share one JVM. A connection carries one
// request and its response, each a line of JSON. A character of a string is one byte of a record.

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.*;
import java.io.*;
import java.net.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.quota.*;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.common.serialization.*;

public class Driver {
    static final ObjectMapper JSON = new ObjectMapper();
    static final Duration POLL = Duration.ofMillis(50);
    static final long READ_NANOS_MAX = Duration.ofSeconds(90).toNanos();
    static final Map<String, Admin> admins = new ConcurrentHashMap<>();
    static final Map<Integer, Producer<byte[], byte[]>> producers = new ConcurrentHashMap<>();
    static final Map<Integer, Consumer<byte[], byte[]>> members = new ConcurrentHashMap<>();

    public record Entry(
        int partition, long offset, String key, String value, List<List<String>> headers,
        long timestamp, String timestamp_type) {}

    public record Request(
        String call, int id, String bootstrap, String topic, int partition, int count, long offset,
        Map<String, String> configs, List<List<Integer>> replicas, List<Entry> records,
        String user, String password, List<List<String>> acls) {}

    public static void main(String[] arguments) throws Exception {
        var loopback = InetAddress.getByName("127.0.0.1");
        var listener = new ServerSocket(Integer.parseInt(arguments[0]), 100, loopback);
        while (true) {
            var socket = listener.accept();
            new Thread(() -> serve(socket)).start();
        }
    }

    static void serve(Socket socket) {
        try (socket) {
            var input = new BufferedReader(new InputStreamReader(socket.getInputStream(), UTF_8));
            var response = new HashMap<String, Object>();
            try {
                response.put("result", handle(JSON.readValue(input.readLine(), Request.class)));
            } catch (Exception error) {
                response.put("error", error + ", caused by " + error.getCause());
            }
            socket.getOutputStream().write(JSON.writeValueAsBytes(response));
        } catch (IOException error) {
            error.printStackTrace();
        }
    }

    static Object handle(Request request) throws Exception {
        var producer = producers.get(request.id);
        switch (request.call) {
            case "open_producer" -> openProducer(request);
            case "begin" -> producer.beginTransaction();
            case "send" -> send(producer, request);
            case "commit" -> producer.commitTransaction();
            case "abort" -> producer.abortTransaction();
            case "close_producer" -> producers.remove(request.id).close(Duration.ZERO);
            case "join" -> {
                members.put(request.id, consumer(request.bootstrap, request.configs));
                members.get(request.id).subscribe(List.of(request.topic));
            }
            case "leave" -> members.remove(request.id).close();
            case "share" -> share(request);
            case "take" -> { return take(members.get(request.id), request.count); }
            case "read" -> { return read(request); }
            default -> { return administer(request); }
        }
        return null;
    }

    static void openProducer(Request request) {
        var configs = new HashMap<String, Object>(request.configs);
        configs.put("bootstrap.servers", request.bootstrap);
        // Only the flush ends a batch, so one call makes one batch for each partition.
        configs.put("linger.ms", 30_000);
        var bytes = new ByteArraySerializer();
        var producer = new KafkaProducer<>(configs, bytes, bytes);
        producers.put(request.id, producer);
        if (configs.containsKey("transactional.id")) producer.initTransactions();
    }

    static void send(Producer<byte[], byte[]> producer, Request request) throws Exception {
        var sent = new ArrayList<Future<RecordMetadata>>();
        for (var entry : request.records) {
            Long timestamp = entry.timestamp == 0 ? null : entry.timestamp;
            var record = new ProducerRecord<>(
                request.topic, entry.partition, timestamp, bytes(entry.key), bytes(entry.value));
            if (entry.headers != null) {
                entry.headers.forEach(h -> record.headers().add(h.get(0), bytes(h.get(1))));
            }
            sent.add(producer.send(record));
        }
        producer.flush();
        for (var future : sent) future.get();
    }

    static Consumer<byte[], byte[]> consumer(String bootstrap, Map<String, String> more) {
        var configs = new HashMap<String, Object>(more);
        configs.put("bootstrap.servers", bootstrap);
        configs.put("isolation.level", "read_committed");
        configs.put("auto.offset.reset", "earliest");
        configs.put("enable.auto.commit", false);
        configs.put("enable.metrics.push", false);
        configs.put("allow.auto.create.topics", false);
        configs.put("fetch.max.wait.ms", 100);
        var bytes = new ByteArrayDeserializer();
        return new KafkaConsumer<>(configs, bytes, bytes);
    }

    /** Reads in a share group until a record arrives. The group starts at the topic's beginning. */
    static void share(Request request) throws Exception {
        var group = new ConfigResource(ConfigResource.Type.GROUP, request.configs.get("group.id"));
        var reset = new ConfigEntry("share.auto.offset.reset", "earliest");
        var change = new AlterConfigOp(reset, AlterConfigOp.OpType.SET);
        admins.get(request.bootstrap).incrementalAlterConfigs(Map.of(group, List.of(change)))
            .all().get();
        var configs = new HashMap<String, Object>(request.configs);
        configs.put("bootstrap.servers", request.bootstrap);
        var bytes = new ByteArrayDeserializer();
        try (var consumer = new KafkaShareConsumer<>(configs, bytes, bytes)) {
            consumer.subscribe(List.of(request.topic));
            long begun = System.nanoTime();
            while (consumer.poll(POLL).isEmpty()) {
                if (System.nanoTime() - begun > READ_NANOS_MAX) throw new TimeoutException();
            }
        }
    }

    static List<Entry> take(Consumer<byte[], byte[]> member, int count) throws Exception {
        var entries = new ArrayList<Entry>();
        long begun = System.nanoTime();
        while (entries.size() < count) poll(member, entries, begun);
        member.commitSync();
        return entries;
    }

    static List<Entry> read(Request request) throws Exception {
        try (var consumer = consumer(request.bootstrap, Map.of())) {
            var partitions = consumer.partitionsFor(request.topic).stream()
                .map(info -> new TopicPartition(info.topic(), info.partition())).toList();
            consumer.assign(partitions);
            var entries = new ArrayList<Entry>();
            long begun = System.nanoTime();
            for (var end : consumer.endOffsets(partitions).entrySet()) {
                while (consumer.position(end.getKey()) < end.getValue()) {
                    poll(consumer, entries, begun);
                }
            }
            entries.sort(Comparator.comparing(Entry::partition));
            return entries;
        }
    }

    static void poll(Consumer<byte[], byte[]> consumer, List<Entry> entries, long begun)
            throws TimeoutException {
        if (System.nanoTime() - begun > READ_NANOS_MAX) {
            throw new TimeoutException("stuck after " + entries.size() + " records");
        }
        for (var record : consumer.poll(POLL)) {
            var headers = new ArrayList<List<String>>();
            record.headers().forEach(h -> headers.add(Arrays.asList(h.key(), text(h.value()))));
            entries.add(new Entry(
                record.partition(), record.offset(), text(record.key()), text(record.value()),
                headers, record.timestamp(), record.timestampType().name));
        }
    }

    static Object administer(Request request) throws Exception {
        var admin = admins.computeIfAbsent(
            request.bootstrap, servers -> Admin.create(Map.of("bootstrap.servers", servers)));
        var topic = request.topic;
        var partition = new TopicPartition(topic, request.partition);
        return switch (request.call) {
            case "count_brokers" -> admin.describeCluster().nodes().get().size();
            case "create_topic" -> {
                var replicas = new HashMap<Integer, List<Integer>>();
                request.replicas.forEach(brokers -> replicas.put(replicas.size(), brokers));
                var created = new NewTopic(topic, replicas).configs(request.configs);
                yield admin.createTopics(List.of(created)).all().get();
            }
            case "delete_topic" -> admin.deleteTopics(List.of(topic)).all().get();
            case "create_partitions" -> admin
                .createPartitions(Map.of(topic, NewPartitions.increaseTo(request.count)))
                .all().get();
            case "delete_records" -> admin
                .deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(request.offset)))
                .all().get();
            case "end_offset" -> admin.listOffsets(Map.of(partition, OffsetSpec.latest()))
                .partitionResult(partition).get().offset();
            case "elect_leaders" -> admin.electLeaders(ElectionType.PREFERRED, null)
                .partitions().get().size();
            case "leaders" -> admin.describeTopics(List.of(topic)).allTopicNames().get()
                .get(topic).partitions().stream().map(info -> info.leader().id()).toList();
            case "configs" -> {
                var resource = topic == null
                    ? new ConfigResource(ConfigResource.Type.BROKER, "1")
                    : new ConfigResource(ConfigResource.Type.TOPIC, topic);
                var configs = new HashMap<String, String>();
                admin.describeConfigs(List.of(resource)).all().get().get(resource).entries()
                    .forEach(entry -> configs.put(entry.name(), entry.value()));
                yield configs;
            }
            case "set_client_quota" -> {
                var client = new ClientQuotaEntity(Map.of("client-id", request.user));
                var changes = new ArrayList<ClientQuotaAlteration.Op>();
                request.configs.forEach((name, value) -> changes.add(new ClientQuotaAlteration.Op(
                    name, value == null ? null : Double.valueOf(value))));
                yield admin.alterClientQuotas(List.of(new ClientQuotaAlteration(client, changes)))
                    .all().get();
            }
            case "create_user" -> createUser(admin, request);
            default -> throw new IllegalArgumentException(request.call);
        };
    }

    /** Each ACL is an operation, a resource type and a prefix. */
    static Void createUser(Admin admin, Request request) throws Exception {
        var acls = request.acls.stream().map(acl -> new AclBinding(
            new ResourcePattern(ResourceType.valueOf(acl.get(1)), acl.get(2), PatternType.PREFIXED),
            new AccessControlEntry("User:" + request.user, "*",
                AclOperation.valueOf(acl.get(0)), AclPermissionType.ALLOW)));
        admin.createAcls(acls.toList()).all().get();
        var scram = new ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096);
        var user = new UserScramCredentialUpsertion(request.user, scram, request.password);
        return admin.alterUserScramCredentials(List.of(user)).all().get();
    }

    static byte[] bytes(String text) {
        return text == null ? null : text.getBytes(ISO_8859_1);
    }

    static String text(byte[] bytes) {
        return bytes == null ? null : new String(bytes, ISO_8859_1);
    }
}
