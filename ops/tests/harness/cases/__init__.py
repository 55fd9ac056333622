"""Requests that Strandline and Apache Kafka get alike. A case is a function of a `Side`; it notes each answer that counts."""
from collections.abc import Callable

from ..side import Side
from . import administration, classic_groups, consumer_groups, edges, fetches, records, topic_configs

Case = Callable[[Side], None]
CASES: dict[str, Case] = {
    "classic group": classic_groups.classic_group,
    "static members": classic_groups.static_members,
    "consumer group": consumer_groups.consumer_group,
    "migration": consumer_groups.migration,
    "records": records.records,
    "topic rules": records.topic_rules,
    "negative commits": consumer_groups.negative_commits,
    "offsets by time": records.offsets_by_time,
    "fetches": fetches.fetches,
    "fetch sessions": fetches.fetch_sessions,
    "deleted records": fetches.deleted_records,
    "topics": administration.topics,
    "partitions": administration.partitions,
    "quotas": administration.quotas,
    "topic configurations": topic_configs.alterations,
    "listed configurations": topic_configs.listed,
    "other configurations": topic_configs.others,
    "group configurations": topic_configs.of_groups,
    "edges": edges.edges,
}
