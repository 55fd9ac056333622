//! Names in suggested commands. Clients choose the names, and an administrator pastes the command into a shell.

use std::fmt::Write;

/// Quotes a text as one word of a POSIX shell, if it needs quotes.
///
/// The result has no backtick, which ends a command in a message, and no character that a terminal or a browser would
/// interpret, hide or collapse.
pub fn word(text: &str) -> String {
    let is_shown = |c: char| c.is_alphanumeric() || (matches!(c, ' '..='~') && c != '`');
    if !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-@:/".contains(c)) {
        return text.to_owned();
    }
    if text.chars().all(is_shown) && !text.contains("  ") {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    let mut quoted = "$'".to_owned();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"._-".contains(&byte) {
            quoted.push(char::from(byte));
        } else {
            write!(quoted, "\\{byte:03o}").expect("a string takes any text");
        }
    }
    quoted + "'"
}

/// Quotes an argument that is not an option. No option may follow it.
pub fn operand(text: &str) -> String {
    format!("{}{}", if text.starts_with('-') { "-- " } else { "" }, word(text))
}

/// Writes an option with its quoted value.
pub fn option(name: &str, value: &str) -> String {
    format!("{name}{}{}", if value.starts_with('-') { '=' } else { ' ' }, word(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_is_one_argument() {
        for (name, quoted) in [
            ("billing-1", "billing-1"),
            ("", "''"),
            ("old team>x", "'old team>x'"),
            ("it's $(é)", r"'it'\''s $(é)'"),
            ("a`b'\n", r"$'a\140b\047\012'"),
            ("a  b", r"$'a\040\040b'"),
            ("\u{202e}", r"$'\342\200\256'"),
            ("--json", "-- --json"),
        ] {
            assert_eq!(operand(name), quoted);
        }
        assert_eq!([option("--user", "a b"), option("--user", "-a")], ["--user 'a b'", "--user=-a"]);
    }
}
