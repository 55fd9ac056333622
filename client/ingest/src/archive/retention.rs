//! The table `[retention]` of the cluster's rules: how long the stores keep the details of events.

use crate::tenant::Tenant;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// Units of a [`Period`], longest first, in milliseconds.
const UNITS: [(char, i64); 4] = [('d', 86_400_000), ('h', 3_600_000), ('m', 60_000), ('s', 1_000)];
/// Longest finite period: about a hundred years.
const MAX_PERIOD_MS: i64 = 36_500 * 86_400_000;
/// Maximum number of tenants with a period of their own.
const MAX_TENANTS: usize = 10_000;

/// A length of time, written as `forever` or as a whole number with a unit: `90d`, `12h`, `30m`, `10s`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Period {
    /// Milliseconds; whole seconds, at least one.
    Finite(i64),
    /// No limit.
    #[default]
    Forever,
}

impl Period {
    /// The length in milliseconds; `None` if it has no limit.
    pub fn ms(self) -> Option<i64> {
        match self {
            Period::Finite(ms) => Some(ms),
            Period::Forever => None,
        }
    }
}

impl FromStr for Period {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "forever" {
            return Ok(Period::Forever);
        }
        let ms = UNITS.into_iter().find_map(|(unit, ms)| {
            let digits =
                text.strip_suffix(unit).filter(|digits| digits.bytes().all(|b| b.is_ascii_digit()))?;
            digits.parse::<i64>().ok()?.checked_mul(ms)
        });
        ms.filter(|ms| (1..=MAX_PERIOD_MS).contains(ms)).map(Period::Finite).ok_or_else(|| {
            format!("{text:?} is not a period; expected forever, or 1s to 36500d, such as 90d, 12h or 30m")
        })
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Period::Finite(ms) = *self else { return f.write_str("forever") };
        let (unit, size) = UNITS.into_iter().find(|(_, size)| ms % size == 0).unwrap_or(('s', 1_000));
        write!(f, "{}{unit}", ms / size)
    }
}

impl TryFrom<String> for Period {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Period> for String {
    fn from(period: Period) -> String {
        period.to_string()
    }
}

/// How long the stores keep the details of events. Aggregates are kept for ever.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RetentionRules {
    /// Period for all tenants without one of their own.
    pub details: Period,
    /// Periods by the name of the tenant.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tenants: BTreeMap<String, Period>,
}

impl RetentionRules {
    /// Checks the names and the number of the tenants.
    ///
    /// # Errors
    /// The first invalid key, and why it is invalid.
    pub fn check(&self) -> Result<(), String> {
        if self.tenants.len() > MAX_TENANTS {
            return Err(format!("retention.tenants has more than {MAX_TENANTS} entries"));
        }
        self.tenants.keys().try_for_each(|name| match Tenant::parse(name) {
            Ok(tenant) if tenant.as_str() == name => Ok(()),
            Ok(tenant) => Err(format!("retention.tenants: write {name:?} as {:?}", tenant.as_str())),
            Err(why) => Err(format!("retention.tenants: {why}")),
        })
    }

    /// The period of a tenant.
    pub fn of(&self, tenant: &Tenant) -> Period {
        self.tenants.get(tenant.as_str()).copied().unwrap_or(self.details)
    }

    /// The shortest period of any tenant.
    pub fn shortest(&self) -> Period {
        self.tenants.values().copied().fold(self.details, Period::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_needs_a_unit_and_is_printed_in_the_longest_that_fits() {
        for (text, printed) in [("90d", "90d"), ("48h", "2d"), ("90s", "90s"), ("forever", "forever")] {
            assert_eq!(text.parse::<Period>().unwrap().to_string(), printed);
        }
        for text in ["", "90", "0d", "-1d", "+1d", "1.5h", "1w", "d", "36501d", "9999999999999999d", "1 d"] {
            assert!(text.parse::<Period>().is_err(), "{text}");
        }
    }

    #[test]
    fn details_are_kept_for_ever_unless_stated() {
        let acme = Tenant::parse("acme").unwrap();
        assert_eq!(RetentionRules::default().shortest(), Period::Forever);
        let rules: RetentionRules = toml::from_str("[tenants]\nacme = \"1h\"").unwrap();
        rules.check().unwrap();
        assert_eq!(
            (rules.of(&acme), rules.shortest()),
            (Period::Finite(3_600_000), Period::Finite(3_600_000))
        );
        assert_eq!(rules.of(&Tenant::default()), Period::Forever);
        assert!(toml::from_str::<RetentionRules>("[tenants]\n\"\" = \"1h\"").unwrap().check().is_err());
    }
}
