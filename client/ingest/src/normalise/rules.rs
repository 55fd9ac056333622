//! The rule set: names and formats of the fields, and defaults for missing ones.
//!
//! Each kind of field has a list of names, and the first one that the event has is used. The nested object is
//! searched before the event itself, because it is more specific than the envelope; `data` is searched after
//! it, because it may describe anything. Names match that differ only in letter case, spaces and
//! punctuation; before version 3, only if no name matches exactly. `null` and blank text count as missing. If the
//! selected field has an invalid value, the event is rejected; the next name is not tried.

use super::event::{Event, NormalisedEvent};
use super::event_time::{SMALL_MS, TimeRules, time_of_day};
use super::fields::{Fields, Scalar, Value, is_alike};
use super::name;
use super::nested::{self, DATA_FIELDS, Nested};
use super::own_id::{self, IdNames};
use super::path;
use super::row::{self, RejectedRow, TableRow};
use super::rules_config::{RulesConfig, VersionedNames};
use super::time;
use super::version::RulesVersion;
use super::{Reason, Rejection, excerpt};
use crate::analytics::Zone;
use std::borrow::Cow;
use strandline_input::{
    Amount, both_readings, digits_before_exponent, is_number, trimmed, without_separators,
};

/// Paths to the metric and the amount in the events of OpenTelemetry and Stripe. They are tried last.
const METRIC_PATHS: [&str; 3] = ["log.eventName", "log.attributes.event.name", "log.attributes.metric"];
const AMOUNT_PATHS: [&str; 2] = ["log.attributes.amount", "data.object.amount"];
/// Fields with the id of a log line itself.
const LINE_IDS: [&str; 4] = ["id", "event_id", "uuid", "message_id"];

/// A valid, compiled rule set.
#[derive(Clone, Debug)]
pub struct Rules {
    version: RulesVersion,
    pub(super) config: RulesConfig,
    pub(super) names: VersionedNames,
    id_names: IdNames,
    pub(super) default_amount: Option<Amount>,
    pub(super) times: TimeRules,
    /// The field that names the tenant of an event.
    pub(super) tenant_field: Option<String>,
}

impl Rules {
    /// Checks and compiles a rule set, in the latest version.
    ///
    /// # Errors
    /// The first problem found.
    pub fn compile(config: RulesConfig) -> Result<Self, String> {
        Self::of_version(config, RulesVersion::LATEST)
    }

    /// Like [`compile`](Self::compile), in this version.
    ///
    /// # Errors
    /// The first problem found.
    pub fn of_version(mut config: RulesConfig, version: RulesVersion) -> Result<Self, String> {
        let names = VersionedNames::new(&config, version);
        for (key, list, name) in [
            ("client_fields", &config.client_fields, "client"),
            ("metric_fields", &config.metric_fields, "metric"),
            ("amount_fields", &config.amount_fields, "amount"),
            ("time_fields", &names.time_fields, "timestamp"),
        ] {
            if !list.iter().any(|n| n == name) {
                return Err(format!("ingest.rules.{key} must contain {name:?}, the name in stored events"));
            }
        }
        for (key, value, to) in [
            ("max_name_bytes", config.max_name_bytes, 1024),
            ("max_event_bytes", config.max_event_bytes, 512 << 10),
        ] {
            if !(16..=to).contains(&value) {
                return Err(format!("ingest.rules.{key} must be from 16 to {to}"));
            }
        }
        // TOML has no null, so an empty string disables a default.
        for default in [&mut config.default_client, &mut config.default_metric, &mut config.default_amount] {
            default.take_if(|text| text.is_empty());
        }
        for (key, default) in
            [("default_client", &config.default_client), ("default_metric", &config.default_metric)]
        {
            if let Some(default) = default {
                let bad = |what: String| format!("ingest.rules.{key}: {what}");
                if trimmed(default).is_empty() {
                    return Err(bad("it is blank; write \"\" to reject events without one".into()));
                }
                name::check(default, config.max_name_bytes).map_err(bad)?;
            }
        }
        let bad_amount = |what: String| format!("ingest.rules.default_amount: it {what}");
        let default_amount =
            config.default_amount.as_deref().map(Amount::from_event).transpose().map_err(bad_amount)?;
        let mut time_formats = Vec::new();
        for format in &config.time_formats {
            let bad = |what| format!("ingest.rules.time_formats: {format:?} is not usable: {what}");
            time_formats.extend(time::compile_format(format).map_err(bad)?);
        }
        let unknown =
            |name| format!("ingest.rules.time_zone: {name:?} is not a zone such as Europe/Berlin or -03:00");
        let zone = config
            .time_zone
            .as_ref()
            .map(|name| Zone::parse(name).ok_or_else(|| unknown(name)))
            .transpose()?;
        let times = TimeRules { formats: time_formats, zone, version };
        let id_names = IdNames::new(&names.id_fields);
        Ok(Rules { version, config, names, id_names, default_amount, times, tenant_field: None })
    }

    /// The version of these rules.
    pub fn version(&self) -> RulesVersion {
        self.version
    }

    /// The zone of times without an offset, if the rules name one.
    pub(crate) fn zone(&self) -> Option<&Zone> {
        self.times.zone.as_ref()
    }

    /// Headers of a request that may have the id of a delivery.
    pub fn id_headers(&self) -> &[String] {
        &self.names.id_headers
    }

    /// Whether the rules use a field with this name, or with one that differs only in letter case, spaces and
    /// punctuation.
    pub fn knows_field(&self, name: &str) -> bool {
        let config = &self.config;
        let lists = [
            &config.client_fields,
            &config.metric_fields,
            &config.amount_fields,
            &self.names.time_fields,
            &self.names.id_fields,
        ];
        lists.into_iter().flatten().chain(&self.tenant_field).any(|known| is_alike(known, name))
    }

    /// Whether a field with this name may be the amount.
    pub fn is_amount(&self, name: &str) -> bool {
        self.config.amount_fields.iter().any(|known| is_alike(known, name))
    }

    /// Whether amounts in text are read with a decimal comma.
    pub fn has_decimal_comma(&self) -> bool {
        self.config.decimal_comma
    }

    /// Maximum size of an event, in bytes.
    pub fn max_event_bytes(&self) -> usize {
        self.config.max_event_bytes
    }

    /// Normalises an event that arrived at `arrival_ms` (milliseconds since the Unix epoch).
    ///
    /// # Errors
    /// Why the event was rejected, for its sender.
    pub fn normalise(&self, text: &str, arrival_ms: i64) -> Result<Event, Rejection> {
        self.identify(text, arrival_ms).map(|found| found.event)
    }

    /// Like [`normalise`](Self::normalise), but also returns what determines the identity of the event.
    ///
    /// # Errors
    /// Why the event was rejected, for its sender.
    pub fn identify(&self, text: &str, arrival_ms: i64) -> Result<NormalisedEvent, Rejection> {
        self.identify_delivered(text, arrival_ms, None)
    }

    /// Like [`identify`](Self::identify). `delivery` is an id that the sender of a webhook repeats when it sends
    /// the event again.
    ///
    /// # Errors
    /// Why the event was rejected, for its sender.
    pub fn identify_delivered(
        &self,
        text: &str,
        arrival_ms: i64,
        delivery: Option<String>,
    ) -> Result<NormalisedEvent, Rejection> {
        self.check_size(text)?;
        self.with_reader(text, |event| self.identify_read(event, arrival_ms, delivery))
    }

    /// Whether new rows of tables get their identity from [`identify_row`](Self::identify_row).
    pub fn tells_rows_apart(&self) -> bool {
        self.version >= RulesVersion::V4
    }

    /// Like [`identify`](Self::identify), for the row of a table. A [`RowCounter`](super::RowCounter) then tells it
    /// from equal rows.
    ///
    /// # Errors
    /// Why the event was rejected, for its sender.
    pub fn identify_row(&self, text: &str, arrival_ms: i64) -> Result<NormalisedEvent, Rejection> {
        self.check_size(text)?;
        self.with_reader(text, |event| {
            let mut found = self.identify_read(event, arrival_ms, None)?;
            let id = match &event.cloud_event {
                Some(id) => Some(id.clone()),
                None => event.own_id()?,
            };
            if id.is_none() && !found.has_time {
                // The same row in the file of another day is another event.
                return Ok(found);
            }
            // The event has the values of the other cells in a canonical form.
            let read = event.read_names()?;
            let cells =
                row::digest_of_cells(event.outer, &|name| !read.iter().any(|read| is_alike(read, name)));
            let has_id = id.is_some();
            // The cells take the place of the whole text where the id is not enough.
            let is_identified_by_cells = !has_id || found.own_id != id;
            if is_identified_by_cells {
                found.own_id = own_id::joined(id.into_iter().chain([cells.to_string()]));
            }
            found.row = Some(TableRow { cells, has_id, is_identified_by_cells });
            Ok(found)
        })
    }

    /// Finds the cells that [`identify_row`](Self::identify_row) would use, without reading their values.
    pub(super) fn describe_rejected_row(&self, text: &str) -> Result<RejectedRow, Rejection> {
        self.check_size(text)?;
        self.with_reader(text, |event| {
            let cells = row::digest_of_cells(event.outer, &|_| true);
            let Some(id) = event.own_id()? else { return Ok(RejectedRow { cells, identity: None }) };
            let (time, _) = event.pick_time()?;
            let is_id_enough = time.is_some() && !event.is_vague(event.pick_amount()?.is_some(), true)?;
            if !is_id_enough {
                return Ok(RejectedRow { cells, identity: Some((id, cells)) });
            }
            let read = event.read_names()?;
            let parts =
                row::digest_of_cells(event.outer, &|name| read.iter().any(|read| is_alike(read, name)));
            Ok(RejectedRow { cells, identity: Some((id, parts)) })
        })
    }

    fn check_size(&self, text: &str) -> Result<(), Rejection> {
        if text.len() > self.config.max_event_bytes {
            return Err(Rejection::new(
                Reason::TooLarge,
                format!(
                    "the event has {} bytes, the maximum is {} (ingest.rules.max_event_bytes)",
                    text.len(),
                    self.config.max_event_bytes
                ),
            ));
        }
        Ok(())
    }

    /// The fields from which an event's amount and time are read.
    pub(super) fn chosen_fields(&self, text: &str) -> Result<ChosenFields, Rejection> {
        self.with_reader(text, |event| {
            let (time, time_of_day_ms) = event.pick_time()?;
            Ok(ChosenFields {
                amount: event.pick_amount()?.and_then(|(name, value)| Scalar::new(name, value)),
                time: time.and_then(|(name, value)| Scalar::new(name, value)),
                is_joined: time_of_day_ms.is_some(),
            })
        })
    }

    /// Parses an event and its nested object for `read`.
    fn with_reader<T>(
        &self,
        text: &str,
        read: impl FnOnce(&Reader<'_, '_>) -> Result<T, Rejection>,
    ) -> Result<T, Rejection> {
        let outer = Fields::parse(text)?;
        let is_first = self.version == RulesVersion::V1;
        let payload = match is_first {
            true => nested::object(&outer, &self.config.payload_fields),
            false => nested::find(&outer, &self.config.payload_fields),
        };
        let payload = match payload {
            Nested::None => {
                let mut found = self
                    .paths(&self.config.payload_fields)
                    .filter_map(|name| path::find(&outer, name, self.version).ok()?);
                found
                    .find(|text| text.starts_with('{'))
                    .map_or(Nested::None, |text| Nested::Object(text.into()))
            }
            found => found,
        };
        let is_data = !is_first && payload == Nested::None;
        let payload = if is_data { nested::find(&outer, &DATA_FIELDS) } else { payload };
        let (payload, unread) = match payload {
            Nested::None => (None, None),
            Nested::Object(text) => (Some(text), None),
            Nested::Unread(why) => (None, Some(why)),
        };
        let inner = payload.as_deref().map(Fields::parse).transpose()?.unwrap_or_default();
        let cloud_event = if is_first { None } else { own_id::of_cloud_event(&outer) };
        // The attributes of a CloudEvent say what it is, even where `data` is configured as its payload.
        let layers = if is_data || cloud_event.is_some() { [&outer, &inner] } else { [&inner, &outer] };
        read(&Reader { rules: self, outer: &outer, layers, unread, cloud_event })
    }

    fn identify_read(
        &self,
        event: &Reader<'_, '_>,
        arrival_ms: i64,
        delivery: Option<String>,
    ) -> Result<NormalisedEvent, Rejection> {
        let is_first = self.version == RulesVersion::V1;
        let client = event.client()?;
        // From here on, rejections have the name of the client, so that it can find them.
        let of_client = |mut rejection: Rejection| {
            rejection.client = Some(client.clone());
            rejection
        };
        let metric = event.metric().map_err(of_client)?;
        let amount = event.amount().map_err(of_client)?;
        let time_ms = event.time().map_err(of_client)?;
        let has_time = time_ms.is_some();
        let has_amount = amount.is_some();
        let is_log_line = !is_first
            && event.cloud_event.is_none()
            && event.is_message()
            && !LINE_IDS.iter().any(|name| event.has(name))
            // A payment with a message is no line of a log, and its copies must not add up.
            && (!has_amount || event.has("log") || event.is_log_line().map_err(of_client)?);
        let (own_id, is_undated) = match &event.cloud_event {
            Some(id) => (Some(id.clone()), !has_time),
            None => {
                let named = event.own_id().map_err(of_client)?;
                let is_undated = !has_time && (delivery.is_some() || !is_first && named.is_some());
                let is_vague = !is_first
                    && has_time
                    && event.is_vague(amount.is_some(), named.is_some()).map_err(of_client)?;
                // An id may name a sensor or an order. Without a time, only the text tells its events apart.
                let text = (is_undated || is_vague).then(|| own_id::of_text(event.outer));
                (own_id::joined([named, delivery, text].into_iter().flatten()), is_undated)
            }
        };
        let amount = match amount {
            Some(amount) => amount,
            None => event.default_amount().map_err(of_client)?,
        };
        let event = Event { client, metric, amount, time_ms: time_ms.unwrap_or(arrival_ms) };
        Ok(NormalisedEvent {
            tenant: Default::default(),
            event,
            own_id,
            has_time,
            is_undated,
            has_amount,
            is_log_line,
            row: None,
        })
    }

    /// Those of these names that lead into nested objects.
    fn paths<'n>(&self, names: &'n [String]) -> impl Iterator<Item = &'n str> + use<'n> {
        let names = if self.version >= RulesVersion::V3 { names } else { &[] };
        names.iter().map(String::as_str).filter(|name| name.contains('.'))
    }
}

/// The fields that the rules have read.
pub(super) struct ChosenFields {
    pub(super) amount: Option<Scalar>,
    pub(super) time: Option<Scalar>,
    /// Whether another field has given the time of day.
    pub(super) is_joined: bool,
}

/// A field with its name, if there is one.
type NamedField<'r, 'a> = Option<(&'r str, Value<'a>)>;

fn says_something(value: &Value<'_>) -> bool {
    match value {
        Value::Null => false,
        Value::Text(text) => !trimmed(text).is_empty(),
        _ => true,
    }
}

/// Reads one event with one rule set.
struct Reader<'r, 'a> {
    rules: &'r Rules,
    /// The event itself.
    outer: &'r Fields<'a>,
    /// The identity of the event if it is a CloudEvent.
    cloud_event: Option<String>,
    /// The nested object and the event itself, in order of precedence.
    layers: [&'r Fields<'a>; 2],
    /// Why there is a nested object that cannot be read.
    unread: Option<String>,
}

impl<'r, 'a> Reader<'r, 'a> {
    /// Finds the first of these fields that has a value, and returns it with its name.
    fn pick(&self, names: &'r [String]) -> Result<Option<(&'r str, Value<'a>)>, Rejection> {
        self.pick_if(names, &|_, _| true)
    }

    /// Like [`pick`](Self::pick), among the fields that `fits` accepts.
    fn pick_if(
        &self,
        names: &'r [String],
        fits: &dyn Fn(&str, &Value<'a>) -> bool,
    ) -> Result<NamedField<'r, 'a>, Rejection> {
        let is_usable = |(name, value): &(&str, Value<'a>)| says_something(value) && fits(name, value);
        let exact = |fields: &Fields<'a>, name: &'r String| {
            Some((name.as_str(), fields.value(name)?)).filter(is_usable)
        };
        if self.rules.version < RulesVersion::V3
            && let Some(found) =
                self.layers.iter().find_map(|fields| names.iter().find_map(|name| exact(fields, name)))
        {
            return Ok(Some(found));
        }
        for fields in self.layers {
            for name in names {
                let found = match exact(fields, name) {
                    None if name.contains('.') => self.at_path(&[name])?.filter(is_usable),
                    found => found,
                };
                if found.is_some() {
                    return Ok(found);
                }
                let mut alike =
                    fields.alike(name).map(|(name, text)| (name, Value::of(text))).filter(is_usable);
                let Some(first) = alike.next() else { continue };
                return match alike.next() {
                    None => Ok(Some(first)),
                    Some((second, _)) => Err(Rejection::new(
                        Reason::RepeatedField,
                        format!(
                            "the fields {:?} and {:?} have the same meaning",
                            excerpt(first.0),
                            excerpt(second)
                        ),
                    )),
                };
            }
        }
        Ok(None)
    }

    /// Finds the first of these nested fields that has a value.
    fn at_path(&self, paths: &[&'r str]) -> Result<NamedField<'r, 'a>, Rejection> {
        let version = self.rules.version;
        for name in paths.iter().filter(|_| version >= RulesVersion::V3) {
            for fields in self.layers {
                let found = path::find(fields, name, version)
                    .map_err(|why| Rejection::new(Reason::RepeatedField, why))?;
                if let Some(value) = found.map(Value::of).filter(says_something) {
                    return Ok(Some((name, value)));
                }
            }
        }
        Ok(None)
    }

    /// Finds the field with a name. In a message, an object such as `source` describes a place in a program or network.
    fn pick_name(&self, names: &'r [String]) -> Result<NamedField<'r, 'a>, Rejection> {
        self.pick_if(names, &|_, value| {
            !(matches!(value, Value::Other(_)) && self.rules.version >= RulesVersion::V3 && self.is_message())
        })
    }

    /// Reads a name from the first of these fields that has a value.
    fn name(
        &self,
        names: &'r [String],
        paths: &[&'r str],
        invalid: Reason,
    ) -> Result<Option<String>, Rejection> {
        let found = self.pick_name(names)?.or_else(|| self.at_path(paths).ok()?);
        let Some((field, value)) = found else { return Ok(None) };
        let name = name::read(field, value, self.rules.config.max_name_bytes);
        name.map(Some).map_err(|what| Rejection::new(invalid, what))
    }

    fn client(&self) -> Result<String, Rejection> {
        let config = &self.rules.config;
        let found = self.name(&config.client_fields, &[], Reason::InvalidClient)?;
        found
            .or_else(|| config.default_client.clone())
            .ok_or_else(|| Rejection::new(Reason::MissingClient, none_of("client", &config.client_fields)))
    }

    fn metric(&self) -> Result<String, Rejection> {
        let config = &self.rules.config;
        let found = self.name(&config.metric_fields, &METRIC_PATHS, Reason::InvalidMetric)?;
        found
            .or_else(|| config.default_metric.clone())
            .ok_or_else(|| Rejection::new(Reason::MissingMetric, none_of("metric", &config.metric_fields)))
    }

    fn own_id(&self) -> Result<Option<String>, Rejection> {
        match (&*self.rules.names.id_fields, self.rules.version) {
            ([], _) => Ok(None),
            (names, RulesVersion::V1) => self.name(names, &[], Reason::InvalidId),
            (names, _) => {
                let mut ids = Vec::from_iter(own_id::of_fields(self.layers, &self.rules.id_names)?);
                for name in self.rules.paths(names) {
                    ids.extend(self.name(&[], &[name], Reason::InvalidId)?.map(|id| format!("{name}={id}")));
                }
                Ok(own_id::joined(ids))
            }
        }
    }

    /// The names of the fields that have given the client, the metric, the amount and the time.
    fn read_names(&self) -> Result<Vec<&'r str>, Rejection> {
        let config = &self.rules.config;
        let (time, time_of_day_ms) = self.pick_time()?;
        let client = self.pick_name(&config.client_fields)?;
        let metric = self.pick_name(&config.metric_fields)?;
        let amount = self.pick_amount()?;
        let mut names: Vec<&str> =
            [client, metric, amount, time].into_iter().flatten().map(|(name, _)| name).collect();
        if time_of_day_ms.is_some() {
            names.push("time");
        }
        Ok(names)
    }

    fn pick_amount(&self) -> Result<NamedField<'r, 'a>, Rejection> {
        Ok(self.pick(&self.rules.config.amount_fields)?.or_else(|| self.at_path(&AMOUNT_PATHS).ok()?))
    }

    /// The amount; `None` if the event has none.
    fn amount(&self) -> Result<Option<Amount>, Rejection> {
        let invalid =
            |field: &str, what: String| Rejection::new(Reason::InvalidAmount, format!("{field} {what}"));
        match self.pick_amount()? {
            Some((field, Value::Number(digits))) => Amount::from_event(digits)
                .map(Some)
                .map_err(|what| invalid(field, format!("= {} {what}", excerpt(digits)))),
            Some((field, Value::Text(text))) => match self.amount_in_words(trimmed(&text)) {
                Ok(amount) => Ok(Some(amount)),
                Err(_) if self.is_log_line()? => Ok(None),
                Err(what) => Err(invalid(field, format!("= {:?} {what}", excerpt(&text)))),
            },
            Some((_, Value::Other(_))) if self.is_log_line()? => Ok(None),
            Some((field, Value::Other(what))) => {
                Err(invalid(field, format!("is {what} (expected a number)")))
            }
            Some((_, Value::Null)) | None => match &self.unread {
                Some(why) => Err(Rejection::new(Reason::InvalidAmount, why.clone())),
                None => Ok(None),
            },
        }
    }

    fn default_amount(&self) -> Result<Amount, Rejection> {
        let missing = || none_of("amount", &self.rules.config.amount_fields);
        let default = self.rules.default_amount.clone();
        default.ok_or_else(|| Rejection::new(Reason::MissingAmount, missing()))
    }

    fn has(&self, name: &str) -> bool {
        self.layers.iter().any(|fields| fields.alike(name).next().is_some())
    }

    /// Whether the event has a message, and no field that is called an amount.
    fn is_message(&self) -> bool {
        ["message", "log", "msg"].into_iter().any(|name| self.has(name)) && !self.has("amount")
    }

    /// Whether this is a line of a log, whose fields such as `count` and `total` are no amounts: a message with
    /// neither a client nor a metric.
    fn is_log_line(&self) -> Result<bool, Rejection> {
        let config = &self.rules.config;
        Ok(self.rules.version != RulesVersion::V1
            && self.is_message()
            && self.pick_name(&config.client_fields)?.is_none()
            && self.pick_name(&config.metric_fields)?.is_none())
    }

    /// Whether different events are likely to agree in all that the rules have found, so that the text has to
    /// tell them apart.
    fn is_vague(&self, has_amount: bool, has_id: bool) -> Result<bool, Rejection> {
        if self.is_message() {
            return Ok(true);
        }
        // The other fields of a webhook may change from one delivery to the next, such as a number of attempts.
        let names_itself = || -> Result<bool, Rejection> {
            Ok(has_id
                && (self.has("id") || self.has("event_id"))
                && self.pick(&self.rules.config.metric_fields)?.is_some())
        };
        Ok(!has_amount && !names_itself()?)
    }

    fn amount_in_words(&self, text: &str) -> Result<Amount, String> {
        // Spreadsheets shorten long numbers to six digits. Programs that print all digits rarely print
        // exactly six.
        if digits_before_exponent(text) == Some(6) {
            return Err("has lost its last digits (spreadsheets shorten long numbers so)".into());
        }
        let decimal_comma = self.rules.config.decimal_comma;
        match without_separators(text, decimal_comma) {
            Some(plain) => Amount::from_event(&plain),
            None if decimal_comma => Err(
                "is not a number with a decimal comma, such as 1.200,50 (ingest.rules.decimal_comma is set)"
                    .into(),
            ),
            None => Amount::from_event(text).map_err(|what| {
                let what = both_readings(text).map_or(what, |both| format!("may be {both}"));
                format!("{what}; for a decimal comma set ingest.rules.decimal_comma")
            }),
        }
    }

    /// Finds the field with the time, and the milliseconds since midnight if another field has them.
    fn pick_time(&self) -> Result<(NamedField<'r, 'a>, Option<i64>), Rejection> {
        let names = &self.rules.names.time_fields;
        let joins = self.rules.version >= RulesVersion::V3;
        let clock = names.iter().find(|name| joins && is_alike(name, "time")).map(std::slice::from_ref);
        let time_of_day_ms = match self.pick(clock.unwrap_or_default())? {
            Some((_, Value::Number(digits))) => time_of_day(digits),
            Some((_, Value::Text(text))) => time_of_day(trimmed(&text)),
            _ => None,
        };
        let found =
            match self.pick_if(names, &|name, _| time_of_day_ms.is_none() || !is_alike(name, "time"))? {
                None if time_of_day_ms.is_some() => self.pick(names)?,
                found => found,
            };
        Ok((found, time_of_day_ms))
    }

    /// The time of the event; `None` if it has none and gets that of its arrival.
    fn time(&self) -> Result<Option<i64>, Rejection> {
        let config = &self.rules.config;
        let names = &self.rules.names.time_fields;
        let joins = self.rules.version >= RulesVersion::V3;
        let (found, time_of_day_ms) = self.pick_time()?;
        let Some((field, value)) = found else {
            return match config.default_time_is_arrival {
                true => Ok(None),
                false => Err(Rejection::new(Reason::MissingTime, none_of("time", names))),
            };
        };
        let (shown, text) = match &value {
            Value::Number(digits) => (Cow::from(*digits), *digits),
            Value::Text(text) => (format!("{:?}", trimmed(text)).into(), trimmed(text)),
            Value::Other(what) => (Cow::from(*what), ""),
            Value::Null => (Cow::from("null"), ""),
        };
        let read = match self.rules.times.read(text, time_of_day_ms) {
            Ok(ms) if joins && SMALL_MS.contains(&ms) && is_number(text) && is_alike(field, "time") => {
                Err("looks like a duration or a time of day; write 2024-01-15T10:30:00Z, or a date and 10:30"
                    .to_owned())
            }
            read => read.map(Some),
        };
        read.map_err(|why| {
            Rejection::new(Reason::InvalidTime, format!("{field} = {} {why}", excerpt(&shown)))
        })
    }
}

fn none_of(what: &str, names: &[String]) -> String {
    format!("there is no {what}: expected one of the fields {}", names.join(", "))
}
