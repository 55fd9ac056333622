package strandline.compat;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * A copier with kafka-clients, which uses the flow of transaction.version 2. {@code ops/tests/README.md} describes copiers.
 * Arguments: BOOTSTRAP FROM TO GROUP TRANSACTIONAL-ID.
 */
public final class Copier {
    public static void main(String[] arguments) throws InterruptedException {
        while (true) {
            try {
                copy(arguments[0], arguments[1], arguments[2], arguments[3], arguments[4]);
            } catch (KafkaException | IllegalStateException error) {
                System.out.println("starts again: " + cause(error));
            }
            Thread.sleep(200);
        }
    }

    private static void copy(String bootstrap, String from, String to, String group, String id) {
        var settings = Main.properties("bootstrap.servers", bootstrap, "group.id", group, "auto.offset.reset", "earliest",
            "enable.auto.commit", "false", "isolation.level", "read_committed", "session.timeout.ms", "6000",
            "heartbeat.interval.ms", "1000");
        var producer = Transactor.open(bootstrap, id, 10_000, Map.of());
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(from));
            while (true) {
                var records = consumer.poll(Duration.ofMillis(100));
                if (records.isEmpty()) {
                    continue;
                }
                try {
                    transact(consumer, producer, records, to, ThreadLocalRandom.current().nextInt(50) > 0);
                } catch (KafkaException error) {
                    System.out.println("aborts: " + cause(error));
                    // Throws in turn if the error was fatal, or if a commit may have happened.
                    producer.abortTransaction();
                    rewind(consumer);
                }
            }
        } finally {
            producer.close(Duration.ZERO);
        }
    }

    /** Writes the records and their offsets in one transaction. After an abort the consumer reads them again. */
    static void transact(Consumer<String, String> consumer, Producer<String, String> producer,
            ConsumerRecords<String, String> records, String to, boolean commit) {
        producer.beginTransaction();
        records.forEach(each -> producer.send(new ProducerRecord<>(to, each.partition(), each.key(), each.value())));
        producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
        if (commit) {
            producer.commitTransaction();
        } else {
            producer.flush();
            producer.abortTransaction();
            rewind(consumer);
        }
    }

    private static void rewind(Consumer<String, String> consumer) {
        var committed = consumer.committed(consumer.assignment());
        for (var place : consumer.assignment()) {
            consumer.seek(place, committed.get(place) == null ? 0 : committed.get(place).offset());
        }
    }

    /** The name of the innermost exception. */
    static String cause(Throwable error) {
        return error.getCause() == null ? error.getClass().getSimpleName() : cause(error.getCause());
    }

    private Copier() {}
}
