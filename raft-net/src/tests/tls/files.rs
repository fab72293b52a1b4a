//! Checking and reloading the TLS files.

use super::*;

#[test]
fn files_can_be_checked_before_the_name_is_known() {
    let pki = Pki::new();
    let files = pki.write_files(ONE, &CertificateSpec::of(&["joins.example"]));
    let named = load(ONE, files.clone()).unwrap_err();
    assert!(named.to_string().contains("joins.example"), "{named}");
    Tls::load(files.clone(), None).unwrap();
    let over = CertificateSpec {
        to: -1,
        ..CertificateSpec::of(&["joins.example"])
    };
    pki.write_files(ONE, &over);
    let over = Tls::load(files.clone(), None).unwrap_err();
    assert!(over.to_string().contains("expired"), "{over}");
    pki.write_files(ONE, &CertificateSpec::of(&["joins.example"]));
    let other = TlsFiles {
        ca: Pki::new().files(ONE).ca,
        ..files
    };
    assert!(Tls::load(other, None).is_err());
}

#[test]
fn valid_files_are_reloaded_and_invalid_ones_are_reported_once() {
    let pki = Pki::new();
    let (tls, files) = (pki.tls(ONE), pki.files(ONE));
    let reloads = || (tls.stats().reloads, tls.stats().reloads_failed);
    // Files with the same contents are not reloaded.
    assert!(!tls.reload().unwrap());
    tls.check_files();
    assert_eq!(reloads(), (0, 0));
    // Replace the certificate, but not yet its key. If the mismatch persists, it is reported once.
    let wanted = CertificateSpec {
        to: 7 * DAY,
        ..CertificateSpec::of(&["node-1"])
    };
    let (cert, key) = pki.issue_certificate(&wanted);
    let not_after = tls.stats().not_after;
    fs::write(&files.cert, &cert).unwrap();
    for failed in [0, 1, 1, 1] {
        tls.check_files();
        assert_eq!(reloads(), (0, failed));
    }
    let error = tls.reload().unwrap_err();
    assert!(
        matches!(error.problem, TlsFileProblem::KeyMismatch),
        "{error}"
    );
    assert_eq!(reloads(), (0, 2));
    assert_eq!(tls.stats().not_after, not_after);
    write_key(&files.key, &key);
    tls.check_files();
    assert_eq!(reloads(), (1, 2));
    assert!(tls.stats().not_after < not_after);
    // A file that does not exist for a moment, because it is being replaced.
    fs::remove_file(&files.cert).unwrap();
    tls.check_files();
    fs::write(&files.cert, &cert).unwrap();
    tls.check_files();
    assert_eq!(reloads(), (1, 2));
}

#[test]
fn a_chain_expires_when_any_certificate_expires() {
    let pki = Pki::new();
    let days_left = |tls: &Tls| {
        let left = tls.stats().not_after.duration_since(SystemTime::now());
        left.unwrap().as_secs() as i64 / DAY
    };
    for (intermediate, own, first) in [(7, 365, 6), (365, 7, 6)] {
        let (below, issuer) = pki.intermediate(intermediate * DAY);
        let wanted = CertificateSpec {
            to: own * DAY,
            ..CertificateSpec::of(&["node-1"])
        };
        let files = below.write_files(ONE, &wanted);
        let cert = fs::read_to_string(&files.cert).unwrap();
        fs::write(&files.cert, cert + &issuer).unwrap();
        assert_eq!(days_left(&load(ONE, files).unwrap()), first);
    }
}

#[test]
fn a_renewed_intermediate_extends_the_chain() {
    let pki = Pki::new();
    let (below, _) = pki.intermediate(DAY);
    // Each case lists the validity periods of the intermediate certificates, and the expected days until expiry.
    for (intermediates, days) in [
        ([(-9, -2), (-3, 100)], 99),
        ([(-3, 100), (-9, -2)], 99),
        ([(-9, 7), (-3, 100)], 99),
        ([(-9, 7), (5, 100)], 99),
        ([(-9, 7), (8, 100)], 6),
        ([(-9, -2), (-3, 900)], 364),
    ] {
        let files = below.write_files(ONE, &CertificateSpec::of(&["node-1"]));
        let mut chain = fs::read_to_string(&files.cert).unwrap();
        for (from, to) in intermediates {
            chain += &pki.certify(&below, from * DAY, to * DAY);
        }
        fs::write(&files.cert, chain).unwrap();
        let not_after = load(ONE, files).unwrap().stats().not_after;
        let left = not_after.duration_since(SystemTime::now());
        let left = left.unwrap_or_default().as_secs() as i64 / DAY;
        assert_eq!(left, days, "{intermediates:?}");
    }
}

/// Only node 1 changes its files, so it must close the connections that it has opened and those that it has accepted.
#[actix_rt::test]
async fn replacing_the_ca_closes_the_connections_of_old_certificates() {
    let (old, new) = (Pki::new(), Pki::new());
    let (tls_one, tls_two) = (old.tls(ONE), old.tls(TWO));
    let (mut one, mut two) = (tls_node(ONE, &tls_one), tls_node(TWO, &tls_two));
    let (to_two, to_one) = (one.dial(TWO, two.address), two.dial(ONE, one.address));
    one.connected(TWO).await;
    two.connected(ONE).await;
    let urgent = |sender: &crate::PeerSender| sender.stats().urgent_connected;
    let connected = async {
        while !urgent(&to_one) || !urgent(&to_two) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let connected = tokio::time::timeout(Duration::from_secs(60), connected);
    connected.await.unwrap();
    let (files, replacements) = (
        old.files(ONE),
        new.write_files(ONE, &CertificateSpec::of(&["node-1"])),
    );
    fs::copy(replacements.ca, files.ca).unwrap();
    fs::copy(replacements.cert, files.cert).unwrap();
    fs::copy(replacements.key, files.key).unwrap();
    tls_one.reload().unwrap();
    // This fails if the connection is closed already.
    let _ = to_one.try_send(encode(&heartbeat(1)));
    let closed = |event: &PeerEvent| matches!(event, PeerEvent::Closed { .. }).then_some(());
    one.event(closed).await;
    assert!(one.inbound.try_recv().is_err());
    assert_eq!(
        refused(&mut one).await,
        certificate(false, CertificateProblem::Chain)
    );
    refused(&mut two).await;
    assert!(!urgent(&to_one) && !urgent(&to_two));
}

/// The certificate of node 1 expires. Then both nodes add a second CA to their CA files, and node 2 switches to a
/// certificate issued by the new CA.
#[actix_rt::test]
async fn connections_stay_open_while_their_ca_is_trusted() {
    let (old, new) = (Pki::new(), Pki::new());
    let tls_two = old.tls(TWO);
    let short = CertificateSpec {
        to: 5,
        ..CertificateSpec::of(&["node-1"])
    };
    let tls_one = load(ONE, old.write_files(ONE, &short)).unwrap();
    let (mut one, mut two) = (tls_node(ONE, &tls_one), tls_node(TWO, &tls_two));
    let to_two = one.dial(TWO, two.address);
    one.connected(TWO).await;
    let left = tls_one.stats().not_after.duration_since(SystemTime::now());
    tokio::time::sleep(left.unwrap_or_default() + Duration::from_secs(1)).await;
    old.write_files(ONE, &CertificateSpec::of(&["node-1"]));
    let ca = |pki: &Pki| fs::read(pki.files(ONE).ca).unwrap();
    let files = old.files(TWO);
    fs::write(&files.ca, [ca(&old), ca(&new)].concat()).unwrap();
    let (cert, key) = new.issue_certificate(&CertificateSpec::of(&["node-2"]));
    write_key(&files.key, &key);
    fs::write(&files.cert, cert).unwrap();
    tls_one.reload().unwrap();
    tls_two.reload().unwrap();
    to_two.try_send(encode(&heartbeat(1))).unwrap();
    assert_eq!(two.batch().await.frames, [heartbeat(1)]);
    assert_eq!(to_two.stats().connects, 1);
    let _to_one = two.dial(ONE, one.address);
    two.connected(ONE).await;
}

#[test]
fn errors_name_the_invalid_file_and_the_reason() {
    let pki = Pki::new();
    let (good, other) = (
        pki.issue_certificate(&CertificateSpec::of(&["node-1"])),
        pki.issue_certificate(&CertificateSpec::of(&["node-1"])),
    );
    let ca = fs::read_to_string(pki.files(ONE).ca).unwrap();
    let wrong = |ca: &str, cert: &str, key: &str| {
        let files = pki.files(ONE);
        fs::write(&files.ca, ca).unwrap();
        fs::write(&files.cert, cert).unwrap();
        write_key(&files.key, key);
        let error = load(ONE, files).expect_err("it is no good");
        let path = error.path.display().to_string();
        assert!(error.to_string().contains(&path), "{error}");
        (error.file, error.problem.to_string())
    };
    let cert_of = |wanted: CertificateSpec<'_>| pki.issue_certificate(&wanted);
    let expired = cert_of(CertificateSpec {
        to: -60,
        ..CertificateSpec::of(&["node-1"])
    });
    let early = cert_of(CertificateSpec {
        from: 60,
        ..CertificateSpec::of(&["node-1"])
    });
    let named = cert_of(CertificateSpec::of(&["node-2", "b.example"]));
    let foreign = Pki::new().issue_certificate(&CertificateSpec::of(&["node-1"]));
    let long = "x".repeat((1 << 20) + 1);
    for ((file, problem), (expected, text)) in [
        (
            wrong(&ca, &good.0, &other.1),
            (TlsFile::Key, "does not belong to the certificate"),
        ),
        (
            wrong(&ca, &good.0, &good.0),
            (TlsFile::Key, "no unencrypted private key"),
        ),
        (
            wrong(&ca, &good.0, ""),
            (TlsFile::Key, "no unencrypted private key"),
        ),
        (wrong(&ca, "", &good.1), (TlsFile::Cert, "no certificate")),
        (
            wrong("junk", &good.0, &good.1),
            (TlsFile::Ca, "no certificate"),
        ),
        (
            wrong(&ca[..200], &good.0, &good.1),
            (TlsFile::Ca, "not PEM"),
        ),
        (
            wrong(&long, &good.0, &good.1),
            (TlsFile::Ca, "but the limit is"),
        ),
        (
            wrong(&ca, &expired.0, &expired.1),
            (TlsFile::Cert, "has expired, at 20"),
        ),
        (
            wrong(&ca, &early.0, &early.1),
            (TlsFile::Cert, "is not valid before 20"),
        ),
        (
            wrong(&ca, &named.0, &named.1),
            (TlsFile::Cert, "node-1, but node-2, b.example"),
        ),
        (
            wrong(&ca, &foreign.0, &foreign.1),
            (TlsFile::Cert, "was issued by a CA that is not"),
        ),
    ] {
        assert_eq!(file, expected, "{problem}");
        assert!(problem.contains(text), "{problem}");
    }

    fs::write(pki.files(ONE).ca, &ca).unwrap();
    let files = pki.write_files(ONE, &CertificateSpec::of(&["node-1"]));
    load(ONE, files.clone()).unwrap();
    fs::set_permissions(&files.key, fs::Permissions::from_mode(0o604)).unwrap();
    let exposed = load(ONE, files.clone()).unwrap_err();
    assert!(
        matches!(exposed.problem, TlsFileProblem::Exposed { mode: 0o604 }),
        "{exposed}"
    );
    fs::remove_file(&files.key).unwrap();
    let missing = load(ONE, files.clone()).unwrap_err();
    assert!(
        matches!(missing.problem, TlsFileProblem::Missing),
        "{missing}"
    );
    fs::create_dir(&files.key).unwrap();
    let folder = load(ONE, files).unwrap_err();
    assert!(
        matches!(folder.problem, TlsFileProblem::Unreadable(_)),
        "{folder}"
    );
}
