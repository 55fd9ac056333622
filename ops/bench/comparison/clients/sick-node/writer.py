"""writer.py BROKERS TOPIC PARTITIONS: 100 records and five commits a second through librdkafka, until its input ends.

Prints a line when both work. At the end it prints when each write and commit began and how long it took, by the monotonic clock.
"""
import json
import math
import os
import select
import sys
import threading
import time
from contextlib import suppress
from functools import partial

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

BROKERS, TOPIC, PARTITIONS = sys.argv[1], sys.argv[2], int(sys.argv[3])
RATE, COMMIT_SECONDS, FLUSH_SECONDS = 100, 0.2, 20
# Durations by the time of their start; endless until they have succeeded.
writes: dict[float, float] = {}
commits: dict[float, float] = {}


def has_ended(seconds: float) -> bool:
    return bool(select.select([sys.stdin], [], [], seconds)[0])


def commit() -> None:
    consumer = Consumer({"bootstrap.servers": BROKERS, "group.id": TOPIC, "log_level": 0})
    while not has_ended(COMMIT_SECONDS):
        began = time.monotonic()
        commits[began] = math.inf
        while True:
            with suppress(KafkaException):
                consumer.commit(offsets=[TopicPartition(TOPIC, 0, len(commits))], asynchronous=False)
                break
            time.sleep(0.05)
        commits[began] = time.monotonic() - began


def delivered(began: float, error: object, _: object) -> None:
    if not error:
        writes[began] = time.monotonic() - began


def main() -> None:
    committer = threading.Thread(target=commit, daemon=True)
    committer.start()
    producer = Producer({"bootstrap.servers": BROKERS, "linger.ms": 0, "enable.idempotence": True, "log_level": 0})
    started, is_ready = time.monotonic(), False
    while not has_ended(0):
        began = time.monotonic()
        writes[began] = math.inf
        producer.produce(TOPIC, bytes(300), partition=len(writes) % PARTITIONS, on_delivery=partial(delivered, began))
        while (early := started + len(writes) / RATE - time.monotonic()) > 0:
            producer.poll(max(early, 0.001))
        if not is_ready and len(commits) > 1 and min(writes.values()) < math.inf:
            is_ready = True
            print("ready", flush=True)
    producer.flush(FLUSH_SECONDS)
    committer.join(FLUSH_SECONDS)
    print(json.dumps({"writes": list(writes.items()), "commits": list(commits.items())}), flush=True)
    # Closing the clients may wait for the sick node.
    os._exit(0)


if __name__ == "__main__":
    main()
