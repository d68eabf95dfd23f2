//! Checks that each shell block of the manual stops at its first failure, also when it is pasted into a terminal.

use std::iter::Peekable;
use std::path::Path;
use std::process::Command;
use std::str::Chars;

use crate::readme::{ROOT, manual};

/// The first line of a block from which a reader picks single lines.
const EXEMPT: &str = "# Independent examples";
/// The start of a block that needs a loop or a pipeline. `set -e` outside a subshell would close the reader's terminal.
const SUBSHELL: [&str; 6] = ["(", "\n", "set", "-euo", "pipefail", "\n"];
const OPERATORS: [&str; 8] = ["&&", "||", "|", "&", ";", "\n", "(", ")"];
const OPENING: [&str; 9] = ["&&", "||", "|", ";", "\n", "(", "{", "then", "do"];
const CLOSING: [&str; 7] = [")", "}", "then", "else", "fi", "do", "done"];

/// Splits a block into words and operators, without its comments.
fn tokens(block: &str) -> Vec<String> {
    let text = block.replace("\\\n", " ");
    let mut chars = text.chars().peekable();
    let mut tokens = Vec::new();
    while let Some(first) = chars.next() {
        let mut token = String::from(first);
        match first {
            ' ' => continue,
            '#' => {
                while chars.next_if(|next| *next != '\n').is_some() {}
                continue;
            }
            '&' | '|' => token.extend(chars.next_if(|next| *next == first || *next == '>')),
            ';' | '\n' | '(' | ')' => {}
            _ => {
                complete(&mut token, &mut chars);
                let continues = |next: char, token: &str| !" \n;&|()".contains(next) || is_joined(token, next);
                while let Some(next) = chars.next_if(|next| continues(*next, &token)) {
                    token.push(next);
                    complete(&mut token, &mut chars);
                }
            }
        }
        tokens.push(token);
    }
    tokens
}

/// Whether `next` is part of a substitution or a redirection, and not an operator.
fn is_joined(token: &str, next: char) -> bool {
    (next == '(' && token.ends_with(['$', '<'])) || (next == '&' && token.ends_with('>'))
}

/// If the last character of `token` opens a quotation, an escape or a substitution, adds the rest of that.
fn complete(token: &mut String, chars: &mut Peekable<Chars<'_>>) {
    let end = match token.chars().last() {
        Some('\\') => return token.extend(chars.next()),
        Some('(') => ')',
        Some('{') if token.ends_with("${") => '}',
        Some(quote @ ('\'' | '"')) => quote,
        _ => return,
    };
    while let Some(next) = chars.next() {
        token.push(next);
        if next == end {
            return;
        }
        if end == ')' || (end == '"' && (next == '\\' || token.ends_with("$("))) {
            complete(token, chars);
        }
    }
}

/// Replaces each function with its name. A function handles the failures of its own commands.
fn without_functions<'a>(mut rest: &[&'a str]) -> Vec<&'a str> {
    let mut kept = Vec::new();
    while let [first, tail @ ..] = rest {
        kept.push(*first);
        rest = tail;
        if tail.starts_with(&["(", ")", "{"]) {
            rest = &tail[1 + tail.iter().position(|token| *token == "}").expect("the function's end")..];
        }
    }
    kept
}

/// Returns why a block could go on after a failure.
fn fault(block: &str) -> Option<&'static str> {
    if block.starts_with(EXEMPT) {
        return None;
    }
    let tokens = tokens(block);
    let tokens = Vec::from_iter(tokens.iter().map(String::as_str).skip_while(|token| *token == "\n"));
    let last_edit = tokens.windows(2).rposition(|pair| pair == ["sed", "-i"]);
    if last_edit.is_some_and(|at| !tokens[at..].contains(&"grep")) {
        return Some("`sed -i` succeeds without a match; check its effect with `grep`");
    }
    let tokens = without_functions(&tokens);
    match tokens.strip_prefix(&SUBSHELL).and_then(|body| body.strip_suffix(&["\n", ")", "\n"])) {
        Some(body) if body.contains(&"&&") || body.contains(&"!") => Some("`set -e` ignores `&&` and `!`"),
        Some(_) => None,
        None => fault_of_chain(&tokens),
    }
}

fn fault_of_chain(tokens: &[&str]) -> Option<&'static str> {
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate() {
        let previous = at.checked_sub(1).map(|before| tokens[before]);
        let rest = &tokens[at + 1..];
        let next = rest.iter().copied().find(|token| *token != "\n");
        let is_command = previous.is_none_or(|previous| OPENING.contains(&previous));
        let mut arguments = rest.iter().take_while(|token| !OPERATORS.contains(token));
        match *token {
            "{" | "(" | "if" | "until" if is_command || *token == "(" => depth += 1,
            "}" | ")" | "fi" | "done" if is_command || *token == ")" || previous == Some("&") => depth -= 1,
            ";" | "\n" if !is_command && next.is_some_and(|next| !CLOSING.contains(&next)) => {
                return Some("end each command but the last with `&&`");
            }
            "&" if depth == 0 => return Some("put a background command into braces, or it takes the chain with it"),
            "||" if depth == 0 => return Some("put `||` into braces, or it also catches every earlier failure"),
            "|" if rest.contains(&"&&") => return Some("a pipeline hides failures; use a subshell"),
            "for" | "while" if is_command => return Some("a loop hides failures; use a subshell"),
            "set" if is_command => return Some("`set` changes the reader's shell; use a subshell"),
            "export" if is_command && arguments.any(|word| word.contains("$(")) => {
                return Some("`export` hides the failure of a substitution; assign first");
            }
            _ => {}
        }
    }
    None
}

#[test]
fn every_shell_block_stops_at_its_first_failure() {
    let root = Path::new(ROOT);
    let examples = root.join("examples").read_dir().expect("a folder");
    let readmes = examples.map(|entry| entry.expect("an entry").path().join("README.md")).filter(|page| page.exists());
    let mut faults = Vec::new();
    let mut checked = 0;
    for page in manual().into_iter().chain(readmes).chain([root.join("README.md")]) {
        let text = std::fs::read_to_string(&page).expect("a readable page");
        let blocks = text.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
        for (_, block) in blocks.filter(|(language, _)| ["sh", "bash", "shell"].contains(language)) {
            let parsed = Command::new("bash").args(["-n", "-c", block]).output().expect("bash runs");
            let fault = if parsed.status.success() { fault(block) } else { Some("bad syntax") };
            faults.extend(fault.map(|fault| format!("{}: {fault}\n{block}", page.display())));
            checked += 1;
        }
    }
    assert!(checked > 70, "only {checked} blocks were found");
    assert!(faults.is_empty(), "see \"Shell blocks\" in CONTRIBUTING.md:\n{}", faults.join("\n"));
}

#[test]
fn each_way_to_hide_a_failure_is_found() {
    for (block, expected) in [
        ("a\nb\n", "end each command"),
        ("a; b\n", "end each command"),
        ("a &&\nb  # &&\nc\n", "end each command"),
        ("a \"$(b \")\")\"\nc\n", "end each command"),
        ("f() { a; }\nf\n", "end each command"),
        ("if a; then\n  b\n  c\nfi\n", "end each command"),
        ("a &&\nb &\n", "background"),
        ("a &&\n{ b & } &&\nc || d\n", "`||`"),
        ("a | b &&\nc\n", "pipeline"),
        ("for a in b c; do d; done\n", "loop"),
        ("set -e &&\na\n", "`set`"),
        ("export A=\"$(b)\" &&\nc\n", "`export`"),
        ("sed -i s/a/b/ file &&\nc\n", "`grep`"),
        ("(\nset -euo pipefail\na && b\nc\n)\n", "ignores"),
    ] {
        assert!(fault(block).is_some_and(|fault| fault.contains(expected)), "{block}: {:?}", fault(block));
    }
}
