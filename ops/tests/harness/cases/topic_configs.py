"""Configurations: how they are changed, and which ones brokers list with which values."""
from ..side import Json, Side

TOPIC, BROKER, LOGGER, METRICS, GROUP = 2, 4, 8, 16, 32
SET, DELETE, APPEND, SUBTRACT = range(4)


def describe(side: Side, name: str, kind: int = TOPIC, synonyms: bool = False) -> Json:
    asked = {"resourceType": kind, "resourceName": name, "configurationKeys": None}
    body = {"resources": [asked], "includeSynonyms": synonyms, "includeDocumentation": False}
    return side.ask("DescribeConfigs", 4, body)["results"][0]


def alter(side: Side, name: str, *changes: tuple[str, int, str | None], kind: int = TOPIC) -> int:
    configs = [{"name": key, "configOperation": operation, "value": value} for key, operation, value in changes]
    body = {"resources": [{"resourceType": kind, "resourceName": name, "configs": configs}], "validateOnly": False}
    return side.ask("IncrementalAlterConfigs", 1, body)["responses"][0]["errorCode"]


def alterations(side: Side) -> None:
    topic = f"{side.prefix}topic"
    side.create(topic)
    side.leader(topic)

    def own() -> Json:
        return {each["name"]: each["value"] for each in describe(side, topic)["configs"] if each["configSource"] == 1}

    def change(label: str, *changes: tuple[str, int, str | None]) -> None:
        before = own()
        error = alter(side, topic, *changes)
        # A change reaches the brokers one after the other.
        if not error:
            try:
                side.until("the change", lambda: own() != before, 1)
            except TimeoutError:
                pass
        side.note(label, [error, own()])
    change("set", ("retention.ms", SET, "5000"))
    change("set an unknown key", ("unknown", SET, "5"))
    change("delete an unknown key", ("unknown", DELETE, None))
    change("set without a value", ("retention.ms", SET, None))
    change("the same key twice", ("retention.ms", SET, "1"), ("retention.ms", SET, "2"))
    change("append", ("cleanup.policy", APPEND, "compact"))
    change("subtract", ("cleanup.policy", SUBTRACT, "delete"))
    change("append to a number", ("retention.ms", APPEND, "5"))
    change("an unknown operation", ("retention.ms", 9, "5"))
    change("spaces", ("retention.ms", SET, " 77 "), ("cleanup.policy", SET, "compact, delete"))
    change("upper case", ("unclean.leader.election.enable", SET, "TRUE"))
    change("delete", ("cleanup.policy", DELETE, None))
    side.note("a missing topic", alter(side, "missing", ("retention.ms", SET, "5")))

    body = {"resources": [{"resourceType": TOPIC, "resourceName": topic, "configs": []}], "validateOnly": False}
    side.note("replace all by none", side.ask("AlterConfigs", 2, body)["responses"][0]["errorCode"])
    side.until("the replacement", lambda: not own())


def listed(side: Side) -> None:
    """Each key of a topic without configuration: one note a key, so that differences can have their reasons."""
    topic = f"{side.prefix}topic"
    side.create(topic)
    side.leader(topic)
    for each in sorted(describe(side, topic)["configs"], key=lambda config: config["name"]):
        side.note(each["name"], [each["value"], each["configSource"], each["readOnly"], each["isSensitive"], each["configType"]])


def others(side: Side) -> None:
    note = side.note
    note("a missing topic", describe(side, "missing")["errorCode"])
    note("a group", describe(side, "any", GROUP)["errorCode"])
    note("client metrics", describe(side, "any", METRICS)["errorCode"])
    note("loggers", describe(side, "1", LOGGER)["errorCode"])
    note("an unknown broker", describe(side, "7", BROKER)["errorCode"])
    note("all brokers", describe(side, "", BROKER)["errorCode"])


def of_groups(side: Side) -> None:
    group = f"{side.prefix}group"
    for each in describe(side, group, GROUP)["configs"]:
        if each["name"].startswith("consumer."):
            side.note(each["name"], [each["value"], each["configSource"], each["configType"]])
    for key, value in [("session.timeout.ms", "50000"), ("heartbeat.interval.ms", "6000"), ("heartbeat.interval.ms", "55000"),
                       ("session.timeout.ms", "0"), ("assignment.interval.ms", "0"), ("assignor.offload.enable", "false")]:
        side.note(f"consumer.{key}={value}", alter(side, group, (f"consumer.{key}", SET, value), kind=GROUP))
