//! The cells in a row of `rollups`.
//!
//! The columns `sums`, `clients` and `sketches` each have one byte string for each cell, in the order of the
//! cells' keys, so a query reads only the columns that it needs. In `sums`, the difference to the previous key
//! precedes each string. `clients` is empty in the rows of a client.

use super::LANES;
use super::codec::{Reader, put, put_bytes};

/// The encoded aggregates of one period. A column that was not read is empty.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cell<'a> {
    /// The number of the period in its block times [`LANES`], plus the lane.
    pub(super) key: u32,
    pub(super) sums: &'a [u8],
    pub(super) clients: &'a [u8],
    pub(super) sketch: &'a [u8],
}

impl Cell<'_> {
    pub(super) fn period(&self) -> i64 {
        (self.key / LANES).into()
    }

    pub(super) fn lane(&self) -> u32 {
        self.key % LANES
    }
}

/// Reads the cells of a row.
pub(super) struct Cells<'a> {
    key: u32,
    sums: Reader<'a>,
    clients: Option<Reader<'a>>,
    sketches: Option<Reader<'a>>,
}

impl<'a> Cells<'a> {
    pub(super) fn new(sums: &'a [u8], clients: &'a [u8], sketches: &'a [u8]) -> Self {
        let optional = |bytes: &'a [u8]| (!bytes.is_empty()).then_some(Reader(bytes));
        Cells { key: 0, sums: Reader(sums), clients: optional(clients), sketches: optional(sketches) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sums.is_empty()
    }

    /// The next cell; `None` if there is none or the row is damaged.
    #[inline]
    pub(super) fn read(&mut self) -> Option<Cell<'a>> {
        self.key = self.key.checked_add(u32::try_from(self.sums.number()?).ok()?)?;
        let optional = |reader: &mut Option<Reader<'a>>| reader.as_mut().map_or(Some(&[][..]), Reader::bytes);
        let clients = optional(&mut self.clients)?;
        let sketch = optional(&mut self.sketches)?;
        Some(Cell { key: self.key, sums: self.sums.bytes()?, clients, sketch })
    }
}

/// The columns of a row.
#[derive(Debug, Default)]
pub(super) struct PackedRow {
    key: u32,
    pub(super) sums: Vec<u8>,
    pub(super) clients: Vec<u8>,
    pub(super) sketches: Vec<u8>,
}

impl PackedRow {
    /// Appends a cell, whose key must not be lower than the previous one.
    #[inline]
    pub(super) fn push(&mut self, cell: Cell<'_>) {
        put(&mut self.sums, (cell.key - self.key).into());
        self.key = cell.key;
        put_bytes(&mut self.sums, cell.sums);
        put_bytes(&mut self.sketches, cell.sketch);
        if !cell.clients.is_empty() {
            put_bytes(&mut self.clients, cell.clients);
        }
    }
}
