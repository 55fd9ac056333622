//! Caches of schemas for decoding and encoding records, one for each caller.
//!
//! A cache holds only what the cluster has shown to its caller, and is dropped after [`VERDICT_TTL`] like a cached
//! verdict. So a caller who loses a permission loses the schemas too.

use super::{Fingerprint, VERDICT_TTL, current, fingerprint};
use crate::app::App;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use strandline_client::schemas::codec::Codec;
use tokio::time::Instant;

/// Caches that are kept. Further callers get one for each request.
const MAX_CODECS: usize = 256;

/// Codecs by caller, each with its expiry time.
#[derive(Default)]
pub(super) struct Codecs(Mutex<BTreeMap<Option<Fingerprint>, (Instant, Codec)>>);

impl std::fmt::Debug for Codecs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Codecs")
    }
}

/// Returns a codec that knows the schemas which the caller may read.
pub(crate) fn codec(app: &App) -> Codec {
    let Ok(caller) = current() else { return Codec::new(super::schemas(app)) };
    let caller = caller.map(|caller| {
        fingerprint([
            &*caller.authorization,
            &caller.host,
            &caller.request,
            &format!("{:?}", caller.requirements),
        ])
    });
    let now = Instant::now();
    let mut codecs = app.access.codecs.0.lock();
    codecs.retain(|_, (until, _)| now < *until);
    if let Some((_, codec)) = codecs.get(&caller) {
        return codec.clone();
    }
    let codec = Codec::new(super::schemas(app));
    if codecs.len() < MAX_CODECS {
        codecs.insert(caller, (now + VERDICT_TTL, codec.clone()));
    }
    codec
}
