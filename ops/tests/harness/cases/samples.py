"""An ordinary request of each kind that has numbers or lists, in the newest version that Strandline serves."""
from collections.abc import Callable
from functools import cached_property

from ..batches import batch, text
from ..side import NO_TOPIC, Json, Side, new_topic, subscription
from .records import THEN, A

# The coordinator is loading, is another one, or is still writing.
NOT_READY = (14, 15, 16, 51)


def filled_topic(side: Side, name: str) -> str:
    """Creates a topic with three records, whose only replica is on the first broker."""
    topic = new_topic(name, -1, -1, {"retention.ms": "-1"}, [(0, [1])])
    side.ask("CreateTopics", 7, {"topics": [topic], "timeoutMs": 30_000, "validateOnly": False})
    side.produce(name, batch([A, A, A], THEN), side.leader(name))
    return name


class Scene:
    """The state that one request needs, created on first use. Requests share `topic`, and must not change it."""

    def __init__(self, side: Side, topic: str, name: str) -> None:
        self.side, self.topic, self.name, self.port = side, topic, name, side.port

    def ask(self, api: str, version: int, body: Json) -> Json:
        return self.side.ask(api, version, body, port=self.port)

    def prepare(self, api: str) -> Json:
        """Sends a sample, until its broker is ready for it."""
        version, sample = SAMPLES[api]

        def ready() -> Json:
            answer = self.ask(api, version, sample(self))
            return answer.get("errorCode") not in NOT_READY and answer
        return self.side.until(api, ready)

    def after(self, *apis: str) -> str:
        """The name of the group or transactional id, after these requests about it."""
        for api in apis:
            self.prepare(api)
        return self.name

    @cached_property
    def id(self) -> str:
        return self.side.topic_id(self.topic)

    @cached_property
    def epoch(self) -> int:
        return self.side.metadata(self.topic)["topics"][0]["partitions"][0]["leaderEpoch"]

    @cached_property
    def own_topic(self) -> str:
        return filled_topic(self.side, self.name)

    @cached_property
    def group(self) -> str:
        self.port = self.side.coordinator(self.name)
        return self.name

    @property
    def transactional_id(self) -> str:
        def serves() -> bool:
            self.port = self.side.ask("FindCoordinator", 4, {"keyType": 1, "coordinatorKeys": [self.name]})["coordinators"][0]["port"]
            body = {"transactionalIds": [self.name]}
            return self.port > 0 and self.ask("DescribeTransactions", 0, body)["transactionStates"][0]["errorCode"] not in NOT_READY
        self.side.until("a coordinator", serves)
        return self.name

    @cached_property
    def producer(self) -> Json:
        answer = self.prepare("InitProducerId")
        return {"transactionalId": self.name, "producerId": answer["producerId"], "producerEpoch": answer["producerEpoch"]}

    def topics(self, key: str = "name", inner: str = "partitions", **partition: Json) -> Json:
        """The shared topic with its partition: a structure of these fields, or else the number."""
        return [{key: self.id if key == "topicId" else self.topic, inner: [partition or 0]}]


WAIT = {"timeoutMs": 30_000}
CHECK = {"validateOnly": True}
OFFSET: dict = {"partitionIndex": 0, "committedOffset": 2, "committedLeaderEpoch": -1, "committedMetadata": ""}
NO_MEMBER = {"generationIdOrMemberEpoch": -1, "memberId": "", "groupInstanceId": None}
STRANGER = {"memberId": "stranger", "groupInstanceId": None}
NO_RIGHTS = {"includeAuthorizedOperations": False}
RULES = {"resourceTypeFilter": 2, "resourceNameFilter": None, "patternTypeFilter": 3, "principalFilter": None, "hostFilter": None,
         "operation": 3, "permissionType": 3}
RETENTION = {"name": "retention.ms", "value": "-1"}
WORKER = "AAAAAAAAAAAAAAAAAAAABw"

SAMPLES: dict[str, tuple[int, Callable[[Scene], Json]]] = {
    "Metadata": (13, lambda s: {
        "topics": [{"topicId": NO_TOPIC, "name": s.topic}], "allowAutoTopicCreation": False, "includeTopicAuthorizedOperations": False}),
    "DescribeTopicPartitions": (0, lambda s: {
        "topics": [{"name": s.topic}], "responsePartitionLimit": 100, "cursor": {"topicName": s.topic, "partitionIndex": 0}}),
    "Produce": (13, lambda s: {"transactionalId": None, "acks": 1, **WAIT, "topicData": [
        {"topicId": s.side.topic_id(s.own_topic), "partitionData": [{"index": 0, "records": text(batch([A], THEN))}]}]}),
    "Fetch": (14, lambda s: {
        "replicaId": -1, "maxWaitMs": 10, "minBytes": 1, "maxBytes": 9999, "isolationLevel": 0, "sessionId": 0, "sessionEpoch": -1,
        "topics": s.topics("topicId", partition=0, currentLeaderEpoch=-1, fetchOffset=1, lastFetchedEpoch=-1, logStartOffset=-1,
                           partitionMaxBytes=9999), "forgottenTopicsData": [], "rackId": ""}),
    "ListOffsets": (10, lambda s: {
        "replicaId": -1, "isolationLevel": 0, "topics": s.topics(partitionIndex=0, currentLeaderEpoch=-1, timestamp=THEN), **WAIT}),
    "OffsetForLeaderEpoch": (4, lambda s: {"replicaId": -1, "topics": s.topics("topic", partition=0, currentLeaderEpoch=-1, leaderEpoch=s.epoch)}),
    "DeleteRecords": (2, lambda s: {"topics": [{"name": s.own_topic, "partitions": [{"partitionIndex": 0, "offset": 1}]}], **WAIT}),
    "DescribeProducers": (0, lambda s: {"topics": s.topics(inner="partitionIndexes")}),

    "FindCoordinator": (6, lambda s: {"keyType": 0, "coordinatorKeys": [s.group]}),
    "OffsetCommit": (9, lambda s: {"groupId": s.group, **NO_MEMBER, "topics": s.topics(**OFFSET)}),
    "OffsetFetch": (9, lambda s: {"requireStable": False, "groups": [
        {"groupId": s.after("OffsetCommit"), "memberId": None, "memberEpoch": -1, "topics": s.topics(inner="partitionIndexes")}]}),
    "OffsetDelete": (0, lambda s: {"groupId": s.after("OffsetCommit"), "topics": s.topics(partitionIndex=0)}),
    "JoinGroup": (9, lambda s: {
        "groupId": s.group, "sessionTimeoutMs": 10_000, "rebalanceTimeoutMs": 5000, "memberId": "", "groupInstanceId": None,
        "protocolType": "consumer", "protocols": [{"name": "range", "metadata": subscription([s.topic])}], "reason": None}),
    "Heartbeat": (4, lambda s: {"groupId": s.after("OffsetCommit"), "generationId": 1, **STRANGER}),
    "LeaveGroup": (5, lambda s: {"groupId": s.after("OffsetCommit"), "members": [{**STRANGER, "reason": None}]}),
    "SyncGroup": (5, lambda s: {
        "groupId": s.after("OffsetCommit"), "generationId": 1, **STRANGER, "protocolType": "consumer", "protocolName": "range",
        "assignments": [{"memberId": "stranger", "assignment": ""}]}),
    "DescribeGroups": (6, lambda s: {"groups": [s.after("OffsetCommit")], **NO_RIGHTS}),
    "ListGroups": (5, lambda s: {"statesFilter": ["Dead"], "typesFilter": ["streams"]}),
    "DeleteGroups": (2, lambda s: {"groupsNames": [s.after("OffsetCommit")]}),
    "ConsumerGroupHeartbeat": (1, lambda s: {
        "groupId": s.group, "memberId": "one", "memberEpoch": 0, "instanceId": None, "rackId": None, "rebalanceTimeoutMs": 5000,
        "subscribedTopicNames": [s.topic], "subscribedTopicRegex": None, "serverAssignor": None, "topicPartitions": []}),
    "ConsumerGroupDescribe": (1, lambda s: {"groupIds": [s.group], **NO_RIGHTS}),

    "ShareGroupHeartbeat": (1, lambda s: {
        "groupId": s.group, "memberId": WORKER, "memberEpoch": 0, "rackId": None, "subscribedTopicNames": [s.topic]}),
    "ShareGroupDescribe": (1, lambda s: {"groupIds": [s.group], **NO_RIGHTS}),
    "AlterShareGroupOffsets": (0, lambda s: {"groupId": s.group, "topics": s.topics("topicName", partitionIndex=0, startOffset=1)}),
    "DescribeShareGroupOffsets": (1, lambda s: {"groups": [{"groupId": s.after("AlterShareGroupOffsets"), "topics": s.topics("topicName")}]}),
    "DeleteShareGroupOffsets": (0, lambda s: {"groupId": s.after("AlterShareGroupOffsets"), "topics": [{"topicName": s.topic}]}),
    "ShareFetch": (2, lambda s: {
        "groupId": s.name, "memberId": WORKER, "shareSessionEpoch": 0, "maxWaitMs": 10, "minBytes": 1, "maxBytes": 9999, "maxRecords": 9,
        "batchSize": 9, "shareAcquireMode": 0, "isRenewAck": False, "topics": [], "forgottenTopicsData": []}),
    "ShareAcknowledge": (2, lambda s: {
        "groupId": s.after("ShareFetch"), "memberId": WORKER, "shareSessionEpoch": 1, "isRenewAck": False, "topics": []}),

    "InitProducerId": (5, lambda s: {
        "transactionalId": s.transactional_id, "transactionTimeoutMs": 60_000, "producerId": -1, "producerEpoch": -1}),
    "AddPartitionsToTxn": (3, lambda s: {
        "v3AndBelowTransactionalId": s.name, "v3AndBelowProducerId": s.producer["producerId"],
        "v3AndBelowProducerEpoch": s.producer["producerEpoch"], "v3AndBelowTopics": s.topics()}),
    "AddOffsetsToTxn": (4, lambda s: {**s.producer, "groupId": s.name}),
    "TxnOffsetCommit": (5, lambda s: {**s.producer, "groupId": s.group, **NO_MEMBER, "topics": s.topics(**OFFSET)}),
    "EndTxn": (5, lambda s: {**s.producer, "transactionalId": s.after("AddOffsetsToTxn"), "committed": True}),
    "WriteTxnMarkers": (1, lambda s: {"markers": [{
        "producerId": 999_999, "producerEpoch": 0, "transactionResult": False, "coordinatorEpoch": 0,
        "topics": [{"name": s.own_topic, "partitionIndexes": [0]}]}]}),
    "DescribeTransactions": (0, lambda s: {"transactionalIds": [s.after("InitProducerId")]}),
    "ListTransactions": (2, lambda s: {
        "stateFilters": ["Empty"], "producerIdFilters": [s.producer["producerId"]], "durationFilter": -1, "transactionalIdPattern": s.name}),

    "CreateTopics": (7, lambda s: {"topics": [new_topic(s.name, 1, 1, {"retention.ms": "-1"})], **WAIT, **CHECK}),
    "CreatePartitions": (3, lambda s: {"topics": [{"name": s.topic, "count": 2, "assignments": [{"brokerIds": [1]}]}], **WAIT, **CHECK}),
    "DescribeConfigs": (4, lambda s: {"includeSynonyms": False, "includeDocumentation": False, "resources": [
        {"resourceType": 2, "resourceName": s.topic, "configurationKeys": ["retention.ms"]}]}),
    "AlterConfigs": (2, lambda s: {"resources": [{"resourceType": 2, "resourceName": s.topic, "configs": [RETENTION]}], **CHECK}),
    "IncrementalAlterConfigs": (1, lambda s: {**CHECK, "resources": [
        {"resourceType": 2, "resourceName": s.topic, "configs": [{**RETENTION, "configOperation": 0}]}]}),
    "ListConfigResources": (1, lambda s: {"resourceTypes": [2]}),
    "DescribeLogDirs": (4, lambda s: {"topics": s.topics("topic")}),
    "ElectLeaders": (2, lambda s: {"electionType": 0, "topicPartitions": s.topics("topic"), **WAIT}),
    # After the requests that list all topics, because Kafka keeps some of these.
    "DeleteTopics": (6, lambda s: {"topics": [{"name": s.own_topic, "topicId": NO_TOPIC}], **WAIT}),
    "AlterPartitionReassignments": (1, lambda s: {
        **WAIT, "allowReplicationFactorChange": True, "topics": s.topics(partitionIndex=0, replicas=[1])}),
    "ListPartitionReassignments": (0, lambda s: {**WAIT, "topics": s.topics(inner="partitionIndexes")}),
    "DescribeCluster": (2, lambda s: {"includeClusterAuthorizedOperations": False, "endpointType": 1, "includeFencedBrokers": False}),
    "DescribeQuorum": (2, lambda s: {"topics": [{"topicName": "__cluster_metadata", "partitions": [{"partitionIndex": 0}]}]}),
    "UpdateFeatures": (2, lambda s: {**WAIT, **CHECK, "featureUpdates": [{"feature": "group.version", "maxVersionLevel": 1, "upgradeType": 1}]}),
    "UnregisterBroker": (0, lambda s: {"brokerId": 99}),

    "DescribeAcls": (3, lambda s: RULES),
    "DeleteAcls": (3, lambda s: {"filters": [RULES]}),
    "CreateAcls": (3, lambda s: {"creations": [{
        "resourceType": 2, "resourceName": s.name, "resourcePatternType": 3, "principal": "User:a", "host": "*", "operation": 3,
        "permissionType": 3}]}),
    "DescribeClientQuotas": (1, lambda s: {"components": [{"entityType": "user", "matchType": 0, "match": s.name}], "strict": True}),
    "AlterClientQuotas": (1, lambda s: {**CHECK, "entries": [
        {"entity": [{"entityType": "user", "entityName": s.name}], "ops": [{"key": "producer_byte_rate", "value": 1e6, "remove": False}]}]}),
    "DescribeUserScramCredentials": (0, lambda s: {"users": [{"name": s.name}]}),
    "AlterUserScramCredentials": (0, lambda s: {"deletions": [], "upsertions": [
        {"name": s.name, "mechanism": 1, "iterations": 4096, "salt": text(bytes(16)), "saltedPassword": text(bytes(32))}]}),
}
