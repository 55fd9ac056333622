//! Identifiers, shared settings and the record batch. Pure: no clock, no socket, no file.
//!
//! A batch travels from producer to disk to replica to consumer as the same bytes. Producers build it
//! ([`BatchBuilder`]). The leader reads through its records once ([`check_records`]). Brokers read the header
//! ([`BatchHeader`]), validate the batch ([`validate_batch`]) and rewrite base offset and leader epoch in
//! place. Consumers decode it ([`decode_batch`]). Links between clusters copy committed records ([`FetchedBatches`]).

mod batch;
mod builder;
mod check;
mod checksum;
mod compression;
mod copy;
mod delay;
mod error;
pub mod fuzzing;
mod ids;
mod input;
mod intake;
mod marker;
mod part;
mod partitioner;
mod records;
mod scan;
mod schema_ids;
mod settings;
mod tier;
mod timestamps;
mod varint;

pub use batch::*;
pub use builder::*;
pub use check::*;
pub use checksum::*;
pub use compression::*;
pub use copy::*;
pub use delay::{DELIVER_AT, DelayCheck, DeliverAtError, deliver_at};
pub use error::*;
pub use ids::*;
pub use intake::IntakeRules;
pub use marker::*;
pub use part::decode_part;
pub use partitioner::*;
pub use records::*;
pub use scan::{RecordScan, ScannedRecord};
pub use schema_ids::{RecordPart, SchemaId, SchemaIdPolicy};
pub use settings::*;
pub use tier::{Extent, RunName, TIME_UNKNOWN, TierId};
pub use timestamps::visit_timestamps;
