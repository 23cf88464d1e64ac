//! Takes over the terminal and restores it afterwards, even after a panic, a signal or Ctrl-Z.

use std::{io, panic, sync::Once, thread};

use ratatui::{
    DefaultTerminal, Frame,
    crossterm::{
        cursor, event,
        event::{Event, KeyEvent, KeyEventKind},
        execute,
    },
};
use rustix::process::{Signal, getpid, kill_process};
use tokio::{
    signal::unix::{self, SignalKind},
    sync::mpsc,
};

/// The signals that end the process.
const STOP_SIGNALS: [SignalKind; 4] =
    [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()];

/// A terminal in full-screen mode.
pub struct Terminal {
    /// `None` while the process is suspended.
    screen: Option<DefaultTerminal>,
    inputs: mpsc::UnboundedReceiver<Input>,
}

/// An event from the user or the system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// A key was pressed.
    Key(KeyEvent),
    /// The terminal was resized.
    Resize,
    /// The process must exit because of the signal with this number.
    Signal(u8),
    /// The process must suspend until it is resumed.
    Suspend,
}

impl Terminal {
    /// Takes over the terminal.
    pub fn open() -> io::Result<Terminal> {
        show_cursor_after_panic();
        let (sender, inputs) = mpsc::unbounded_channel();
        for kind in STOP_SIGNALS {
            let number = kind.as_raw_value() as u8;
            forward_signal(kind, Input::Signal(number), sender.clone())?;
        }
        let suspend = SignalKind::from_raw(Signal::TSTP.as_raw());
        forward_signal(suspend, Input::Suspend, sender.clone())?;
        let screen = Some(ratatui::try_init()?);
        // This thread reads key presses until the process exits.
        thread::spawn(move || {
            while let Ok(event) = event::read() {
                let input = match event {
                    Event::Key(key) if key.kind == KeyEventKind::Press => Input::Key(key),
                    Event::Resize(..) => Input::Resize,
                    _ => continue,
                };
                if sender.send(input).is_err() {
                    return;
                }
            }
        });
        Ok(Terminal { screen, inputs })
    }

    /// Draws the whole screen.
    pub fn draw(&mut self, draw: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        if let Some(screen) = &mut self.screen {
            screen.draw(draw)?;
        }
        Ok(())
    }

    /// Waits for the next input.
    pub async fn next(&mut self) -> Input {
        match self.inputs.recv().await {
            Some(input) => input,
            None => std::future::pending().await,
        }
    }

    /// Restores the terminal and suspends the process. Returns when the user resumes it.
    pub fn suspend(&mut self) -> io::Result<()> {
        self.close();
        kill_process(getpid(), Signal::STOP)?;
        self.screen = Some(ratatui::try_init()?);
        Ok(())
    }

    fn close(&mut self) {
        if self.screen.take().is_some() {
            // If the terminal is gone, its state no longer matters.
            _ = ratatui::try_restore();
            _ = execute!(io::stdout(), cursor::Show);
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // After a panic, the terminal has already been restored and shows the panic message.
        if !thread::panicking() {
            self.close();
        }
    }
}

fn forward_signal(
    kind: SignalKind,
    input: Input,
    inputs: mpsc::UnboundedSender<Input>,
) -> io::Result<()> {
    let mut signals = unix::signal(kind)?;
    tokio::spawn(
        async move { while signals.recv().await.is_some() && inputs.send(input).is_ok() {} },
    );
    Ok(())
}

/// ratatui restores the terminal on panic but leaves the cursor hidden.
fn show_cursor_after_panic() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            _ = execute!(io::stdout(), cursor::Show);
            print(panic);
        }));
    });
}
