//! `quipu top`: a live view of the cluster.
//!
//! A [`sample::Sample`] is the state that the nodes report at one moment. A [`view::View`] is
//! computed from two samples and contains everything that is displayed.

mod sample;
mod screen;
mod view;

use std::time::Duration;

use anyhow::ensure;

use crate::args::{Format, Global, TopArgs};
use crate::exit::Failure;
use crate::{connect, output, start_point};
use sample::Sample;
use view::View;

/// The shortest refresh interval. Faster output is unreadable, and every sample queries every node.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Runs the subcommand.
pub fn run(global: &Global, args: &TopArgs) -> anyhow::Result<()> {
    let interval = parse_interval(&args.interval)?;
    connect::block_on(async {
        let client = connect::client(global).await?;
        if screen::is_available() && global.output == Format::Table && !args.once {
            return screen::watch(&client, interval).await;
        }

        let mut before = Sample::take(&client).await?;
        loop {
            tokio::time::sleep(interval).await;
            let now = match Sample::take(&client).await {
                Ok(now) => now,
                // With `--once`, fail. Otherwise keep waiting for the cluster.
                Err(error) if args.once => return Err(error),
                Err(error) => {
                    output::note(&format!("{error:#}"));
                    continue;
                }
            };

            print(global.output, &View::between(&before, &now))?;
            if args.once {
                let why = "some figures could not be read; run `quipu doctor`";
                ensure!(!now.is_partial, Failure::incomplete(why));
                return Ok(());
            }
            before = now;
        }
    })
}

/// Calls `refresh` repeatedly until interrupted. A failed call is reported and the loop continues.
///
/// # Errors
/// If `interval` is invalid, if the first call fails, or if the output cannot be written.
pub(crate) async fn repeat_every(
    interval: &str,
    mut refresh: impl AsyncFnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let interval = parse_interval(interval)?;
    refresh().await?;
    loop {
        tokio::time::sleep(interval).await;
        if let Err(error) = refresh().await {
            if error.is::<std::io::Error>() || error.is::<output::ReaderGone>() {
                return Err(error);
            }
            output::note(&format!("{error:#}"));
        }
    }
}

/// Parses the refresh interval.
fn parse_interval(text: &str) -> anyhow::Result<Duration> {
    let interval = start_point::duration(text)?;
    ensure!(
        interval >= INTERVAL_MIN,
        Failure::usage(format!("the interval {text} is below 100ms"))
    );
    Ok(interval)
}

/// Prints one JSON document per line, or tables followed by an empty line.
fn print(format: Format, view: &View) -> anyhow::Result<()> {
    if format == Format::Json {
        return output::line(&serde_json::to_string(view)?);
    }

    output::line(&view.headline())?;
    for table in view.tables() {
        output::line("")?;
        output::table(&table.header, table.rows)?;
    }
    for problem in &view.problems {
        output::line(&format!("! {problem}"))?;
    }
    output::line("")
}
