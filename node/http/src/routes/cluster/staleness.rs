//! `GET /v1/staleness`: helps an operator to choose R and W.
//!
//! For each combination of R and W, the response estimates the probability that a read sees a write of a given age. It
//! also says how long requests wait for their replicas. The service computes both from the latencies that this node has
//! measured, and this file converts its [`StalenessReport`] into the API's form.

use rondo_api::{AgeProbability, Staleness, StalenessEstimate, TooFewSamples};
use rondo_gossip::NodeInfo;
use rondo_ring::ReplicationFactor;
use rondo_server::{AGES_MS, Estimate, SAMPLES_MIN, StalenessReport};

use crate::problem::Problem;
use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// Scales for [`rounded`]: probabilities have four decimal places, and milliseconds have three.
const PROBABILITY_SCALE: f64 = 1e4;
const MILLISECONDS_SCALE: f64 = 1e3;

/// `GET /v1/staleness`: for buckets with the N in `?n=`, or otherwise with the default N.
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    let query = Query::parse(parts.uri.query(), &SupportedParams { values: &["n"], flags: &[] })?;
    let service = state.service();
    let n = match query.get("n") {
        Some(text) => parse_n(text)?,
        None => service.buckets().defaults().n,
    };

    let report = service.staleness(n).await;
    Ok(json(&describe_report(&report, &service.members())))
}

fn parse_n(text: &str) -> Result<ReplicationFactor, Problem> {
    // `parse` alone would accept a leading `+`.
    if !text.starts_with('+')
        && let Ok(number) = text.parse()
        && let Ok(n) = ReplicationFactor::new(number)
    {
        return Ok(n);
    }
    Err(Problem::parameter("n", text, "1 to 9"))
}

fn describe_report(report: &StalenessReport, members: &[NodeInfo]) -> Staleness {
    // These are the nodes for which there are too few measurements.
    let mut too_few = Vec::new();
    for &(id, samples) in &report.too_few {
        let name = members.iter().find(|member| member.id == id).map(|member| member.name.clone());
        too_few.push(TooFewSamples { id: id.to_string(), name, samples });
    }

    Staleness {
        n: report.n,
        samples: report.samples,
        samples_needed: SAMPLES_MIN,
        since_seconds: report.window.as_secs(),
        too_few,
        estimates: report.estimates.iter().map(describe_estimate).collect(),
        waits: report.waits.clone(),
    }
}

/// Converts the estimate for one R and W. `p_consistent` is the probability that a read sees a write, for each age in
/// `AGES_MS`. `t_999_ms` is the age from which 99.9 % of reads see it.
fn describe_estimate(estimate: &Estimate) -> StalenessEstimate {
    let points = AGES_MS.into_iter().zip(estimate.p_consistent);
    StalenessEstimate {
        r: estimate.r,
        w: estimate.w,
        p_consistent: points.map(|(t_ms, p)| AgeProbability { t_ms, p: rounded(p, PROBABILITY_SCALE) }).collect(),
        t_999_ms: rounded(estimate.t_999_ms, MILLISECONDS_SCALE),
    }
}

/// Rounds to a multiple of `1 / scale`, so that the response does not show digits that mean nothing.
fn rounded(value: f64, scale: f64) -> f64 {
    (value * scale).round() / scale
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_ring::NodeId;
    use std::time::Duration;

    #[test]
    fn digits_that_mean_nothing_are_not_shown() {
        let mut p_consistent = [1.0; AGES_MS.len()];
        p_consistent[0] = 2.0 / 3.0;
        let estimate = Estimate { r: 1, w: 2, p_consistent, t_999_ms: 1.234_567 };
        let (window, too_few) = (Duration::from_millis(131_900), vec![(NodeId(1), 12)]);
        let report =
            StalenessReport { n: 3, samples: 12, window, too_few, estimates: vec![estimate], waits: Vec::new() };
        let json = serde_json::to_value(describe_report(&report, &[])).unwrap();
        assert_eq!(json["estimates"][0]["p_consistent"][0], serde_json::json!({"t_ms": 0.0, "p": 0.6667}));
        assert_eq!((&json["estimates"][0]["t_999_ms"], &json["since_seconds"]), (&1.235.into(), &131.into()));
        assert_eq!((&json["too_few"][0]["samples"], &json["too_few"][0]["name"]), (&12.into(), &().into()));
    }
}
