//! Parses a member's `/metrics` response, which is in the Prometheus text format.

use std::collections::BTreeMap;

use crate::metric_names;

/// A member's metrics at one point in time, or the difference between two scrapes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Metrics(BTreeMap<String, Vec<Sample>>);

/// One sample of a metric.
#[derive(Clone, Debug, PartialEq)]
struct Sample {
    labels: Vec<(String, String)>,
    value: f64,
}

impl Sample {
    fn label(&self, name: &str) -> Option<&str> {
        self.labels.iter().find(|(label, _)| label == name).map(|(_, value)| value.as_str())
    }
}

impl Metrics {
    /// Parses the text format, skipping invalid lines.
    pub fn parse(text: &str) -> Metrics {
        let mut metrics = Metrics::default();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            if let Some((name, Sample { labels, value })) = parse_line(line.trim()) {
                metrics.add(name, labels, value);
            }
        }
        metrics
    }

    /// Adds a sample.
    pub fn add(&mut self, name: &str, labels: Vec<(String, String)>, value: f64) {
        let sample = Sample { labels, value };
        match self.0.get_mut(name) {
            Some(samples) => samples.push(sample),
            None => _ = self.0.insert(name.to_owned(), vec![sample]),
        }
    }

    /// Whether there are no metrics.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a metric's value, summed over all labels.
    pub fn value(&self, name: &str) -> Option<f64> {
        Some(self.0.get(name)?.iter().map(|sample| sample.value).sum())
    }

    /// Returns a metric's values by one label, in the order that the member lists them. A label
    /// value may repeat if the metric has other labels.
    pub fn by_label<'a>(&'a self, name: &str, label: &str) -> impl Iterator<Item = (&'a str, f64)> {
        let samples = self.0.get(name).map_or_default(Vec::as_slice);
        samples.iter().filter_map(move |sample| Some((sample.label(label)?, sample.value)))
    }

    /// Returns the values of a metric by several labels.
    pub fn by_labels<'a, const N: usize>(
        &'a self,
        name: &str,
        labels: [&str; N],
    ) -> impl Iterator<Item = ([&'a str; N], f64)> {
        let samples = self.0.get(name).map_or_default(Vec::as_slice);
        samples.iter().map(move |sample| {
            (labels.map(|label| sample.label(label).unwrap_or_default()), sample.value)
        })
    }

    /// Returns the value with this label, if any.
    pub fn labelled(&self, name: &str, label: &str, value: &str) -> Option<f64> {
        self.by_label(name, label).find(|(found, _)| *found == value).map(|(_, value)| value)
    }

    /// Returns a label of an info metric, such as `server_version` of `etcd_server_version`.
    pub fn info(&self, name: &str, label: &str) -> Option<&str> {
        self.by_label(name, label).find(|(_, value)| *value > 0.0).map(|(found, _)| found)
    }

    /// Returns a histogram's `quantile`, in the histogram's unit, or `None` if there are fewer than
    /// `count_min` observations. `only` filters by label.
    pub fn quantile(
        &self,
        name: &str,
        only: Option<(&str, &str)>,
        quantile: f64,
        count_min: f64,
    ) -> Option<f64> {
        let samples = self.0.get(&format!("{name}_bucket"))?;
        let mut buckets: Vec<(f64, f64)> = Vec::new();
        for sample in samples {
            if only.is_some_and(|(label, value)| sample.label(label) != Some(value)) {
                continue;
            }
            let bound = parse_number(sample.label("le")?)?;
            match buckets.iter_mut().find(|(other, _)| other.total_cmp(&bound).is_eq()) {
                Some((_, count)) => *count += sample.value,
                None => buckets.push((bound, sample.value)),
            }
        }
        buckets.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        let (_, total) = *buckets.last()?;
        if total <= 0.0 || total < count_min {
            return None;
        }
        let rank = quantile * total;
        let (mut lower, mut below) = (0.0, 0.0);
        for (bound, count) in buckets {
            if count >= rank {
                // The last bucket has no upper bound.
                let share = if count > below { (rank - below) / (count - below) } else { 1.0 };
                return Some(if bound.is_finite() {
                    lower + (bound - lower) * share
                } else {
                    lower
                });
            }
            (lower, below) = (bound, count);
        }
        Some(lower)
    }

    /// Returns the increase in each value since `earlier`. If the member has restarted in between,
    /// its counters count from 0.
    #[must_use]
    pub fn since(&self, earlier: &Metrics) -> Metrics {
        let has_restarted = self.value(metric_names::PROCESS_START_TIME_SECONDS)
            != earlier.value(metric_names::PROCESS_START_TIME_SECONDS);
        let changes = self.0.iter().map(|(name, samples)| {
            let before = earlier.0.get(name).filter(|_| !has_restarted);
            let changes = samples.iter().enumerate().map(|(index, sample)| {
                // Members list samples in a stable order, unless new ones have appeared.
                let old = before.and_then(|before| {
                    let same = before.get(index).filter(|old| old.labels == sample.labels);
                    same.or_else(|| before.iter().find(|old| old.labels == sample.labels))
                });
                Sample {
                    labels: sample.labels.clone(),
                    value: sample.value - old.map_or(0.0, |old| old.value),
                }
            });
            (name.clone(), changes.collect())
        });
        Metrics(changes.collect())
    }
}

/// Parses `name{label="value",…} number`. A trailing timestamp is ignored.
fn parse_line(line: &str) -> Option<(&str, Sample)> {
    let name_end = line.find(['{', ' ', '\t'])?;
    let (name, mut rest) = line.split_at(name_end);
    let mut labels = Vec::new();
    if let Some(mut inside) = rest.strip_prefix('{') {
        loop {
            inside = inside.trim_start_matches([',', ' ']);
            if let Some(after) = inside.strip_prefix('}') {
                rest = after;
                break;
            }
            let (label, after) = inside.split_once('=')?;
            let (value, after) = parse_quoted(after)?;
            labels.push((label.trim().to_owned(), value));
            inside = after;
        }
    }
    let value = parse_number(rest.split_whitespace().next()?)?;
    Some((name, Sample { labels, value }))
}

/// Parses a quoted label value. Returns it and the text after the closing quote.
fn parse_quoted(text: &str) -> Option<(String, &str)> {
    let text = text.trim_start().strip_prefix('"')?;
    let mut value = String::new();
    let mut characters = text.char_indices();
    while let Some((index, c)) = characters.next() {
        match c {
            '"' => return Some((value, &text[index + 1..])),
            '\\' => value.push(match characters.next()? {
                (_, 'n') => '\n',
                (_, c) => c,
            }),
            c => value.push(c),
        }
    }
    None
}

/// Parses a number in Go's syntax, including `+Inf` and `NaN`.
fn parse_number(text: &str) -> Option<f64> {
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"# HELP a Things.
# TYPE a counter
a 2
b{kind="x"} 1.5e+09
b{kind="y, \"z\"\n}",other=""} 3 1700000000
info{version="1.2.3"} 1
t_bucket{m="1",le="0.1"} 50
t_bucket{m="1",le="0.2"} 100
t_bucket{m="1",le="+Inf"} 100
t_bucket{m="2",le="0.1"} 0
t_bucket{m="2",le="0.2"} 0
t_bucket{m="2",le="+Inf"} 10
broken{kind="x
<html>"#;

    #[test]
    fn values_are_found_by_name_and_label() {
        let metrics = Metrics::parse(TEXT);
        assert_eq!(metrics.value("a"), Some(2.0));
        assert_eq!(metrics.value("b"), Some(1_500_000_003.0));
        assert_eq!(metrics.labelled("b", "kind", "y, \"z\"\n}"), Some(3.0));
        assert_eq!(metrics.info("info", "version"), Some("1.2.3"));
        assert_eq!(metrics.value("broken"), None);
        assert!(Metrics::parse("<html>not found</html>").is_empty());
    }

    #[test]
    fn quantiles_are_interpolated_as_by_prometheus() {
        let metrics = Metrics::parse(TEXT);
        let quantile = |only, quantile| metrics.quantile("t", only, quantile, 1.0);
        assert_eq!(quantile(Some(("m", "1")), 0.25), Some(0.05));
        assert_eq!(quantile(Some(("m", "1")), 0.75), Some(0.150_000_000_000_000_02));
        assert_eq!(quantile(Some(("m", "2")), 0.5), Some(0.2), "above the last bound");
        assert_eq!(quantile(None, 0.99), Some(0.2));
        assert_eq!(quantile(Some(("m", "3")), 0.5), None);
        assert_eq!(metrics.quantile("t", Some(("m", "2")), 0.5, 11.0), None, "too few");
    }

    #[test]
    fn changes_are_those_since_the_restart_if_there_was_one() {
        let metrics = |text: &str| Metrics::parse(text);
        let earlier = metrics("process_start_time_seconds 1\nc{a=\"x\"} 5\nc{a=\"y\"} 7\n");
        let later =
            metrics("process_start_time_seconds 1\nc{a=\"w\"} 1\nc{a=\"x\"} 6\nc{a=\"y\"} 9\n");
        let changes = later.since(&earlier);
        let changed: Vec<_> = changes.by_label("c", "a").collect();
        assert_eq!(changed, [("w", 1.0), ("x", 1.0), ("y", 2.0)]);
        let restarted = metrics("process_start_time_seconds 2\nc{a=\"x\"} 3\n");
        assert_eq!(restarted.since(&earlier).value("c"), Some(3.0));
    }
}
