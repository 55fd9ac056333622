"""Requests of groups, with the fields that most cases leave alone."""
from concurrent.futures import Future

from ..side import Json, Side, subscription

RANGE = "range"


class Group:
    """A group at its coordinator. A member's connection is named like the member."""

    def __init__(self, side: Side, topic: str, name: str) -> None:
        self.side, self.topic, self.name = side, topic, name
        self.port = side.coordinator(name)
        self.protocols = [(RANGE, subscription([topic], 1))]
        # 14 to 16: the coordinator is not ready yet.
        side.until("the coordinator", lambda: self.heartbeat("nobody", 1) not in (14, 15, 16))

    def ask(self, api: str, version: int, body: Json, connection: str = "a") -> Json:
        return self.side.ask(api, version, body, connection, self.port)

    def join(self, member: str = "", connection: str = "a", instance: str | None = None, version: int = 7, **other: Json) -> Json:
        return self.joining(member, connection, instance, version, **other).result(90)

    def joining(self, member: str = "", connection: str = "a", instance: str | None = None, version: int = 7, *,
                kind: str = "consumer", protocols: list[tuple[str, str]] | None = None, session_ms: int = 10_000) -> Future[Json]:
        """A JoinGroup, whose answer may have to wait for other members."""
        offered = self.protocols if protocols is None else protocols
        body = {"groupId": self.name, "sessionTimeoutMs": session_ms, "rebalanceTimeoutMs": 6_000, "memberId": member,
                "groupInstanceId": instance, "protocolType": kind,
                "protocols": [{"name": name, "metadata": metadata} for name, metadata in offered]}
        if version >= 8:
            body["reason"] = None
        return self.side.send("JoinGroup", version, body, connection, self.port)

    def enter(self, connection: str = "a", **other: Json) -> Json:
        """Joins as a client does: once for a member id, and once with it."""
        first = self.join(connection=connection, **other)
        return self.join(self.side.named(first["memberId"]), connection, **other) if first["errorCode"] == 79 else first

    def syncing(self, member: str, generation: int, assignments: dict[str, str] | None = None, connection: str = "a",
                instance: str | None = None, protocol: str = RANGE, kind: str = "consumer") -> Future[Json]:
        body = {"groupId": self.name, "generationId": generation, "memberId": member, "groupInstanceId": instance,
                "protocolType": kind, "protocolName": protocol,
                "assignments": [{"memberId": each, "assignment": data} for each, data in (assignments or {}).items()]}
        return self.side.send("SyncGroup", 5, body, connection, self.port)

    def sync(self, member: str, generation: int, assignments: dict[str, str] | None = None, connection: str = "a",
             instance: str | None = None, **other: str) -> Json:
        return self.syncing(member, generation, assignments, connection, instance, **other).result(90)

    def heartbeat(self, member: str, generation: int, connection: str = "a", instance: str | None = None) -> int:
        body = {"groupId": self.name, "generationId": generation, "memberId": member, "groupInstanceId": instance}
        return self.ask("Heartbeat", 4, body, connection)["errorCode"]

    def commit(self, offset: int, member: str = "", epoch: int = -1, version: int = 8, partition: int = 0,
               metadata: str | None = "", instance: str | None = None, connection: str = "a") -> Json:
        place = {"partitionIndex": partition, "committedOffset": offset, "committedLeaderEpoch": -1, "committedMetadata": metadata}
        body = {"groupId": self.name, "generationIdOrMemberEpoch": epoch, "memberId": member, "groupInstanceId": instance,
                "topics": [{"name": self.topic, "partitions": [place]}]}
        answer = self.ask("OffsetCommit", version, body, connection)
        return answer["topics"][0]["partitions"][0]["errorCode"] if isinstance(answer, dict) else answer

    def committed(self, partitions: list[int] | None = None, member: str | None = None, epoch: int = -1) -> Json:
        """OffsetFetch; all partitions with None."""
        topics = None if partitions is None else [{"name": self.topic, "partitionIndexes": partitions}]
        group = {"groupId": self.name, "topics": topics, "memberId": member, "memberEpoch": epoch}
        return self.ask("OffsetFetch", 9, {"groups": [group], "requireStable": False})["groups"][0]

    def leave(self, member: str, instance: str | None = None) -> Json:
        members = [{"memberId": member, "groupInstanceId": instance, "reason": None}]
        return self.ask("LeaveGroup", 5, {"groupId": self.name, "members": members})

    def describe(self, version: int = 5) -> Json:
        return self.ask("DescribeGroups", version, {"groups": [self.name], "includeAuthorizedOperations": False})["groups"][0]

    def delete(self) -> Json:
        return self.ask("DeleteGroups", 2, {"groupsNames": [self.name]})["results"][0]["errorCode"]


def opened(side: Side, partitions: int = 4) -> Group:
    """A group and the topic that it reads."""
    topic = f"{side.prefix}topic"
    side.create(topic, partitions)
    side.leader(topic, partitions - 1)
    return Group(side, topic, f"{side.prefix}group")
