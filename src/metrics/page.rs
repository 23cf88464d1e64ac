//! Collects the current values of metrics, either in the Prometheus text format or as samples.

use std::fmt::{Display, Write as _};

use callboard_common::cluster::Metrics as Samples;
use prometheus::proto::{Histogram, MetricFamily, MetricType};

/// The names and values of a sample's labels.
type Labels<'a> = &'a [(&'a str, &'a str)];

/// The destination of the metrics of one scrape.
#[derive(Default)]
pub struct Page {
    text: String,
    /// If set, the samples go here instead of into `text`.
    samples: Option<Samples>,
}

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// A metric on a [`Page`], to which its samples are added.
pub struct Family<'a> {
    page: &'a mut Page,
    name: &'a str,
}

impl Page {
    /// Returns what `write` adds, in the Prometheus text format.
    pub fn text(write: impl FnOnce(&mut Page)) -> String {
        let mut page = Page::default();
        write(&mut page);
        page.text
    }

    /// Returns what `write` adds, in the form in which the diagnostics read it.
    pub fn samples(write: impl FnOnce(&mut Page)) -> Samples {
        let mut page = Page { samples: Some(Samples::default()), ..Page::default() };
        write(&mut page);
        page.samples.unwrap_or_default()
    }

    /// Begins a metric. `help` must not require escaping.
    pub fn family<'a>(&'a mut self, kind: Kind, name: &'a str, help: &str) -> Family<'a> {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        if self.samples.is_none() {
            _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        }
        Family { page: self, name }
    }

    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.family(Kind::Gauge, name, help).sample(&[], value);
    }

    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.family(Kind::Counter, name, help).sample(&[], value);
    }

    /// Adds a metric from a registry.
    pub fn registered(&mut self, metrics: &MetricFamily) {
        let kind = match metrics.get_field_type() {
            MetricType::COUNTER => Kind::Counter,
            MetricType::HISTOGRAM => Kind::Histogram,
            _ => Kind::Gauge,
        };
        let mut family = self.family(kind, metrics.name(), metrics.help());
        for metric in metrics.get_metric() {
            let labels: Vec<_> =
                metric.get_label().iter().map(|it| (it.name(), it.value())).collect();
            match kind {
                Kind::Counter => family.float(&labels, metric.get_counter().get_value()),
                Kind::Gauge => family.float(&labels, metric.get_gauge().get_value()),
                Kind::Histogram => family.registered_histogram(&labels, metric.get_histogram()),
            }
        }
    }
}

impl Family<'_> {
    /// Adds a sample.
    pub fn sample(&mut self, labels: Labels<'_>, value: u64) {
        self.add("", labels, value, value as f64);
    }

    /// Adds a sample that may be negative, a fraction or infinite.
    pub fn float(&mut self, labels: Labels<'_>, value: f64) {
        if value == f64::INFINITY {
            self.add("", labels, "+Inf", value);
        } else {
            self.add("", labels, value, value);
        }
    }

    /// Adds a sample for each value of a single label.
    pub fn by<'v>(&mut self, label: &str, samples: impl IntoIterator<Item = (&'v str, u64)>) {
        for (text, value) in samples {
            self.sample(&[(label, text)], value);
        }
    }

    /// Adds a histogram. A bucket is its upper bound and its own count, which is not cumulative.
    pub fn histogram(
        &mut self,
        labels: Labels<'_>,
        buckets: impl IntoIterator<Item = (f64, u64)>,
        sum: f64,
        count: u64,
    ) {
        let mut below = 0;
        let buckets = buckets.into_iter().map(|(bound, count)| {
            below += count;
            (bound.to_string(), below)
        });
        for (bound, below) in buckets.chain([("+Inf".to_owned(), count)]) {
            self.add("_bucket", &[labels, &[("le", &bound)]].concat(), below, below as f64);
        }
        self.add("_sum", labels, sum, sum);
        self.add("_count", labels, count, count as f64);
    }

    /// Adds a histogram of the `prometheus` crate.
    pub fn registered_histogram(&mut self, labels: Labels<'_>, histogram: &Histogram) {
        let mut below = 0;
        let buckets = histogram.get_bucket().iter().map(|bucket| {
            let before = std::mem::replace(&mut below, bucket.cumulative_count());
            (bucket.upper_bound(), below - before)
        });
        self.histogram(labels, buckets, histogram.get_sample_sum(), histogram.get_sample_count());
    }

    /// Adds a sample. The text has `exact`, because `value` cannot represent every integer.
    fn add(&mut self, suffix: &str, labels: Labels<'_>, exact: impl Display, value: f64) {
        let Family { page: Page { text, samples }, name } = self;
        if let Some(samples) = samples {
            let labels = labels.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
            return samples.add(&[name, suffix].concat(), labels.collect(), value);
        }
        text.extend([name, suffix]);
        for (at, (label, value)) in labels.iter().enumerate() {
            text.extend([if at == 0 { "{" } else { "," }, label, "=\""]);
            for character in value.chars() {
                match character {
                    '\n' => text.push_str("\\n"),
                    '"' | '\\' => text.extend(['\\', character]),
                    _ => text.push(character),
                }
            }
            text.push('"');
        }
        _ = writeln!(text, "{} {exact}", if labels.is_empty() { "" } else { "}" });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metrics;

    #[test]
    fn both_forms_agree_with_the_encoder_of_the_prometheus_crate() {
        let metrics = Metrics::new();
        metrics.config_sources.with_label_values(&["file", "/a \"b\"\\\n"]).set(1);
        metrics.apply_seconds.observe(0.25);
        let families = metrics.families();
        let write = |page: &mut Page| families.iter().for_each(|family| page.registered(family));
        let expected = prometheus::TextEncoder::new().encode_to_string(&families).unwrap();
        assert_eq!(Page::text(write), expected);
        assert_eq!(Page::samples(write), Samples::parse(&expected));
    }
}
