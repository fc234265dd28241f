//! Requests with `curl`, and the text, links and form fields of their responses.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

/// The URL of a node, and the arguments of every request to it.
#[derive(Clone)]
pub(crate) struct Curl {
    url: String,
    arguments: Vec<String>,
}

pub(crate) struct Response {
    request: String,
    pub(crate) status: u16,
    pub(super) head: String,
    pub(crate) body: String,
}

impl Curl {
    pub(crate) fn new(url: String) -> Self {
        Self { url, arguments: Vec::new() }
    }

    pub(crate) fn with(&self, flag: &str, value: impl ToString) -> Self {
        let mut curl = self.clone();
        curl.arguments.extend([flag.to_owned(), value.to_string()]);
        curl
    }

    pub(crate) fn bearer(&self, token: &str) -> Self {
        self.with("-H", format!("Authorization: Bearer {token}"))
    }

    pub(super) fn spawn(&self, path: &str) -> Result<Child> {
        let mut command = Command::new("curl");
        command.env_clear().args(["-q", "-sSigN", "-m120", "-HExpect:"]).args(&self.arguments);
        command.arg(format!("{}{path}", self.url)).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().context("start curl")
    }

    pub(crate) async fn send(&self, method: &str, path: &str, body: &str) -> Result<Response> {
        let mut curl = self.with("-X", method);
        if matches!(method, "POST" | "PUT") || !body.is_empty() {
            curl = curl.with("--data-binary", "@-");
        }
        let (mut child, request) = (curl.spawn(path)?, format!("{method} {path}"));
        child.stdin.take().context("no input")?.write_all(body.as_bytes()).await?;
        let output = child.wait_with_output().await?;
        ensure!(output.status.success(), "{request}: {}", String::from_utf8_lossy(&output.stderr));
        let text = String::from_utf8_lossy(&output.stdout);
        let (head, body) = text.split_once("\r\n\r\n").context("no head")?;
        Ok(Response { request, status: head[9..12].parse()?, head: head.into(), body: body.into() })
    }

    /// Reads a stream up to the first line that contains `part`.
    pub(crate) async fn read_until(&self, path: &str, part: &str) -> Result<String> {
        let mut child = self.spawn(path)?;
        let mut output = BufReader::new(child.stdout.take().context("no output")?);
        let mut text = String::new();
        while !text.contains(part) {
            let bytes = output.read_line(&mut text).await?;
            ensure!(bytes > 0, "no {part:?} in {text}");
        }
        Ok(text)
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Response> {
        self.send("GET", path, "").await
    }

    pub(crate) async fn post(&self, path: &str, body: &str) -> Result<Response> {
        self.send("POST", path, body).await
    }
}

impl Response {
    /// Checks the status, and a part of the text.
    pub(crate) fn is(self, status: u16, part: &str) -> Result<Self> {
        ensure!(
            self.status == status && self.text().contains(part),
            "no {status} {part:?}: {self}"
        );
        Ok(self)
    }

    pub(crate) fn json(self, status: u16) -> Result<Value> {
        ensure!(self.status == status, "no {status}: {self}");
        Ok(serde_json::from_str(&self.body)?)
    }

    /// The first header with this name, or the empty text.
    pub(super) fn header(&self, name: &str) -> &str {
        self.head.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(": ")).unwrap_or("")
    }

    /// The words of a page, with one space between them.
    pub(super) fn text(&self) -> String {
        text(&self.body)
    }

    /// The content of each tag, and the text that follows it.
    pub(super) fn tags(&self) -> impl Iterator<Item = (&str, &str)> {
        self.body.split('<').filter_map(|it| it.split_once('>'))
    }

    pub(crate) fn attributes(&self, name: &str) -> Vec<String> {
        self.tags().filter_map(|(tag, _)| attribute(tag, name)).collect()
    }

    /// The positions of the records that the page links to.
    pub(super) fn records(&self) -> Vec<String> {
        let links = self.attributes("href").into_iter().filter(|it| it.starts_with("/record?"));
        links.map(|it| parameter(&it, "at")).collect()
    }

    /// Checks that one row of a table has all these words.
    pub(super) fn has_row(&self, cells: &[String]) -> Result<()> {
        let rows = self.body.split("<tr").filter_map(|it| it.split_once("</tr>"));
        let mut rows = rows.map(|(row, _)| format!(" {} ", text(row).replace(',', "")));
        let is_found = rows.any(|row| cells.iter().all(|it| row.contains(&format!(" {it} "))));
        ensure!(is_found, "no row with {cells:?}: {self}");
        Ok(())
    }

    /// What a browser submits for the first button of the form with this action.
    pub(super) fn form(&self, action: &str) -> String {
        let tags =
            self.tags().skip_while(|it| attribute(it.0, "action").as_deref() != Some(action));
        let (mut fields, mut name) = (Vec::new(), String::new());
        for (tag, text) in tags.take_while(|it| it.0 != "/form") {
            name = attribute(tag, "name").unwrap_or(name);
            let value = match tag.split(' ').next() {
                Some("input") if tag.contains("\"checkbox\"") => None,
                Some("input" | "button") => attribute(tag, "value"),
                Some("textarea") => Some(unescaped(&text[1..])),
                Some("option") if tag.contains(" selected") => {
                    attribute(tag, "value").or_else(|| Some(unescaped(text)))
                }
                _ => None,
            };
            fields.extend(value.map(|it| format!("{name}={}", encoded(&it))));
            if name == "step" {
                break;
            }
        }
        fields.join("&")
    }
}

impl std::fmt::Display for Response {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.200} got {}: {:.1200}", self.request, self.status, self.text())
    }
}

pub(super) fn attribute(tag: &str, name: &str) -> Option<String> {
    Some(unescaped(tag.split_once(&format!(" {name}=\""))?.1.split_once('"')?.0))
}

fn text(html: &str) -> String {
    let texts = html.split('<').map(|it| it.split_once('>').map_or(it, |(_, text)| text));
    unescaped(&Vec::from_iter(texts.flat_map(str::split_whitespace)).join(" "))
}

fn unescaped(html: &str) -> String {
    html.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&")
}

pub(super) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

pub(super) fn parameter(url: &str, name: &str) -> String {
    let value = url.split(['?', '&']).find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
    percent_decode_str(value.unwrap_or("")).decode_utf8_lossy().into_owned()
}
