//! The terminal: draws a view and reads key presses.

use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use quipu_client::Client;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Row, Table as Grid};
use ratatui::{DefaultTerminal, Frame};
use tokio::sync::Notify;

use super::sample::Sample;
use super::view::{Table, View};

/// Poll timeout of the input thread, which is how long it may take to notice a shutdown.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// Columns between two cells.
const GAP: u16 = 2;
/// The last line.
const HELP: &str = "q quits";

/// Whether standard output is a terminal.
pub(super) fn is_available() -> bool {
    std::io::stdout().is_terminal()
}

/// Redraws the view at every interval, until the user quits.
pub(super) async fn watch(client: &Client, interval: Duration) -> anyhow::Result<()> {
    let mut screen = Screen::open()?;
    let mut before = None;
    screen.draw(&Err("looking".to_owned()))?;

    loop {
        let sample = tokio::select! {
            sample = Sample::take(client) => sample,
            () = screen.quit() => return Ok(()),
        };
        let content = match sample {
            Ok(now) => {
                let view = View::between(before.as_ref().unwrap_or(&now), &now);
                before = Some(now);
                Ok(view)
            }
            Err(error) => Err(format!("{error:#}")),
        };
        screen.draw(&content)?;

        let next_refresh = tokio::time::sleep(interval);
        tokio::pin!(next_refresh);
        loop {
            tokio::select! {
                () = &mut next_refresh => break,
                () = screen.resized() => screen.draw(&content)?,
                () = screen.quit() => return Ok(()),
            }
        }
    }
}

/// The terminal, which is restored to its previous state when this is dropped.
struct Screen {
    terminal: DefaultTerminal,
    input: Arc<InputEvents>,
}

/// The user's input events.
#[derive(Debug, Default)]
struct InputEvents {
    quit: Notify,
    resized: Notify,
    is_closed: AtomicBool,
}

impl Screen {
    /// Takes over the terminal.
    ///
    /// # Errors
    /// If standard output is not a terminal that can be drawn on.
    fn open() -> anyhow::Result<Self> {
        let terminal = ratatui::try_init().context("initialize the terminal")?;
        let input = Arc::new(InputEvents::default());
        let listening = Arc::clone(&input);
        tokio::task::spawn_blocking(move || listening.listen());
        Ok(Self { terminal, input })
    }

    /// Resolves once the user quits.
    async fn quit(&self) {
        self.input.quit.notified().await;
    }

    /// Resolves once the window is resized.
    async fn resized(&self) {
        self.input.resized.notified().await;
    }

    /// Draws a view, or a message that says why there is none.
    ///
    /// # Errors
    /// If the terminal is no longer available.
    fn draw(&mut self, content: &Result<View, String>) -> anyhow::Result<()> {
        self.terminal.draw(|frame| draw(frame, content)).context("draw on the terminal")?;
        Ok(())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.input.is_closed.store(true, Ordering::Release);
        ratatui::restore();
    }
}

impl InputEvents {
    fn listen(&self) {
        while !self.is_closed.load(Ordering::Acquire) {
            match event::poll(POLL_TIMEOUT) {
                Ok(false) => {}
                Ok(true) => match event::read() {
                    Ok(Event::Key(key)) if is_quit(key) => self.quit.notify_one(),
                    Ok(Event::Resize(..)) => self.resized.notify_one(),
                    Ok(_) => {}
                    Err(_) => return self.quit.notify_one(),
                },
                // Quit, because without keyboard input the user would have no way to quit.
                Err(_) => return self.quit.notify_one(),
            }
        }
    }
}

fn is_quit(key: KeyEvent) -> bool {
    let with_control = key.modifiers.contains(KeyModifiers::CONTROL);
    let quits = [KeyCode::Char('q'), KeyCode::Esc].contains(&key.code)
        || (with_control && key.code == KeyCode::Char('c'));
    quits && key.kind != KeyEventKind::Release
}

fn draw(frame: &mut Frame<'_>, content: &Result<View, String>) {
    let view = match content {
        Ok(view) => view,
        Err(why) => {
            let message = Paragraph::new(vec![Line::from(why.as_str()), Line::from(HELP)]);
            return frame.render_widget(message, frame.area());
        }
    };

    let tables = view.tables();
    let problems: Vec<Line<'_>> =
        view.problems.iter().map(|problem| Line::from(format!("! {problem}"))).collect();

    // The headline and an empty line come first. Whatever does not fit is cut off at the bottom.
    let mut constraints = vec![length(2), length(problems.len())];
    for table in &tables {
        // A table has a header line, its rows and an empty line.
        constraints.push(length(table.rows.len() + 2));
    }
    constraints.push(Constraint::Min(1));
    let areas = Layout::vertical(constraints).split(frame.area());
    let [headline_area, problems_area, table_areas @ .., help_area] = &areas[..] else {
        unreachable!("each constraint has an area");
    };

    let colour = if view.is_healthy { Color::Green } else { Color::Red };
    let headline = Line::styled(view.headline(), Style::new().fg(colour));
    frame.render_widget(headline, *headline_area);
    frame.render_widget(
        Paragraph::new(problems).style(Style::new().fg(Color::Yellow)),
        *problems_area,
    );
    for (table, area) in tables.iter().zip(table_areas) {
        frame.render_widget(grid(table), *area);
    }
    frame.render_widget(Line::styled(HELP, Style::new().fg(Color::DarkGray)), *help_area);
}

fn length(cells: usize) -> Constraint {
    Constraint::Length(u16::try_from(cells).unwrap_or(u16::MAX))
}

fn grid(table: &Table) -> Grid<'static> {
    let header: Vec<String> = table.header.iter().map(|name| name.to_uppercase()).collect();
    let widths: Vec<Constraint> = header
        .iter()
        .enumerate()
        .map(|(index, name)| {
            let widest = table
                .rows
                .iter()
                .filter_map(|row| row.get(index))
                .map(|cell| cell.chars().count())
                .max()
                .unwrap_or(0);
            length(widest.max(name.chars().count()))
        })
        .collect();

    let rows = table.rows.iter().enumerate().map(|(index, row)| {
        let is_highlighted = table.highlighted.contains(&index);
        let style = if is_highlighted { Style::new().fg(Color::Red) } else { Style::new() };
        Row::new(row.clone()).style(style)
    });
    let bold = Style::new().add_modifier(Modifier::BOLD);
    Grid::new(rows, widths).header(Row::new(header).style(bold)).column_spacing(GAP)
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::super::view::tests::sample_pair;
    use super::*;

    fn drawn(content: &Result<View, String>, width: u16, height: u16) -> Vec<String> {
        let mut terminal =
            Terminal::new(TestBackend::new(width, height)).expect("the test backend cannot fail");
        terminal.draw(|frame| draw(frame, content)).expect("the test backend cannot fail");
        let buffer = terminal.backend().buffer();
        let rows = buffer.content().chunks(usize::from(width));
        rows.map(|row| row.iter().map(|cell| cell.symbol()).collect::<String>())
            .map(|line| line.trim_end().to_owned())
            .collect()
    }

    #[test]
    fn a_view_is_drawn_with_the_dead_node_and_its_problem() {
        let (before, now) = sample_pair();
        let lines = drawn(&Ok(View::between(&before, &now)), 90, 16);
        let expected = [
            "NOT HEALTHY   1 of 2 nodes alive   controller 1   in 2 KiB/s   out 0 B/s",
            "",
            "! node 2 (host2:9292) does not respond",
            "NODE  STATE  LEADS  REPLICAS  IN       OUT    ADDRESS",
            "1     alive  2      3         2 KiB/s  0 B/s  host1:9192",
            "2     down   0      3         -        -      host2:9192",
            "",
            "TOPIC  PARTITIONS  RECORDS  WRITTEN",
            "fees   2           135      20/s",
            "",
            "GROUP  STATE   MEMBERS  LAG  LAG TIME  READ  CAUGHT UP IN",
            "sms    stable  1        80   1.5 s     30/s  8 s",
            "",
            "q quits",
            "",
            "",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn a_small_window_shows_what_fits() {
        let (before, now) = sample_pair();
        let lines = drawn(&Ok(View::between(&before, &now)), 30, 5);
        assert!(lines[0].starts_with("NOT HEALTHY   1 of 2"), "{lines:?}");
        assert_eq!(drawn(&Err("no response".to_owned()), 30, 3)[..2], ["no response", HELP]);
    }

    #[test]
    fn q_and_control_c_quit_and_other_keys_do_not() {
        let key = |code, modifiers| is_quit(KeyEvent::new(code, modifiers));
        assert!(key(KeyCode::Char('q'), KeyModifiers::NONE));
        assert!(key(KeyCode::Esc, KeyModifiers::NONE));
        assert!(key(KeyCode::Char('c'), KeyModifiers::CONTROL));
        assert!(!key(KeyCode::Char('c'), KeyModifiers::NONE));
        assert!(!key(KeyCode::Char('x'), KeyModifiers::CONTROL));
    }
}
