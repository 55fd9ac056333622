//! The hashes with which `object_store` signs requests to S3. Its own would hash a whole object in one step.

use crate::Pace;
use aws_lc_rs::{digest, hmac};
use object_store::client::{
    CryptoProvider, DigestAlgorithm, DigestContext, HmacContext, Signer, SigningAlgorithm,
};
use object_store::{Error, Result};

/// SHA-256 at a [`Pace`], and its HMAC: all that AWS Signature Version 4 needs.
#[derive(Debug)]
pub struct PacedSigning;

impl CryptoProvider for PacedSigning {
    fn digest(&self, algorithm: DigestAlgorithm) -> Result<Box<dyn DigestContext>> {
        let DigestAlgorithm::Sha256 = algorithm else { return Err(unsupported(algorithm)) };
        let context = digest::Context::new(&digest::SHA256);
        Ok(Box::new(Sha256 { context, pace: Pace::default(), result: None }))
    }

    fn hmac(&self, algorithm: DigestAlgorithm, secret: &[u8]) -> Result<Box<dyn HmacContext>> {
        let DigestAlgorithm::Sha256 = algorithm else { return Err(unsupported(algorithm)) };
        let context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret));
        Ok(Box::new(Hmac { context, result: None }))
    }

    fn sign(&self, algorithm: SigningAlgorithm, _pem: &[u8]) -> Result<Box<dyn Signer>> {
        Err(unsupported(algorithm))
    }
}

fn unsupported(algorithm: impl std::fmt::Debug) -> Error {
    Error::NotSupported { source: format!("requests to S3 cannot be signed with {algorithm:?}").into() }
}

struct Sha256 {
    context: digest::Context,
    pace: Pace,
    result: Option<digest::Digest>,
}

impl DigestContext for Sha256 {
    fn update(&mut self, data: &[u8]) {
        for step in data.chunks(Pace::STEP_BYTES) {
            self.context.update(step);
            self.pace.advance(step.len());
        }
    }

    fn finish(&mut self) -> Result<&[u8]> {
        Ok(digest::Digest::as_ref(self.result.insert(self.context.clone().finish())))
    }
}

struct Hmac {
    context: hmac::Context,
    result: Option<hmac::Tag>,
}

impl HmacContext for Hmac {
    fn update(&mut self, data: &[u8]) {
        self.context.update(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        Ok(hmac::Tag::as_ref(self.result.insert(self.context.clone().sign())))
    }
}
