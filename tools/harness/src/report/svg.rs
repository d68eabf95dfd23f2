//! SVG shapes and the time axis. Class names are defined in `style.css`.

use super::html::Html;

/// `(x, y)` from the top left corner.
type Point = (f64, f64);

/// Which part of a label is placed at its position.
#[derive(Clone, Copy, Debug)]
pub enum Anchor {
    /// The left edge.
    Start,
    /// The centre.
    Middle,
    /// The right edge.
    End,
}

/// An inline image. Later shapes cover earlier ones.
#[derive(Debug)]
pub struct Svg {
    width: f64,
    height: f64,
    shapes: Vec<Html>,
}

impl Svg {
    /// An empty image of this size.
    pub fn new(width: f64, height: f64) -> Self {
        Self { width, height, shapes: Vec::new() }
    }

    /// Draws text.
    pub fn label(&mut self, (x, y): Point, anchor: Anchor, text: &str) {
        let anchor = match anchor {
            Anchor::Start => "start",
            Anchor::Middle => "middle",
            Anchor::End => "end",
        };
        let attributes = [("x", number(x)), ("y", number(y)), ("text-anchor", anchor.to_owned())];
        self.shapes.push(Html::element("text", &attributes, text));
    }

    /// Draws text in the style of a class, from its left edge.
    pub fn styled_label(&mut self, class: &str, (x, y): Point, text: &str) {
        let attributes = [("x", number(x)), ("y", number(y)), ("class", class.to_owned())];
        self.shapes.push(Html::element("text", &attributes, text));
    }

    /// Draws a line through `points`.
    pub fn line(&mut self, class: &str, points: impl IntoIterator<Item = Point>) {
        self.shape("polyline", class, vec![("points", point_list(points))], "");
    }

    /// Draws a rectangle. The tooltip may be empty.
    pub fn rect(&mut self, class: &str, (x, y): Point, (width, height): (f64, f64), tooltip: &str) {
        let geometry = vec![("x", number(x)), ("y", number(y)), ("width", number(width)), ("height", number(height))];
        self.shape("rect", class, geometry, tooltip);
    }

    /// Draws a filled circle. The tooltip may be empty.
    pub fn dot(&mut self, class: &str, (x, y): Point, radius: f64, tooltip: &str) {
        self.shape("circle", class, vec![("cx", number(x)), ("cy", number(y)), ("r", number(radius))], tooltip);
    }

    /// Converts the image to a fragment.
    pub fn finish(self) -> Html {
        let attributes = [("viewBox", format!("0 0 {} {}", self.width, self.height)), ("role", "img".to_owned())];
        Html::element("svg", &attributes, Html::from_iter(self.shapes))
    }

    fn shape(&mut self, tag: &'static str, class: &str, mut attributes: Vec<(&'static str, String)>, tooltip: &str) {
        attributes.push(("class", class.to_owned()));
        let content = if tooltip.is_empty() { Html::default() } else { Html::element("title", &[], tooltip) };
        self.shapes.push(Html::element(tag, &attributes, content));
    }
}

fn number(value: f64) -> String {
    format!("{value:.2}")
}

fn point_list(points: impl IntoIterator<Item = Point>) -> String {
    points.into_iter().map(|(x, y)| format!("{x:.1},{y:.1} ")).collect()
}

/// The horizontal axis of a chart that spans a whole run. Times are seconds since its start.
#[derive(Clone, Copy, Debug)]
pub struct Timeline {
    seconds: f64,
}

impl Timeline {
    /// The width of the chart.
    pub const WIDTH: f64 = 1100.0;
    /// The margin left of time zero, for labels.
    pub const LEFT: f64 = 80.0;
    /// The number of time buckets: about one per pixel.
    pub const BUCKETS: usize = 1000;
    /// The width of one bucket.
    pub const BUCKET_WIDTH: f64 = (Self::WIDTH - Self::LEFT) / Self::BUCKETS as f64;

    /// The axis of a run of this length.
    pub fn new(seconds: f64) -> Self {
        Self { seconds: seconds.max(1e-9) }
    }

    /// The position of a time.
    pub fn x(self, seconds: f64) -> f64 {
        Self::LEFT + seconds / self.seconds * (Self::WIDTH - Self::LEFT)
    }

    /// The bucket that contains a time.
    pub fn bucket(self, seconds: f64) -> usize {
        ((seconds / self.seconds * Self::BUCKETS as f64) as usize).min(Self::BUCKETS - 1)
    }

    /// The position of a bucket's left edge.
    pub fn bucket_x(bucket: usize) -> f64 {
        Self::LEFT + bucket as f64 * Self::BUCKET_WIDTH
    }

    /// Starts a chart: a labelled time grid of `height`, whose top `rate_height` shows the rate of `events`.
    pub fn chart(self, height: f64, rate_height: f64, events: impl IntoIterator<Item = f64>) -> Svg {
        let mut svg = Svg::new(Self::WIDTH, height + 20.0);
        let mut steps = (0..10).flat_map(|power| [1.0, 2.0, 5.0].map(|step| step * 10_f64.powi(power)));
        let step = steps.find(|step| self.seconds / step <= 12.0).unwrap_or(self.seconds);
        for seconds in (0..=12).map(|tick| f64::from(tick) * step).filter(|seconds| *seconds <= self.seconds) {
            let x = self.x(seconds);
            svg.line("grid", [(x, 0.0), (x, height)]);
            svg.label((x, height + 14.0), Anchor::Middle, &format!("{seconds} s"));
        }

        let mut counts = vec![0.0; Self::BUCKETS];
        events.into_iter().for_each(|seconds| counts[self.bucket(seconds)] += 1.0);
        let peak = counts.iter().copied().fold(1.0, f64::max);
        svg.label((0.0, 10.0), Anchor::Start, &format!("{:.0}/s", peak * Self::BUCKETS as f64 / self.seconds));
        svg.label((0.0, rate_height), Anchor::Start, "0/s");
        let outline = counts.iter().enumerate().flat_map(|(bucket, count)| {
            [bucket, bucket + 1].map(|edge| (Self::bucket_x(edge), rate_height * (1.0 - count / peak)))
        });
        let baseline = [(Self::WIDTH, rate_height), (Self::LEFT, rate_height)];
        svg.shape("polygon", "series0", vec![("points", point_list(outline.chain(baseline)))], "");
        svg
    }
}
