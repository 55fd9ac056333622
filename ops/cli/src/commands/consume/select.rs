//! `strandline consume --filter`: selects records as the search of the HTTP API does.

use crate::exit::{Exit, Failure};
use crate::output::Output;
use strandline_client::schemas::codec::{Codec, CodecError};
use strandline_client::{Client, ConsumerRecord};
use strandline_operations::decoder::PartDecoders;
use strandline_operations::filter::{Filter, Verdict};

pub struct Selector {
    filter: Filter,
    codec: Codec,
    decoders: PartDecoders,
    out: Output,
    has_warned: bool,
}

impl Selector {
    pub fn new(filter: Filter, decoders: PartDecoders, client: &Client, out: Output) -> Self {
        Selector { filter, codec: Codec::new(client.schemas()), decoders, out, has_warned: false }
    }

    /// Whether a record matches. Fails only if the registry cannot be asked, because the record may match then.
    pub async fn matches(&mut self, record: &ConsumerRecord) -> Result<bool, Failure> {
        let place = || format!("the record at offset {} of {}", record.offset, record.topic_partition());
        let verdict = self.filter.check(record, &self.codec, self.decoders).await.map_err(|error| {
            let failure = match error {
                CodecError::Registry(error) => Failure::from(error),
                other => Failure::new(Exit::Failure, other.to_string()),
            };
            failure.context(format_args!("cannot decode {}", place()))
        })?;
        if verdict == Verdict::Undecoded && !std::mem::replace(&mut self.has_warned, true) {
            self.out.remark(&format!(
                "{} cannot be decoded; the filter compares such records as they are stored",
                place()
            ));
        }
        Ok(verdict == Verdict::Match)
    }
}
