//! A mergeable sketch of a distribution, with a relative error of at most 1 % (DDSketch: Masson, Rim and Lee,
//! VLDB 2019).

/// The distribution of a set of amounts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sketch {}

impl Sketch {
    /// Largest error of a quantile, relative to its exact value.
    pub const RELATIVE_ERROR: f64 = 0.01;

    /// The `q`-quantile, for `q` from 0 to 1; `None` if the sketch is empty.
    pub fn quantile(&self, _q: f64) -> Option<f64> {
        None
    }
}
