//! The table `uploads`: the events that each upload has brought.
//!
//! A row has those of one transaction, with the first and the last time of their arrival. `packed` has 40 bytes for
//! each: its id, and the time of its row.

use super::events::Stub;
use super::expiry::Key;
use super::sql::{Sql, Value, collect, unexpected, values};
use super::{EventId, StoreError, StoredUpload, Tenant, Write};
use std::collections::{BTreeMap, BTreeSet};

const KEY_BYTES: usize = 40;

fn pack(keys: impl Iterator<Item = Key>) -> Vec<u8> {
    keys.flat_map(|(time_ms, id)| (*id.bytes()).into_iter().chain(time_ms.to_le_bytes())).collect()
}

fn unpack(packed: &[u8]) -> Result<Vec<Key>, StoreError> {
    let key = |bytes: &[u8]| {
        let (id, time) = bytes.split_last_chunk()?;
        Some((i64::from_le_bytes(*time), EventId::from_bytes(id)?))
    };
    packed.chunks(KEY_BYTES).map(key).collect::<Option<_>>().ok_or_else(|| unexpected("an upload"))
}

/// Notes those of the new rows that belong to an upload.
pub(super) fn add<'a>(
    sql: &dyn Sql,
    rows: impl Iterator<Item = &'a (Stub, &'a Write)>,
) -> Result<(), StoreError> {
    let mut uploads = BTreeMap::new();
    for (stub, write) in rows {
        let Some(upload) = write.upload.as_deref() else { continue };
        let (first_ms, last_ms, packed) =
            uploads.entry((&write.tenant, upload)).or_insert((i64::MAX, i64::MIN, Vec::new()));
        (*first_ms, *last_ms) = (stub.received_ms.min(*first_ms), stub.received_ms.max(*last_ms));
        packed.extend(pack(std::iter::once((stub.time_ms, write.id))));
    }
    let rows = uploads.iter().map(|((tenant, upload), (first_ms, last_ms, packed))| {
        values![*tenant, *upload, *first_ms, *last_ms, Value::Bytes(packed)]
    });
    sql.insert("uploads (tenant, upload, received_ms, last_ms, packed)", "", &rows.collect::<Vec<_>>())
}

/// Takes events out of their uploads.
pub(super) fn forget(sql: &dyn Sql, tenant: &Tenant, events: &[(Stub, EventId)]) -> Result<(), StoreError> {
    let arrivals = || events.iter().map(|(stub, _)| stub.received_ms);
    let Some((first_ms, last_ms)) = arrivals().min().zip(arrivals().max()) else { return Ok(()) };
    let ids: BTreeSet<EventId> = events.iter().map(|(_, id)| *id).collect();
    let select =
        "SELECT number, packed FROM uploads WHERE tenant = $1 AND last_ms >= $2 AND received_ms <= $3";
    let changes = collect(sql, select, &values![tenant, first_ms, last_ms], |row| {
        let rest = pack(unpack(row.bytes(1)?)?.into_iter().filter(|(_, id)| !ids.contains(id)));
        Ok((rest.len() < row.bytes(1)?.len()).then_some((row.int(0)?, rest)))
    })?;
    changes.into_iter().flatten().try_for_each(|(number, rest)| match rest.is_empty() {
        true => sql.delete("uploads", &["number"], &[values![number]]),
        false => sql.execute(
            "UPDATE uploads SET packed = $2 WHERE number = $1",
            &values![number, Value::Bytes(&rest)],
        ),
    })
}

/// Up to `limit` events of an upload.
pub(super) fn keys(
    sql: &dyn Sql,
    tenant: &Tenant,
    upload: &str,
    limit: usize,
) -> Result<Vec<Key>, StoreError> {
    let mut keys = Vec::new();
    sql.query(
        "SELECT packed FROM uploads WHERE tenant = $1 AND upload = $2",
        &values![tenant, upload],
        &mut |row| {
            keys.extend(unpack(row.bytes(0)?)?);
            keys.truncate(limit);
            Ok(())
        },
    )?;
    Ok(keys)
}

/// See [`Store::uploads`](super::Store::uploads). Ids begin with their time.
pub(super) fn list(sql: &dyn Sql, tenant: &Tenant, limit: u32) -> Result<Vec<StoredUpload>, StoreError> {
    let select = "SELECT upload, min(received_ms), CAST(sum(length(packed)) AS bigint) FROM uploads \
                  WHERE tenant = $1 GROUP BY upload ORDER BY upload DESC LIMIT $2";
    collect(sql, select, &values![tenant, i64::from(limit)], |row| {
        let events = row.int(2)?.unsigned_abs() / KEY_BYTES as u64;
        Ok(StoredUpload { id: row.text(0)?.to_owned(), received_ms: row.int(1)?, events })
    })
}
