"""Groups of the classic protocol: members that come, go, and say things at the wrong time."""
import time

from ..batches import text
from ..side import Side
from .groups import opened

ONE, TWO = text(b"one"), text(b"two")


def classic_group(side: Side) -> None:
    note, group = side.note, opened(side)
    note("an unknown group: describe", group.describe())
    note("an unknown group: describe, version 6", group.describe(6))
    note("an unknown group: offsets", group.committed([0]))
    note("an unknown group: heartbeat", group.heartbeat("nobody", 1))
    note("an unknown group: commit of a member", group.commit(5, "nobody", 3))
    note("an unknown group: leave", group.leave("nobody"))

    first = note("the first join gets an id", group.join())
    member = side.named(first["memberId"])
    joined = note("the second join", group.join(member))
    generation = joined["generationId"]
    note("before the assignment: commit", group.commit(5, member, generation))
    note("before the assignment: heartbeat", group.heartbeat(member, generation))
    note("an assignment for another protocol", group.sync(member, generation, {member: ONE}, protocol="other"))
    note("an assignment of another generation", group.sync(member, generation + 1, {member: ONE}))
    note("the assignment", group.sync(member, generation, {member: ONE}))
    note("a stable group", group.describe())

    note("commit", group.commit(7, member, generation, metadata="noted"))
    note("commit of an old generation", group.commit(8, member, generation - 1))
    note("commit without a member", group.commit(8))
    note("commit of another member", group.commit(8, "nobody", generation))
    note("commit with long metadata", group.commit(8, member, generation, metadata="x" * 5000))
    note("commit of a missing partition", group.commit(8, member, generation, partition=44))
    note("commit without a generation", group.commit(8, member))
    note("offsets", group.committed([0, 1, 77]))
    note("all offsets", group.committed())

    second = side.named(group.join(connection="b")["memberId"])
    waiting = group.joining(second, "b")
    side.until("the group to rebalance", lambda: group.heartbeat(member, generation) == 27)
    note("during a rebalance: commit", group.commit(9, member, generation))
    note("during a rebalance: assignment", group.sync(member, generation))
    note("a join of another kind", group.join(connection="c", kind="connect"))
    note("a join without a common protocol", group.join(connection="c", protocols=[("other", ONE)]))
    note("a join without any protocol", group.join(connection="c", protocols=[]))
    note("a join with a session of 100 ms", group.join(connection="c", session_ms=100))
    leader, follower = group.join(member), waiting.result(90)
    note("the leader after the rebalance", leader["leader"] == member)
    generation = leader["generationId"]
    awaited = group.syncing(second, generation, connection="b")
    note("the leader's assignment", group.sync(member, generation, {member: ONE, second: TWO, "nobody": ONE}))
    note("the follower's assignment", awaited.result(90))
    note("the follower joined", follower["leader"] == member)
    note("a follower joins again", group.join(second, "b")["errorCode"])
    note("a follower asks for its assignment again", group.sync(second, generation, connection="b"))

    note("the follower leaves", group.leave(second))
    note("the others notice", group.heartbeat(member, generation))
    note("the follower is unknown", group.heartbeat(second, generation))
    note("the leader leaves", group.leave(member))
    time.sleep(0.3)
    note("an empty group", group.describe())
    note("an empty group: commit", group.commit(11))
    note("an empty group: commit with a generation", group.commit(12, "nobody", 3))
    note("delete", group.delete())
    note("delete again", group.delete())
    note("offsets of a deleted group", group.committed([0]))


def static_members(side: Side) -> None:
    note, group = side.note, opened(side)
    first = group.join(instance="one")
    old = side.named(first["memberId"])
    note("a static member joins at once", {**first, "memberId": ""})
    note("its assignment", group.sync(old, first["generationId"], {old: ONE}, instance="one"))
    again = group.join(connection="b", instance="one")
    new = side.named(again["memberId"])
    note("it restarts", again)
    note("the old process is fenced", group.heartbeat(old, again["generationId"], instance="one"))
    note("the old process without its instance", group.heartbeat(old, again["generationId"]))
    note("a commit of the old process", group.commit(3, old, again["generationId"], instance="one"))
    note("the assignment after the restart", group.sync(new, again["generationId"], {new: TWO}, "b", "one"))
    newest = group.join(connection="c", instance="one", version=9)
    note("the leader restarts, version 9", {**newest, "memberId": side.named(newest["memberId"]), "members": len(newest["members"])})
    note("an unknown instance is removed", group.leave("", "nobody"))
    note("removal with another member's id", group.leave(old, "one"))
    note("removal by instance", group.leave("", "one"))
    note("nobody is left", group.describe()["groupState"])
