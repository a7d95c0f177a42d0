//! Draws a plot of the last hour as an inline SVG, without scripts or external resources. This file does no I/O.

use maud::{Markup, html};

/// The plot's width and height in SVG units. The browser stretches the plot to the available width.
const WIDTH: f64 = 600.0;
const HEIGHT: f64 = 120.0;

/// The possible lengths of the time axis, in minutes. A plot uses the shortest that covers all its points, or else an
/// hour.
const REACHES: [f64; 5] = [2.0, 5.0, 10.0, 20.0, 30.0];

/// A point of a plot: its age in seconds, and its value, which is `None` if it is not known.
pub(super) type Point = (f64, Option<f64>);

pub(super) struct Plot<'a> {
    pub(super) title: &'a str,
    /// The points to plot, oldest first.
    pub(super) points: &'a [Point],
    /// Formats a value for the plot's labels.
    pub(super) form: &'a dyn Fn(f64) -> String,
    /// The CSS class that sets the plot's colour.
    pub(super) class: &'a str,
}

impl Plot<'_> {
    /// Renders the plot as an HTML figure, labelled with its latest and its largest value.
    pub(super) fn html(&self) -> Markup {
        let Self { title, points, form, class } = self;
        let latest = points.last().and_then(|(_, value)| *value).map_or("not known".into(), form);
        let most = points.iter().filter_map(|(_, value)| *value).reduce(f64::max);
        let top = nice(most.unwrap_or(0.0));
        let oldest = points.first().map_or(0.0, |(ago, _)| *ago);
        let minutes = REACHES.into_iter().find(|minutes| oldest <= minutes * 60.0).unwrap_or(60.0);
        let position = |ago: f64, value: Option<f64>| {
            let x = 1.0 - ago / 60.0 / minutes;
            let y = 1.0 - value.unwrap_or_default() / top;
            format!("{:.1} {:.1}", WIDTH * x, HEIGHT * y)
        };

        html! { figure.plot.(class) {
            figcaption { span { (title) } b { (latest) } }
            svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none"
                role="img" aria-label={ (title) ": " (latest) } {
                @for y in [0.0, HEIGHT / 2.0, HEIGHT] { line.grid x1="0" x2=(WIDTH) y1=(y) y2=(y) {} }
                // A value that is not known leaves a gap in the line.
                @for run in points.split(|(_, value)| value.is_none()) {
                    @if let (Some((first, _)), Some((last, _))) = (run.first(), run.last()) {
                        @let positions = run.iter().map(|&(ago, value)| position(ago, value));
                        @let line = positions.collect::<Vec<_>>().join("L");
                        path.area d={ "M" (line) "L" (position(*last, None)) "L" (position(*first, None)) "Z" } {}
                        path.line d={ "M" (line) } {}
                    }
                }
            }
            span.top { (form(top)) }
            span.half { (form(top / 2.0)) }
            div.axis {
                span { (minutes) " min ago" }
                span { @if let Some(most) = most { "peak " (form(most)) } }
                span { "now" }
            }
        } }
    }
}

/// Rounds `most` up to the next number in the series 1, 2, 5, 10, 20, 50, ..., for the top of the value axis.
fn nice(most: f64) -> f64 {
    if most <= 1.0 {
        return 1.0;
    }
    let magnitude = 10_f64.powf(most.log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].map(|step| step * magnitude);
    steps.into_iter().find(|step| *step >= most).unwrap_or(most)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plot(points: &[Point]) -> String {
        Plot { title: "Rate", points, form: &|value| format!("{value}/s"), class: "rate" }
            .html()
            .into_string()
    }

    #[test]
    fn a_plot_runs_from_oldest_to_newest_and_leaves_gaps_for_unknown_values() {
        let html = plot(&[
            (120.0, Some(0.0)),
            (90.0, Some(5.0)),
            (60.0, None),
            (30.0, Some(10.0)),
            (0.0, Some(2.5)),
        ]);
        assert!(html.contains("class=\"line\" d=\"M0.0 120.0L150.0 60.0\""), "{html}");
        assert!(html.contains("class=\"line\" d=\"M450.0 0.0L600.0 90.0\""), "{html}");
        assert_eq!(html.matches("class=\"line\"").count(), 2);
        for text in ["<b>2.5/s</b>", "2 min ago", "peak 10/s", "class=\"half\">5/s<"] {
            assert!(html.contains(text), "{text} in {html}");
        }
    }

    #[test]
    fn a_plot_renders_with_no_values_or_a_single_value() {
        let html = plot(&[]);
        assert!(html.contains("not known") && !html.contains("<path") && !html.contains("peak"), "{html}");
        assert!(plot(&[(0.0, Some(0.0))]).contains("M600.0 120.0"));
        let long = plot(&[(3599.0, Some(1.0)), (0.0, None)]);
        assert!(long.contains("60 min ago") && long.contains("not known"), "{long}");
    }

    #[test]
    fn the_top_of_the_value_axis_is_rounded_up_to_a_round_number() {
        for (most, top) in
            [(0.0, 1.0), (0.3, 1.0), (1.0, 1.0), (1.5, 2.0), (42.0, 50.0), (51.0, 100.0), (2300.0, 5000.0)]
        {
            assert!((nice(most) - top).abs() < 1e-9, "{most}: {}", nice(most));
        }
    }
}
