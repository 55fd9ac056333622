package strandline.compat;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.RangeAssignor;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** A producer and a consumer that make one call at a time. {@code ops/tests/host-faults.md} has the protocol. */
final class Session implements ConsumerRebalanceListener {
    /** Shorter than many faults, so that the client gives up requests which a node receives later. */
    private static final int NETWORK_TIMEOUT_MS = 8000;

    private final String bootstrap;
    private final ArrayNode events = JsonNodeFactory.instance.arrayNode();
    private KafkaProducer<String, String> producer;
    private KafkaConsumer<String, String> consumer;

    Session(String bootstrap, JsonNode request) {
        this.bootstrap = bootstrap;
        if (request.has("produce")) {
            openProducer(request);
        }
        if (request.has("group")) {
            openMember(request);
        } else if (request.has("assign")) {
            openConsumer(settings());
            var starts = positions(request.get("assign"));
            consumer.assign(starts.keySet());
            starts.forEach(consumer::seek);
        }
    }

    void call(JsonNode request, ObjectNode answer) throws InterruptedException {
        switch (request.get("call").asText()) {
            case "send" -> send(request, answer.putArray("results"));
            case "poll" -> poll(request, answer);
            case "begin" -> producer.beginTransaction();
            case "end" -> end(request, answer);
            case "commit" -> commit(request, answer);
            case "rewind" -> rewind();
            case "committed" -> committed(request, answer);
            case "leave" -> consumer.close();
            default -> throw new IllegalArgumentException(request.toString());
        }
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        report("assigned", partitions);
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        report("revoked", partitions);
    }

    private void report(String change, Collection<TopicPartition> partitions) {
        ArrayNode names = events.addObject().putArray(change);
        partitions.forEach(partition -> names.add(partition.toString()));
    }

    private Properties settings() {
        return Main.properties("bootstrap.servers", bootstrap, "request.timeout.ms", NETWORK_TIMEOUT_MS,
            "socket.connection.setup.timeout.ms", NETWORK_TIMEOUT_MS);
    }

    private void openProducer(JsonNode request) {
        Properties settings = settings();
        settings.put("enable.idempotence", true);
        settings.put("delivery.timeout.ms", request.get("timeout_ms").asInt());
        if (request.has("id")) {
            settings.put("transactional.id", request.get("id").asText());
            settings.put("transaction.timeout.ms", request.get("timeout_ms").asInt());
        }
        producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        if (request.has("id")) {
            producer.initTransactions();
        }
    }

    private void openMember(JsonNode request) {
        Properties settings = settings();
        settings.put("group.id", request.get("group").asText());
        String protocol = request.get("protocol").asText();
        if (protocol.equals("consumer")) {
            settings.put("group.protocol", "consumer");
        } else {
            Class<?> assignor = protocol.equals("classic") ? RangeAssignor.class : CooperativeStickyAssignor.class;
            settings.put("partition.assignment.strategy", assignor.getName());
            settings.put("session.timeout.ms", 10_000);
            settings.put("heartbeat.interval.ms", 2000);
            // It also limits the wait for a response to JoinGroup.
            settings.put("max.poll.interval.ms", 30_000);
        }
        openConsumer(settings);
        consumer.subscribe(List.of(request.get("topic").asText()), this);
    }

    private void openConsumer(Properties settings) {
        settings.put("auto.offset.reset", "earliest");
        settings.put("enable.auto.commit", false);
        settings.put("isolation.level", "read_committed");
        settings.put("fetch.max.wait.ms", 4000);
        consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    private void send(JsonNode request, ArrayNode results) throws InterruptedException {
        List<Future<RecordMetadata>> pending = new ArrayList<>();
        for (JsonNode record : request.get("sends")) {
            TopicPartition to = partition(record.get("partition").asText());
            String key = record.path("key").textValue();
            String value = record.get("value").textValue();
            pending.add(producer.send(new ProducerRecord<>(to.topic(), to.partition(), key, value)));
            Thread.sleep(request.get("gap_ms").asLong());
        }
        for (var delivery : pending) {
            ObjectNode result = results.addObject();
            try {
                RecordMetadata written = delivery.get();
                result.put("outcome", "ok");
                if (written.hasOffset()) {
                    result.put("offset", written.offset());
                }
            } catch (ExecutionException error) {
                unknown(error.getCause(), result);
            }
        }
    }

    /** Ignores {@code max}, because this client has no limit for a single poll. */
    private void poll(JsonNode request, ObjectNode answer) {
        for (var record : consumer.poll(Duration.ofMillis(request.get("wait_ms").asLong()))) {
            events.addObject()
                .put("partition", record.topic() + "-" + record.partition())
                .put("offset", record.offset())
                .put("value", record.value());
        }
        answer.putArray("events").addAll(events);
        events.removeAll();
    }

    private void end(JsonNode request, ObjectNode answer) {
        try {
            if (!request.get("offsets").isEmpty()) {
                producer.sendOffsetsToTransaction(positions(request.get("offsets")), consumer.groupMetadata());
            }
            if (request.get("commit").asBoolean()) {
                producer.commitTransaction();
                return;
            }
        } catch (KafkaException error) {
            // After a fatal error or a timeout, the abort throws too, and the outcome is unknown.
            answer.put("outcome", "fail").put("why", error.toString());
        }
        producer.abortTransaction();
    }

    private void commit(JsonNode request, ObjectNode answer) {
        try {
            consumer.commitSync(positions(request.get("offsets")));
        } catch (KafkaException error) {
            unknown(error, answer);
        }
    }

    private void rewind() {
        var committed = consumer.committed(consumer.assignment());
        for (TopicPartition partition : consumer.assignment()) {
            consumer.seek(partition, offsetOrZero(committed.get(partition)));
        }
    }

    private void committed(JsonNode request, ObjectNode answer) {
        Set<TopicPartition> partitions = new HashSet<>();
        request.get("of").forEach(name -> partitions.add(partition(name.asText())));
        try {
            var committed = consumer.committed(partitions, Duration.ofSeconds(10));
            ObjectNode offsets = answer.putObject("offsets");
            partitions.forEach(partition -> offsets.put(partition.toString(), offsetOrZero(committed.get(partition))));
        } catch (KafkaException error) {
            unknown(error, answer);
        }
    }

    private static long offsetOrZero(OffsetAndMetadata committed) {
        return committed == null ? 0 : committed.offset();
    }

    private static void unknown(Throwable error, ObjectNode answer) {
        answer.put("outcome", "unknown").put("why", error.toString());
    }

    private static Map<TopicPartition, OffsetAndMetadata> positions(JsonNode offsets) {
        Map<TopicPartition, OffsetAndMetadata> positions = new HashMap<>();
        for (var entry : offsets.properties()) {
            positions.put(partition(entry.getKey()), new OffsetAndMetadata(entry.getValue().asLong()));
        }
        return positions;
    }

    private static TopicPartition partition(String name) {
        int dash = name.lastIndexOf('-');
        return new TopicPartition(name.substring(0, dash), Integer.parseInt(name.substring(dash + 1)));
    }
}
