//! Extracts the metrics and labels from Prometheus queries, and finds those that a member lacks.

use std::collections::{BTreeMap, BTreeSet};

/// Labels that Prometheus adds to every metric.
const TARGET_LABELS: [&str; 2] = ["job", "instance"];
/// Metrics that Prometheus itself generates.
const BUILTIN_METRICS: [&str; 2] = ["up", "ALERTS"];
/// Keywords that precede a label list.
const GROUPING: [&str; 6] = ["by", "without", "on", "ignoring", "group_left", "group_right"];
/// Other keywords. Functions are recognized by the parenthesis that follows them.
const KEYWORDS: [&str; 9] = ["and", "or", "unless", "offset", "bool", "sum", "count", "max", "min"];

/// A member's metrics, each with its label names (`class`) and label pairs (`class="reads"`).
pub struct Metrics<'a>(BTreeMap<&'a str, BTreeSet<&'a str>>);

/// The names that a query refers to.
#[derive(Default)]
struct Names<'a> {
    /// Metrics with their label matchers, such as `class=~"reads|writes"`.
    metrics: Vec<(&'a str, Vec<&'a str>)>,
    /// The labels by which results are grouped or matched.
    grouping: Vec<&'a str>,
}

impl<'a> Metrics<'a> {
    pub fn parse(page: &'a str) -> Metrics<'a> {
        let mut metrics: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for line in page.lines().filter(|line| !line.starts_with('#')) {
            let (series, _) = line.rsplit_once(' ').unwrap_or((line, ""));
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            let known = metrics.entry(name).or_default();
            for label in labels.trim_end_matches('}').split(',').filter(|label| !label.is_empty()) {
                known.insert(label);
                known.extend(label.split('=').next());
            }
        }
        Metrics(metrics)
    }

    /// Returns the metrics, labels and values of a query that the member does not have.
    pub fn missing(&self, query: &str) -> Vec<String> {
        let names = parse_query(query);
        let mut missing = Vec::new();
        let mut known: BTreeSet<&str> = TARGET_LABELS.into();
        for (name, matchers) in names.metrics {
            if BUILTIN_METRICS.contains(&name) {
                continue;
            }
            let Some(labels) = self.0.get(name) else {
                missing.push(name.to_owned());
                continue;
            };
            known.extend(labels);
            for matcher in matchers {
                let (label, values) = matcher.split_once(['=', '!']).unwrap();
                if TARGET_LABELS.contains(&label) {
                    continue;
                }
                let values = values.trim_start_matches(['=', '~']).trim_matches('"').split('|');
                let values = values.map(|value| format!("{label}=\"{value}\""));
                let absent = values.filter(|value| !labels.contains(value.as_str()));
                missing.extend(absent.map(|value| format!("{name}{{{value}}}")));
            }
        }
        let absent = names.grouping.into_iter().filter(|label| !known.contains(label));
        missing.extend(absent.map(|label| format!("label {label} in {query}")));
        missing
    }
}

fn parse_query(query: &str) -> Names<'_> {
    let mut names = Names::default();
    let mut rest = query;
    while let Some(first) = rest.chars().next() {
        if let Some(text) = rest.strip_prefix('"') {
            rest = text.split_once('"').unwrap().1;
        } else if let Some(range) = rest.strip_prefix('[') {
            rest = range.split_once(']').unwrap().1;
        } else if first.is_ascii_alphanumeric() {
            let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '.';
            let (word, after) = rest.split_at(rest.find(|c| !is_part(c)).unwrap_or(rest.len()));
            rest = after.trim_start();
            if GROUPING.contains(&word) {
                let (labels, after) = rest[1..].split_once(')').unwrap();
                names.grouping.extend(labels.split(',').map(str::trim).filter(|l| !l.is_empty()));
                rest = after;
            } else if !(first.is_ascii_digit() || rest.starts_with('(') || KEYWORDS.contains(&word))
            {
                let (matchers, after) = rest
                    .strip_prefix('{')
                    .map_or(("", rest), |inside| inside.split_once('}').unwrap());
                names.metrics.push((word, matchers.split(',').filter(|c| !c.is_empty()).collect()));
                rest = after;
            }
        } else {
            rest = &rest[first.len_utf8()..];
        }
    }
    names
}

#[test]
fn missing_names_are_found() {
    let metrics = Metrics::parse("# TYPE a gauge\na{x=\"1\",y=\"2\"} 3\nb 4");
    for (query, expected) in [
        (r#"sum by (x, job) (rate(a{x="1"}[5m])) / on (job) b > 0.5 or up{job=~".*"}"#, vec![]),
        ("a + c offset 1m", vec!["c"]),
        (r#"a{x=~"1|2",y!="3"}"#, vec![r#"a{x="2"}"#, r#"a{y="3"}"#]),
        ("max by (z) (a)", vec!["label z in max by (z) (a)"]),
    ] {
        assert_eq!(metrics.missing(query), expected, "{query}");
    }
}
