// ApiVersions 5, TxnOffsetCommit 6 and DeleteGroups 3, encoded by the classes of Apache Kafka 4.4,
// against the broker at args[0].

import java.io.*;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.message.TxnOffsetCommitRequestData.*;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

public class NewestVersions {
    static String bootstrap;

    public static void main(String[] args) throws Exception {
        bootstrap = args[0];
        var admin = Admin.create(Map.of("bootstrap.servers", bootstrap));
        String cluster = admin.describeCluster().clusterId().get();
        int node = admin.describeCluster().nodes().get().iterator().next().id();
        equal(
            List.of(versions(null, -1), versions(cluster, node), versions(cluster, node + 1), versions("other", node), versions(cluster, -1), versions(null, node)),
            List.of(Errors.NONE, Errors.NONE, Errors.REBOOTSTRAP_REQUIRED, Errors.REBOOTSTRAP_REQUIRED, Errors.INVALID_REQUEST, Errors.INVALID_REQUEST));

        Uuid topic = admin.createTopics(List.of(new NewTopic("t", 1, (short) 1))).topicId("t").get();
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "group.id", "g", "group.protocol", "consumer", "enable.auto.commit", "false");
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of("t"));
        while (consumer.assignment().isEmpty()) consumer.poll(Duration.ofMillis(50));
        int epoch = consumer.groupMetadata().generationId();

        InitProducerIdResponseData producer;
        do {
            ask(new FindCoordinatorRequestData().setKey("x").setKeyType((byte) 1), 3);
            producer = (InitProducerIdResponseData) ask(new InitProducerIdRequestData().setTransactionalId("x").setTransactionTimeoutMs(60_000), 4);
        } while (producer.errorCode() != 0);
        var request = new TxnOffsetCommitRequestData().setTransactionalId("x").setProducerId(producer.producerId())
            .setProducerEpoch(producer.producerEpoch()).setMemberId(consumer.groupMetadata().memberId());
        Uuid unknown = Uuid.randomUuid();
        equal(commit(request, "g", epoch, 6, unknown, topic), Map.of(unknown, Errors.UNKNOWN_TOPIC_ID, topic, Errors.NONE));
        equal(commit(request, "g", epoch + 1, 6, topic), Map.of(topic, Errors.STALE_MEMBER_EPOCH));
        equal(commit(request, "missing", epoch, 6, topic), Map.of(topic, Errors.GROUP_ID_NOT_FOUND));
        for (String group : List.of("g", "missing"))
            equal(commit(request, group, epoch + 1, 5, topic), Map.of(Uuid.ZERO_UUID, Errors.ILLEGAL_GENERATION));
        ask(new EndTxnRequestData().setTransactionalId("x").setProducerId(producer.producerId()).setProducerEpoch(producer.producerEpoch()).setCommitted(true), 5);
        var partition = new TopicPartition("t", 0);
        equal(consumer.committed(Set.of(partition)).get(partition).offset(), 7L);

        equal(Errors.forCode(delete().errorCode()), Errors.NON_EMPTY_GROUP);
        System.out.println(delete().errorMessage());
        consumer.close();
        equal(delete(), new DeleteGroupsResponseData.DeletableGroupResult().setGroupId("g"));
        System.exit(0);
    }

    static Errors versions(String cluster, int node) throws Exception {
        var request = new ApiVersionsRequestData().setClientSoftwareName("test").setClientSoftwareVersion("1");
        return Errors.forCode(((ApiVersionsResponseData) ask(request.setClusterId(cluster).setNodeId(node), 5)).errorCode());
    }

    static Map<Uuid, Errors> commit(TxnOffsetCommitRequestData request, String group, int epoch, int version, Uuid... topics) throws Exception {
        request.setGroupId(group).setGenerationIdOrMemberEpoch(epoch).topics().clear();
        var partitions = List.of(new TxnOffsetCommitRequestPartition().setCommittedOffset(7).setCommittedMetadata("m"));
        for (Uuid id : topics) request.topics().add(new TxnOffsetCommitRequestTopic().setName("t").setTopicId(id).setPartitions(partitions));
        var errors = new HashMap<Uuid, Errors>();
        for (var topic : ((TxnOffsetCommitResponseData) ask(request, version)).topics())
            errors.put(topic.topicId(), Errors.forCode(topic.partitions().get(0).errorCode()));
        return errors;
    }

    static DeleteGroupsResponseData.DeletableGroupResult delete() throws Exception {
        return ((DeleteGroupsResponseData) ask(new DeleteGroupsRequestData().setGroupsNames(List.of("g")), 3)).results().find("g");
    }

    static ApiMessage ask(ApiMessage request, int version) throws Exception {
        var header = new RequestHeader(ApiKeys.forId(request.apiKey()), (short) version, "test", 1);
        ByteBuffer bytes = RequestUtils.serialize(header.data(), header.headerVersion(), request, (short) version);
        try (var socket = new Socket(bootstrap.split(":")[0], Integer.parseInt(bootstrap.split(":")[1]))) {
            socket.getOutputStream().write(ByteBuffer.allocate(4 + bytes.remaining()).putInt(bytes.remaining()).put(bytes).array());
            var input = new DataInputStream(socket.getInputStream());
            return AbstractResponse.parseResponse(ByteBuffer.wrap(input.readNBytes(input.readInt())), header).data();
        }
    }

    static void equal(Object got, Object wanted) {
        if (!Objects.equals(got, wanted)) throw new AssertionError("got " + got + ", wanted " + wanted);
    }
}
