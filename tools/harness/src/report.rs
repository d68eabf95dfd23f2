//! Writes self-contained HTML reports with inline SVG charts.
//!
//! Every string passed to this module is escaped. There is no way to add raw markup.

mod html;
mod plot;
mod svg;

pub use html::Html;
pub use plot::{Line, nines, plot};
pub use svg::{Anchor, Svg, Timeline};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped_exactly_once_in_every_position() {
        let text = "\"><script>&";
        let mut svg = Svg::new(1.0, 1.0);
        svg.rect(text, (0.0, 0.0), (1.0, 1.0), text);
        let page = Html::default()
            .title(Html::verdict(false, text))
            .heading(text)
            .paragraph(text)
            .lines([text])
            .list([text])
            .table(&[text], [[text]])
            .append(svg.finish())
            .plots([plot(text, text, &[(1.0, text.to_owned())], &[(text.to_owned(), vec![(1.0, 1.0)])])])
            .page(text);
        assert_eq!(page.matches("&quot;&gt;&lt;script&gt;&amp;").count(), 15, "{page}");
        assert_eq!(page.matches("script").count(), 15, "{page}");
    }

    #[test]
    fn empty_plot_reports_missing_data() {
        assert!(plot("x", "y", &[], &[("etcd".to_owned(), Vec::new())]).to_string().contains("No data"));
    }
}
