"""Topics, partitions and quotas: what is accepted, and with which error the rest is refused."""
from ..side import NO_TOPIC, Json, Side, new_topic


def topics(side: Side) -> None:
    name = f"{side.prefix}topic"

    def create(label: str, *asked: Json, only_validate: bool = False) -> None:
        answer = side.ask("CreateTopics", 7, {"topics": list(asked), "timeoutMs": 5000, "validateOnly": only_validate})
        told = [(topic["errorCode"], topic["numPartitions"], topic["replicationFactor"]) for topic in answer["topics"]]
        side.note(label, sorted(told))
    create("a topic", new_topic(name, 2, 1, {"retention.ms": "1000"}))
    create("it exists", new_topic(name))
    create("the same name twice", new_topic(f"{name}-2"), new_topic(f"{name}-2"))
    create("no partition", new_topic(f"{name}-3", 0))
    create("no replica", new_topic(f"{name}-3", 1, 0))
    create("more replicas than brokers", new_topic(f"{name}-3", 1, 9))
    for bad in ("a b", "", "..", "x" * 250):
        create(f"the name '{bad[:5]}'", new_topic(bad))
    create("a configuration without a value", new_topic(f"{name}-3", configs={"retention.ms": None}))
    create("an unknown configuration", new_topic(f"{name}-3", configs={"unknown": "1"}))
    create("a bad configuration", new_topic(f"{name}-3", configs={"retention.ms": "x"}))
    create("replicas and a number of partitions", new_topic(f"{name}-3", 1, -1, assignments=[(0, [1])]))
    create("a replica twice", new_topic(f"{name}-3", -1, -1, assignments=[(0, [1, 1])]))
    create("a gap in the partitions", new_topic(f"{name}-3", -1, -1, assignments=[(1, [1])]))
    create("an unknown broker", new_topic(f"{name}-3", -1, -1, assignments=[(0, [77])]))
    create("a trial", new_topic(f"{name}-4", 3), only_validate=True)

    def delete(label: str, *asked: tuple[str | None, str]) -> None:
        named = [{"name": topic, "topicId": number} for topic, number in asked]
        answer = side.ask("DeleteTopics", 6, {"topics": named, "timeoutMs": 5000})
        side.note(label, [topic["errorCode"] for topic in answer["responses"]])
    unknown = NO_TOPIC[:-1] + "g"
    delete("delete a missing topic", ("missing", NO_TOPIC))
    delete("delete an unknown id", (None, unknown))
    delete("delete by name and id", ("missing", unknown))
    delete("delete nothing", (None, NO_TOPIC))
    delete("delete", (name, NO_TOPIC))


def partitions(side: Side) -> None:
    topic = f"{side.prefix}topic"
    side.create(topic, 2)
    side.leader(topic)

    def grow(label: str, count: int, name: str = topic, brokers: list[list[int]] | None = None) -> None:
        assignments = None if brokers is None else [{"brokerIds": each} for each in brokers]
        asked = {"name": name, "count": count, "assignments": assignments}
        answer = side.ask("CreatePartitions", 3, {"topics": [asked], "timeoutMs": 5000, "validateOnly": False})
        side.note(label, answer["results"][0]["errorCode"])
    grow("as many as there are", 2)
    grow("fewer", 1)
    grow("none", 0)
    grow("three", 3)
    grow("five, with one assignment", 5, brokers=[[1]])
    grow("a missing topic", 3, "missing")


def quotas(side: Side) -> None:
    def alter(label: str, entity: dict[str, str], changes: dict[str, float | None]) -> None:
        ops = [{"key": key, "value": value or 0.0, "remove": value is None} for key, value in changes.items()]
        entry = {"entity": [{"entityType": kind, "entityName": name} for kind, name in entity.items()], "ops": ops}
        answer = side.ask("AlterClientQuotas", 1, {"entries": [entry], "validateOnly": False})
        side.note(label, answer["entries"][0]["errorCode"] if isinstance(answer, dict) else answer)
    client = {"client-id": f"{side.prefix}client"}
    alter("a rate", client, {"consumer_byte_rate": 1e6})
    alter("an unknown key", client, {"unknown": 1.0})
    alter("a share of the processor's time", client, {"request_percentage": 200.0})
    alter("a rate of changes", client, {"controller_mutation_rate": 10.0})
    alter("connections of an address", {"ip": "127.0.0.1"}, {"connection_creation_rate": 10.0})
    alter("nobody", {}, {"producer_byte_rate": 5.0})
    alter("two rates, and the rest removed", client, {"producer_byte_rate": 1e6, "consumer_byte_rate": 1e6,
                                                      "request_percentage": None, "controller_mutation_rate": None})

    def described(kind: str, name: str) -> Json:
        component = {"entityType": kind, "matchType": 0, "match": name}
        answer = side.ask("DescribeClientQuotas", 1, {"components": [component], "strict": False})
        found = [sorted((value["key"], value["value"]) for value in entry["values"]) for entry in answer["entries"] or []]
        return [answer["errorCode"], found]
    # A broker of Kafka learns of a change a moment after the answer.
    side.until("the last change of quotas", lambda: "producer_byte_rate" in str(described("client-id", client["client-id"])))
    side.note("described", described("client-id", client["client-id"]))
    side.note("an address without any", described("ip", "127.0.0.2"))
