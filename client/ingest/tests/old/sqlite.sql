-- The tables as 645cf40 created them.
CREATE TABLE sources (
    source      INTEGER PRIMARY KEY,
    topic_id    BLOB NOT NULL,
    partition   INTEGER NOT NULL,
    topic       TEXT NOT NULL,
    next_offset INTEGER NOT NULL,
    UNIQUE (topic_id, partition)
) STRICT;

CREATE TABLE events (
    time_ms     INTEGER NOT NULL,
    id          BLOB NOT NULL,
    status      INTEGER NOT NULL,
    client      TEXT,
    metric      TEXT,
    amount      TEXT,
    received_ms INTEGER NOT NULL,
    source      INTEGER NOT NULL REFERENCES sources,
    position    INTEGER NOT NULL,
    reason      TEXT,
    attempts    INTEGER,
    original    TEXT,
    PRIMARY KEY (time_ms, id)
) STRICT, WITHOUT ROWID;
CREATE INDEX refused_by_id ON events (id) WHERE status <> 0;
CREATE INDEX refused_by_time ON events (status, time_ms, id) WHERE status <> 0;
CREATE INDEX refused_by_client ON events (client, status, time_ms, id) WHERE status <> 0;

CREATE TABLE events_by_client (
    client  TEXT NOT NULL,
    time_ms INTEGER NOT NULL,
    id      BLOB NOT NULL,
    PRIMARY KEY (client, time_ms, id)
) STRICT, WITHOUT ROWID;

CREATE TABLE fresh (
    number  INTEGER PRIMARY KEY,
    time_ms INTEGER NOT NULL,
    id      BLOB NOT NULL,
    client  TEXT NOT NULL,
    metric  TEXT,
    amount  TEXT,
    listed  INTEGER NOT NULL,
    counted INTEGER NOT NULL
) STRICT;

CREATE TABLE buckets (
    level    INTEGER NOT NULL,
    start_ms INTEGER NOT NULL,
    client   TEXT NOT NULL,
    metric   TEXT NOT NULL,
    count    INTEGER NOT NULL,
    sum      TEXT NOT NULL,
    min      TEXT NOT NULL,
    max      TEXT NOT NULL,
    PRIMARY KEY (level, start_ms, client, metric)
) STRICT, WITHOUT ROWID;
CREATE INDEX buckets_by_client ON buckets (client, level, start_ms);

CREATE TABLE totals (
    processed  INTEGER NOT NULL,
    rejected   INTEGER NOT NULL,
    failed     INTEGER NOT NULL,
    duplicates INTEGER NOT NULL,
    probes     INTEGER NOT NULL
) STRICT;
INSERT INTO totals VALUES (0, 0, 0, 0, 0);
PRAGMA user_version = 2;
