"""Workers with confluent-kafka's share consumer, and over HTTP. ops/tests/README.md describes workers.

  worker.py kafka|http ADDRESSES TOPIC GROUP MAX-RECORDS
"""
import contextlib
import http.client
import json
import os
import random
import sys
import time

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer

PROTOCOL, ADDRESSES, TOPIC, GROUP, LIMIT = sys.argv[1:]


def say(*words):
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def note(event, *job):
    say(event, time.time_ns() // 1000, *job)


def work(*job):
    """Returns the outcome. A job is partition, offset, deliveries and value."""
    note("received", *job)
    plan, work_ms, *_ = job[3].split(":")
    time.sleep(int(work_ms) / 1000)
    note("acknowledges", *job)
    return {"a": "accept", "r": "release", "x": "reject"}[plan[:job[2]][-1]]


def over_kafka():
    consumer = ShareConsumer({"bootstrap.servers": ADDRESSES, "group.id": GROUP, "max.poll.records": LIMIT, "share.acknowledgement.mode": "explicit",
                              # By default, one fetch from a machine that has vanished stops the worker for a minute.
                              "socket.timeout.ms": 15_000, "socket.connection.setup.timeout.ms": 15_000,
                              # A new bootstrap discards the share sessions; see "Known faults of clients" in ops/tests/README.md.
                              "metadata.recovery.strategy": "none"})
    consumer.subscribe([TOPIC])
    while True:
        try:
            messages = list(consumer.poll(1))
        except KafkaException as error:
            if error.args[0].fatal():
                raise
            say("continues:", error.args[0].name())
            continue
        assert not any(each.error() for each in messages), [each.error() for each in messages]
        jobs = [(each.partition(), each.offset(), each.delivery_count(), each.value().decode()) for each in messages]
        for message, job in zip(messages, jobs, strict=True):
            consumer.acknowledge(message, AcknowledgeType[work(*job).upper()])
        for partition, error in consumer.commit_sync().items():
            if error:
                say("continues:", error)
            for job in jobs:
                if job[0] == partition.partition and not error:
                    note("confirmed", *job)


def post(route, body=None):
    """Asks any gateway. Returns None after a failure that a dead node explains."""
    try:
        with contextlib.closing(http.client.HTTPConnection(random.choice(ADDRESSES.split(",")), timeout=90)) as connection:
            connection.request("POST", f"/v1/queues/{TOPIC}/{GROUP}/{route}", body and json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            answer = json.load(response)
        if response.status == 200:
            return answer
        assert response.status in (409, 503, 504), answer
        say("continues:", response.status, answer["type"])
    except (ConnectionError, http.client.HTTPException) as error:
        say("continues:", type(error).__name__)
    time.sleep(0.1)
    return None


def over_http():
    while True:
        note("asks")
        events = (post(f"receive?max={LIMIT}&wait_ms=5000") or {}).get("events", [])
        jobs = [(each["partition"], each["offset"], each["deliveryCount"], each["value"]) for each in events]
        outcomes = [{"receipt": event["receipt"], "outcome": work(*job)} for event, job in zip(events, jobs, strict=True)]
        if jobs and any(post("acknowledge", {"acknowledgements": outcomes}) for _ in range(3)):
            for job in jobs:
                note("confirmed", *job)


{"kafka": over_kafka, "http": over_http}[PROTOCOL]()
