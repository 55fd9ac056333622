//! Metrics of the schema registry.

use super::table::*;
use crate::context::Context;
use strandline_metrics::Page;

pub(super) fn gather(context: &Context, page: &mut Page) {
    let image = context.image();
    let registry = &context.registry;
    page.add(&REGISTRY_SCHEMAS, &[], image.registry.schemas().size());
    page.add(&REGISTRY_SUBJECTS, &[], image.registry.subjects().size());
    page.add(&REGISTRY_BYTES, &[], image.registry.bytes());
    page.add(&REGISTRY_BYTES_MAX, &[], context.config.registry_max_bytes);
    page.add(&REGISTRY_REGISTRATIONS, &[&"created"], registry.registered.get());
    page.add(&REGISTRY_REGISTRATIONS, &[&"incompatible"], registry.incompatible.get());
    page.add(&REGISTRY_INDEX_READS, &[], registry.index_reads());
}
