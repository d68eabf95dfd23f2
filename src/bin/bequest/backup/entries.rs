//! `bequest entries`.

use std::fmt::Write as _;
use std::io::{self, BufWriter, ErrorKind, IsTerminal, Write};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use bequest::backup::{self, Entries, EntryKind, LogEntry, format_indexes};
use serde_json::{Value, json};

use crate::options;
use crate::output::Row;

const PREVIEW_CHARS: usize = 80;

pub(crate) async fn entries(options: options::Entries) -> Result<()> {
    let mut out = BufWriter::new(io::stdout());
    let written = write(options, &mut out).await.and_then(|()| Ok(out.flush()?));
    match written.map_err(anyhow::Error::downcast::<io::Error>) {
        // A reader such as `head` closes the pipe when it has seen enough, which is not an error.
        Err(Ok(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        Err(Ok(error)) => Err(anyhow::Error::new(error).context("cannot write to standard output")),
        Err(Err(error)) => Err(error),
        Ok(()) => Ok(()),
    }
}

async fn write(options: options::Entries, out: &mut impl Write) -> Result<()> {
    let options::Entries { input, from, to, index, raw, format } = options;
    let Some(index) = index else {
        let (from, to) = (from.unwrap_or(0), to.unwrap_or(u64::MAX));
        ensure!(from <= to, "empty range: from={from} to={to}; --from must be at most --to");
        return list(Entries::open(input, from..=to).await?, format.json, out);
    };
    ensure!(!(raw && io::stdout().is_terminal()), "--raw does not write to a terminal; redirect it, or omit --raw");
    let entry = backup::entry(input, index).await?;
    if !raw {
        return Ok(writeln!(out, "{}", line(&entry, "command", usize::MAX, format.json))?);
    }
    ensure!(
        matches!(entry.kind, EntryKind::Command { .. } | EntryKind::Unknown(_)),
        "entry holds no complete command: {}; list the entries, and choose one of the kind command",
        describe(&entry).text()
    );
    Ok(out.write_all(&entry.data)?)
}

/// Writes each entry as it is read, because a log may be larger than memory.
fn list(entries: Entries, is_json: bool, out: &mut impl Write) -> Result<()> {
    let restorable = format_indexes(&entries.restorable());
    if is_json {
        write!(out, r#"{{"restorable":{},"entries":["#, json!(restorable))?;
    } else {
        tracing::info!(%restorable, "verified the backup");
    }
    for (number, entry) in entries.enumerate() {
        let line = line(&entry?, "preview", PREVIEW_CHARS, is_json);
        match (is_json, number) {
            (true, 0) => write!(out, "{line}"),
            (true, _) => write!(out, ",{line}"),
            (false, _) => writeln!(out, "{line}"),
        }?;
    }
    if is_json {
        writeln!(out, "]}}")?;
    }
    Ok(())
}

/// Formats an entry as one line. A command's text comes last, under `key`, and brings its own quotes and escapes.
fn line(entry: &LogEntry, key: &'static str, chars_max: usize, is_json: bool) -> String {
    let mut row = describe(entry);
    let text = matches!(entry.kind, EntryKind::Command { .. } | EntryKind::Unknown(_)).then(|| entry.text(chars_max));
    if is_json {
        row.push(key, text.into());
        return row.json().to_string();
    }
    match text {
        Some(text) => format!("{} {key}={text}", row.text()),
        None => row.text(),
    }
}

/// Describes an entry. Numbers that can exceed 2^53 are strings, because many JSON parsers would round them.
fn describe(entry: &LogEntry) -> Row {
    let exact = |number: u64| Value::from(number.to_string());
    let (kind, details) = match &entry.kind {
        EntryKind::Command { parts, .. } => ("command", vec![("parts", (*parts > 1).then_some(*parts).into())]),
        EntryKind::Part { number, parts, .. } => ("part", vec![("part", json!(number)), ("parts", json!(parts))]),
        EntryKind::NoOp => ("no_op", vec![]),
        EntryKind::OpenSession => ("open_session", vec![("session", entry.opened_session.map(exact).into())]),
        EntryKind::CloseSession(session) => ("close_session", vec![("session", exact(*session))]),
        EntryKind::SetStateLimit(bytes) => ("set_state_limit", vec![("state_bytes", json!(bytes))]),
        EntryKind::Tick(elapsed) => ("tick", vec![("seconds", json!(elapsed.as_secs_f64()))]),
        EntryKind::RaiseVersion(version) => ("raise_version", vec![("version", json!(version))]),
        EntryKind::Unknown(cause) => ("unknown", vec![("cause", json!(cause))]),
        _ => ("other", vec![]),
    };
    let mut row = Row(vec![("index", exact(entry.index)), ("term", exact(entry.term)), ("kind", kind.into())]);
    row.extend(details);
    if let Some(request) = entry.request {
        row.extend([("session", exact(request.session)), ("sequence", exact(request.sequence))]);
    }
    if let Some(stamp) = entry.stamp {
        row.extend([("time", format_time(stamp.time).into()), ("seed", exact(stamp.seed))]);
    }
    row.push("bytes", entry.data.len().into());
    row
}

/// Formats a time as RFC 3339 in UTC. humantime supports only the years 1970 to 9999, so others get the `Debug` form.
fn format_time(time: SystemTime) -> String {
    let mut text = String::new();
    if time >= UNIX_EPOCH && write!(text, "{}", humantime::format_rfc3339_micros(time)).is_ok() {
        return text;
    }
    format!("{time:?}")
}
