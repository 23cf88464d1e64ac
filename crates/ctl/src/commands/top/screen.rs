//! Draws the tables on the terminal and handles key presses.

use ratatui::{
    Frame,
    crossterm::event::{KeyCode, KeyEvent, KeyModifiers},
    layout::{Alignment, Constraint, Layout, Rect},
    style::{Color, Modifier, Style, Stylize as _},
    text::{Line, Span, Text},
    widgets::{Block, Cell, Clear, Paragraph, Row, Table},
};

use super::{
    default_order,
    metrics_table::{Column, MetricsTable, Order, Unit},
};

const KEYS: &str = "q quit   ? help   Tab next table   1-9 sort by column";

const HELP: &str = "\
Members
  Requests/s  gRPC, v2 and /kv          Changes/s  keys changed in the cluster
  Disk        WAL fsync latency         Peers      round-trip time to peers
  Pending     unapplied proposals       CPU        100% is one core
  Reads       linearizable reads        Writes     until they are applied
  Latencies are p99. Disk should stay below 10 ms.

Overload      load that is being rejected, and the remedy. Hidden if there is none
Requests      by type, across all members. The rate includes failed requests
Folders       with the most changes, excluding subfolders that are listed separately
Mailboxes     the actors' queues. The option mailbox-NAME sets the capacity
  Peak        in the last 1-2 minutes   Overflows  since the member started
  Overflows of wal-writer, apply and watch cause delays, but reject nothing.
Clients, Prefixes and Watchers behind are those of `clients`, `usage` and `watchers`

Tab  select and expand the next table      1-9  sort by a column; repeat to reverse
q    quit                                  ?    close this help";

/// The members' columns that a narrow screen omits, in this order, until the others fit.
const DISPENSABLE: [&str; 4] = ["pending", "changes_per_second", "cpu", "memory_bytes"];

/// The spacing between columns.
const SPACING: u16 = 2;

/// The action triggered by a key press.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Redraw the screen.
    Draw,
    /// Suspend until the user resumes the process.
    Suspend,
    /// Quit.
    End,
}

/// What the terminal shows.
pub struct Screen {
    tables: Vec<MetricsTable>,
    orders: Vec<Order>,
    /// The index of the table that the sort keys apply to.
    selected: usize,
    has_help: bool,
    has_colors: bool,
}

impl Screen {
    /// Creates a screen with the first table selected.
    pub fn new(tables: Vec<MetricsTable>, has_colors: bool) -> Screen {
        // Often only three rows fit, which must include the mailboxes that have overflowed.
        let order = |table: &MetricsTable| {
            let overflows = table.columns.iter().position(|column| column.field == "overflows");
            overflows.map_or_else(|| default_order(table), |it| Order::by(table.columns, it))
        };
        let orders = tables.iter().map(order).collect();
        let mut screen =
            Screen { tables: Vec::new(), orders, selected: 0, has_help: false, has_colors };
        screen.update(tables);
        screen
    }

    /// Shows new numbers.
    pub fn update(&mut self, tables: Vec<MetricsTable>) {
        self.tables = tables;
        if !self.tables[self.selected].is_shown() {
            self.selected = 0;
        }
        self.sort();
    }

    fn sort(&mut self) {
        for (table, order) in self.tables.iter_mut().zip(&self.orders) {
            table.sort(*order);
        }
    }

    /// Handles a key press.
    pub fn handle(&mut self, key: KeyEvent) -> Action {
        let is_control = key.modifiers.contains(KeyModifiers::CONTROL);
        match key.code {
            KeyCode::Char('c') if is_control => return Action::End,
            KeyCode::Char('z') if is_control => return Action::Suspend,
            KeyCode::Esc if self.has_help => self.has_help = false,
            KeyCode::Char('q' | 'Q') | KeyCode::Esc => return Action::End,
            KeyCode::Char('?' | 'h') | KeyCode::F(1) => self.has_help = !self.has_help,
            KeyCode::Tab => self.select(1),
            KeyCode::BackTab => self.select(self.tables.len() - 1),
            KeyCode::Char(digit @ '1'..='9') => {
                let column = digit as usize - '1' as usize;
                let (order, columns) =
                    (&mut self.orders[self.selected], self.tables[self.selected].columns);
                if order.column == column {
                    order.is_descending = !order.is_descending;
                } else if column < columns.len() {
                    *order = Order::by(columns, column);
                }
                self.sort();
            }
            _ => {}
        }
        Action::Draw
    }

    /// Selects another visible table.
    fn select(&mut self, step: usize) {
        let count = self.tables.len();
        let others = (1..=count).map(|steps| (self.selected + steps * step) % count);
        let mut shown = others.filter(|index| self.tables[*index].is_shown());
        self.selected = shown.next().unwrap_or(self.selected);
    }

    /// Draws everything.
    pub fn draw(&self, frame: &mut Frame<'_>) {
        let [body, footer] =
            Layout::vertical([Constraint::Min(0), Constraint::Length(1)]).areas(frame.area());
        for (index, area) in self.areas(body) {
            self.draw_table(frame, index, area);
        }
        frame.render_widget(Paragraph::new(KEYS).dim(), footer);
        if self.has_help {
            let height = HELP.lines().count() as u16 + 2;
            let width =
                HELP.lines().map(|line| line.chars().count()).max().unwrap_or_default() as u16;
            let area = Rect { width: width + 4, height, ..frame.area() }.intersection(frame.area());
            frame.render_widget(Clear, area);
            let help = Paragraph::new(Text::raw(HELP)).block(Block::bordered().title(" Help "));
            frame.render_widget(help, area);
        }
    }

    /// Lays out the tables. The selected table gets as many rows as possible, followed by the
    /// others from first to last.
    fn areas(&self, body: Rect) -> Vec<(usize, Rect)> {
        /// The title, the headings and a blank line.
        const FRAME: u16 = 3;
        /// The minimum number of rows a table keeps when others need space.
        const ROWS_MIN: u16 = 3;
        let shown = (0..self.tables.len()).filter(|index| self.tables[*index].is_shown());
        let shown: Vec<usize> = shown.collect();
        let rows = |index: usize| self.tables[index].rows.len() as u16;
        let mut heights: Vec<u16> =
            shown.iter().map(|index| FRAME + rows(*index).min(ROWS_MIN)).collect();
        let mut free = body.height.saturating_sub(heights.iter().sum());
        let mut priorities: Vec<usize> = (0..shown.len()).collect();
        priorities.sort_by_key(|position| shown[*position] != self.selected);
        for position in priorities {
            let wanted = (FRAME + rows(shown[position])).saturating_sub(heights[position]);
            let more = wanted.min(free);
            heights[position] += more;
            free -= more;
        }
        // On a small screen, the tables before the selected one scroll out of view.
        let selected = shown.iter().position(|index| *index == self.selected).unwrap_or(0);
        let fits = |first: &usize| heights[*first..=selected].iter().sum::<u16>() <= body.height;
        let first = (0..selected).find(fits).unwrap_or(selected);
        let mut y = body.y;
        let areas = shown.into_iter().zip(heights).skip(first).map(|(index, height)| {
            let area = Rect { y, height, ..body }.intersection(body);
            y = y.saturating_add(height);
            (index, area)
        });
        areas.filter(|(_, area)| area.height > 1).collect()
    }

    fn draw_table(&self, frame: &mut Frame<'_>, index: usize, area: Rect) {
        let (table, order) = (&self.tables[index], self.orders[index]);
        let is_selected = index == self.selected;
        let formatted = table.formatted();
        let mut title = Style::new().add_modifier(Modifier::BOLD);
        if is_selected {
            title = title.add_modifier(Modifier::REVERSED);
        }
        let hidden =
            formatted.rows.len().saturating_sub(usize::from(area.height.saturating_sub(3)));
        let mut note = table.note.clone();
        if hidden > 0 {
            note = format!("{note}{}{hidden} more", if note.is_empty() { "" } else { "; " });
        }
        let line = Line::from(vec![
            Span::styled(format!(" {} ", table.title), title),
            " ".into(),
            note.dim(),
        ]);
        let parts = [Constraint::Length(1), Constraint::Min(0), Constraint::Length(1)];
        let [head, body, _] = Layout::vertical(parts).areas(area);
        frame.render_widget(line, head);
        if formatted.rows.is_empty() {
            return;
        }
        let cells =
            |column: usize| formatted.rows.iter().map(move |row| row[column].chars().count());
        let sized = |has_numbers: bool| -> (Vec<String>, Vec<u16>) {
            let columns = (0..).zip(table.columns).map(|(column, Column { heading, unit, .. })| {
                let has_key = has_numbers && column < 9;
                let number = if has_key { format!("{} ", column + 1) } else { String::new() };
                let arrow = match order {
                    Order { column: sorted, .. } if sorted != column => "",
                    Order { is_descending: true, .. } => "↓",
                    Order { is_descending: false, .. } => "↑",
                };
                let heading = format!("{number}{heading}{arrow}");
                // A minimum width keeps the columns from shifting as numbers change.
                let width_min = match unit {
                    Unit::Text => 0,
                    Unit::Share => 5,
                    _ => 6,
                };
                let width = cells(column).chain([heading.chars().count(), width_min]).max();
                let width_max = usize::from(area.width) / table.columns.len().min(2);
                (heading, width.unwrap_or_default().min(width_max) as u16)
            });
            columns.unzip()
        };
        let (mut headings, mut widths) = sized(is_selected);
        let fits = |widths: &[u16], spacing: u16| {
            widths.iter().sum::<u16>() + spacing * (widths.len() as u16 - 1) <= area.width
        };
        if !fits(&widths, SPACING) {
            (headings, widths) = sized(false);
        }
        for field in DISPENSABLE.iter().filter(|_| table.name == "members") {
            let column = table.columns.iter().position(|column| column.field == *field);
            if let Some(column) = column.filter(|_| !fits(&widths, 1)) {
                widths[column] = 0;
            }
        }
        let spacing = if fits(&widths, SPACING) { SPACING } else { 1 };
        let alignment = |column: usize| match table.columns[column].unit {
            Unit::Text => Alignment::Left,
            _ => Alignment::Right,
        };
        let cell =
            |column: usize, text: String| Cell::new(Text::from(text).alignment(alignment(column)));
        let rows = formatted.rows.iter().map(|row| {
            Row::new(row.iter().enumerate().map(|(column, text)| {
                let style = self.color_of(table.columns[column].field, text);
                cell(column, text.clone()).style(style)
            }))
        });
        let header =
            headings.into_iter().enumerate().map(|(column, heading)| cell(column, heading));
        let header = Row::new(header).style(Style::new().add_modifier(Modifier::BOLD));
        let widget = Table::new(rows, widths).header(header).column_spacing(spacing);
        frame.render_widget(widget, body);
    }

    fn color_of(&self, field: &str, text: &str) -> Style {
        let color = match (field, text) {
            _ if !self.has_colors || matches!(text, "0" | "-") => return Style::new(),
            ("role", "leader") => Color::Green,
            ("role", "down" | "no leader")
            | ("failed_per_second" | "refused_per_second" | "message", _) => Color::Red,
            _ => return Style::new(),
        };
        Style::new().fg(color)
    }
}

#[cfg(test)]
mod tests {
    use ratatui::{Terminal, backend::TestBackend};

    use super::*;
    use crate::commands::top::metrics_table::Value;

    const COLUMNS: &[Column] = &[
        Column { heading: "Member", field: "name", unit: Unit::Text },
        Column { heading: "Memory", field: "memory", unit: Unit::Bytes },
    ];

    fn table(name: &'static str, title: &'static str, sizes: &[f64]) -> MetricsTable {
        let row = |(number, size): (usize, &f64)| {
            vec![Value::Text(format!("n{}", number + 1)), Value::Number(*size)]
        };
        let rows = sizes.iter().enumerate().map(row).collect();
        MetricsTable { name, title, note: String::new(), columns: COLUMNS, rows }
    }

    fn shown(screen: &Screen, width: u16, height: u16) -> Vec<String> {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        let buffer = terminal.backend().buffer();
        let line = |y| (0..width).map(|x| buffer[(x, y)].symbol()).collect::<String>();
        (0..height).map(|y| line(y).trim_end().to_owned()).collect()
    }

    fn press(screen: &mut Screen, keys: &str) -> Vec<Action> {
        let key = |c| if c == '\t' { KeyCode::Tab } else { KeyCode::Char(c) };
        keys.chars().map(|c| screen.handle(KeyEvent::from(key(c)))).collect()
    }

    #[test]
    fn keys_sort_and_select_tables() {
        let tables = vec![
            table("members", "Members", &[1e6, 3e6, 2e6]),
            table("requests", "Requests", &[1.0, 2.0, 3.0, 4.0, 5.0]),
            table("mailboxes", "Mailboxes", &[]),
        ];
        let mut screen = Screen::new(tables, false);
        press(&mut screen, "29");
        let lines = shown(&screen, 60, 13);
        assert_eq!(
            lines[..12],
            [
                " Members",
                "1 Member  2 Memory↓",
                "n2           3.0 MB",
                "n3           2.0 MB",
                "n1           1.0 MB",
                "",
                " Requests  2 more",
                "Member  Memory↓",
                "n5          5 B",
                "n4          4 B",
                "n3          3 B",
                "",
            ]
        );
        assert!(lines[12].starts_with("q quit"));
        press(&mut screen, "2\t1");
        let lines = shown(&screen, 60, 15);
        assert_eq!(
            (lines[2].as_str(), lines[8].as_str()),
            ("n1       1.0 MB", "n1              1 B")
        );
        assert_eq!(lines[12], "n5              5 B", "the selected table gets the free space");
        press(&mut screen, "?");
        assert!(shown(&screen, 100, 30)[0].contains("Help"));
        assert_eq!(press(&mut screen, "?q"), [Action::Draw, Action::End]);
    }

    #[test]
    fn the_members_fit_in_80_columns() {
        let mut members = super::super::load::members(&<_>::default());
        let value = |column: &Column| match column.unit {
            Unit::Text => "follower".into(),
            _ => Value::Number(0.123),
        };
        members.rows = vec![members.columns.iter().map(value).collect()];
        for (name, has_changes) in [("n1", true), ("etcd-production-0", false)] {
            members.rows[0][0] = name.into();
            let lines = shown(&Screen::new(vec![members.clone()], false), 80, 9);
            assert!(lines[1].contains(" Requests/s "), "{lines:?}");
            assert_eq!(lines[1].contains("Changes/s"), has_changes, "{lines:?}");
            assert!(lines[2].starts_with(name), "{lines:?}");
            assert!(lines[2].ends_with("123 ms 123 ms"), "{lines:?}");
        }
    }

    #[test]
    fn any_size_can_be_drawn() {
        let mut screen = Screen::new(vec![table("members", "Members", &[1.0; 50])], true);
        press(&mut screen, "?");
        for (width, height) in [(1, 1), (2, 5), (9, 2), (300, 3)] {
            shown(&screen, width, height);
        }
    }
}
