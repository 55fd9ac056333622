"""A copier with confluent-kafka, which uses the flow before transaction.version 2. ops/tests/README.md describes copiers.

  copier.py BOOTSTRAP FROM TO GROUP TRANSACTIONAL-ID
"""
import os
import random
import sys
import threading
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition

BOOTSTRAP, FROM, TO, GROUP, ID = sys.argv[1:]
SECONDS = 15
ALIVE = threading.Event()


def transact(consumer, producer, messages):
    """Returns whether the transaction was committed; otherwise it is still open."""
    producer.begin_transaction()
    try:
        for message in messages:
            producer.produce(TO, key=message.key(), value=message.value(), partition=message.partition())
        ends = {message.partition(): message.offset() + 1 for message in messages}
        offsets = [TopicPartition(FROM, partition, end) for partition, end in ends.items()]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), SECONDS)
        if random.randrange(50) == 0:
            producer.flush(SECONDS)
            return False
        producer.commit_transaction(SECONDS)
        return True
    except KafkaException as error:
        if not error.args[0].txn_requires_abort():
            raise
        print("aborts:", error.args[0].name(), flush=True)
        return False


def copy(consumer):
    producer = Producer({"bootstrap.servers": BOOTSTRAP, "transactional.id": ID, "transaction.timeout.ms": 10_000})
    producer.init_transactions(SECONDS)
    # One call of `consume` may return records from before and after a rebalance.
    rebalances = []
    consumer.subscribe([FROM], on_revoke=lambda *_: rebalances.append(True))
    while True:
        ALIVE.set()
        rebalances.clear()
        messages = consumer.consume(500, 0.05)
        for message in messages:
            if message.error():
                raise KafkaException(message.error())
        if not messages:
            continue
        if not rebalances:
            if transact(consumer, producer, messages):
                continue
            producer.abort_transaction(SECONDS)
        owned = consumer.assignment()
        for place in consumer.committed(owned, SECONDS) if owned else []:
            if place.error:
                raise KafkaException(place.error)
            consumer.seek(TopicPartition(FROM, place.partition, place.offset if place.offset >= 0 else OFFSET_BEGINNING))


def run():
    while True:
        consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": GROUP, "auto.offset.reset": "earliest",
                             "enable.auto.commit": False, "session.timeout.ms": 6000, "heartbeat.interval.ms": 1000})
        try:
            copy(consumer)
        except (KafkaException, SystemError) as failure:  # A fatal error in a callback arrives as a SystemError.
            cause = failure if isinstance(failure, KafkaException) else failure.__cause__
            print("starts again:", cause.args[0].name(), flush=True)
        ALIVE.set()
        consumer.close()
        time.sleep(0.2)


# After the group's coordinator has died and returned, `send_offsets_to_transaction` may block beyond its time-out, with Kafka too.
worker = threading.Thread(target=run, daemon=True)
worker.start()
while ALIVE.wait(SECONDS + 5):
    ALIVE.clear()
    time.sleep(1)
if not worker.is_alive():
    sys.exit(1)
print("starts again: librdkafka does not return", flush=True)
os.execv(sys.executable, [sys.executable, *sys.argv])
