//! Tables and indexes of both stores. Times are milliseconds since the Unix epoch.
//!
//! | Table | One row for each |
//! |---|---|
//! | `sources` | partition, with the next offset |
//! | `readings` | partition and revision of the rules: see [`input`](super::input) |
//! | `events` | event whose details are kept; `status` is the number of a [`Status`](super::Status) |
//! | `expired` | other event: its identity and its first record |
//! | `undated` | event whose identity does not tell its time, including rejected ones |
//! | `tenants` | tenant: its totals, and the state of its other tables |
//! | `arrivals` | minute of arrival and tenant: totals |
//! | `fresh`, `rollups`, `names` | see [`rollup`](super::rollup) |
//! | `removals`, `uploads` | see [`removals`](super::removals) and [`uploads`](super::uploads) |
//! | `totals` | store. It has this name because older releases look for the version there. |
//!
//! The key of an event is its tenant, time and id. The time is part of the identity, so a row can be found by
//! it, and events that arrive in order of time are written next to each other. With an index on ids alone, which
//! are digests, each new row would go to a different page.
//!
//! Two indexes of one table never suit the same lookup: one begins with another column, or has a condition that
//! only its own queries repeat. So plans are right before the database has statistics.

/// The words of a database for the placeholders in [`TABLES`].
pub(super) struct Dialect {
    pub(super) int2: &'static str,
    pub(super) int4: &'static str,
    pub(super) int8: &'static str,
    /// A number that the database assigns.
    pub(super) serial: &'static str,
    /// Text that is compared byte by byte.
    pub(super) name: &'static str,
    pub(super) bytes: &'static str,
    pub(super) decimal: &'static str,
    /// Options of a table with short rows, and of one with long rows.
    pub(super) narrow: &'static str,
    pub(super) wide: &'static str,
}

/// All tables but `sources`, which an upgrade keeps.
const TABLES: &str = "
CREATE TABLE events (
    tenant      {name} NOT NULL,
    time_ms     {int8} NOT NULL,
    id          {bytes} NOT NULL,
    status      {int2} NOT NULL,
    received_ms {int8} NOT NULL,
    source      {int4} NOT NULL,
    position    {int8} NOT NULL,
    client      {name},
    metric      {name},
    amount      {decimal},
    reason      text,
    attempts    {int4},
    original    text,
    CONSTRAINT events_by_key PRIMARY KEY (tenant, time_ms, id)
) {narrow};
CREATE INDEX events_by_client ON events (tenant, client, time_ms, id) WHERE client IS NOT NULL;
CREATE INDEX refused_by_time ON events (tenant, status, time_ms, id) WHERE status <> 0;
CREATE INDEX refused_by_client ON events (tenant, client, status, time_ms, id) WHERE status <> 0;

CREATE TABLE expired (
    tenant      {name} NOT NULL,
    time_ms     {int8} NOT NULL,
    id          {bytes} NOT NULL,
    status      {int2} NOT NULL,
    received_ms {int8} NOT NULL,
    source      {int4} NOT NULL,
    position    {int8} NOT NULL,
    PRIMARY KEY (tenant, time_ms, id)
) {narrow};

CREATE TABLE undated (
    tenant  {name} NOT NULL,
    id      {bytes} NOT NULL,
    time_ms {int8} NOT NULL,
    PRIMARY KEY (tenant, id)
) {narrow};

CREATE TABLE tenants (
    tenant            {name} NOT NULL PRIMARY KEY,
    processed         {int8} NOT NULL DEFAULT 0,
    rejected          {int8} NOT NULL DEFAULT 0,
    failed            {int8} NOT NULL DEFAULT 0,
    duplicates        {int8} NOT NULL DEFAULT 0,
    fresh_rows        {int8} NOT NULL DEFAULT 0,
    fresh_events      {int8} NOT NULL DEFAULT 0,
    clients           {int8} NOT NULL DEFAULT 0,
    metrics           {int8} NOT NULL DEFAULT 0,
    newest_expired_ms {int8}
) {narrow};

CREATE TABLE arrivals (
    minute_ms  {int8} NOT NULL,
    tenant     {name} NOT NULL,
    processed  {int8} NOT NULL,
    rejected   {int8} NOT NULL,
    failed     {int8} NOT NULL,
    duplicates {int8} NOT NULL,
    PRIMARY KEY (minute_ms, tenant)
) {narrow};

CREATE TABLE fresh (
    number {serial} PRIMARY KEY,
    tenant {name} NOT NULL,
    events {int4} NOT NULL,
    packed {bytes} NOT NULL
) {wide};
CREATE INDEX fresh_by_tenant ON fresh (tenant);

CREATE TABLE rollups (
    client   {int8} NOT NULL,
    tenant   {name} NOT NULL,
    level    {int2} NOT NULL,
    start_ms {int8} NOT NULL,
    part     {int8} NOT NULL,
    sums     {bytes} NOT NULL,
    clients  {bytes} NOT NULL,
    sketches {bytes} NOT NULL
) {wide};
CREATE UNIQUE INDEX rollups_by_client ON rollups (client, tenant, level, start_ms, part);
CREATE INDEX rollups_by_time ON rollups (tenant, level, start_ms) WHERE client + 0 > 0;

CREATE TABLE names (
    name   {name} NOT NULL,
    kind   {int2} NOT NULL,
    tenant {name} NOT NULL,
    number {int8} NOT NULL,
    PRIMARY KEY (name, kind, tenant)
) {narrow};
CREATE UNIQUE INDEX names_by_number ON names (number, kind, tenant);

CREATE TABLE totals (
    version   {int4} NOT NULL,
    upgrading {int2} NOT NULL,
    checks    {int8} NOT NULL
) {wide};
";

/// Tables that the first stores of this version lack. Older releases ignore them.
const ADDED_TABLES: &str = "
CREATE TABLE IF NOT EXISTS uploads (
    number      {serial} PRIMARY KEY,
    tenant      {name} NOT NULL,
    upload      {name} NOT NULL,
    received_ms {int8} NOT NULL,
    last_ms     {int8} NOT NULL,
    packed      {bytes} NOT NULL
) {wide};
CREATE INDEX IF NOT EXISTS uploads_by_id ON uploads (tenant, upload);

CREATE TABLE IF NOT EXISTS removals (
    id      {name} NOT NULL PRIMARY KEY,
    phase   {int2} NOT NULL,
    removal {bytes} NOT NULL
) {wide};
";

/// A table that stores may lack although they have the [`ADDED_TABLES`]. Older releases ignore it.
const READINGS: &str = "
CREATE TABLE IF NOT EXISTS readings (
    source       {int4} NOT NULL,
    revision     {int8} NOT NULL,
    digest       {bytes} NOT NULL,
    first_offset {int8} NOT NULL,
    first_ms     {int8} NOT NULL,
    last_offset  {int8} NOT NULL,
    newest_ms    {int8} NOT NULL,
    PRIMARY KEY (source, revision, digest)
) {narrow};
";

/// The statements that create the tables.
pub(super) fn tables(dialect: &Dialect) -> String {
    in_dialect(TABLES, dialect)
}

/// The statements that create those of the [`ADDED_TABLES`] that are missing.
pub(super) fn added_tables(dialect: &Dialect) -> String {
    in_dialect(ADDED_TABLES, dialect)
}

/// The statement that creates [`READINGS`] if it is missing.
pub(super) fn readings_table(dialect: &Dialect) -> String {
    in_dialect(READINGS, dialect)
}

fn in_dialect(statements: &str, dialect: &Dialect) -> String {
    let words = [
        ("{int2}", dialect.int2),
        ("{int4}", dialect.int4),
        ("{int8}", dialect.int8),
        ("{serial}", dialect.serial),
        ("{name}", dialect.name),
        ("{bytes}", dialect.bytes),
        ("{decimal}", dialect.decimal),
        ("{narrow}", dialect.narrow),
        ("{wide}", dialect.wide),
    ];
    words
        .into_iter()
        .fold(statements.to_owned(), |tables, (placeholder, word)| tables.replace(placeholder, word))
}
