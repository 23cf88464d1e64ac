//! Sortable numeric tables shared by the full-screen, text and JSON output of `top`.

use std::cmp::Ordering;

use callboard_client::output::Table;
use callboard_common::sizes::format_size;
use serde_json::{Map, Value as Json};

/// A table of numbers.
#[derive(Clone, Debug, Default)]
pub struct MetricsTable {
    /// The name in JSON.
    pub name: &'static str,
    pub title: &'static str,
    /// A note on how to interpret the numbers. May be empty.
    pub note: String,
    /// The columns. The first nine have a digit key.
    pub columns: &'static [Column],
    pub rows: Vec<Vec<Value>>,
}

/// A column of a table.
#[derive(Debug)]
pub struct Column {
    pub heading: &'static str,
    /// The name in JSON.
    pub field: &'static str,
    /// The unit of the values.
    pub unit: Unit,
}

pub const fn column(heading: &'static str, field: &'static str, unit: Unit) -> Column {
    Column { heading, field, unit }
}

impl Column {
    /// Returns the name in `--write-out=fields`, which scripts rely on.
    pub fn fields_name(&self) -> &'static str {
        match self.field {
            "depth" => "Waiting",
            "capacity" => "At most",
            "waited_seconds" => "Waited",
            "refused_per_second" => "Refused/s",
            _ => self.heading,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A name.
    Text,
    Count,
    /// A count per second.
    Rate,
    /// A duration in seconds.
    Seconds,
    Bytes,
    /// A fraction from 0 to 1.
    Share,
}

/// The content of a cell.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// Unknown.
    Missing,
    /// A name.
    Text(String),
    /// A number in the column's unit.
    Number(f64),
}

impl From<Option<f64>> for Value {
    fn from(number: Option<f64>) -> Value {
        number.map_or(Value::Missing, Value::Number)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Value {
        Value::Text(text.to_owned())
    }
}

/// The sort order of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Order {
    /// The index of the column.
    pub column: usize,
    /// Whether the largest value comes first.
    pub is_descending: bool,
}

impl Order {
    /// Sorts by a column: numbers in descending order, names alphabetically.
    pub fn by(columns: &[Column], column: usize) -> Order {
        Order { column, is_descending: columns[column].unit != Unit::Text }
    }
}

impl MetricsTable {
    /// Sorts the rows stably, with missing values last.
    pub fn sort(&mut self, order: Order) {
        let directed =
            |ordering: Ordering| if order.is_descending { ordering.reverse() } else { ordering };
        self.rows.sort_by(|a, b| match (&a[order.column], &b[order.column]) {
            (Value::Number(a), Value::Number(b)) => directed(a.total_cmp(b)),
            (Value::Text(a), Value::Text(b)) => directed(a.cmp(b)),
            (a, b) => (*a == Value::Missing).cmp(&(*b == Value::Missing)),
        });
    }

    /// Whether the table is shown. etcd members have no mailboxes, and differing sizes, problems and
    /// watchers that are behind are rare.
    pub fn is_shown(&self) -> bool {
        !self.rows.is_empty()
            || !matches!(self.name, "mailboxes" | "mailbox_sizes" | "problems" | "watchers")
    }

    /// Returns the table as text.
    pub fn formatted(&self) -> Table {
        let row = |row: &Vec<Value>| {
            row.iter()
                .zip(self.columns)
                .map(|(value, column)| format_value(value, column.unit))
                .collect()
        };
        Table {
            headings: self.columns.iter().map(|column| column.heading.to_owned()).collect(),
            rows: self.rows.iter().map(row).collect(),
        }
    }

    /// Returns the rows for scripts.
    pub fn json(&self) -> Json {
        let row = |row: &Vec<Value>| {
            let fields = row.iter().zip(self.columns).map(|(value, column)| {
                let value = match value {
                    Value::Missing => Json::Null,
                    Value::Text(text) => text.as_str().into(),
                    Value::Number(number) if matches!(column.unit, Unit::Count | Unit::Bytes) => {
                        (number.round() as i64).into()
                    }
                    Value::Number(number) => (*number).into(),
                };
                (column.field.to_owned(), value)
            });
            Json::Object(fields.collect::<Map<_, _>>())
        };
        self.rows.iter().map(row).collect()
    }
}

fn format_value(value: &Value, unit: Unit) -> String {
    let number = match value {
        Value::Missing => return "-".to_owned(),
        Value::Text(text) => return text.clone(),
        Value::Number(number) => *number,
    };
    match unit {
        Unit::Rate if number > 0.0 && number < 9.95 => format!("{number:.1}"),
        Unit::Text | Unit::Count | Unit::Rate => format!("{number:.0}"),
        Unit::Seconds if number >= 0.9995 => format!("{number:.1} s"),
        Unit::Seconds if number >= 0.00995 => format!("{:.0} ms", number * 1e3),
        Unit::Seconds => format!("{:.1} ms", number * 1e3),
        Unit::Bytes => format_size(number.max(0.0) as u64),
        Unit::Share => format!("{:.0} %", number * 100.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLUMNS: [Column; 2] = [
        Column { heading: "Name", field: "name", unit: Unit::Text },
        Column { heading: "Took", field: "took_seconds", unit: Unit::Seconds },
    ];

    #[test]
    fn rows_are_sorted_by_a_column() {
        let row = |name: &str, took: Option<f64>| vec![name.into(), took.into()];
        let rows = vec![row("b", None), row("a", Some(0.0004)), row("c", Some(2.0))];
        let mut table = MetricsTable { columns: &COLUMNS, rows, ..MetricsTable::default() };
        table.sort(Order::by(&COLUMNS, 1));
        assert_eq!(table.formatted().rows, [["c", "2.0 s"], ["a", "0.4 ms"], ["b", "-"]]);
        table.sort(Order::by(&COLUMNS, 0));
        let json = r#"[{"name":"a","took_seconds":0.0004},{"name":"b","took_seconds":null},{"name":"c","took_seconds":2.0}]"#;
        assert_eq!(table.json().to_string(), json);
    }

    #[test]
    fn numbers_are_short() {
        for (number, unit, text) in [
            (0.0, Unit::Rate, "0"),
            (0.25, Unit::Rate, "0.2"),
            (9.96, Unit::Rate, "10"),
            (1234.5, Unit::Rate, "1234"),
            (0.0123, Unit::Seconds, "12 ms"),
            (0.126, Unit::Share, "13 %"),
            (20_480.0, Unit::Bytes, "20 kB"),
        ] {
            assert_eq!(format_value(&Value::Number(number), unit), text);
        }
    }
}
