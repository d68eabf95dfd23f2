//! HTML fragments that escape all text.

use std::fmt;

use html_escape::encode_double_quoted_attribute as escaped;

const STYLE: &str = include_str!("style.css");

/// A well-formed HTML fragment. Converting from a string escapes it. Builder methods append to the fragment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Html(String);

impl Html {
    /// Wraps `content` in an element. Tags and attribute names are not escaped, so they must be literals.
    pub(super) fn element(tag: &'static str, attributes: &[(&'static str, String)], content: impl Into<Self>) -> Self {
        let attributes: String =
            attributes.iter().map(|(name, value)| format!(" {name}=\"{}\"", escaped(value))).collect();
        Self(format!("<{tag}{attributes}>{}</{tag}>", content.into()))
    }

    /// Text in green if `passed`, else in red.
    pub fn verdict(passed: bool, text: &str) -> Self {
        Self::element("span", &[("class", if passed { "good" } else { "bad" }.to_owned())], text)
    }

    /// Text in bold.
    pub fn strong(text: &str) -> Self {
        Self::element("strong", &[], text)
    }

    /// Appends text or another fragment.
    pub fn append(mut self, content: impl Into<Self>) -> Self {
        self.0 += &content.into().0;
        self
    }

    /// Appends a top-level heading.
    pub fn title(self, content: impl Into<Self>) -> Self {
        self.block("h1", content)
    }

    /// Appends a section heading.
    pub fn heading(self, content: impl Into<Self>) -> Self {
        self.block("h2", content)
    }

    /// Appends a paragraph.
    pub fn paragraph(self, content: impl Into<Self>) -> Self {
        self.block("p", content)
    }

    /// Appends lines of preformatted text.
    pub fn lines(self, lines: impl IntoIterator<Item: Into<Self>>) -> Self {
        self.block("pre", lines.into_iter().map(|line| line.into().append("\n")).collect::<Self>())
    }

    /// Appends a bulleted list.
    pub fn list(self, items: impl IntoIterator<Item: Into<Self>>) -> Self {
        self.block("ul", each("li", items))
    }

    /// Appends a table.
    pub fn table(self, head: &[&str], rows: impl IntoIterator<Item: IntoIterator<Item: Into<Self>>>) -> Self {
        let mut table = Self::default().block("tr", each("th", head.iter().copied()));
        for row in rows {
            let cells: Vec<Self> = row.into_iter().map(Into::into).collect();
            // A row of one cell is a heading within the table.
            let row = if cells.len() == 1 && head.len() > 1 {
                Self::element("td", &[("colspan", head.len().to_string())], Self::from_iter(cells))
            } else {
                each("td", cells)
            };
            table = table.block("tr", row);
        }
        self.block("table", table)
    }

    /// Appends plots side by side.
    pub fn plots(self, plots: impl IntoIterator<Item = Self>) -> Self {
        self.append(Self::element("div", &[("class", "plots".to_owned())], Self::from_iter(plots)))
    }

    /// Renders a complete document with this fragment as its body.
    pub fn page(&self, title: &str) -> String {
        let title = Self::element("title", &[], title);
        format!(
            "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\">{title}\n\
             <style>{STYLE}</style>\n{self}</html>\n"
        )
    }

    fn block(self, tag: &'static str, content: impl Into<Self>) -> Self {
        self.append(Self::element(tag, &[], content)).append("\n")
    }
}

fn each(tag: &'static str, items: impl IntoIterator<Item: Into<Html>>) -> Html {
    items.into_iter().map(|item| Html::element(tag, &[], item)).collect()
}

impl<T: AsRef<str>> From<T> for Html {
    fn from(text: T) -> Self {
        Self(escaped(&text).into_owned())
    }
}

impl FromIterator<Html> for Html {
    fn from_iter<I: IntoIterator<Item = Self>>(fragments: I) -> Self {
        fragments.into_iter().fold(Self::default(), Self::append)
    }
}

impl fmt::Display for Html {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
