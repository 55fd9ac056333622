//! The two formats of archived files. Both have the columns of [`Row`], in its order.

use super::config::Format;
use super::row::{ArchivedEvent, Row};
use crate::tenant::Tenant;
use bytes::Bytes;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use parquet::basic::Compression;
use parquet::data_type::{ByteArray, ByteArrayType, DataType, FixedLenByteArrayType, Int64Type};
use parquet::file::properties::WriterProperties;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::record::Field;
use parquet::schema::parser::parse_message_type;
use std::io::{BufReader, BufWriter, Read, Write};
use std::sync::Arc;

type Failure = Box<dyn std::error::Error>;

/// Maximum size of a file, before and after decompression. A chunk is far smaller, unless one record is huge.
pub(super) const MAX_FILE_BYTES: u64 = 1 << 30;
/// Digits after the point of an amount.
const SCALE: usize = 18;
const SCHEMA: &str = "message event {
    required binary tenant (STRING);
    required binary id (STRING);
    required binary status (STRING);
    optional binary client (STRING);
    optional binary metric (STRING);
    optional fixed_len_byte_array(16) amount (DECIMAL(38,18));
    required int64 timestamp (TIMESTAMP(MILLIS,true));
    required int64 received (TIMESTAMP(MILLIS,true));
    optional binary reason (STRING);
    optional int64 attempts;
    required binary original (STRING);
    required binary topic (STRING);
    required int64 partition;
    required int64 offset;
    required binary record (STRING);
}";

/// The content of a file with these rows.
pub(super) fn encode(format: Format, rows: &[Row]) -> Result<Bytes, String> {
    let encoded = match format {
        Format::Jsonl => encode_lines(rows),
        Format::Parquet => encode_parquet(rows),
    };
    encoded.map(Bytes::from).map_err(|why| why.to_string())
}

/// The rows of a file, which must have `count` of them.
pub(super) fn decode(format: Format, content: Bytes, count: usize) -> Result<Vec<Row>, String> {
    let limit = count.saturating_add(1);
    let decoded = match format {
        Format::Jsonl => decode_lines(&content, limit),
        Format::Parquet => decode_parquet(content, limit),
    };
    match decoded.map_err(|why| why.to_string())? {
        rows if rows.len() == count => Ok(rows),
        _ => Err(format!("it does not have {count} rows")),
    }
}

fn encode_lines(rows: &[Row]) -> Result<Vec<u8>, Failure> {
    let mut lines = BufWriter::new(GzEncoder::new(Vec::new(), flate2::Compression::default()));
    for row in rows {
        serde_json::to_writer(&mut lines, row)?;
        lines.write_all(b"\n")?;
    }
    Ok(lines.into_inner().map_err(|why| why.into_error())?.finish()?)
}

fn decode_lines(content: &[u8], limit: usize) -> Result<Vec<Row>, Failure> {
    let lines = BufReader::new(GzDecoder::new(content).take(MAX_FILE_BYTES));
    Ok(serde_json::Deserializer::from_reader(lines).into_iter().take(limit).collect::<Result<_, _>>()?)
}

fn encode_parquet(rows: &[Row]) -> Result<Vec<u8>, Failure> {
    let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
    let schema = Arc::new(parse_message_type(SCHEMA)?);
    let mut file = SerializedFileWriter::new(Vec::new(), schema, Arc::new(properties))?;
    let mut columns = Columns { group: file.next_row_group()?, rows };
    columns.text(|row| Some(row.event.tenant.as_str()))?;
    columns.text(|row| Some(&row.event.id))?;
    columns.text(|row| Some(&row.event.status))?;
    columns.text(|row| row.event.client.as_deref())?;
    columns.text(|row| row.event.metric.as_deref())?;
    // An amount that does not fit would be missing when the file is read back, which fails the chunk.
    columns.add::<FixedLenByteArrayType>(|row| {
        Some(scaled(row.event.amount.as_deref()?)?.to_be_bytes().to_vec().into())
    })?;
    columns.add::<Int64Type>(|row| Some(row.event.time_ms))?;
    columns.add::<Int64Type>(|row| Some(row.event.received_ms))?;
    columns.text(|row| row.event.reason.as_deref())?;
    columns.add::<Int64Type>(|row| row.event.attempts)?;
    columns.text(|row| Some(&row.event.original))?;
    columns.text(|row| Some(&row.topic))?;
    columns.add::<Int64Type>(|row| Some(row.partition))?;
    columns.add::<Int64Type>(|row| Some(row.offset))?;
    columns.text(|row| Some(&row.record))?;
    { columns }.group.close()?;
    Ok(file.into_inner()?)
}

/// Writes the columns of [`SCHEMA`], one after the other.
struct Columns<'a> {
    group: SerializedRowGroupWriter<'a, Vec<u8>>,
    rows: &'a [Row],
}

impl Columns<'_> {
    fn text(&mut self, cell: fn(&Row) -> Option<&str>) -> Result<(), Failure> {
        self.add::<ByteArrayType>(|row| cell(row).map(ByteArray::from))
    }

    fn add<T: DataType>(&mut self, cell: impl Fn(&Row) -> Option<T::T>) -> Result<(), Failure> {
        let cells: Vec<Option<T::T>> = self.rows.iter().map(cell).collect();
        let levels: Vec<i16> = cells.iter().map(|cell| i16::from(cell.is_some())).collect();
        let values: Vec<T::T> = cells.into_iter().flatten().collect();
        let mut column = self.group.next_column()?.ok_or("the schema has too few columns")?;
        let writer = column.typed::<T>();
        let is_optional = writer.get_descriptor().max_def_level() > 0;
        writer.write_batch(&values, is_optional.then_some(&levels[..]), None)?;
        Ok(column.close()?)
    }
}

fn decode_parquet(content: Bytes, limit: usize) -> Result<Vec<Row>, Failure> {
    let file = SerializedFileReader::new(content)?;
    let mut rows = Vec::new();
    for row in file.get_row_iter(None)?.take(limit) {
        let mut cells = Cells(row?.into_columns().into_iter());
        rows.push(cells.row().ok_or("a row does not have the columns of an archive")?);
    }
    Ok(rows)
}

/// The cells of one row. Each method takes the next; `None` if it has another type.
struct Cells(std::vec::IntoIter<(String, Field)>);

impl Cells {
    fn row(&mut self) -> Option<Row> {
        let event = ArchivedEvent {
            tenant: Tenant::parse(&self.text()?).ok()?,
            id: self.text()?,
            status: self.text()?,
            client: self.text(),
            metric: self.text(),
            amount: self.amount(),
            time_ms: self.number()?,
            received_ms: self.number()?,
            reason: self.text(),
            attempts: self.number(),
            original: self.text()?,
        };
        let topic = self.text()?;
        let partition = self.number()?;
        let offset = self.number()?;
        Some(Row { event, topic, partition, offset, record: self.text()? })
    }

    fn text(&mut self) -> Option<String> {
        let Field::Str(text) = self.0.next()?.1 else { return None };
        Some(text)
    }

    fn number(&mut self) -> Option<i64> {
        let (Field::Long(number) | Field::TimestampMillis(number)) = self.0.next()?.1 else { return None };
        Some(number)
    }

    fn amount(&mut self) -> Option<String> {
        let Field::Decimal(decimal) = self.0.next()?.1 else { return None };
        let number = i128::from_be_bytes(decimal.data().try_into().ok()?);
        let digits = format!("{:0width$}", number.unsigned_abs(), width = SCALE + 1);
        let (whole, fraction) = digits.split_at(digits.len() - SCALE);
        let text = format!("{}{whole}.{fraction}", if number < 0 { "-" } else { "" });
        Some(text.trim_end_matches('0').trim_end_matches('.').to_owned())
    }
}

/// A plain decimal times 10 to the power of [`SCALE`].
fn scaled(amount: &str) -> Option<i128> {
    let (whole, fraction) = amount.split_once('.').unwrap_or((amount, ""));
    format!("{whole}{fraction:0<SCALE$}").parse().ok().filter(|_| fraction.len() <= SCALE)
}
