//! Determines the validity period of a certificate chain, and that of its CA.
//!
//! A file can contain several versions of an intermediate certificate, and one valid version is enough. So the chain is
//! verified just outside the dates of each certificate.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode as _, Reader as _, SliceReader, Tag, Tagged as _};
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;

use super::problem::{from_unix_seconds, now, unix_seconds};
use super::verify::ClientVerifier;
use super::{CertificateKind, CertificateValidity};

/// The continuous period, including the present, in which a certificate chain is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ValidityPeriod {
    /// When the certificate chain became valid.
    pub(super) not_before: SystemTime,
    /// When the certificate chain expires.
    pub(super) not_after: SystemTime,
    /// The certificate whose expiry ends this period.
    pub(super) first_to_expire: CertificateValidity,
}

impl ValidityPeriod {
    /// Determines the validity of a chain that `verifier` accepts now.
    pub(super) fn from_chain(
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        verifier: &dyn ClientCertVerifier,
    ) -> Self {
        let now = now().as_secs();
        let is_refused = |seconds| {
            verifier
                .verify_client_cert(own, intermediates, unix_time(seconds))
                .is_err()
        };

        let mut chain = Vec::new();
        chain.extend(dates_of(own, CertificateKind::Node));
        for certificate in intermediates {
            chain.extend(dates_of(certificate, CertificateKind::Intermediate));
        }

        let begin = chain
            .iter()
            .map(|dates| unix_seconds(dates.not_before))
            .filter(|at| (1..=now).contains(at) && is_refused(at - 1))
            .max();
        let first_to_expire = chain
            .into_iter()
            .filter(|dates| {
                let end = unix_seconds(dates.not_after);
                end >= now && is_refused(end + 1)
            })
            .min_by_key(|dates| dates.not_after)
            .unwrap_or(CertificateValidity::new(CertificateKind::Node, 0, now));

        Self {
            not_before: from_unix_seconds(begin.unwrap_or(0)),
            not_after: first_to_expire.not_after,
            first_to_expire,
        }
    }
}

/// Determines the validity of the CA from which `chain` descends. If `cas` has several versions of that CA, the one that
/// expires last counts.
pub(super) fn ca_validity(
    cas: &[CertificateDer<'_>],
    chain: &[CertificateDer<'_>],
    provider: &Arc<CryptoProvider>,
) -> Option<CertificateValidity> {
    let (own, intermediates) = chain.split_first()?;
    let validity_if_issuer = |ca: &CertificateDer<'_>| {
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone()).ok()?;
        let verifier = ClientVerifier::new(&Arc::new(roots), provider).ok()?;
        verifier
            .verify_client_cert(own, intermediates, now())
            .ok()?;
        dates_of(ca, CertificateKind::Ca)
    };

    cas.iter()
        .filter_map(validity_if_issuer)
        .max_by_key(|validity| validity.not_after)
}

fn dates_of(der: &CertificateDer<'_>, kind: CertificateKind) -> Option<CertificateValidity> {
    let [not_before, not_after] = read_dates(der).ok()?.map(seconds_since_1970);
    Some(CertificateValidity::new(
        kind,
        not_before.unwrap_or(0),
        not_after?,
    ))
}

/// Returns the two fields of a certificate's `Validity` (RFC 5280, §4.1).
fn read_dates(der: &[u8]) -> der::Result<[AnyRef<'_>; 2]> {
    let certificate = AnyRef::from_der(der)?;
    let signed_part: AnyRef<'_> = SliceReader::new(certificate.value())?.decode()?;
    let mut fields = SliceReader::new(signed_part.value())?;

    // Only a certificate of version 1 begins with its serial number, and not with its version.
    let first: AnyRef<'_> = fields.decode()?;
    if first.tag() != Tag::Integer {
        let _serial_number = fields.tlv_bytes()?;
    }
    let _signature_algorithm = fields.tlv_bytes()?;
    let _issuer = fields.tlv_bytes()?;

    let validity: AnyRef<'_> = fields.decode()?;
    validity.sequence(|dates| Ok([dates.decode()?, dates.decode()?]))
}

/// Returns `None` for an earlier date, and for one that is not strict DER.
fn seconds_since_1970(date: AnyRef<'_>) -> Option<u64> {
    let elapsed = match date.tag() {
        Tag::UtcTime => date
            .decode_as()
            .map(|date: UtcTime| date.to_unix_duration()),
        _ => date
            .decode_as()
            .map(|date: GeneralizedTime| date.to_unix_duration()),
    };
    Some(elapsed.ok()?.as_secs())
}

fn unix_time(seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    /// The years before 2050 have another format than the later ones.
    #[test]
    fn the_dates_of_a_certificate_are_read_in_both_formats() {
        for (first_year, last_year) in [(1960, 2049), (1975, 2050), (2051, 9999)] {
            let mut parameters = CertificateParams::default();
            parameters.not_before = date_time_ymd(first_year, 2, 3);
            parameters.not_after = date_time_ymd(last_year, 12, 31);
            let certificate = parameters
                .self_signed(&KeyPair::generate().unwrap())
                .unwrap();

            let [not_before, not_after] = [parameters.not_before, parameters.not_after]
                .map(|date| date.unix_timestamp().max(0).cast_unsigned());
            assert_eq!(
                dates_of(certificate.der(), CertificateKind::Ca),
                Some(CertificateValidity::new(
                    CertificateKind::Ca,
                    not_before,
                    not_after
                ))
            );
        }
    }

    /// Returns the dates of a certificate of version 1, which has no field for its version.
    fn dates_of_version_1(not_after: &[u8]) -> Option<CertificateValidity> {
        let element = |tag: u8, content: &[u8]| [&[tag, content.len() as u8], content].concat();
        let sequence = |content: &[u8]| element(0x30, content);

        let dates = [element(0x17, b"700101000001Z"), element(0x17, not_after)].concat();
        let fields = [
            element(0x02, &[7]),
            sequence(&[]),
            sequence(&[]),
            sequence(&dates),
        ]
        .concat();
        dates_of(&sequence(&sequence(&fields)).into(), CertificateKind::Ca)
    }

    #[test]
    fn the_dates_of_a_certificate_of_version_1_are_read() {
        assert_eq!(
            dates_of_version_1(b"700101000002Z"),
            Some(CertificateValidity::new(CertificateKind::Ca, 1, 2))
        );
    }

    #[test]
    fn an_end_without_seconds_does_not_count_as_expired() {
        assert_eq!(dates_of_version_1(b"3501010000Z"), None);
    }
}
