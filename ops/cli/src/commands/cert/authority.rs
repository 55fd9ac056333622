//! An authority in a directory: `ca.pem`, `ca.key`, and the certificates that it has issued, each as `NAME.pem`
//! and `NAME.key`.

use super::inspect::{CertificateInfo, Purpose, read};
use super::{DAY_MS, DEFAULT_DAYS};
use crate::exit::{Exit, Failure};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use strandline_node::config::DEFAULT_NODE_NAME;

const CERTIFICATE: &str = "ca.pem";
const KEY: &str = "ca.key";
/// Certificates are valid from some time before they were issued, for machines whose clocks are behind.
const CLOCKS_DIFFER_BY: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);
/// Names by which programs on the node's own machine reach it.
const OWN_MACHINE: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

pub struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate to be issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// Name of the files, without `.pem` and `.key`.
    pub file: String,
    pub common_name: String,
    /// DNS names and IP addresses.
    pub names: Vec<String>,
    pub purposes: Vec<Purpose>,
    pub days: u32,
}

impl Request {
    /// A certificate of a node, which is reached by `names`.
    pub fn node(names: &[String], days: u32) -> Self {
        let mut request = Request::server(names, days);
        request.purposes.push(Purpose::Client);
        for name in OWN_MACHINE.iter().chain([&DEFAULT_NODE_NAME]) {
            if !request.names.iter().any(|known| known == name) {
                request.names.push((*name).to_owned());
            }
        }
        request
    }

    /// A certificate of a server that is not a node, such as a gateway.
    pub fn server(names: &[String], days: u32) -> Self {
        Request {
            file: names[0].replace(['/', ':', '*'], "_"),
            common_name: names[0].clone(),
            names: names.to_vec(),
            purposes: vec![Purpose::Server],
            days,
        }
    }

    /// The certificate of a user.
    pub fn client(user: &str, days: u32) -> Self {
        Request {
            file: user.replace(['/', ':', '*'], "_"),
            common_name: user.to_owned(),
            names: Vec::new(),
            purposes: vec![Purpose::Client],
            days,
        }
    }
}

fn params(common_name: &str, names: &[String], days: u32) -> Result<CertificateParams, Failure> {
    let mut params = CertificateParams::new(names.to_vec())
        .map_err(|error| Failure::usage(format_args!("{}: {error}", names.join(", "))))?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // The certificate has whole seconds.
    let now = Duration::from_secs(now.as_secs());
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(CLOCKS_DIFFER_BY);
    params.not_after = epoch + now + DAY * days;
    Ok(params)
}

fn new_key() -> Result<KeyPair, Failure> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(cannot("generate a key"))
}

fn cannot(what: &str) -> impl Fn(rcgen::Error) -> Failure + '_ {
    move |error| Failure::new(Exit::Failure, format_args!("cannot {what}: {error}"))
}

impl Authority {
    /// Creates an authority in `dir`, which must not have one.
    pub fn create(dir: &Path, name: &str, days: u32) -> Result<Authority, Failure> {
        if let Some(existing) =
            [CERTIFICATE, KEY].map(|file| dir.join(file)).iter().find(|path| path.exists())
        {
            return Err(Failure::new(
                Exit::Refused,
                format_args!("{} exists; nothing was changed", existing.display()),
            )
            .hint("a new CA would make all certificates of the old one useless; choose another --dir"));
        }
        std::fs::create_dir_all(dir).map_err(|error| Failure::file("use", dir, &error))?;
        let key = new_key()?;
        // Programs look for an authority by its name, so that two with the same name could not be told apart.
        let number: String = authority_params(name, days)?.key_identifier(&key)[..4]
            .iter()
            .map(|b| format!("{b:02x}"))
            .collect();
        let params = authority_params(&format!("{name} {number}"), days)?;
        let certificate = params.self_signed(&key).map_err(cannot("create the CA"))?;
        write(&dir.join(KEY), &key.serialize_pem(), true)?;
        write(&dir.join(CERTIFICATE), &certificate.pem(), false)?;
        Ok(Authority { dir: dir.to_owned(), issuer: Issuer::new(params, key) })
    }

    /// Opens the authority in `dir`.
    pub fn open(dir: &Path) -> Result<Authority, Failure> {
        let text = |file: &str| {
            let path = dir.join(file);
            std::fs::read_to_string(&path).map_err(|error| {
                let failure = Failure::file("use", &path, &error);
                match error.kind() {
                    std::io::ErrorKind::NotFound => {
                        failure.hint("`strandline cert authority` creates a CA; --dir names its directory")
                    }
                    _ => failure,
                }
            })
        };
        let key = KeyPair::from_pem(&text(KEY)?)
            .map_err(|error| Failure::usage(format_args!("{}: {error}", dir.join(KEY).display())))?;
        let issuer = Issuer::from_ca_cert_pem(&text(CERTIFICATE)?, key)
            .map_err(|error| Failure::usage(format_args!("{}: {error}", dir.join(CERTIFICATE).display())))?;
        Ok(Authority { dir: dir.to_owned(), issuer })
    }

    /// Issues a certificate with a new key, next to the authority. `replace` allows to overwrite an existing
    /// one. Returns its path.
    pub fn issue(&self, request: &Request, replace: bool) -> Result<PathBuf, Failure> {
        let certificate = self.dir.join(format!("{}.pem", request.file));
        let key_file = key_of(&certificate);
        if let Some(existing) = [&certificate, &key_file].into_iter().find(|path| !replace && path.exists()) {
            let message = format!("{} exists; nothing was changed", existing.display());
            return Err(Failure::new(Exit::Refused, message).hint(
                "`strandline cert renew FILE` replaces a certificate by one with a new key and lifetime",
            ));
        }
        self.issue_at(&certificate, request)?;
        Ok(certificate)
    }

    /// Writes a certificate to this path, and its new key next to it.
    fn issue_at(&self, certificate: &Path, request: &Request) -> Result<(), Failure> {
        let mut params = params(&request.common_name, &request.names, request.days)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = request
            .purposes
            .iter()
            .filter_map(|purpose| match purpose {
                Purpose::Server => Some(ExtendedKeyUsagePurpose::ServerAuth),
                Purpose::Client => Some(ExtendedKeyUsagePurpose::ClientAuth),
                Purpose::Authority => None,
            })
            .collect();
        let key = new_key()?;
        let issued = params.signed_by(&key, &self.issuer).map_err(cannot("issue the certificate"))?;
        write(&key_of(certificate), &key.serialize_pem(), true)?;
        write(certificate, &issued.pem(), false)
    }

    /// Reads a certificate that this authority has issued, or its own. Refuses every other one: a renewed
    /// certificate would have the wrong issuer, and its key would be lost. Refuses one without its key next
    /// to it, too: the old key would stay in use with the new certificate.
    pub fn read_issued(&self, path: &Path) -> Result<CertificateInfo, Failure> {
        let certificate = read(path)?.swap_remove(0);
        if self.has_issued(&certificate) {
            let key = key_of(path);
            if certificate.purposes.contains(&Purpose::Authority) || key != path && key.exists() {
                return Ok(certificate);
            }
            let message = format!(
                "the key of {} is not in a file of the same name with the ending .key; nothing was changed",
                path.display()
            );
            return Err(Failure::new(Exit::Refused, message).hint(
                "a new certificate has a new key, which replaces that file; rename the key, or issue another certificate \
                 with `strandline cert node`, `server` or `client`",
            ));
        }
        let message = format!(
            "the CA in {} has not issued {} (issuer: {}); nothing was changed",
            self.dir.display(),
            path.display(),
            certificate.issuer
        );
        Err(Failure::new(Exit::Refused, message).hint(
            "name the directory of its CA with --dir; for a certificate of this CA, use `strandline \
             cert node`, `server` or `client`",
        ))
    }

    fn has_issued(&self, certificate: &CertificateInfo) -> bool {
        // An authority below this one has its own key, which cannot be renewed here.
        let is_other_authority =
            certificate.purposes.contains(&Purpose::Authority) && certificate.subject != certificate.issuer;
        !is_other_authority && certificate.is_signed_by(self.issuer.key().public_key_raw())
    }

    /// Replaces a certificate of this authority by one with the same subject, names and purposes. `days` is
    /// the new lifetime, and by default a year, or the previous one for the authority itself.
    pub fn renew(&self, path: &Path, days: Option<u32>) -> Result<PathBuf, Failure> {
        let old = self.read_issued(path)?;
        if old.purposes.contains(&Purpose::Authority) {
            let before = (old.valid_until_ms - old.valid_from_ms) / DAY_MS;
            let days = days.or(u32::try_from(before).ok()).unwrap_or(DEFAULT_DAYS);
            return self.renew_itself(path, &old, days);
        }
        let days = days.unwrap_or(DEFAULT_DAYS);
        let file = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let request =
            Request { file, common_name: old.common_name, names: old.names, purposes: old.purposes, days };
        self.issue_at(path, &request)?;
        Ok(path.to_owned())
    }

    /// Extends the life of the authority. Its key stays, so that the certificates it has issued stay valid.
    fn renew_itself(&self, path: &Path, old: &CertificateInfo, days: u32) -> Result<PathBuf, Failure> {
        let renewed = authority_params(&old.common_name, days)?
            .self_signed(self.issuer.key())
            .map_err(cannot("renew the CA"))?;
        write(path, &renewed.pem(), false)?;
        Ok(path.to_owned())
    }

    /// Returns the certificates next to the authority that it has issued, and its own.
    pub fn issued(&self) -> Result<Vec<(PathBuf, CertificateInfo)>, Failure> {
        let entries =
            std::fs::read_dir(&self.dir).map_err(|error| Failure::file("use", &self.dir, &error))?;
        let mut paths: Vec<PathBuf> = entries
            .filter_map(|entry| Some(entry.ok()?.path()))
            .filter(|path| {
                path.extension().is_some_and(|kind| kind == "pem") && path.with_extension("key").exists()
            })
            .collect();
        paths.sort();
        let mut issued = Vec::new();
        for path in paths {
            let certificate = read(&path)?.swap_remove(0);
            if self.has_issued(&certificate) {
                issued.push((path, certificate));
            }
        }
        Ok(issued)
    }
}

/// The file with the key of a certificate.
pub fn key_of(certificate: &Path) -> PathBuf {
    certificate.with_extension("key")
}

fn authority_params(name: &str, days: u32) -> Result<CertificateParams, Failure> {
    let mut params = params(name, &[], days)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// Replaces a file in one step. A secret is readable by its owner only, from the first moment on.
pub fn write(path: &Path, text: &str, secret: bool) -> Result<(), Failure> {
    use std::os::unix::fs::OpenOptionsExt;
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    let temporary = path.with_file_name(name);
    let written = (|| {
        // An abandoned attempt may have left the file with other permissions.
        let _ = std::fs::remove_file(&temporary);
        let mode = if secret { 0o600 } else { 0o644 };
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)
    })();
    written.map_err(|error| Failure::file("use", path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls_pki_types::CertificateDer;
    use rustls_pki_types::pem::PemObject;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_renewed_certificate_keeps_its_names_and_gets_a_new_key() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create(dir.path(), "test", 10).unwrap();
        assert_eq!(Authority::create(dir.path(), "test", 10).err().unwrap().exit, Exit::Refused);
        let names = ["node-1.example".to_owned(), "10.0.0.1".to_owned()];
        let path = authority.issue(&Request::node(&names, 5), false).unwrap();
        assert_eq!(authority.issue(&Request::node(&names, 5), false).unwrap_err().exit, Exit::Refused);
        let key = path.with_extension("key");
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&key), mode(&dir.path().join("ca.key"))), (0o600, 0o600));

        let old_key = std::fs::read(&key).unwrap();
        let before = read(&path).unwrap().remove(0);
        assert_eq!(before.names[..2], names);
        assert!(before.names.iter().any(|name| name == DEFAULT_NODE_NAME));
        let authority = Authority::open(dir.path()).unwrap();
        assert_eq!(authority.issued().unwrap().len(), 2);
        authority.renew(&path, Some(50)).unwrap();
        let after = read(&path).unwrap().remove(0);
        assert_eq!(
            (&after.subject, &after.names, &after.purposes),
            (&before.subject, &before.names, &before.purposes)
        );
        assert!(after.valid_until_ms > before.valid_until_ms);
        assert_ne!(std::fs::read(&key).unwrap(), old_key);

        let ca = dir.path().join("ca.pem");
        let days =
            |certificate: &CertificateInfo| (certificate.valid_until_ms - certificate.valid_from_ms) / DAY_MS;
        authority.renew(&ca, None).unwrap();
        assert_eq!(days(&read(&ca).unwrap()[0]), 10, "as long as before");
        authority.renew(&ca, Some(99)).unwrap();
        let renewed = read(&ca).unwrap().remove(0);
        assert_eq!(days(&renewed), 99);
        assert!(renewed.subject.starts_with("CN=test "), "{}", renewed.subject);
        assert_eq!(renewed.subject, after.issuer);
    }

    #[test]
    fn a_certificate_is_renewed_in_place_together_with_its_key() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create(&dir.path().join("ca"), "test", 10).unwrap();
        let issued = authority.issue(&Request::client("alice", 5), false).unwrap();
        let file = |name: &str| dir.path().join(name);
        let certificate = file("tls.crt");
        let key = file("tls.key");
        std::fs::copy(&issued, &certificate).unwrap();
        std::fs::copy(key_of(&issued), &key).unwrap();
        assert_eq!(authority.renew(&certificate, None).unwrap(), certificate);
        let renewed = std::fs::read_to_string(&key).unwrap();
        let key = KeyPair::from_pem(&renewed).unwrap();
        let public = key.public_key_raw();
        let der = CertificateDer::from_pem_file(&certificate).unwrap();
        assert!(der.windows(public.len()).any(|part| part == public), "the certificate and the key match");
        assert!(!file("tls.pem").exists());

        // The key is elsewhere.
        let names = [("cert.pem", "key.pem"), ("both.key", "both.pem")];
        for (certificate, key) in names.map(|(certificate, key)| (file(certificate), file(key))) {
            std::fs::copy(&issued, &certificate).unwrap();
            std::fs::copy(key_of(&issued), &key).unwrap();
            let before = std::fs::read(&certificate).unwrap();
            let refused = authority.renew(&certificate, None).unwrap_err();
            assert_eq!(refused.exit, Exit::Refused, "{refused:?}");
            assert_eq!(std::fs::read(&certificate).unwrap(), before);
        }
        assert!(!file("cert.key").exists());
    }

    #[test]
    fn only_certificates_of_this_authority_are_renewed() {
        let dir = tempfile::tempdir().unwrap();
        let [own, other] = ["own", "other"].map(|name| {
            let authority = Authority::create(&dir.path().join(name), "test", 10).unwrap();
            (authority.issue(&Request::client("alice", 5), false).unwrap(), authority)
        });
        let foreign = [other.0, dir.path().join("other/ca.pem")];
        for path in &foreign {
            let before = std::fs::read(path).unwrap();
            let refused = own.1.renew(path, None).unwrap_err();
            assert_eq!(refused.exit, Exit::Refused);
            assert!(refused.message.contains("has not issued"), "{refused:?}");
            assert_eq!(std::fs::read(path).unwrap(), before);
        }
        // A certificate that says the right issuer does not help.
        let mut forged = read(&own.0).unwrap().remove(0);
        assert!(own.1.has_issued(&forged));
        forged.issuer = read(&foreign[0]).unwrap().remove(0).issuer;
        assert!(!other.1.has_issued(&forged));

        // One that is next to the authority by chance stays as it is.
        std::fs::copy(&foreign[0], dir.path().join("own/bob.pem")).unwrap();
        std::fs::copy(foreign[0].with_extension("key"), dir.path().join("own/bob.key")).unwrap();
        assert_eq!(own.1.issued().unwrap().len(), 2, "alice and the authority itself");
    }
}
