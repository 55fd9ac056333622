import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * A worker with Java's share consumer. ops/tests/README.md describes workers.
 *
 * <pre>Worker BOOTSTRAP TOPIC GROUP MAX-RECORDS [record_limit]</pre>
 */
public class Worker {
    static final Map<Character, AcknowledgeType> OUTCOMES =
        Map.of('a', AcknowledgeType.ACCEPT, 'r', AcknowledgeType.RELEASE, 'x', AcknowledgeType.REJECT);

    public static void main(String[] arguments) throws InterruptedException {
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0], "group.id", arguments[2], "max.poll.records", arguments[3],
            "share.acknowledgement.mode", "explicit", "share.acquire.mode", arguments.length > 4 ? arguments[4] : "batch_optimized");
        var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(arguments[1]));
        while (true) {
            var jobs = consumer.poll(Duration.ofSeconds(1));
            for (var job : jobs) {
                note("received", job);
                String[] fields = job.value().split(":");
                Thread.sleep(Long.parseLong(fields[1]));
                note("acknowledges", job);
                consumer.acknowledge(job, OUTCOMES.get(fields[0].charAt(Math.min(job.deliveryCount().get(), fields[0].length()) - 1)));
            }
            consumer.commitSync().forEach((partition, failure) -> failure.ifPresentOrElse(
                error -> System.out.println("continues: " + error.getClass().getSimpleName()),
                () -> jobs.records(partition.topicPartition()).forEach(job -> note("confirmed", job))));
        }
    }

    static void note(String event, ConsumerRecord<String, String> job) {
        long now = ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
        System.out.print("%s %d %d %d %d %s\n".formatted(event, now, job.partition(), job.offset(), job.deliveryCount().get(), job.value()));
    }
}
