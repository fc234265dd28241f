//! Extracts the errors of failed tests from the output of a test binary.

/// How many lines of an error are repeated.
const LINES_MAX: usize = 15;
/// How many lines are repeated in addition, if the causes of an error start further down.
const CAUSE_LINES_MAX: usize = 5;
/// Longer lines are cut.
const LINE_CHARS_MAX: usize = 400;

/// The name of each failed test with the start of its error. If the binary crashed before it
/// reported any, the end of its output.
pub(crate) fn summary(printed: &str) -> String {
    let lines: Vec<&str> = printed.lines().collect();
    let mut summary = Vec::new();
    for (place, line) in lines.iter().enumerate() {
        let Some(test) = test_of(line) else { continue };
        let rest = &lines[place + 1..];
        let end = rest.iter().position(|line| *line == "failures:" || test_of(line).is_some());
        summary.push(format!("  {test}\n{}", indented(&error(&rest[..end.unwrap_or(rest.len())]))));
    }
    if summary.is_empty() {
        return indented(&lines[lines.len().saturating_sub(LINES_MAX)..]);
    }
    summary.concat()
}

/// The tests that the harness reported as slow, and that have no result.
pub(crate) fn unfinished(printed: &str) -> Vec<&str> {
    let slow = printed.lines().filter_map(|line| {
        line.strip_prefix("test ")?.strip_suffix(" has been running for over 60 seconds")
    });
    slow.filter(|test| !printed.contains(&format!("test {test} ... "))).collect()
}

/// The test whose output starts after this line.
fn test_of(line: &str) -> Option<&str> {
    line.strip_prefix("---- ")?.strip_suffix(" stdout ----")
}

/// The error in one test's output, without the backtrace and the node logs that precede it.
fn error<'a>(output: &[&'a str]) -> Vec<&'a str> {
    let is_panic = |line: &&str| line.starts_with("thread '") && line.contains(" panicked at ");
    let returned = output.iter().position(|line| line.starts_with("Error: "));
    let start = returned.or_else(|| output.iter().rposition(is_panic)).unwrap_or(0);
    let error = output[start..].iter().copied().filter(|line| !line.is_empty());
    let error = error.take_while(|line| !line.eq_ignore_ascii_case("stack backtrace:"));
    let causes = error.clone().skip(LINES_MAX).skip_while(|line| *line != "Caused by:");
    error.take(LINES_MAX).chain(causes.take(CAUSE_LINES_MAX)).collect()
}

fn indented(lines: &[&str]) -> String {
    let lines: Vec<String> =
        lines.iter().map(|line| format!("    {line:.LINE_CHARS_MAX$}\n")).collect();
    lines.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failed_test_is_named_with_its_error_and_without_logs_or_backtrace() {
        let printed = "test a ... FAILED <1.0s>\n\nfailures:\n\n\
            ---- a stdout ----\n--- node 1\nINFO started\n\nError: no leader\n\n\
            Stack backtrace:\n   0: frame\n\n\
            ---- b stdout ----\n\nthread 'b' (7) panicked at b.rs:1:1:\nnot equal\n\n\n\
            failures:\n    a\n    b\n";
        let expected = "  a\n    Error: no leader\n  \
            b\n    thread 'b' (7) panicked at b.rs:1:1:\n    not equal\n";
        assert_eq!(summary(printed), expected);
        assert_eq!(summary("running 1 test\nAborted\n"), "    running 1 test\n    Aborted\n");
    }

    #[test]
    fn a_long_error_is_cut_but_keeps_its_cause() {
        let logs = "a line of a log\n".repeat(40);
        let found =
            summary(&format!("---- a stdout ----\nError: {logs}\nCaused by:\n    waited\n"));
        assert_eq!(found.lines().count(), 1 + LINES_MAX + 2, "{found}");
        assert!(found.ends_with("waited\n"), "{found}");
    }
}
