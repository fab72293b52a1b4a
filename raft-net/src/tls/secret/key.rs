//! Derives the key pair of a cluster secret.
//!
//! Invariant: the derivation never changes, because nodes of all releases must arrive at the same key. `WIRE.md`
//! describes it, and has a test vector.

use std::sync::Arc;

use ring::{digest, hkdf};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;

use super::SecretProblem;
use crate::tls::files::crypto_provider;

const HKDF_SALT: &[u8] = b"raft-actor cluster secret";
const HKDF_INFO: &[u8] = b"ed25519 seed 1";
/// What precedes the seed in the PKCS#8 encoding of an Ed25519 key (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];
/// A fingerprint only tells secrets apart for an operator, so it can be short.
const FINGERPRINT_BYTES: usize = 4;

/// The key pair of one secret.
pub(crate) struct SecretKey {
    /// In place of a certificate, it has the public key.
    pub(crate) key_pair: Arc<CertifiedKey>,
    pub(crate) public: PublicKey,
}

/// A public key as TLS sends it: a `SubjectPublicKeyInfo` in DER.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublicKey(pub(crate) CertificateDer<'static>);

impl SecretKey {
    pub(crate) fn derive(secret: &str) -> Result<Self, SecretProblem> {
        let mut seed = [0; 32];
        hkdf::Salt::new(hkdf::HKDF_SHA256, HKDF_SALT)
            .extract(secret.as_bytes())
            .expand(&[HKDF_INFO], hkdf::HKDF_SHA256)
            .and_then(|output| output.fill(&mut seed))
            .map_err(|error| SecretProblem::NoKey(error.to_string()))?;

        let pkcs8 = PrivatePkcs8KeyDer::from([&PKCS8_PREFIX[..], &seed].concat());
        let private = crypto_provider()
            .key_provider
            .load_private_key(pkcs8.into())
            .map_err(|error| SecretProblem::NoKey(error.to_string()))?;
        let public = private
            .public_key()
            .map(|key| CertificateDer::from(key.to_vec()))
            .ok_or_else(|| SecretProblem::NoKey("the public key is unknown".to_owned()))?;

        Ok(Self {
            key_pair: Arc::new(CertifiedKey::new(vec![public.clone()], private)),
            public: PublicKey(public),
        })
    }
}

impl PublicKey {
    pub(super) fn fingerprint(&self) -> String {
        let hash = digest::digest(&digest::SHA256, &self.0);
        hex::encode(&hash.as_ref()[..FINGERPRINT_BYTES])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values were computed independently, with Python's `hmac` and OpenSSL.
    #[test]
    fn the_derivation_matches_the_documented_test_vector() {
        let secret = "0123456789abcdef0123456789abcdef";
        let public_key = "1020aea858441ab253d0ce4c08c81bc9ff30353f2e8bae2328653bb326e957d0";
        let fingerprint = "5911ab6c";

        let key = SecretKey::derive(secret).unwrap().public;
        assert_eq!(
            hex::encode(&key.0),
            format!("302a300506032b6570032100{public_key}")
        );
        assert_eq!(key.fingerprint(), fingerprint);

        let documentation = include_str!("../../../WIRE.md");
        for value in [secret, public_key, fingerprint] {
            assert!(documentation.contains(value), "{value}");
        }
    }
}
