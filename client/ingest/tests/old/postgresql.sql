-- The tables as 645cf40 created them.
CREATE SCHEMA strandline_ingest;
CREATE TABLE strandline_ingest.sources (
    source      serial PRIMARY KEY,
    topic_id    bytea NOT NULL,
    partition   integer NOT NULL,
    topic       text NOT NULL,
    next_offset bigint NOT NULL,
    UNIQUE (topic_id, partition)
);
CREATE TABLE strandline_ingest.events (
    id          bytea PRIMARY KEY,
    status      smallint NOT NULL,
    client      text COLLATE "C",
    metric      text COLLATE "C",
    amount      numeric,
    time_ms     bigint NOT NULL,
    received_ms bigint NOT NULL,
    source      integer NOT NULL REFERENCES strandline_ingest.sources,
    position    bigint NOT NULL,
    reason      text,
    attempts    integer,
    original    text
);
CREATE INDEX events_by_time ON strandline_ingest.events (time_ms, id);
CREATE INDEX events_by_client ON strandline_ingest.events (client, time_ms, id);
CREATE INDEX refused_by_time ON strandline_ingest.events (status, time_ms, id) WHERE status <> 0;
CREATE INDEX refused_by_client ON strandline_ingest.events (client, status, time_ms, id) WHERE status <> 0;
CREATE TABLE strandline_ingest.buckets (
    level    smallint NOT NULL,
    start_ms bigint NOT NULL,
    client   text COLLATE "C" NOT NULL,
    metric   text COLLATE "C" NOT NULL,
    count    bigint NOT NULL,
    sum      numeric NOT NULL,
    min      numeric NOT NULL,
    max      numeric NOT NULL,
    PRIMARY KEY (level, start_ms, client, metric)
);
CREATE INDEX buckets_by_client ON strandline_ingest.buckets (client, level, start_ms);
CREATE TABLE strandline_ingest.totals (
    version    integer NOT NULL,
    processed  bigint NOT NULL,
    rejected   bigint NOT NULL,
    failed     bigint NOT NULL,
    duplicates bigint NOT NULL,
    probes     bigint NOT NULL
);
INSERT INTO strandline_ingest.totals VALUES (1, 0, 0, 0, 0, 0);
SET search_path = strandline_ingest;
