//! `/v1/staleness`: an estimate of how stale reads are, and of how long requests wait for their replicas.

use rondo_api::{AgeProbability, Staleness, StalenessEstimate, TooFewSamples};
use rondo_gossip::NodeInfo;
use rondo_ring::ReplicationFactor;
use rondo_server::{AGES_MS, Estimate, Report, SAMPLES_MIN};

use crate::problem::Problem;
use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// `GET /v1/staleness`
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    let query = Query::parse(parts.uri.query(), &SupportedParams { values: &["n"], flags: &[] })?;
    let n = query.get("n").map(replicas).transpose()?.unwrap_or(state.service().buckets().defaults().n);
    let report = state.service().staleness(n).await;
    Ok(json(&body(&report, &state.service().members())))
}

fn replicas(text: &str) -> Result<ReplicationFactor, Problem> {
    let n = text.parse().ok().filter(|_| !text.starts_with('+')).and_then(|n| ReplicationFactor::new(n).ok());
    n.ok_or_else(|| Problem::parameter("n", text, "1 to 9"))
}

fn body(report: &Report, members: &[NodeInfo]) -> Staleness {
    let name = |id| members.iter().find(|member| member.id == id).map(|member| member.name.clone());
    let too_few =
        report.too_few.iter().map(|&(id, samples)| TooFewSamples { id: id.to_string(), name: name(id), samples });
    Staleness {
        n: report.n,
        samples: report.samples,
        samples_needed: SAMPLES_MIN,
        since_seconds: report.window.as_secs(),
        too_few: too_few.collect(),
        estimates: report.estimates.iter().map(estimate_body).collect(),
        waits: report.waits.clone(),
    }
}

fn estimate_body(estimate: &Estimate) -> StalenessEstimate {
    let points = AGES_MS.into_iter().zip(estimate.p_consistent);
    StalenessEstimate {
        r: estimate.r,
        w: estimate.w,
        p_consistent: points.map(|(t_ms, p)| AgeProbability { t_ms, p: rounded(p, 1e4) }).collect(),
        t_999_ms: rounded(estimate.t_999_ms, 1e3),
    }
}

/// Rounds to as many digits as are significant.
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
        let report = Report { n: 3, samples: 12, window, too_few, estimates: vec![estimate], waits: Vec::new() };
        let json = serde_json::to_value(body(&report, &[])).unwrap();
        assert_eq!(json["estimates"][0]["p_consistent"][0], serde_json::json!({"t_ms": 0.0, "p": 0.6667}));
        assert_eq!((&json["estimates"][0]["t_999_ms"], &json["since_seconds"]), (&1.235.into(), &131.into()));
        assert_eq!((&json["too_few"][0]["samples"], &json["too_few"][0]["name"]), (&12.into(), &().into()));
    }
}
