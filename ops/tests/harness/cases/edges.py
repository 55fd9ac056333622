"""Each request with one field at an edge: a number at 0, -1 or -2, or a list that is empty, null or has its entries twice.

Programs that build requests themselves leave fields at zero, and clients give negative numbers their own meanings.
"""
import copy
from collections.abc import Iterator

from ..side import Json, Side
from .samples import SAMPLES, Scene, filled_topic

Path = tuple[str | int, ...]
# Fields that each cluster chooses, or that other cases compare.
OWN = {"brokers", "clusterId", "controllerId", "nodeId", "host", "port", "nodes", "nodeEndpoints", "currentLeader", "topicId", "logDir",
       "leaderEpoch", "producerId", "sessionId", "memberId", "leader", "totalBytes", "usableBytes", "partitionSize", "configs", "clientHost",
       "currentVoters", "observers", "lastTimestamp", "configResources", "transactionStartTimeMs", "errorMessage"}
OWN_BY_REQUEST = {"DescribeQuorum": {"leaderId", "highWatermark"}, "DescribeLogDirs": {"topics"},
                  "ConsumerGroupHeartbeat": {"memberEpoch"}, "ShareGroupHeartbeat": {"memberEpoch", "assignment"}}
# Ends of the names of numbers whose ordinary value differs between the clusters.
CHOSEN = ("roducerId", "leaderEpoch")
# Kafka never answers these, so they are not sent.
UNANSWERED = {"WriteTxnMarkers markers.topics=twice", "WriteTxnMarkers markers.topics.partitionIndexes=twice", "AlterConfigs resources=twice"}


def variations(value: Json, path: Path = ()) -> Iterator[tuple[Path, int | str]]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from variations(inner, (*path, key))
    elif isinstance(value, list):
        yield from ((path, edge) for edge in (("empty", "null", "twice") if value else ("null",)))
        if value:
            yield from variations(value[0], (*path, 0))
    elif isinstance(value, (int, float)) and not isinstance(value, bool):
        yield from ((path, edge) for edge in (0, -1, -2) if edge != value or str(path[-1]).endswith(CHOSEN))


def varied(body: Json, path: Path, edge: int | str) -> Json:
    body = place = copy.deepcopy(body)
    for step in path[:-1]:
        place = place[step]
    before = place[path[-1]]
    place[path[-1]] = {"empty": [], "null": None, "twice": before * 2}[edge] if isinstance(edge, str) else type(before)(edge)
    return body


def outline(answer: Json, own: set[str], prefix: str) -> Json:
    """The answer without each cluster's choices and the topics of other cases. Of a failure, only the code counts."""
    if isinstance(answer, list):
        ours = (each for each in answer if not isinstance(each, dict) or (each.get("name") or each.get("topic") or prefix).startswith(prefix))
        return sorted((outline(each, own, prefix) for each in ours), key=str)
    if not isinstance(answer, dict):
        return answer
    if answer.get("errorCode"):
        return {"errorCode": answer["errorCode"]}
    return {key: outline(value, own, prefix) for key, value in answer.items() if key not in own}


def edges(side: Side) -> None:
    topic = filled_topic(side, f"{side.prefix}topic")
    for api, (version, sample) in SAMPLES.items():
        scene = Scene(side, topic, f"{side.prefix}{api}")
        body = sample(scene)
        note(scene, api, version, body, api)
        for number, (path, edge) in enumerate(variations(body)):
            scene = Scene(side, topic, f"{side.prefix}{api}-{number}")
            field = ".".join(step for step in path if isinstance(step, str))
            if (label := f"{api} {field}={edge}") not in UNANSWERED:
                note(scene, api, version, varied(sample(scene), path, edge), label)


def note(scene: Scene, api: str, version: int, body: Json, label: str) -> None:
    def loaded() -> list[Json]:
        # Kafka responds with 14 while it loads a coordinator, or its first block of producer ids.
        found = scene.ask(api, version, body)
        return [] if isinstance(found, dict) and found.get("errorCode") == 14 else [found]
    [answer] = scene.side.until(label, loaded)
    if isinstance(answer, dict):
        scene.side.note(label, outline(answer, OWN | OWN_BY_REQUEST.get(api, set()), scene.side.prefix))
    # The protocol has no null for most lists, and Kafka's classes do not write one there.
    elif not (label.endswith("=null") and "expected a JSON array" in answer):
        scene.side.note(label, "disconnected" if answer.startswith(("java.io.EOF", "java.net.SocketException")) else answer)
