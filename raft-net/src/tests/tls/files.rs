//! Checking and reloading the TLS files.

use test_support::asynchronous::wait_until;

use super::*;
use crate::CertificateKind;

#[test]
fn files_can_be_checked_before_the_name_is_known() {
    let pki = Pki::new();
    let files = pki.write_files(NODE_1, &CertificateSpec::for_names(&["joins.example"]));
    let named = load_tls(NODE_1, files.clone()).unwrap_err();
    assert!(named.to_string().contains("joins.example"), "{named}");
    Tls::load(files.clone(), None).unwrap();
    let over = CertificateSpec {
        not_after_secs: -1,
        ..CertificateSpec::for_names(&["joins.example"])
    };
    pki.write_files(NODE_1, &over);
    let over = Tls::load(files.clone(), None).unwrap_err();
    assert!(over.to_string().contains("expired"), "{over}");
    pki.write_files(NODE_1, &CertificateSpec::for_names(&["joins.example"]));
    let other = TlsFiles {
        ca: Pki::new().file_paths(NODE_1).ca,
        ..files
    };
    assert!(Tls::load(other, None).is_err());
}

#[test]
fn valid_files_are_reloaded_and_invalid_ones_are_reported_once() {
    let pki = Pki::new();
    let tls = pki.tls(NODE_1);
    let files = pki.file_paths(NODE_1);
    let reloads = || (tls.stats().reloads, tls.stats().reloads_failed);

    // Files with the same contents are not reloaded.
    assert!(!tls.reload().unwrap());
    tls.check_files();
    assert_eq!(reloads(), (0, 0));

    // Replace the certificate, but not yet its key. If the mismatch persists, it is reported once.
    let wanted = CertificateSpec {
        not_after_secs: 7 * SECONDS_PER_DAY,
        ..CertificateSpec::for_names(&["node-1"])
    };
    let (cert, key) = pki.issue_certificate(&wanted);
    let not_after = tls.stats().not_after;
    fs::write(&files.cert, &cert).unwrap();
    for failed in [0, 1, 1, 1] {
        tls.check_files();
        assert_eq!(reloads(), (0, failed));
        assert_eq!(tls.reload_error().is_some(), failed > 0);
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

    // Simulate a file that is missing for a moment while it is being replaced.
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
        left.unwrap().as_secs() as i64 / SECONDS_PER_DAY
    };
    for (intermediate, own, first) in [(7, 365, 6), (365, 7, 6)] {
        let (below, issuer) = pki.create_intermediate(intermediate * SECONDS_PER_DAY);
        let wanted = CertificateSpec {
            not_after_secs: own * SECONDS_PER_DAY,
            ..CertificateSpec::for_names(&["node-1"])
        };
        let files = below.write_files(NODE_1, &wanted);
        let cert = fs::read_to_string(&files.cert).unwrap();
        fs::write(&files.cert, cert + &issuer).unwrap();
        assert_eq!(days_left(&load_tls(NODE_1, files).unwrap()), first);
    }
}

#[test]
fn a_renewed_intermediate_extends_the_chain() {
    let pki = Pki::new();
    let (below, _) = pki.create_intermediate(SECONDS_PER_DAY);

    // Each case lists the validity periods of the intermediate certificates, and the expected days until expiry.
    for (intermediates, days) in [
        ([(-9, -2), (-3, 100)], 99),
        ([(-3, 100), (-9, -2)], 99),
        ([(-9, 7), (-3, 100)], 99),
        ([(-9, 7), (5, 100)], 99),
        ([(-9, 7), (8, 100)], 6),
        ([(-9, -2), (-3, 900)], 364),
    ] {
        let files = below.write_files(NODE_1, &CertificateSpec::for_names(&["node-1"]));
        let mut chain = fs::read_to_string(&files.cert).unwrap();
        for (from, to) in intermediates {
            chain +=
                &pki.certify_intermediate(&below, from * SECONDS_PER_DAY, to * SECONDS_PER_DAY);
        }
        fs::write(&files.cert, chain).unwrap();

        let not_after = load_tls(NODE_1, files).unwrap().stats().not_after;
        let left = not_after
            .duration_since(SystemTime::now())
            .unwrap_or_default();
        let days_left = left.as_secs() as i64 / SECONDS_PER_DAY;
        assert_eq!(days_left, days, "{intermediates:?}");
    }
}

#[test]
fn the_lifetime_of_the_certificate_that_expires_first_decides_about_a_renewal() {
    let pki = Pki::new();
    let (below, _) = pki.create_intermediate(SECONDS_PER_DAY);

    // The node's certificate is one day old, and the intermediate certificate one year.
    for (own_days, intermediate_days, expected) in [
        (365, 10, (CertificateKind::Intermediate, true)),
        (10, 365, (CertificateKind::Node, false)),
    ] {
        let wanted = CertificateSpec {
            not_after_secs: own_days * SECONDS_PER_DAY,
            ..CertificateSpec::for_names(&["node-1"])
        };
        let files = below.write_files(NODE_1, &wanted);
        let issuer = pki.certify_intermediate(
            &below,
            -365 * SECONDS_PER_DAY,
            intermediate_days * SECONDS_PER_DAY,
        );
        let cert = fs::read_to_string(&files.cert).unwrap();
        fs::write(&files.cert, cert + &issuer).unwrap();

        let first = load_tls(NODE_1, files).unwrap().certificates()[0];
        let is_due = first.needs_renewal(SystemTime::now());
        assert_eq!((first.kind, is_due), expected);
    }
}

#[cfg(unix)]
#[test]
fn the_expiry_is_logged_daily_in_the_last_30_days() {
    const HOUR: Duration = Duration::from_hours(1);
    let pki = Pki::new();
    let issue = |days: i64| {
        let wanted = CertificateSpec {
            not_after_secs: days * SECONDS_PER_DAY,
            ..CertificateSpec::for_names(&["node-1"])
        };
        pki.write_files(NODE_1, &wanted)
    };

    let tls = load_tls(NODE_1, issue(31)).unwrap();
    assert!(!tls.logs_expiry_after(24 * HOUR));

    issue(29);
    assert!(tls.logs_expiry_after(Duration::ZERO));
    assert!(!tls.logs_expiry_after(23 * HOUR));
    assert!(tls.logs_expiry_after(HOUR));

    // A new certificate that also expires soon is logged at once.
    issue(28);
    assert!(tls.logs_expiry_after(HOUR));
}

/// Only node 1 changes its files, so it must close the connections that it has opened and those that it has accepted.
#[actix_rt::test]
async fn replacing_the_ca_closes_the_connections_of_old_certificates() {
    let old = Pki::new();
    let new = Pki::new();
    let tls_one = old.tls(NODE_1);
    let tls_two = old.tls(NODE_2);
    let mut one = tls_node(NODE_1, &tls_one);
    let mut two = tls_node(NODE_2, &tls_two);

    let to_two = one.dial(NODE_2, two.address);
    let to_one = two.dial(NODE_1, one.address);
    one.wait_until_connected(NODE_2).await;
    two.wait_until_connected(NODE_1).await;
    let urgent = |sender: &crate::PeerSender| sender.stats().urgent_connected;
    wait_until("the urgent connections", async || {
        urgent(&to_one) && urgent(&to_two)
    })
    .await;

    let files = old.file_paths(NODE_1);
    let replacements = new.write_files(NODE_1, &CertificateSpec::for_names(&["node-1"]));
    fs::copy(replacements.ca, files.ca).unwrap();
    fs::copy(replacements.cert, files.cert).unwrap();
    fs::copy(replacements.key, files.key).unwrap();
    tls_one.reload().unwrap();

    // The error is ignored: the call fails if the connection is already closed.
    let _ = to_one.try_send(encode(&heartbeat_frame(1)));
    let closed = |event: &PeerEvent| matches!(event, PeerEvent::Closed { .. }).then_some(());
    one.wait_for_event(closed).await;
    assert!(one.inbound.try_recv().is_err());
    assert_eq!(
        wait_for_refusal(&mut one).await,
        certificate_refusal(false, CertificateProblem::Chain)
    );
    wait_for_refusal(&mut two).await;
    assert!(!urgent(&to_one) && !urgent(&to_two));
}

/// The certificate of node 1 expires. Then both nodes add a second CA to their CA files, and node 2 switches to a
/// certificate issued by the new CA.
#[actix_rt::test]
async fn connections_stay_open_while_their_ca_is_trusted() {
    let old = Pki::new();
    let new = Pki::new();
    let tls_two = old.tls(NODE_2);
    let short = CertificateSpec {
        not_after_secs: 10,
        ..CertificateSpec::for_names(&["node-1"])
    };
    let tls_one = load_tls(NODE_1, old.write_files(NODE_1, &short)).unwrap();

    let mut one = tls_node(NODE_1, &tls_one);
    let mut two = tls_node(NODE_2, &tls_two);
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;

    let left = tls_one.stats().not_after.duration_since(SystemTime::now());
    tokio::time::sleep(left.unwrap_or_default() + Duration::from_secs(1)).await;

    old.write_files(NODE_1, &CertificateSpec::for_names(&["node-1"]));
    let ca = |pki: &Pki| fs::read(pki.file_paths(NODE_1).ca).unwrap();
    let files = old.file_paths(NODE_2);
    fs::write(&files.ca, [ca(&old), ca(&new)].concat()).unwrap();
    let (cert, key) = new.issue_certificate(&CertificateSpec::for_names(&["node-2"]));
    write_key(&files.key, &key);
    fs::write(&files.cert, cert).unwrap();
    tls_one.reload().unwrap();
    tls_two.reload().unwrap();

    to_two.try_send(encode(&heartbeat_frame(1))).unwrap();
    assert_eq!(two.next_batch().await.frames, [heartbeat_frame(1)]);
    assert_eq!(to_two.stats().connects, 1);
    let _to_one = two.dial(NODE_1, one.address);
    two.wait_until_connected(NODE_1).await;
}

#[test]
fn errors_name_the_invalid_file_and_the_reason() {
    let pki = Pki::new();
    let good = pki.issue_certificate(&CertificateSpec::for_names(&["node-1"]));
    let other = pki.issue_certificate(&CertificateSpec::for_names(&["node-1"]));
    let ca = fs::read_to_string(pki.file_paths(NODE_1).ca).unwrap();
    let wrong = |ca: &str, cert: &str, key: &str| {
        let files = pki.file_paths(NODE_1);
        fs::write(&files.ca, ca).unwrap();
        fs::write(&files.cert, cert).unwrap();
        write_key(&files.key, key);
        let error = load_tls(NODE_1, files).expect_err("it is no good");
        let path = error.path.display().to_string();
        assert!(error.to_string().contains(&path), "{error}");
        (error.file, error.problem.to_string())
    };
    let cert_of = |wanted: CertificateSpec<'_>| pki.issue_certificate(&wanted);
    let expired = cert_of(CertificateSpec {
        not_after_secs: -60,
        ..CertificateSpec::for_names(&["node-1"])
    });
    let early = cert_of(CertificateSpec {
        not_before_secs: 60,
        ..CertificateSpec::for_names(&["node-1"])
    });
    let named = cert_of(CertificateSpec::for_names(&["node-2", "b.example"]));
    let foreign = Pki::new().issue_certificate(&CertificateSpec::for_names(&["node-1"]));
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

    fs::write(pki.file_paths(NODE_1).ca, &ca).unwrap();
    let files = pki.write_files(NODE_1, &CertificateSpec::for_names(&["node-1"]));
    load_tls(NODE_1, files.clone()).unwrap();
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;
        fs::set_permissions(&files.key, fs::Permissions::from_mode(0o604)).unwrap();
        let exposed = load_tls(NODE_1, files.clone()).unwrap_err();
        assert!(
            matches!(exposed.problem, TlsFileProblem::Exposed { mode: 0o604 }),
            "{exposed}"
        );
    }
    fs::remove_file(&files.key).unwrap();
    let missing = load_tls(NODE_1, files.clone()).unwrap_err();
    assert!(
        matches!(missing.problem, TlsFileProblem::Missing),
        "{missing}"
    );
    fs::create_dir(&files.key).unwrap();
    let folder = load_tls(NODE_1, files).unwrap_err();
    assert!(
        matches!(folder.problem, TlsFileProblem::Unreadable(_)),
        "{folder}"
    );
}
