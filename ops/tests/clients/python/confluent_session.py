"""A producer and a consumer of confluent-kafka that make one call at a time. `ops/tests/host-faults.md` has the protocol."""
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition

# Shorter than many faults, so that the client gives up requests which a node receives later.
NETWORK = {"socket.timeout.ms": 8000, "socket.connection.setup.timeout.ms": 8000, "reconnect.backoff.max.ms": 2000}
SECONDS = 30


def name(at):
    return f"{at.topic}-{at.partition}"


def partition(text, *offset):
    topic, number = text.rsplit("-", 1)
    return TopicPartition(topic, int(number), *offset)


def positions(offsets):
    return [partition(text, offset) for text, offset in offsets.items()]


def checked(partitions):
    for at in partitions:
        if at.error:
            raise KafkaException(at.error)
    return partitions


def unknown(error):
    return {"outcome": "unknown", "why": error.name()}


class Session:
    def __init__(self, settings, strategies, request):
        self.producer = self.consumer = None
        self.events = []
        if request.get("produce"):
            self.open_producer(settings | NETWORK, request)
        settings = settings | NETWORK | {"auto.offset.reset": "earliest", "enable.auto.commit": False, "fetch.wait.max.ms": 4000}
        if "group" in request:
            self.open_member(settings | {"group.id": request["group"]}, strategies.get(request["protocol"]), request["topic"])
        elif "assign" in request:
            self.consumer = Consumer(settings | {"group.id": "none"})
            self.consumer.assign(positions(request["assign"]))

    def open_producer(self, settings, request):
        settings |= {"enable.idempotence": True, "message.timeout.ms": request["timeout_ms"]}
        if "id" in request:
            settings |= {"transactional.id": request["id"], "transaction.timeout.ms": request["timeout_ms"]}
        self.producer = Producer(settings)
        if "id" in request:
            self.producer.init_transactions(SECONDS)

    def open_member(self, settings, strategy, topic):
        classic = {"partition.assignment.strategy": strategy, "session.timeout.ms": 10_000, "heartbeat.interval.ms": 2000}
        self.consumer = Consumer(settings | (classic if strategy else {"group.protocol": "consumer"}))

        def report(change):
            return lambda _, partitions: self.events.append({change: [name(at) for at in partitions]})
        self.consumer.subscribe([topic], on_assign=report("assigned"), on_revoke=report("revoked"))

    def send(self, request):
        results = [{"outcome": "unknown", "why": "no delivery report"} for _ in request["sends"]]
        for number, record in enumerate(request["sends"]):
            def delivered(error, message, number=number):
                results[number] = unknown(error) if error else {"outcome": "ok", "offset": message.offset()}
            to = partition(record["partition"])
            try:
                self.producer.produce(to.topic, record["value"], record.get("key"), partition=to.partition, on_delivery=delivered)
            except KafkaException as error:
                if error.args[0].fatal():
                    raise
                results[number] = {"outcome": "fail", "why": error.args[0].name()}
            time.sleep(request["gap_ms"] / 1000)
        self.producer.flush(SECONDS)
        return {"results": results}

    def poll(self, request):
        # One record at a time: `consume` does not tell which of its records came before a rebalance.
        message = self.consumer.poll(request["wait_ms"] / 1000)
        while message is not None:
            if not message.error():
                self.events.append({"partition": f"{message.topic()}-{message.partition()}", "offset": message.offset(),
                                    "value": message.value().decode()})
            elif message.error().fatal():
                raise KafkaException(message.error())
            message = self.consumer.poll(0) if len(self.events) < request["max"] else None
        events, self.events = self.events, []
        return {"events": events}

    def begin(self, _):
        self.producer.begin_transaction()
        return {}

    def end(self, request):
        try:
            if request["offsets"]:
                self.producer.send_offsets_to_transaction(positions(request["offsets"]), self.consumer.consumer_group_metadata(), SECONDS)
            if request["commit"]:
                self.producer.commit_transaction(SECONDS)
                return {}
            answer = {}
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            answer = {"outcome": "fail", "why": error.args[0].name()}
        self.producer.abort_transaction(SECONDS)
        return answer

    def commit(self, request):
        try:
            checked(self.consumer.commit(offsets=positions(request["offsets"]), asynchronous=False))
        except KafkaException as error:
            return unknown(error.args[0])
        return {}

    def rewind(self, _):
        owned = self.consumer.assignment()
        for at in checked(self.consumer.committed(owned, SECONDS)) if owned else []:
            self.consumer.seek(TopicPartition(at.topic, at.partition, at.offset if at.offset >= 0 else OFFSET_BEGINNING))
        return {}

    def committed(self, request):
        try:
            found = checked(self.consumer.committed([partition(text) for text in request["of"]], 10))
        except KafkaException as error:
            return unknown(error.args[0])
        return {"offsets": {name(at): max(at.offset, 0) for at in found}}

    def leave(self, _):
        self.consumer.close()
        return {}
