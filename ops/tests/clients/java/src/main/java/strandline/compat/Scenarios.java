package strandline.compat;

import java.time.Duration;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ListTransactionsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.ProducerState;
import org.apache.kafka.clients.admin.TransactionDescription;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * The behaviours that Apache Kafka checks in its TransactionsTest and AdminFenceProducersTest, as far as they need no dead
 * broker; {@code ops/tests/transactions --parts outage} has the others. Each scenario has its own topic, and uses its name for
 * the group and the transactional id too.
 */
@SuppressWarnings("removal")
final class Scenarios {
    private interface Action {
        void run() throws Exception;
    }

    private interface Scenario {
        void run(Scenarios with) throws Exception;
    }

    private static final String FENCED = "ProducerFencedException";
    private static final String OLD_EPOCH = "InvalidProducerEpochException";
    private static final int PARTITIONS = 4;

    private final String bootstrap;
    private final Admin admin;
    private final String name;
    private final TopicPartition first;
    private final List<Runnable> closers = new ArrayList<>();

    private Scenarios(String bootstrap, Admin admin, String name) {
        this.bootstrap = bootstrap;
        this.admin = admin;
        this.name = name;
        first = new TopicPartition(name, 0);
    }

    /** Returns the number of scenarios, or throws with all that failed. */
    static int run(String bootstrap, String prefix) {
        Map<String, Scenario> all = new LinkedHashMap<>();
        all.put("basic", Scenarios::onlyCommittedRecordsAreRead);
        all.put("undecided", Scenarios::undecidedRecordsAreNeitherReadNorFound);
        all.put("delayed-fetch", Scenarios::aFetchThatWaitedNamesAbortedTransactions);
        all.put("copy-classic", with -> with.offsetsFollowTheOutcome("classic"));
        all.put("copy-consumer", with -> with.offsetsFollowTheOutcome("consumer"));
        all.put("offset-metadata", Scenarios::anOffsetKeepsItsEpochAndMetadata);
        all.put("stale-member", Scenarios::aStrangerCannotCommitOffsetsOfAGroup);
        all.put("fenced-commit", with -> with.fences(true, Producer::commitTransaction, FENCED));
        all.put("fenced-offsets", with -> with.fences(true, old -> with.sendOffset(old, new OffsetAndMetadata(7)), FENCED));
        all.put("fenced-send", with -> with.fences(true, old -> with.send(old, 0, "late"), OLD_EPOCH, FENCED));
        all.put("fenced-begin", with -> with.fences(false, old -> {
            old.beginTransaction();
            with.send(old, 1, "late");
        }, OLD_EPOCH, FENCED));
        all.put("fenced-by-admin", Scenarios::anOperatorFencesAProducer);
        all.put("expired", Scenarios::anExpiredTransactionTakesNoRecord);
        all.put("many-markers", Scenarios::oneLeaderWritesManyMarkers);
        all.put("epochs", Scenarios::eachTransactionHasANewEpoch);
        all.put("empty", Scenarios::emptyTransactionsEnd);
        all.put("misuse", Scenarios::aSecondInitAndAnEndlessTimeoutAreRefused);
        all.put("described", Scenarios::anOpenTransactionIsListedAndDescribed);
        List<String> failed = new ArrayList<>();
        try (Admin admin = Admin.create(Main.properties("bootstrap.servers", bootstrap))) {
            all.forEach((title, scenario) -> {
                var with = new Scenarios(bootstrap, admin, prefix + "-" + title);
                try {
                    with.create(with.name, PARTITIONS, Optional.empty());
                    scenario.run(with);
                } catch (Exception | AssertionError error) {
                    new Exception(title, error).printStackTrace();
                    failed.add(title + ": " + error.getMessage());
                } finally {
                    with.closers.forEach(Runnable::run);
                }
            });
        }
        if (!failed.isEmpty()) {
            throw new IllegalStateException(failed.size() + " failed: " + String.join("; ", failed));
        }
        return all.size();
    }

    private void onlyCommittedRecordsAreRead() throws Exception {
        var producer = begun(name);
        send(producer, 1, "a");
        send(producer, 2, "b");
        producer.abortTransaction();
        producer.beginTransaction();
        send(producer, 1, "c");
        send(producer, 2, "d");
        producer.commitTransaction();
        reads(true, "c", "d");
        reads(false, "a", "b", "c", "d");
    }

    private void undecidedRecordsAreNeitherReadNorFound() throws Exception {
        var early = begun(name);
        var open = begun(name + "-open");
        long now = System.currentTimeMillis();
        early.send(new ProducerRecord<>(name, 0, now, null, "before")).get();
        open.send(new ProducerRecord<>(name, 0, now + 1, null, "undecided")).get();
        early.send(new ProducerRecord<>(name, 0, now + 1, null, "behind")).get();
        early.commitTransaction();
        var everything = reads(false, "before", "behind", "undecided");
        equal(1L, everything.offsetsForTimes(Map.of(first, now + 1)).get(first).offset(), "the offset by time");
        var committed = reads(true, "before");
        committed.seekToEnd(List.of(first));
        equal(1L, committed.position(first), "the end for a committed reader");
        equal(null, committed.offsetsForTimes(Map.of(first, now + 1)).get(first), "an undecided offset by time");
    }

    private void aFetchThatWaitedNamesAbortedTransactions() throws Exception {
        var kept = begun(name);
        var dropped = begun(name + "-dropped");
        send(kept, 0, "a");
        send(dropped, 0, "b");
        send(dropped, 0, "c");
        send(kept, 0, "d");
        dropped.abortTransaction();
        kept.commitTransaction();
        var consumer = consumer(true, "fetch.min.bytes", "100000");
        consumer.assign(List.of(first));
        equal(List.of(0L, 3L), take(consumer, 2).stream().map(ConsumerRecord::offset).toList(), "the offsets");
    }

    private void offsetsFollowTheOutcome(String protocol) throws Exception {
        String input = name + "-input";
        create(input, PARTITIONS, Optional.empty());
        var producer = begun(name);
        String[] values = fill(producer, input, PARTITIONS, 500);
        producer.commitTransaction();
        var consumer = consumer(true, "group.protocol", protocol, "max.poll.records", "50");
        consumer.subscribe(List.of(input));
        long until = System.nanoTime() + 60_000_000_000L;
        boolean commit = false;
        for (int copied = 0; copied < values.length;) {
            equal(true, System.nanoTime() < until, "in time after " + copied + " records");
            var records = consumer.poll(Duration.ofMillis(100));
            if (!records.isEmpty()) {
                Copier.transact(consumer, producer, records, name, commit);
                copied += commit ? records.count() : 0;
                commit = !commit;
            }
        }
        reads(true, values);
    }

    private void anOffsetKeepsItsEpochAndMetadata() throws Exception {
        var producer = begun(name);
        var offset = new OffsetAndMetadata(110, Optional.of(15), "a note");
        sendOffset(producer, offset);
        producer.commitTransaction();
        equal(offset, consumer(true).committed(Set.of(first)).get(first), "the committed offset");
    }

    private void aStrangerCannotCommitOffsetsOfAGroup() throws Exception {
        var consumer = consumer(true);
        consumer.subscribe(List.of(name));
        eventually(PARTITIONS, () -> {
            consumer.poll(Duration.ofMillis(50));
            return consumer.assignment().size();
        }, "assigned partitions");
        var member = consumer.groupMetadata();
        for (var stranger : List.of(
                new ConsumerGroupMetadata(name, member.generationId() + 1, member.memberId(), Optional.empty()),
                new ConsumerGroupMetadata(name, member.generationId(), "nobody", Optional.empty()))) {
            var producer = begun(name);
            refused(() -> producer.sendOffsetsToTransaction(Map.of(first, new OffsetAndMetadata(7)), stranger),
                "CommitFailedException");
            producer.abortTransaction();
        }
        equal(null, consumer.committed(Set.of(first)).get(first), "the committed offset");
    }

    private interface Attempt {
        void run(Producer<String, String> old) throws Exception;
    }

    /** A successor takes the id while the old producer's transaction is open, or after it; then the old one tries something. */
    private void fences(boolean open, Attempt attempt, String... errors) throws Exception {
        var old = begun(name);
        send(old, 0, "old");
        if (!open) {
            old.abortTransaction();
        }
        var successor = begun(name);
        send(successor, 0, "a");
        send(successor, 1, "b");
        refused(() -> attempt.run(old), errors);
        successor.commitTransaction();
        reads(true, "a", "b");
        reads(false, "a", "b", "old");
    }

    private void anOperatorFencesAProducer() throws Exception {
        var old = begun(name);
        send(old, 0, "old");
        admin.fenceProducers(List.of(name)).all().get();
        refused(() -> send(old, 0, "late"), OLD_EPOCH, FENCED);
        refused(old::commitTransaction, OLD_EPOCH, FENCED);
        reads(true);
    }

    private void anExpiredTransactionTakesNoRecord() throws Exception {
        var producer = producer(name, 1000);
        producer.beginTransaction();
        send(producer, 0, "early");
        var consumer = consumer(true);
        eventually(2L, () -> consumer.endOffsets(List.of(first)).get(first), "the stable end");
        refused(() -> send(producer, 0, "late"), OLD_EPOCH, FENCED);
        reads(false, "early");
        reads(true);
    }

    private void oneLeaderWritesManyMarkers() throws Exception {
        String single = name + "-single";
        create(single, 10, Optional.of((short) 1));
        var producer = begun(name);
        fill(producer, name, PARTITIONS, 5000);
        fill(producer, single, 10, 5000);
        producer.abortTransaction();
        producer.beginTransaction();
        String[] values = fill(producer, name, PARTITIONS, 1000);
        producer.commitTransaction();
        reads(true, values);
        var consumer = consumer(true);
        consumer.assign(places(single, 10));
        for (var place : consumer.assignment()) {
            eventually(501L, () -> consumer.endOffsets(List.of(place)).get(place), "the stable end of " + place);
        }
        take(consumer, 0);
        // Later steps stop a node, and kafkajs's admin client fails while any partition has no leader.
        admin.deleteTopics(List.of(single)).all().get();
    }

    private void eachTransactionHasANewEpoch() throws Exception {
        var producer = begun(name);
        send(producer, 0, "a");
        ProducerState before = producerState();
        producer.commitTransaction();
        producer.beginTransaction();
        send(producer, 0, "b");
        producer.abortTransaction();
        producer.beginTransaction();
        send(producer, 0, "c");
        equal(before.producerId(), producerState().producerId(), "the producer id");
        equal(before.producerEpoch() + 2, producerState().producerEpoch(), "the epoch after two transactions");
        producer.commitTransaction();
        reads(true, "a", "c");
    }

    private void emptyTransactionsEnd() throws Exception {
        var producer = begun(name);
        producer.abortTransaction();
        producer.beginTransaction();
        send(producer, 0, "a");
        producer.commitTransaction();
        producer.beginTransaction();
        producer.abortTransaction();
        producer.beginTransaction();
        producer.commitTransaction();
        producer.beginTransaction();
        send(producer, 0, "b");
        producer.commitTransaction();
        reads(true, "a", "b");
    }

    private void aSecondInitAndAnEndlessTimeoutAreRefused() {
        refused(producer(name, 60_000)::initTransactions, "IllegalStateException");
        refused(() -> producer(name, Integer.MAX_VALUE), "KafkaException");
    }

    private void anOpenTransactionIsListedAndDescribed() throws Exception {
        var producer = begun(name);
        send(producer, 0, "a");
        eventually(TransactionState.ONGOING, () -> described().state(), "the state");
        equal(Set.of(first), described().topicPartitions(), "the partitions");
        equal(60_000L, described().transactionTimeoutMs(), "the time-out");
        equal(described().producerId(), producerState().producerId(), "the producer id");
        equal(0L, producerState().currentTransactionStartOffset().orElse(-1), "the first open offset");
        var filter = new ListTransactionsOptions().filterStates(List.of(TransactionState.ONGOING))
            .filterProducerIds(List.of(described().producerId()));
        equal(List.of(name), admin.listTransactions(filter).all().get().stream().map(each -> each.transactionalId()).toList(),
            "the list");
        producer.commitTransaction();
        eventually(TransactionState.COMPLETE_COMMIT, () -> described().state(), "the state");
        equal(false, producerState().currentTransactionStartOffset().isPresent(), "an open offset");
        refused(() -> admin.describeTransactions(List.of(name + "-none")).all().get(), "TransactionalIdNotFoundException");
    }

    private TransactionDescription described() throws Exception {
        return admin.describeTransactions(List.of(name)).description(name).get();
    }

    private ProducerState producerState() throws Exception {
        return admin.describeProducers(List.of(first)).partitionResult(first).get().activeProducers().get(0);
    }

    private void create(String topic, int partitions, Optional<Short> replicas) throws Exception {
        admin.createTopics(List.of(new NewTopic(topic, Optional.of(partitions), replicas))).all().get();
    }

    private Producer<String, String> producer(String id, int timeoutMs) {
        var producer = Transactor.open(bootstrap, id, timeoutMs, Map.of());
        closers.add(() -> producer.close(Duration.ZERO));
        return producer;
    }

    private Producer<String, String> begun(String id) {
        var producer = producer(id, 60_000);
        producer.beginTransaction();
        return producer;
    }

    private void send(Producer<String, String> producer, int partition, String value) throws Exception {
        producer.send(new ProducerRecord<>(name, partition, null, value)).get();
    }

    private void sendOffset(Producer<String, String> producer, OffsetAndMetadata offset) {
        producer.sendOffsetsToTransaction(Map.of(first, offset), new ConsumerGroupMetadata(name));
    }

    /** Writes numbers to the partitions in turn, and returns them. */
    private static String[] fill(Producer<String, String> producer, String topic, int partitions, int count) {
        String[] values = IntStream.range(0, count).mapToObj(Integer::toString).toArray(String[]::new);
        for (int n = 0; n < count; n++) {
            producer.send(new ProducerRecord<>(topic, n % partitions, null, values[n]));
        }
        producer.flush();
        return values;
    }

    private Consumer<String, String> consumer(boolean committed, String... more) {
        var settings = Main.properties((Object[]) more);
        settings.putAll(Map.of("bootstrap.servers", bootstrap, "group.id", name, "enable.auto.commit", "false",
            "auto.offset.reset", "earliest", "fetch.max.wait.ms", "100",
            "isolation.level", committed ? "read_committed" : "read_uncommitted"));
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        closers.add(consumer::close);
        return consumer;
    }

    private static List<TopicPartition> places(String topic, int partitions) {
        return IntStream.range(0, partitions).mapToObj(n -> new TopicPartition(topic, n)).toList();
    }

    /** A new consumer reads exactly these values, in any order. */
    private Consumer<String, String> reads(boolean committed, String... values) throws Exception {
        var consumer = consumer(committed);
        consumer.assign(places(name, PARTITIONS));
        consumer.seekToBeginning(consumer.assignment());
        equal(List.of(values).stream().sorted().toList(),
            take(consumer, values.length).stream().map(ConsumerRecord::value).sorted().toList(), "the values");
        return consumer;
    }

    /** Reads `count` records and on to the consumer's end, where no other may have come. */
    private static List<ConsumerRecord<String, String>> take(Consumer<String, String> consumer, int count) throws Exception {
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        eventually(true, () -> {
            consumer.poll(Duration.ofMillis(50)).forEach(records::add);
            return records.size() >= count && consumer.endOffsets(consumer.assignment()).entrySet().stream()
                .allMatch(end -> consumer.position(end.getKey()) >= end.getValue());
        }, "at the end with " + count + " records");
        equal(count, records.size(), "the number of records");
        return records;
    }

    private static void equal(Object expected, Object found, String what) {
        if (!Objects.equals(expected, found)) {
            throw new AssertionError(what + ": " + found + ", expected " + expected);
        }
    }

    private static void eventually(Object expected, Callable<Object> found, String what) throws Exception {
        long until = System.nanoTime() + 30_000_000_000L;
        while (!expected.equals(found.call()) && System.nanoTime() < until) {
            Thread.sleep(20);
        }
        equal(expected, found.call(), what);
    }

    /** The action fails, with one of these exceptions as the innermost. */
    private static void refused(Action action, String... errors) {
        try {
            action.run();
        } catch (Exception error) {
            if (!List.of(errors).contains(Copier.cause(error))) {
                throw new AssertionError(Copier.cause(error) + ", expected " + List.of(errors), error);
            }
            return;
        }
        throw new AssertionError("no error, expected " + List.of(errors));
    }
}
