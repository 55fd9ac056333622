//! Maps the subject of a client certificate to a user name, with the rules of Kafka's
//! `ssl.principal.mapping.rules` (KIP-371).
//!
//! ```text
//! RULE:^CN=([^,]+),OU=ops.*$/$1@ops/L   subjects that match become the text; L or U changes the case
//! DEFAULT                               the whole subject
//! ```
//! The first rule that matches wins. A subject that no rule matches is refused.

use regex::Regex;
use std::fmt;
use std::str::FromStr;

/// The rule that makes the common name of a certificate its user name. RFC 2253 writes a comma in a name as `\,`, so a
/// rule that stops at the first comma would make one user of several people.
pub const COMMON_NAME: &str = r"RULE:^CN=((?:[^,+\\]|\\.)+).*$/$1/";

/// Longest text of all rules, in bytes.
const MAX_RULES_BYTES: usize = 16 << 10;

/// The rules, in their order.
#[derive(Clone, Debug)]
pub struct MappingRules {
    text: String,
    rules: Vec<Rule>,
}

#[derive(Clone, Debug)]
enum Rule {
    Default,
    Pattern { pattern: Regex, replacement: String, case: Case },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    Kept,
    Lower,
    Upper,
}

impl Default for MappingRules {
    fn default() -> Self {
        MappingRules { text: "DEFAULT".to_owned(), rules: vec![Rule::Default] }
    }
}

impl PartialEq for MappingRules {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl fmt::Display for MappingRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for MappingRules {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.len() > MAX_RULES_BYTES {
            return Err(format!("the rules have more than {MAX_RULES_BYTES} bytes"));
        }
        let mut rules = Vec::new();
        let mut rest = text;
        while !rest.is_empty() {
            let (rule, behind) = next_rule(rest)?;
            rules.push(rule);
            rest = match behind.trim_start() {
                "" => "",
                more => more
                    .strip_prefix(',')
                    .ok_or_else(|| format!("a comma is missing before `{more}`"))?
                    .trim_start(),
            };
        }
        if rules.is_empty() {
            return Err("there is no rule".to_owned());
        }
        Ok(MappingRules { text: text.to_owned(), rules })
    }
}

/// Reads one rule; returns it and the text after it.
fn next_rule(text: &str) -> Result<(Rule, &str), String> {
    if let Some(rest) = text.strip_prefix("DEFAULT") {
        return Ok((Rule::Default, rest));
    }
    let rest = text
        .strip_prefix("RULE:")
        .ok_or_else(|| format!("`{text}` begins with neither RULE: nor DEFAULT"))?;
    let parts = part(rest).and_then(|(pattern, rest)| part(rest).map(|(text, rest)| (pattern, text, rest)));
    let Some((pattern, replacement, rest)) = parts else {
        return Err(format!("`{text}` is not written RULE:PATTERN/REPLACEMENT/, with L or U after it"));
    };
    let (case, rest) = match rest.chars().next() {
        Some('L') => (Case::Lower, &rest[1..]),
        Some('U') => (Case::Upper, &rest[1..]),
        _ => (Case::Kept, rest),
    };
    // Kafka demands that the whole subject matches.
    let anchored = Regex::new(&format!("^(?:{pattern})$"));
    let pattern = anchored.map_err(|error| format!("the pattern `{pattern}` is not valid: {error}"))?;
    // `$1` would otherwise take the letters after it into its name.
    let replacement = Regex::new(r"\$(\d+)").expect("a valid pattern").replace_all(&replacement, "$${$1}");
    Ok((Rule::Pattern { pattern, replacement: replacement.into_owned(), case }, rest))
}

/// Splits at the next slash that no backslash precedes. The backslash before a slash is removed.
fn part(text: &str) -> Option<(String, &str)> {
    let mut part = String::new();
    let mut letters = text.char_indices();
    while let Some((at, letter)) = letters.next() {
        match letter {
            '/' => return Some((part, &text[at + 1..])),
            '\\' => match letters.next()? {
                (_, '/') => part.push('/'),
                (_, other) => part.extend(['\\', other]),
            },
            _ => part.push(letter),
        }
    }
    None
}

impl MappingRules {
    /// The user name for a subject such as `CN=alice,OU=ops,O=Example`; `None` if no rule matches.
    pub fn apply(&self, subject: &str) -> Option<String> {
        let name = self.rules.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Pattern { pattern, replacement, case } => pattern.is_match(subject).then(|| {
                let name = pattern.replace(subject, replacement.as_str());
                match case {
                    Case::Kept => name.into_owned(),
                    Case::Lower => name.to_lowercase(),
                    Case::Upper => name.to_uppercase(),
                }
            }),
        });
        name.filter(|name| !name.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(rules: &str, subject: &str) -> Option<String> {
        rules.parse::<MappingRules>().unwrap().apply(subject)
    }

    #[test]
    fn the_first_matching_rule_names_the_user() {
        let rules = "RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/, RULE:^CN=(.*?),OU=(.*?),O=(.*?)$/$1@$2/L, \
                     RULE:^.*[Cc][Nn]=([a-zA-Z0-9.]*).*$/$1/U, DEFAULT";
        for (subject, user) in [
            ("CN=kafka1,OU=ServiceUsers,O=Unknown,L=Unknown", "kafka1"),
            ("CN=Adm,OU=Admin,O=Unknown", "adm@admin"),
            ("O=x,cn=svc.One,L=y", "SVC.ONE"),
            ("OU=JavaUserTeam", "OU=JavaUserTeam"),
        ] {
            assert_eq!(name(rules, subject).as_deref(), Some(user), "{subject}");
        }
        assert_eq!(name("RULE:^CN=([^,]+)$/$1/", "O=x"), None);
        assert_eq!(name(r"RULE:^CN=(.*)\/(.*)$/$1x$2/", "CN=a/b").as_deref(), Some("axb"));
    }

    #[test]
    fn people_whose_names_have_a_comma_stay_apart() {
        for (subject, user) in [
            (r"CN=Doe\, Jane,OU=sales,O=Example", r"Doe\, Jane"),
            (r"CN=Doe\, John", r"Doe\, John"),
            (r"CN=a\+b+UID=7,O=x", r"a\+b"),
            (r"CN=C:\\,O=x", r"C:\\"),
            ("CN=admin", "admin"),
        ] {
            assert_eq!(name(COMMON_NAME, subject).as_deref(), Some(user), "{subject}");
        }
        assert_eq!(name(COMMON_NAME, "O=x,CN=admin"), None);
    }

    #[test]
    fn wrong_rules_are_refused_with_the_reason() {
        for wrong in ["", "CN=x", "RULE:abc", "RULE:a/b", "RULE:(/x/", "DEFAULT DEFAULT", "DEFAULTS"] {
            assert!(wrong.parse::<MappingRules>().is_err(), "{wrong}");
        }
        assert_eq!("DEFAULT".parse::<MappingRules>().unwrap(), MappingRules::default());
    }
}
