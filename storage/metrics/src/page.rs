//! The response to one scrape: families with their series, gathered on request and written as text.
//!
//! prometheus-client writes OpenMetrics, in which the family of a counter has no suffix `_total`. Readers of
//! the older text format (0.0.4, which scrapers get by default) would take that for a family without a type.
//! For them the header lines are rewritten; the series are the same.

use crate::meter::HistogramReading;
use crate::metric::{Kind, Metric};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeLabelSet, LabelSetEncoder, MetricEncoder, NoLabelSet, text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::pin::Pin;
use std::sync::Arc;

/// A component with metrics.
pub trait Source: fmt::Debug + Send + Sync {
    /// Adds the current values. It may take only short locks, because it runs between requests.
    fn gather(&self, page: &mut Page);

    /// Adds the values that need reads of logs. It leaves out those that it cannot get within about a second.
    fn gather_from_logs<'a>(&'a self, _page: &'a mut Page) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        Box::pin(std::future::ready(()))
    }
}

/// Output format of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Prometheus's text format, 0.0.4.
    Text,
    OpenMetrics,
}

impl Format {
    /// Selects the format for an `Accept` header: OpenMetrics if it is named, otherwise the text format.
    pub fn accepted(accept: Option<&str>) -> Self {
        let named = |kind: &str| kind.trim_start().starts_with("application/openmetrics-text");
        if accept.is_some_and(|accept| accept.split(',').any(named)) {
            Format::OpenMetrics
        } else {
            Format::Text
        }
    }

    pub fn content_type(self) -> &'static str {
        match self {
            Format::Text => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// The value of one series.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Integer(u64),
    Signed(i64),
    Number(f64),
    Histogram(HistogramReading),
}

macro_rules! value_from {
    ($($from:ty => $variant:ident),*) => {
        $(impl From<$from> for Value {
            fn from(value: $from) -> Self {
                Value::$variant(value.into())
            }
        })*
    };
}
value_from!(u64 => Integer, u32 => Integer, bool => Integer, i64 => Signed, i32 => Signed, f64 => Number, HistogramReading => Histogram);

impl From<usize> for Value {
    fn from(value: usize) -> Self {
        Value::Integer(value as u64)
    }
}

/// Label values. Cloning is cheap, because several families share them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Labels(Arc<[Box<str>]>);

impl Labels {
    pub fn new(values: &[&dyn fmt::Display]) -> Self {
        Labels(values.iter().map(|value| value.to_string().into_boxed_str()).collect())
    }
}

/// Labels with their names, for the encoder.
struct NamedLabels<'a>(&'static [&'static str], &'a Labels);

impl EncodeLabelSet for NamedLabels<'_> {
    fn encode(&self, encoder: &mut LabelSetEncoder) -> fmt::Result {
        for (name, value) in self.0.iter().zip(&*self.1.0) {
            let mut label = encoder.encode_label();
            let mut key = label.encode_label_key()?;
            key.write_str(name)?;
            let mut text = key.encode_label_value()?;
            text.write_str(value)?;
            text.finish()?;
        }
        Ok(())
    }
}

/// The series of one metric.
#[derive(Debug)]
pub struct Family {
    metric: &'static Metric,
    series: Vec<(Labels, Value)>,
}

impl Family {
    /// Adds one series. Panics unless there is a value for each label, which would be a bug in the caller.
    pub fn add(&mut self, labels: Labels, value: impl Into<Value>) {
        assert_eq!(labels.0.len(), self.metric.labels.len(), "labels of {}", self.metric.name);
        self.series.push((labels, value.into()));
    }
}

/// Metric families by name.
#[derive(Debug, Default)]
pub struct Page(BTreeMap<&'static str, Family>);

impl Page {
    /// Gathers the current values of all sources.
    pub fn of<'a>(sources: impl IntoIterator<Item = &'a dyn Source>) -> Self {
        let mut page = Page::default();
        sources.into_iter().for_each(|source| source.gather(&mut page));
        page
    }

    /// Returns the family of a metric, to add several series.
    pub fn family(&mut self, metric: &'static Metric) -> &mut Family {
        self.0.entry(metric.name).or_insert_with(|| Family { metric, series: Vec::new() })
    }

    /// Adds one series.
    pub fn add(&mut self, metric: &'static Metric, labels: &[&dyn fmt::Display], value: impl Into<Value>) {
        self.family(metric).add(Labels::new(labels), value);
    }

    /// Returns the names of the families that have series, in order.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().filter(|(_, family)| !family.series.is_empty()).map(|(name, _)| *name)
    }

    /// Returns the counters and gauges without labels with their values, ordered by name.
    pub fn figures(&self) -> impl Iterator<Item = (&'static Metric, f64)> {
        self.0.values().filter(|family| family.metric.labels.is_empty()).filter_map(|family| {
            let value = match family.series.first()?.1 {
                Value::Integer(value) => value as f64,
                Value::Signed(value) => value as f64,
                Value::Number(value) => value,
                Value::Histogram(_) => return None,
            };
            Some((family.metric, value))
        })
    }

    pub fn render(self, format: Format) -> String {
        let counters: Vec<&'static str> = self
            .0
            .values()
            .filter(|family| family.metric.kind == Kind::Counter)
            .map(|family| stem(family.metric))
            .collect();
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut text = String::new();
        text::encode(&mut text, &registry).expect("writing to a string");
        match format {
            Format::OpenMetrics => text,
            Format::Text => in_text_format(&text, &counters),
        }
    }
}

/// Returns the name of a family in OpenMetrics.
fn stem(metric: &Metric) -> &'static str {
    metric.name.strip_suffix("_total").unwrap_or(metric.name)
}

impl Collector for Page {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for Family { metric, series } in self.0.values().filter(|family| !family.series.is_empty()) {
            let kind = match metric.kind {
                Kind::Counter => MetricType::Counter,
                Kind::Gauge => MetricType::Gauge,
                Kind::Histogram => MetricType::Histogram,
            };
            let mut family = encoder.encode_descriptor(stem(metric), metric.help, None, kind)?;
            for (labels, value) in series {
                if metric.labels.is_empty() {
                    write_value(&mut family, metric.kind, value)?;
                } else {
                    let named = NamedLabels(metric.labels, labels);
                    write_value(&mut family.encode_family(&named)?, metric.kind, value)?;
                }
            }
        }
        Ok(())
    }
}

fn write_value(encoder: &mut MetricEncoder, kind: Kind, value: &Value) -> fmt::Result {
    match (kind, value) {
        (Kind::Counter, Value::Integer(value)) => encoder.encode_counter::<NoLabelSet, _, u64>(value, None),
        (Kind::Counter, Value::Number(value)) => encoder.encode_counter::<NoLabelSet, _, f64>(value, None),
        (Kind::Gauge, Value::Integer(value)) => encoder.encode_gauge(value),
        (Kind::Gauge, Value::Signed(value)) => encoder.encode_gauge(value),
        (Kind::Gauge, Value::Number(value)) => encoder.encode_gauge(value),
        (Kind::Histogram, Value::Histogram(HistogramReading { buckets, sum, count })) => {
            encoder.encode_histogram::<NoLabelSet>(*sum, *count, buckets, None)
        }
        (kind, value) => unreachable!("a {} cannot be {value:?}", kind.name()),
    }
}

/// Converts OpenMetrics to the older text format. `counters` are the families of counters, sorted.
fn in_text_format(open_metrics: &str, counters: &[&str]) -> String {
    let mut text = String::with_capacity(open_metrics.len() + 1024);
    for line in open_metrics.lines() {
        match line.strip_prefix("# ") {
            None => text.push_str(line),
            Some("EOF") => continue,
            Some(head) => {
                let mut words = head.splitn(3, ' ');
                let what = words.next().unwrap_or_default();
                let name = words.next().unwrap_or_default();
                let total = if counters.binary_search(&name).is_ok() { "_total" } else { "" };
                let rest = words.next().unwrap_or_default();
                write!(text, "# {what} {name}{total} {rest}").expect("writing to a string");
            }
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meter::{Bounds, Histogram};

    const RECORDS: Metric =
        Metric::counter("strandline_records_total", &["topic", "partition"], "Records appended");
    const LAG: Metric = Metric::gauge("strandline_lag_records", &[], "Records behind");
    const TOOK: Metric = Metric::histogram("strandline_took_seconds", &["request"], "Time that it took");
    const NOTHING: Metric = Metric::gauge("strandline_nothing", &[], "No series");

    fn page() -> Page {
        let mut page = Page::default();
        page.add(&RECORDS, &[&"a\"b\\c\nd", &0], 3_u64);
        page.add(&RECORDS, &[&"plain", &1], u64::MAX);
        page.add(&LAG, &[], -1_i64);
        let took = Histogram::new(Bounds { upper: &[1, 2], scale: 2.0 });
        (0..4).for_each(|value| took.add(value));
        page.add(&TOOK, &[&"produce"], took.reading());
        page.family(&NOTHING);
        page
    }

    #[test]
    fn the_text_format_has_full_counter_names_and_escaped_labels() {
        assert_eq!(
            page().render(Format::Text),
            "# HELP strandline_lag_records Records behind\n\
             # TYPE strandline_lag_records gauge\n\
             strandline_lag_records -1\n\
             # HELP strandline_records_total Records appended\n\
             # TYPE strandline_records_total counter\n\
             strandline_records_total{topic=\"a\\\"b\\\\c\\nd\",partition=\"0\"} 3\n\
             strandline_records_total{topic=\"plain\",partition=\"1\"} 18446744073709551615\n\
             # HELP strandline_took_seconds Time that it took\n\
             # TYPE strandline_took_seconds histogram\n\
             strandline_took_seconds_sum{request=\"produce\"} 3.0\n\
             strandline_took_seconds_count{request=\"produce\"} 4\n\
             strandline_took_seconds_bucket{le=\"0.5\",request=\"produce\"} 2\n\
             strandline_took_seconds_bucket{le=\"1.0\",request=\"produce\"} 3\n\
             strandline_took_seconds_bucket{le=\"+Inf\",request=\"produce\"} 4\n"
        );
    }

    #[test]
    fn open_metrics_has_an_end_marker_and_families_without_total() {
        let text = page().render(Format::OpenMetrics);
        assert!(text.contains("# TYPE strandline_records counter\n"), "{text}");
        assert!(text.ends_with("# EOF\n"), "{text}");
    }

    #[test]
    fn open_metrics_is_used_only_if_the_client_accepts_it() {
        let prometheus = "application/openmetrics-text;version=1.0.0,application/openmetrics-text;version=0.0.1;q=0.75,\
                          text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
        assert_eq!(Format::accepted(Some(prometheus)), Format::OpenMetrics);
        assert_eq!(Format::accepted(Some("text/plain;version=0.0.4")), Format::Text);
        assert_eq!(Format::accepted(Some("*/*")), Format::Text);
        assert_eq!(Format::accepted(None), Format::Text);
    }

    #[test]
    fn a_page_names_the_families_that_have_series() {
        let page = page();
        let names: Vec<_> = page.names().collect();
        assert_eq!(names, [LAG.name, RECORDS.name, TOOK.name]);
    }

    #[test]
    fn figures_are_the_numbers_without_labels() {
        assert_eq!(page().figures().collect::<Vec<_>>(), [(&LAG, -1.0)]);
    }

    #[test]
    #[should_panic(expected = "labels of strandline_records_total")]
    fn a_series_needs_a_value_for_each_label() {
        Page::default().add(&RECORDS, &[&"only one"], 1_u64);
    }
}
