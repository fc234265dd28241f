//! Checks that every link between documents points to an existing file, heading and function.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result};

use crate::run;

/// The directories whose Markdown files are checked, and additional individual files.
const DIRECTORIES: &[&str] = &["docs", "deploy", "jepsen"];
const FILES: &[&str] =
    &["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md", "tests/README.md"];
/// The table of contents of the book.
pub(crate) const SUMMARY: &str = "docs/SUMMARY.md";

/// A link in a document.
pub(crate) struct Link {
    /// The byte range of the link's target in the document.
    pub(crate) range: Range<usize>,
    /// The target path, without the `#…` fragment.
    pub(crate) path: String,
    /// The heading that the link names, if any.
    pub(crate) heading: Option<String>,
    /// The link's text, if that is code with the form of a function's name.
    function: Option<String>,
}

/// Appends one message to `breaches` for each problem found.
pub(crate) fn check(breaches: &mut Vec<String>) -> Result<()> {
    let root = run::root();
    let mut pages = BTreeMap::new();
    for path in documents()? {
        let text = std::fs::read_to_string(root.join(&path))?;
        pages.insert(path, text);
    }
    for (path, text) in &pages {
        for link in links(text).iter().filter(|link| !is_outside(&link.path)) {
            if let Some(why) = broken(&pages, path, link) {
                breaches.push(format!("{}: {why}", path.display()));
            }
        }
    }
    contents(&pages, breaches)
}

/// Checks that the book's table of contents lists every page in `docs/` exactly once.
fn contents(pages: &BTreeMap<PathBuf, String>, breaches: &mut Vec<String>) -> Result<()> {
    let summary = pages.get(Path::new(SUMMARY)).context("the book has no table of contents")?;
    let listed: Vec<PathBuf> =
        links(summary).iter().map(|link| target(Path::new(SUMMARY), &link.path)).collect();
    for page in pages.keys().filter(|page| page.starts_with("docs")) {
        let count = listed.iter().filter(|it| *it == page).count();
        if count != 1 && page != Path::new(SUMMARY) {
            let page = page.display();
            breaches.push(format!("{SUMMARY} lists {page} {count} times: list it once"));
        }
    }
    Ok(())
}

/// Returns the reason why a link is broken, if it is.
fn broken(pages: &BTreeMap<PathBuf, String>, from: &Path, link: &Link) -> Option<String> {
    let to = if link.path.is_empty() { from.to_owned() } else { target(from, &link.path) };
    if !run::root().join(&to).exists() {
        return Some(format!("the link to {} points to a file that does not exist", link.path));
    }
    if let Some(function) = &link.function
        && to.extension().is_some_and(|it| it == "rs" || it == "py")
        && !defines(&to, function)
    {
        return Some(format!("{} has no function {function}", to.display()));
    }
    let heading = link.heading.as_ref()?;
    let known = pages.get(&to).is_some_and(|text| headings(text).contains(heading));
    (!known).then(|| format!("{} has no heading #{heading}", to.display()))
}

fn defines(file: &Path, function: &str) -> bool {
    let source = std::fs::read_to_string(run::root().join(file)).unwrap_or_default();
    ["fn", "def"].iter().any(|keyword| source.contains(&format!("{keyword} {function}(")))
}

/// Lists the project's Markdown files, by path relative to the root of the checkout.
fn documents() -> Result<Vec<PathBuf>> {
    let mut found: Vec<PathBuf> = FILES.iter().map(PathBuf::from).collect();
    let mut waiting: Vec<PathBuf> = DIRECTORIES.iter().map(PathBuf::from).collect();
    while let Some(dir) = waiting.pop() {
        for entry in std::fs::read_dir(run::root().join(&dir))? {
            let entry = entry?;
            let path = dir.join(entry.file_name());
            if entry.file_type()?.is_dir() {
                waiting.push(path);
            } else if path.extension().is_some_and(|it| it == "md") {
                found.push(path);
            }
        }
    }
    found.sort();
    Ok(found)
}

pub(crate) fn is_outside(target: &str) -> bool {
    target.contains("://") || target.starts_with("mailto:")
}

/// Resolves a link in a page to a path relative to the root of the checkout.
pub(crate) fn target(page: &Path, link: &str) -> PathBuf {
    let mut path = page.parent().map_or_else(PathBuf::new, Path::to_path_buf);
    for part in Path::new(link).components() {
        match part {
            Component::ParentDir => {
                path.pop();
            }
            Component::CurDir => {}
            Component::Normal(_) | Component::Prefix(_) | Component::RootDir => path.push(part),
        }
    }
    path
}

/// Extracts the links of a document, ignoring code.
pub(crate) fn links(text: &str) -> Vec<Link> {
    let mut found = Vec::new();
    let mut at = 0;
    let mut is_code = false;
    for line in text.split_inclusive('\n') {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        } else if !is_code {
            found.extend(of_line(line, at));
        }
        at += line.len();
    }
    found
}

fn of_line(line: &str, offset: usize) -> Vec<Link> {
    let mut found = Vec::new();
    let mut is_code = false;
    for (at, letter) in line.char_indices() {
        if letter == '`' {
            is_code = !is_code;
        }
        let Some(rest) = line[at..].strip_prefix("](").filter(|_| !is_code) else { continue };
        let Some(end) = rest.find(')') else { continue };
        let start = offset + at + 2;
        let (path, heading) = match rest[..end].split_once('#') {
            Some((path, heading)) => (path, Some(heading.to_owned())),
            None => (&rest[..end], None),
        };
        let function = function_at_end(&line[..at]);
        found.push(Link { range: start..start + end, path: path.to_owned(), heading, function });
    }
    found
}

/// The name at the end of a line that stops after the text of a link.
fn function_at_end(line: &str) -> Option<String> {
    let (_, code) = line.strip_suffix('`')?.rsplit_once("[`")?;
    let is_name = code.chars().all(|it| matches!(it, 'a'..='z' | '0'..='9' | '_'));
    (is_name && code.contains('_')).then(|| code.to_owned())
}

/// Returns the anchors of a document's headings.
fn headings(text: &str) -> Vec<String> {
    let mut is_code = false;
    let mut found = Vec::new();
    for line in text.lines() {
        is_code ^= line.trim_start().starts_with("```");
        if let Some(title) = line.strip_prefix('#').filter(|_| !is_code) {
            let title = title.trim_start_matches('#').trim().to_lowercase();
            let kept = title.chars().filter(|it| it.is_alphanumeric() || " -_".contains(*it));
            found.push(kept.map(|it| if it == ' ' { '-' } else { it }).collect());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_found_where_they_are_meant() {
        let page = "A [b](c.md#d) and `[no](link)`.\n```\n[no](link)\n```\n![e](../f.png)\n";
        let found: Vec<_> =
            links(page).into_iter().map(|it| (page[it.range].to_owned(), it.path)).collect();
        let expected = [("c.md#d", "c.md"), ("../f.png", "../f.png")];
        assert_eq!(found, expected.map(|(whole, path)| (whole.to_owned(), path.to_owned())));
        assert_eq!(target(Path::new("docs/a/b.md"), "../../x/y"), Path::new("x/y"));
        assert_eq!(headings("# One, two\n```\n# no\n```\n"), ["one-two"]);
    }

    #[test]
    fn a_link_to_nothing_is_broken() {
        let page = PathBuf::from("docs/a.md");
        let text = "# Here\n[one](#here) [two](#there) [three](nowhere.md)\n".to_owned();
        let pages = BTreeMap::from([(page.clone(), text.clone())]);
        let said = |at: usize| broken(&pages, &page, &links(&text)[at]);
        assert!(said(2).is_some_and(|why| why.contains("does not exist")));
    }

    #[test]
    fn a_link_that_names_a_function_needs_it_in_its_file() {
        for (text, is_broken) in
            [("`function_at_end`", false), ("`function_at`", true), ("`links.rs`", false)]
        {
            let link = &links(&format!("[{text}](xtask/src/links.rs)"))[0];
            let why = broken(&BTreeMap::new(), Path::new("README.md"), link);
            assert_eq!(why.is_some(), is_broken, "{text}: {why:?}");
        }
    }
}
