//! Tables in Markdown. A figure that was not measured is a dash.

/// One line of a table.
pub(crate) struct Cells {
    text: String,
    decimals: usize,
}

impl Cells {
    pub(crate) fn new(name: impl AsRef<str>, decimals: usize) -> Self {
        Self { text: format!("\n| {} |", name.as_ref()), decimals }
    }

    pub(crate) fn plain(self, figure: Option<f64>) -> Self {
        self.with_ratio(figure, None)
    }

    /// Adds a figure, followed by what it is as a multiple of `base`.
    pub(crate) fn multiple(self, figure: Option<f64>, base: Option<f64>) -> Self {
        self.with_ratio(figure, figure.zip(base).map(|(figure, base)| figure / base))
    }

    /// Adds another system's figure, followed by Rondo's as a multiple of it.
    pub(crate) fn peer(self, theirs: Option<f64>, ours: Option<f64>) -> Self {
        self.with_ratio(theirs, ours.zip(theirs).map(|(ours, theirs)| ours / theirs))
    }

    fn with_ratio(self, figure: Option<f64>, ratio: Option<f64>) -> Self {
        let Self { text, decimals } = self;
        let figure = figure.map_or("–".into(), |figure| format!("{figure:.decimals$}"));
        let ratio = ratio.map(|ratio| format!(" ({ratio:.2}×)")).unwrap_or_default();
        Self { text: format!("{text} {figure}{ratio} |"), decimals }
    }
}

pub(crate) fn table(title: &str, columns: &[&str], lines: impl IntoIterator<Item = Cells>) -> String {
    let lines = String::from_iter(lines.into_iter().map(|line| line.text));
    format!("| {title} | {} |\n|{}{lines}", columns.join(" | "), "---|".repeat(1 + columns.len()))
}
