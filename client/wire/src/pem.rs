//! PEM text (RFC 7468) as editors, shells and secret stores leave it.
//!
//! Parsers skip a section whose first line has anything before it, such as a byte order mark, and they quote a first
//! line that they cannot read. If the line breaks were lost, that line holds the whole private key. So files go through
//! [`tidy`] first.

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";
const ENCRYPTED_KEY: &str = "ENCRYPTED PRIVATE KEY";

/// Returns the sections of a file in the strict form, without other text.
///
/// Accepts byte order marks, UTF-16, indentation, quotes, and line breaks that are missing or written as `\n`. A section
/// that is commented out stays out. One without its end keeps only its first line, so that parsing fails.
pub fn tidy(content: &[u8]) -> Vec<u8> {
    let text = text(content);
    let mut sections = String::new();
    let mut rest = text.as_str();
    while let Some((before, after)) = rest.split_once(BEGIN) {
        rest = after;
        let is_padding = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\u{feff}' | '\u{fffd}');
        let starts_line = before.chars().rev().take_while(|c| !matches!(c, '\n' | '\r')).all(is_padding);
        let is_label = |label: &str| {
            label.len() <= 64
                && label.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == ' ')
        };
        let Some((label, after)) =
            after.split_once(DASHES).filter(|(label, _)| starts_line && is_label(label))
        else {
            continue;
        };
        let end = format!("-----END {label}{DASHES}");
        let Some((body, after)) = after.split_once(&end).filter(|(body, _)| !body.contains(DASHES)) else {
            sections += &format!("{BEGIN}{label}{DASHES}\n");
            break;
        };
        rest = after;
        // OpenSSL's older form of an encrypted key has headers, which would make the whole file unreadable.
        let (label, body) = if body.contains("Proc-Type:") { (ENCRYPTED_KEY, "") } else { (label, body) };
        let body: String = body.split_whitespace().collect();
        sections += &format!("{BEGIN}{label}{DASHES}\n{body}\n-----END {label}{DASHES}\n");
    }
    sections.into_bytes()
}

fn text(content: &[u8]) -> String {
    // Sections are ASCII, so UTF-16 differs from it only by zeros.
    let bytes: Vec<u8> = content.iter().copied().filter(|byte| *byte != 0).collect();
    String::from_utf8_lossy(&bytes).replace("\\r", "").replace("\\n", "\n")
}

/// Says why a file gave no certificate, and what to do.
pub fn why_no_certificate(content: &[u8]) -> &'static str {
    if has(content, "PKCS7") {
        "it is a PKCS#7 bundle; convert it with `openssl pkcs7 -in FILE -print_certs -out PEM_FILE`"
    } else if has(content, "CERTIFICATE REQUEST") {
        "it is a signing request; use the certificate that the CA has issued for it"
    } else if has(content, "TRUSTED CERTIFICATE") {
        "it has OpenSSL's trust settings; remove them with `openssl x509 -in FILE -out PEM_FILE`"
    } else if has(content, "PRIVATE KEY") && !has(content, "CERTIFICATE") {
        "it has only a private key; the names of the certificate file and the key file may be swapped"
    } else {
        why_unreadable(content)
    }
}

/// Says why a file gave no private key, and what to do.
pub fn why_no_key(content: &[u8]) -> &'static str {
    if has(content, ENCRYPTED_KEY) {
        "it is encrypted with a password; decrypt it with `openssl pkey -in FILE -out PLAIN_FILE`"
    } else if has(content, "OPENSSH PRIVATE KEY") {
        "it is a key for SSH; use the key with which the certificate was requested"
    } else if has(content, "CERTIFICATE") && !has(content, "PRIVATE KEY") {
        "it has only certificates; name the file with the private key"
    } else {
        why_unreadable(content)
    }
}

/// Whether the label of a section ends with these words.
fn has(content: &[u8], label: &str) -> bool {
    String::from_utf8_lossy(&tidy(content)).contains(&format!("{label}{DASHES}"))
}

fn why_unreadable(content: &[u8]) -> &'static str {
    match content {
        [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => {
            "it is a Java key store (JKS), not PEM; convert it with `keytool -importkeystore -srckeystore FILE \
             -destkeystore P12_FILE -deststoretype PKCS12` and `openssl pkcs12 -in P12_FILE -nodes -out PEM_FILE`"
        }
        // A sequence that begins with the version 3 (RFC 7292, section 4).
        [0x30, 0x80, 2, 1, 3, ..] | [0x30, 0x82, _, _, 2, 1, 3, ..] | [0x30, 0x83, _, _, _, 2, 1, 3, ..] => {
            "it is PKCS#12, not PEM; convert it with `openssl pkcs12 -in FILE -nodes -out PEM_FILE`"
        }
        [0x30, ..] if !content.is_ascii() => {
            "it is DER, not PEM; convert a certificate with `openssl x509 -inform der -in FILE -out PEM_FILE`, and a \
             key with `openssl pkey -inform der -in FILE -out PEM_FILE`"
        }
        _ if content.trim_ascii().is_empty() => "it is empty",
        _ if content.trim_ascii().starts_with(b"LS0tLS1CRUdJTi") => {
            "it is PEM that was encoded once more, as in a Kubernetes secret; decode it with `base64 -d FILE`"
        }
        _ if text(content).contains(BEGIN) => "the PEM text is damaged, cut off, or of another kind",
        _ => "it is not PEM, which begins with -----BEGIN",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLEAN: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n\
        -----BEGIN EC PRIVATE KEY-----\nBBBB\n-----END EC PRIVATE KEY-----\n";

    #[test]
    fn pem_as_people_save_it_has_the_same_sections() {
        let utf16 = format!("\u{feff}{CLEAN}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let texts = [
            CLEAN.to_owned(),
            CLEAN.replace(BEGIN, "\u{feff}-----BEGIN "),
            CLEAN.replace('\n', "\r\n    "),
            CLEAN.replace('\n', " "),
            CLEAN.replace('\n', ""),
            format!("\"{}\"", CLEAN.replace('\n', "\\r\\n")),
            format!("Bag Attributes\n# {}\n{CLEAN}", CLEAN.replace('\n', "\n# ")),
        ];
        for saved in texts.map(String::into_bytes).into_iter().chain([utf16]) {
            assert_eq!(tidy(&saved), CLEAN.as_bytes(), "{}", String::from_utf8_lossy(&saved));
        }
    }

    #[test]
    fn a_pem_section_that_is_cut_off_fails_without_its_content() {
        let cut = format!("-----BEGIN EC PRIVATE KEY----- SECRET\n{CLEAN}");
        assert_eq!(tidy(cut.as_bytes()), b"-----BEGIN EC PRIVATE KEY-----\n");
        assert!(why_no_key(cut.as_bytes()).contains("cut off"));
    }

    #[test]
    fn other_formats_than_pem_are_named() {
        let locked = CLEAN.replace("BBBB", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nBBBB");
        for (content, says) in [
            (locked.as_bytes(), "encrypted"),
            (&[0xfe, 0xed, 0xfe, 0xed, 0], "JKS"),
            (&[0x30, 0x82, 9, 9, 2, 1, 3], "PKCS#12"),
            (&[0x30, 0x82, 9, 9, 0x30], "DER"),
            (b"LS0tLS1CRUdJTiBD", "base64"),
            (b"\n", "empty"),
        ] {
            assert!(why_no_key(content).contains(says), "{says}");
        }
    }
}
