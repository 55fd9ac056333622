"""Groups of the newer protocol (KIP-848), and groups that change from the classic one to it."""
from ..side import Json, Side, assignment
from .groups import Group, opened

REBALANCE_MS = 5_000


def beat(group: Group, member: str, epoch: int, connection: str = "a", **other: Json) -> Json:
    """A heartbeat; it repeats what the member owns and wants only if `other` says so."""
    body = {"groupId": group.name, "memberId": member, "memberEpoch": epoch, "instanceId": None, "rackId": None,
            "rebalanceTimeoutMs": -1, "subscribedTopicNames": None, "subscribedTopicRegex": None, "serverAssignor": None,
            "topicPartitions": None, **other}
    return group.ask("ConsumerGroupHeartbeat", 1, body, connection)


def join(group: Group, member: str, connection: str = "a", **other: Json) -> Json:
    first = {"rebalanceTimeoutMs": REBALANCE_MS, "subscribedTopicNames": [group.topic], "topicPartitions": []}
    return beat(group, member, 0, connection, **{**first, **other})


def short(answer: Json) -> Json:
    """Error and number of partitions: which ones is the assignor's choice, and the interval a setting."""
    if not isinstance(answer, dict):
        return answer
    owned = answer.get("assignment")
    partitions = owned and sum(len(topic["partitions"]) for topic in owned["topicPartitions"])
    return {"error": answer["errorCode"], "partitions": partitions}


def owned(answer: Json) -> Json:
    return answer["assignment"]["topicPartitions"]


def settle(group: Group, member: str, epoch: int, connection: str) -> tuple[Json, int]:
    """Sends heartbeats until the member gets partitions."""
    def ask() -> Json:
        nonlocal epoch
        answer = beat(group, member, epoch, connection)
        epoch = answer["memberEpoch"]
        return answer if answer.get("assignment") and owned(answer) else None
    return group.side.until(f"{member} to get partitions", ask), epoch


def consumer_group(side: Side) -> None:
    note, group = side.note, opened(side)
    note("an unknown member", short(beat(group, "one", 5)))
    note("a join without topics", short(join(group, "one", subscribedTopicNames=None)))
    note("a join without a time to rebalance", short(join(group, "one", rebalanceTimeoutMs=-1)))
    note("an unknown assignor", short(join(group, "one", serverAssignor="other")))
    note("a bad expression", short(join(group, "one", subscribedTopicNames=None, subscribedTopicRegex="(")))
    joined = join(group, "one")
    epoch = joined["memberEpoch"]
    note("the first member has everything", short(joined))
    note("a heartbeat", short(beat(group, "one", epoch)))

    note("commit", group.commit(3, "one", epoch, version=9))
    note("commit of an old epoch", group.commit(3, "one", epoch - 1, version=9))
    note("commit, version 8", group.commit(3, "one", epoch))
    note("commit without a member", group.commit(3, version=9))
    note("offsets", group.committed([0], "one", epoch))
    note("offsets of a later epoch", group.committed([0], "one", epoch + 1)["errorCode"])
    note("offsets of an unknown member", group.committed([0], "nobody", epoch)["errorCode"])
    note("offsets without a member", group.committed([0])["errorCode"])

    second = join(group, "two", "b")
    # Kafka may send the new assignment only with a later heartbeat.
    revoked, _ = settle(group, "one", epoch, "a")
    note("the first member gives two up", short(revoked))
    kept = beat(group, "one", revoked["memberEpoch"], topicPartitions=owned(revoked))
    taken, _ = settle(group, "two", second["memberEpoch"], "b")
    note("the second member gets them", short(taken))
    note("a future epoch", short(beat(group, "one", kept["memberEpoch"] + 7)))
    described = group.ask("ConsumerGroupDescribe", 1, {"groupIds": [group.name], "includeAuthorizedOperations": False})["groups"][0]
    note("describe", [described["groupState"], described["assignorName"], [member["memberType"] for member in described["members"]]])
    note("describe as a classic group", group.describe(6)["errorCode"])
    note("the second member leaves", short(beat(group, "two", -1, "b")))
    note("it leaves again", short(beat(group, "two", -1, "b")))
    note("an absence without an instance", short(beat(group, "one", -2)))
    note("the first member leaves", short(beat(group, "one", -1)))
    note("an empty group: commit", group.commit(9, version=9))

    static = join(group, "static", instanceId="i")
    note("a static member", short(static))
    note("a second one of the same instance", short(join(group, "other", instanceId="i")))
    note("it goes for a while", short(beat(group, "static", -2, instanceId="i")))
    note("it returns under another id", short(join(group, "other", instanceId="i")))
    note("the old id", short(beat(group, "static", static["memberEpoch"], instanceId="i")))
    note("removal by instance", group.leave("", "i")["members"][0]["errorCode"])


def migration(side: Side) -> None:
    """A member of the newer protocol joins a classic group: both continue, and the group becomes classic again at the end."""
    note, group = side.note, opened(side)
    everything = assignment(group.topic, [0, 1, 2, 3])
    joined = group.enter()
    member, generation = joined["memberId"], joined["generationId"]
    group.sync(member, generation, {member: everything})
    note("commit", group.commit(5, member, generation))
    newer = join(group, "newer", "b")
    note("a member of the newer protocol joins", short(newer))
    note("commit of the classic member", group.commit(6, member, generation))
    note("commit of an old generation", group.commit(6, member, generation - 1))
    note("offsets for an old generation", group.committed([0], member, generation - 1)["errorCode"])
    side.until("the classic member to hear of it", lambda: group.heartbeat(member, generation) == 27)
    again = group.join(member)
    note("it joins again", again["errorCode"])
    note("its assignment", group.sync(member, again["generationId"])["errorCode"])
    taken, _ = settle(group, "newer", newer["memberEpoch"], "b")
    note("the newer member gets its share", short(taken))
    described = group.ask("ConsumerGroupDescribe", 1, {"groupIds": [group.name], "includeAuthorizedOperations": False})["groups"][0]
    note("kinds of members", sorted(each["memberType"] for each in described["members"]))
    note("the classic member leaves", group.leave(member)["errorCode"])
    note("the newer member leaves", short(beat(group, "newer", -1, "b")))
    back = group.enter("c")
    note("a classic group again", back["errorCode"])
    note("with its offsets", group.commit(7, back["memberId"], back["generationId"], connection="c"))


def negative_commits(side: Side) -> None:
    """kafkajs commits -2 for the start of a partition and -1 for its end, and reads them back."""
    group = opened(side)
    for offset in (40, -2, -1, -7):
        side.note(f"commit {offset}", [group.commit(offset, metadata="m"), group.committed([0]), group.committed()])
