"""Driver of aiokafka (asyncio)."""
import asyncio
import ssl

import aiokafka
import driver
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, ConsumerRebalanceListener, TopicPartition
from aiokafka.abc import AbstractTokenProvider
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from aiokafka.admin.config_resource import ConfigResource, ConfigResourceType
from aiokafka.coordinator.assignors.range import RangePartitionAssignor
from aiokafka.errors import for_code


class Token(AbstractTokenProvider):
    async def token(self):
        return driver.LOGIN["token"]


def login():
    found = driver.LOGIN
    if not found:
        return {}
    context = ssl.create_default_context(cafile=found["ca"])
    if "certificate" in found:
        context.load_cert_chain(found["certificate"], found["key"])
    settings = driver.python_login() | {"ssl_context": context}
    return settings | ({"sasl_oauth_token_provider": Token()} if "token" in found else {})


class Revoked(ConsumerRebalanceListener):
    def __init__(self, member):
        self.member = member

    async def on_partitions_revoked(self, revoked):
        await self.member.commit_later(self.member.take([p.partition for p in revoked]))

    async def on_partitions_assigned(self, assigned):
        pass


class Member(driver.Member):
    def open(self):
        self.loop = asyncio.new_event_loop()
        self.loop.run_until_complete(self.start())

    async def start(self):
        self.consumer = AIOKafkaConsumer(
            **login(), bootstrap_servers=self.bootstrap, group_id=self.group, auto_offset_reset="earliest", enable_auto_commit=False,
            # Not the default, but the only level at which this client looks into control batches.
            isolation_level="read_committed",
            session_timeout_ms=10_000, partition_assignment_strategy=[RangePartitionAssignor])
        self.consumer.subscribe(self.topics, listener=Revoked(self))
        await self.consumer.start()

    def poll(self):
        polled = self.loop.run_until_complete(self.consumer.getmany(timeout_ms=100, max_records=5000))
        return [(m.partition, m.offset, m.key, m.value) for messages in polled.values() for m in messages]

    def owned(self):
        return [p.partition for p in self.consumer.assignment()]

    def commit(self, offsets):
        self.loop.run_until_complete(self.commit_later(offsets))

    async def commit_later(self, offsets):
        # A partition may be revoked within the poll that returns its last records.
        offsets = {partition: offset for partition, offset in offsets.items() if partition in self.owned()}
        if offsets:
            await self.consumer.commit({TopicPartition(self.topic, p): o for p, o in offsets.items()})

    def close(self):
        self.loop.run_until_complete(self.consumer.stop())


def check(code, message=None):
    if code:
        raise for_code(code)(message)


class Transactor:
    """Its loop runs during the calls only."""

    def __init__(self, bootstrap, request):
        self.run = asyncio.new_event_loop().run_until_complete
        self.run(self.start(bootstrap, request))

    async def start(self, bootstrap, request):
        self.producer = AIOKafkaProducer(**login(), bootstrap_servers=bootstrap, transactional_id=request["id"],
                                         transaction_timeout_ms=request["timeout_ms"])
        await self.producer.start()

    def begin(self, _):
        self.run(self.producer.begin_transaction())

    def send(self, request):
        async def send():
            await asyncio.gather(*[
                await self.producer.send(request["topic"], key=r["key"].encode(), value=r["value"].encode(), partition=r["partition"])
                for r in request["records"]])
        self.run(send())

    def offsets(self, request):
        self.run(self.producer.send_offsets_to_transaction({TopicPartition(request["topic"], 0): request["offset"]}, request["group"]))

    def commit(self, _):
        self.run(self.producer.commit_transaction())

    def abort(self, _):
        self.run(self.producer.abort_transaction())


class Driver(driver.Driver):
    member_class, transactor_class = Member, Transactor

    def with_admin(self, work):
        async def run():
            admin = AIOKafkaAdminClient(**login(), bootstrap_servers=self.bootstrap)
            await admin.start()
            try:
                return await work(admin)
            finally:
                await admin.close()
        return asyncio.run(run())

    def version(self, _):
        return {"version": aiokafka.__version__}

    def join(self, request):
        if request["protocol"] != "classic":
            raise driver.NotAvailable("no KIP-848" if request["protocol"] == "consumer" else "no cooperative assignor")
        return super().join(request)

    def create(self, request):
        async def work(admin):
            answer = await admin.create_topics([NewTopic(request["topic"], request["partitions"], request["replicas"])])
            for error in answer.topic_errors:
                check(error[1], error[0])
        self.with_admin(work)
        return {}

    def produce(self, request):
        return asyncio.run(self.produce_all(request))

    async def produce_all(self, request):
        settings = {} if request["idempotent"] is None else {"enable_idempotence": request["idempotent"]}
        codec = None if request["codec"] == "none" else request["codec"]
        producer = AIOKafkaProducer(**login(), bootstrap_servers=self.bootstrap, acks="all", compression_type=codec, linger_ms=5,
                                    **settings)
        await producer.start()
        pace, sent = driver.Pace(request.get("rate")), []
        for number in range(request["count"]):
            while pace.due(number):
                await asyncio.sleep(min(pace.due(number), 0.01))
            settle = pace.sent()
            future = await producer.send(request["topic"], key=driver.key(number), value=driver.value(request["tag"], number))
            future.add_done_callback(lambda done, settle=settle: settle(done.exception()))
            sent.append(future)
        await asyncio.wait_for(asyncio.gather(*sent, return_exceptions=True), 90)
        await producer.stop()
        return pace.answer()

    def lookup(self, request):
        async def run():
            consumer = AIOKafkaConsumer(request["topic"], **login(), bootstrap_servers=self.bootstrap)
            await consumer.start()
            places = [TopicPartition(request["topic"], p) for p in consumer.partitions_for_topic(request["topic"])]
            found = await consumer.offsets_for_times({place: request["timestamp"] for place in places})
            await consumer.stop()
            return {"offsets": {place.partition: at.offset if at else -1 for place, at in found.items()}}
        return asyncio.run(run())

    def configs(self, request):
        async def work(admin):
            kind = ConfigResourceType.TOPIC
            await admin.alter_configs([ConfigResource(kind, request["topic"], {request["key"]: request["value"]})])
            told = await admin.describe_configs([ConfigResource(kind, request["topic"])])
            return {entry[0]: entry[1] for entry in told[0].resources[0][4]}
        return {"value": self.with_admin(work)[request["key"]]}

    def groups(self, request):
        async def work(admin):
            group = request["group"]
            listed = await admin.list_consumer_groups()
            described = await admin.describe_consumer_groups([group])
            offsets = await admin.list_consumer_group_offsets(group)
            return {"listed": group in {each[0] for each in listed}, "state": described[0].groups[0][2],
                    "committed": {place.partition: at.offset for place, at in offsets.items()}}
        return self.with_admin(work)

    def delete(self, request):
        async def work(admin):
            answer = await admin.delete_topics([request["topic"]])
            for error in answer.topic_error_codes:
                check(error[1], error[0])
        self.with_admin(work)
        return {"kept": "group", "note": "no deletion of groups"}


Driver().serve()
