package strandline.compat;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringSerializer;

/** Transactional producers, one call at a time. */
final class Transactor {
    private static final Map<String, KafkaProducer<String, String>> NAMED = new HashMap<>();

    /** A producer that has its id and epoch. */
    static KafkaProducer<String, String> open(String bootstrap, String id, int timeoutMs, Map<String, String> more) {
        Properties settings = Main.properties("bootstrap.servers", bootstrap, "transactional.id", id,
            "transaction.timeout.ms", timeoutMs);
        settings.putAll(more);
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        try {
            producer.initTransactions();
        } catch (RuntimeException error) {
            producer.close(java.time.Duration.ZERO);
            throw error;
        }
        return producer;
    }

    static void init(String bootstrap, JsonNode request) {
        Map<String, String> more = new HashMap<>();
        request.path("settings").properties().forEach(each -> more.put(each.getKey(), each.getValue().asText()));
        NAMED.put(request.get("producer").asText(),
            open(bootstrap, request.get("id").asText(), request.get("timeout_ms").asInt(), more));
    }

    @SuppressWarnings("removal")
    static void call(JsonNode request) throws Exception {
        var producer = NAMED.get(request.get("producer").asText());
        String topic = request.path("topic").asText();
        switch (request.get("call").asText()) {
            case "begin" -> producer.beginTransaction();
            case "send" -> {
                List<Future<?>> sent = new ArrayList<>();
                for (JsonNode each : request.get("records")) {
                    sent.add(producer.send(new ProducerRecord<>(topic, each.get("partition").asInt(),
                        each.get("key").asText(), each.get("value").asText())));
                }
                for (Future<?> each : sent) {
                    each.get();
                }
            }
            case "offsets" -> producer.sendOffsetsToTransaction(
                Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(request.get("offset").asLong())),
                new ConsumerGroupMetadata(request.get("group").asText()));
            case "commit" -> producer.commitTransaction();
            case "abort" -> producer.abortTransaction();
            default -> throw new IllegalArgumentException(request.toString());
        }
    }

    private Transactor() {}
}
