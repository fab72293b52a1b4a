//! `raftctl cert ca` and `raftctl cert node`: a CA for development, and the nodes' certificates.
//!
//! Invariants:
//! - A file is replaced only with `--force`, and atomically, so a running node reads either the old or the new file.
//! - Only its owner can read a key. On Windows, a key inherits the access list of its folder instead.
//! - A node's certificate and key get their final names only after they pass the checks that a node runs at startup.

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail};
use humantime::format_rfc3339_seconds;
use raft_net::{CertificateKind, Tls, TlsFiles, TlsName, text_file};
use raft_storage::platform;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, date_time_ymd,
};
use serde_json::json;

use crate::args::{CertCaArgs, CertNodeArgs};
use crate::out::{Exit, Out};

const CA_CERT: &str = "ca.pem";
const CA_KEY: &str = "ca.key";
const DAY: Duration = Duration::from_hours(24);
/// How far the start of a certificate's validity is backdated, to allow for clock skew between hosts.
const SINCE: Duration = Duration::from_hours(1);

/// An output file already exists, and `--force` was not given.
#[derive(Debug, thiserror::Error)]
#[error("{} already exists, and nothing was changed: to replace it, use --force", .0.display())]
pub(crate) struct Exists(pub(crate) PathBuf);

pub(crate) fn ca(args: &CertCaArgs, out: &mut Out) -> anyhow::Result<Exit> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new([])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

    // The name includes part of the key identifier, so that different CAs can be told apart.
    let number = hex::encode(&params.key_identifier(&key)[..4]);
    params.distinguished_name = named(&format!("raft development CA {number}"));
    let not_after = valid_for(&mut params, args.days);
    let ca = params.self_signed(&key)?;

    let made = Made::new(&args.out, [CA_CERT, CA_KEY], args.force)?;
    made.write(&ca.pem(), &key.serialize_pem())?;
    made.publish()?;

    let [cert, key] = &made.paths;
    out.json(|| {
        json!({
            "ca": cert.display().to_string(),
            "key": key.display().to_string(),
            "not_after": format_rfc3339_seconds(not_after).to_string(),
        })
    })?;

    let until = format_rfc3339_seconds(not_after);
    out.line(format!(
        "created the certificate of the CA, {}, valid until {until}: copy it to every node, and start the nodes with --tls-ca, \
         or with --http-client-ca if this CA is only for HTTP clients",
        cert.display()
    ))?;
    out.line(format!(
        "created the key of the CA, {}: whoever has it can pose as any node, so do not copy it to the nodes",
        key.display()
    ))?;
    out.line(format!(
        "next, create a certificate for each node, for example: raftctl cert node --ca {} --id 1 --out {}",
        args.out.display(),
        args.out.display()
    ))?;
    Ok(Exit::Good)
}

pub(crate) fn node(args: &CertNodeArgs, out: &mut Out) -> anyhow::Result<Exit> {
    raft_net::pem::check_path(&args.ca).context("--ca needs a folder")?;
    let ca = args.ca.join(CA_CERT);
    let read = |path: &Path| {
        text_file::read(path).with_context(|| format!("cannot read {}", path.display()))
    };
    let ca_key = args.ca.join(CA_KEY);
    // The parser's errors are left out, because they can quote the key.
    let signs = KeyPair::from_pem(&read(&ca_key)?)
        .ok()
        .with_context(|| format!("{} is not a valid private key", ca_key.display()))?;
    let issuer = Issuer::from_ca_cert_pem(&read(&ca)?, signs)
        .ok()
        .with_context(|| format!("{} is not a valid CA certificate", ca.display()))?;

    let default_name = args.id.map(Tls::default_name);
    let Some(name) = args.name.clone().or_else(|| default_name.clone()) else {
        bail!("give the node's --id or, if it has none yet, a --name");
    };
    let file = default_name.as_ref().unwrap_or(&name);
    let bound = TlsName::new(name.clone())?;
    let mut names = vec![name.clone()];
    names.extend(args.hosts.iter().filter(|host| **host != name).cloned());

    let mut params = CertificateParams::new(names.clone())?;
    params.distinguished_name = named(&name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params.use_authority_key_identifier_extension = true;
    let not_after = valid_for(&mut params, args.days);

    let key = KeyPair::generate()?;
    let cert = params.signed_by(&key, &issuer)?;

    let files = [&format!("{file}.pem"), &format!("{file}.key")];
    let made = Made::new(&args.out, files.map(String::as_str), args.force)?;
    made.write(&cert.pem(), &key.serialize_pem())?;

    let [cert, key] = made.unpublished();
    let files = TlsFiles {
        ca: ca.clone(),
        cert,
        key,
    };
    match Tls::load(files, Some(bound)) {
        Ok(tls) => warn_of_expired_ca(&tls),
        Err(error) => {
            made.discard();
            bail!("a node could not use the new certificate: {error}");
        }
    }
    made.publish()?;

    let [cert, key] = &made.paths;
    out.json(|| {
        json!({
            "ca": ca.display().to_string(),
            "cert": cert.display().to_string(),
            "key": key.display().to_string(),
            "names": names,
            "not_after": format_rfc3339_seconds(not_after).to_string(),
        })
    })?;

    let until = format_rfc3339_seconds(not_after);
    let whose = match args.id {
        Some(id) => format!("node {id}"),
        None => "a new node".to_owned(),
    };
    out.line(format!(
        "created the certificate of {whose} for {}, valid until {until}",
        names.join(", ")
    ))?;
    out.line(format!(
        "start the node with --tls-ca {} --tls-cert {} --tls-key {}",
        ca.display(),
        cert.display(),
        key.display()
    ))?;
    match args.id {
        Some(id) if Some(&name) != default_name.as_ref() => {
            out.line(format!("start all nodes with --tls-names {id}={name}"))?;
        }
        Some(_) => {}
        None => out.line(format!("let it join with --own-tls-name {name}"))?,
    }
    Ok(Exit::Good)
}

/// An expired CA is no error, because nodes accept it, and a node that is down may urgently need a new certificate.
fn warn_of_expired_ca(tls: &Tls) {
    for certificate in tls.certificates() {
        if certificate.kind == CertificateKind::Ca && certificate.not_after < SystemTime::now() {
            eprintln!("raftctl: warning: {}", certificate.describe("expired"));
        }
    }
}

fn named(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}

/// Makes the certificate valid from [`SINCE`] ago until `days` days from now. Returns the expiry time.
fn valid_for(params: &mut CertificateParams, days: u16) -> SystemTime {
    let unix = SystemTime::UNIX_EPOCH;
    let now = SystemTime::now().duration_since(unix).unwrap_or_default();
    let end = now + DAY * u32::from(days);

    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(SINCE);
    params.not_after = epoch + end;
    unix + end
}

/// The output files for a certificate and its key. Both are written under temporary names, and then published.
struct Made {
    paths: [PathBuf; 2],
    force: bool,
}

impl Made {
    fn new(dir: &Path, names: [&str; 2], force: bool) -> anyhow::Result<Self> {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let paths = names.map(|name| dir.join(name));
        if !force && let Some(path) = paths.iter().find(|path| path.exists()) {
            return Err(Exists(path.clone()).into());
        }
        Ok(Self { paths, force })
    }

    fn unpublished(&self) -> [PathBuf; 2] {
        self.paths.clone().map(|path| {
            let mut name = path.into_os_string();
            name.push(".new");
            name.into()
        })
    }

    fn write(&self, cert: &str, key: &str) -> anyhow::Result<()> {
        let [cert_path, key_path] = self.unpublished();
        for (path, content, mode) in [(&cert_path, cert, 0o644), (&key_path, key, 0o600)] {
            let write = || {
                // A file left by an earlier attempt may have different permissions.
                if let Err(error) = fs::remove_file(path)
                    && error.kind() != ErrorKind::NotFound
                {
                    return Err(error);
                }

                let mut file = platform::file_options(mode).create_new(true).open(path)?;
                file.write_all(content.as_bytes())?;
                file.sync_all()
            };
            write().with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }

    /// Moves both files to their final names, the key first. A running node keeps using its old key and certificate
    /// until the new certificate is in place too.
    fn publish(&self) -> anyhow::Result<()> {
        for (from, to) in self.unpublished().iter().zip(&self.paths).rev() {
            let place = || {
                if self.force {
                    return platform::rename(from, to);
                }
                // Unlike a rename, a link never replaces anything.
                fs::hard_link(from, to)?;
                fs::remove_file(from)
            };
            place().with_context(|| format!("cannot create {}", to.display()))?;
        }

        if let Some(dir) = self.paths[0].parent() {
            platform::sync_folder(dir)?;
        }
        Ok(())
    }

    fn discard(&self) {
        for path in self.unpublished() {
            // Errors are ignored, because a leftover temporary file is harmless.
            let _ = fs::remove_file(path);
        }
    }
}
