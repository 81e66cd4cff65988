//! How much each member should own: shares are proportional to weight, as far as the zones allow.

use crate::layout::Member;
use crate::preference::zone_indexes;

/// Tolerance when a share is compared with a whole number. The errors of the floating-point search are far smaller. A
/// share that is not whole is at least a millionth away, because weights add up to a million at most.
pub(crate) const ROUNDING_TOLERANCE: f64 = 1e-7;

/// Steps of each bisection. A double has fewer bits, so more steps would not change the result.
const BISECTION_STEPS: usize = 80;

/// The allowed sets of replicas: `width` distinct nodes, spread over the zones as evenly as the zone sizes allow
/// (invariants R1 and R2).
///
/// Let k be the level with Σ min(size, k) ≤ width < Σ min(size, k + 1). Then every zone holds at least min(size, k) and
/// at most min(size, k + 1) of a partition's replicas. With `width` or more zones, this means at most one in each.
pub(crate) struct ZoneRules {
    width: usize,
    zone_of: Vec<usize>,
    least: Vec<usize>,
    most: Vec<usize>,
}

impl ZoneRules {
    /// The rules for these members. Each partition gets `width` replicas, at most as many as there are members.
    pub(crate) fn new(members: &[Member], width: usize) -> Self {
        let zone_of = zone_indexes(members);
        let zones = zone_of.iter().max().map_or(0, |highest| highest + 1);
        let mut sizes = vec![0; zones];
        zone_of.iter().for_each(|&zone| sizes[zone] += 1);
        let capped = |level: usize| sizes.iter().map(|&size| size.min(level)).collect::<Vec<usize>>();
        let fits = |level: &usize| capped(*level).iter().sum::<usize>() <= width;
        // Level 0 always fits.
        let level = (0..=width).rev().find(fits).unwrap_or(0);
        Self { width, zone_of, least: capped(level), most: capped(level + 1) }
    }

    /// Fixes the number of replicas per partition for each zone whose shares leave no choice. If the members of a zone
    /// own as much as its bounds allow, or as little, then every partition has that number of replicas in the zone.
    pub(crate) fn tighten(&mut self, shares: &[Share], partitions: usize) {
        let mut totals = vec![0.0; self.zones()];
        shares.iter().zip(&self.zone_of).for_each(|(share, &zone)| totals[zone] += share.exact);
        for (zone, total) in totals.into_iter().enumerate() {
            let full = |replicas: usize| (total - (replicas * partitions) as f64).abs() < ROUNDING_TOLERANCE;
            if full(self.least[zone]) {
                self.most[zone] = self.least[zone];
            } else if full(self.most[zone]) {
                self.least[zone] = self.most[zone];
            }
        }
    }

    /// The number of replicas per partition: min(N, members).
    pub(crate) fn width(&self) -> usize {
        self.width
    }

    /// The number of members.
    pub(crate) fn members(&self) -> usize {
        self.zone_of.len()
    }

    /// The number of zones.
    pub(crate) fn zones(&self) -> usize {
        self.least.len()
    }

    /// The zone of a member, from 0 to zones − 1 in order of the zone names.
    pub(crate) fn zone_of(&self, member: u16) -> usize {
        self.zone_of[usize::from(member)]
    }

    /// Whether a complete, allowed set of replicas stays allowed when `joiner` replaces `leaver`.
    pub(crate) fn allow_exchange(&self, replicas: &[u16], leaver: u16, joiner: u16) -> bool {
        if replicas.contains(&joiner) {
            return false;
        }
        let (from, to) = (self.zone_of(leaver), self.zone_of(joiner));
        from == to || (self.held(replicas, from) > self.least[from] && self.held(replicas, to) < self.most[to])
    }

    /// Whether an allowed, incomplete set of replicas can take `joiner` and still be completed.
    pub(crate) fn allow_addition(&self, replicas: &[u16], joiner: u16) -> bool {
        let to = self.zone_of(joiner);
        let held = self.held(replicas, to);
        if replicas.contains(&joiner) || held >= self.most[to] {
            return false;
        }
        // A zone below its minimum has a place reserved. Any other zone must leave the reserved places free.
        held < self.least[to] || self.reserved(replicas) + replicas.len() < self.width
    }

    fn held(&self, replicas: &[u16], zone: usize) -> usize {
        replicas.iter().filter(|&&replica| self.zone_of(replica) == zone).count()
    }

    /// The number of free places that are reserved for zones below their minimum.
    fn reserved(&self, replicas: &[u16]) -> usize {
        let all: usize = self.least.iter().sum();
        let taken: usize = replicas
            .iter()
            .enumerate()
            .filter(|&(i, &replica)| {
                self.held(&replicas[..i], self.zone_of(replica)) < self.least[self.zone_of(replica)]
            })
            .count();
        all - taken
    }
}

/// The number of partitions that a member should own: from `floor` to `ceil`, which differ by at most one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Share {
    pub(crate) exact: f64,
    pub(crate) floor: usize,
    pub(crate) ceil: usize,
}

impl Share {
    fn of(exact: f64) -> Self {
        let floor = (exact + ROUNDING_TOLERANCE).floor() as usize;
        let ceil = (exact - ROUNDING_TOLERANCE).ceil() as usize;
        Self { exact, floor, ceil: ceil.max(floor) }
    }

    /// The part of the exact share above `floor`: 0 for a whole number.
    pub(crate) fn fraction(&self) -> f64 {
        if self.floor == self.ceil { 0.0 } else { self.exact - self.floor as f64 }
    }

    /// The share of one part when a whole number is split into equal parts.
    pub(crate) fn part(whole: usize, parts: usize) -> Self {
        Self { exact: whole as f64 / parts as f64, floor: whole / parts, ceil: whole.div_ceil(parts) }
    }
}

/// The share of each member in the `partitions` · width replicas. Shares are proportional to weight, but no node owns a
/// partition twice and no zone leaves its bounds. What a limit cuts off is spread over the other members by weight.
pub(crate) fn shares(members: &[Member], rules: &ZoneRules, partitions: usize) -> Vec<Share> {
    let whole = partitions as f64;
    let mut weights = vec![Vec::new(); rules.zones()];
    for (index, member) in members.iter().enumerate() {
        weights[rules.zone_of[index]].push(f64::from(member.weight));
    }
    let zone_total = |zone: usize, scale: f64| {
        let wanted: f64 = weights[zone].iter().map(|w| (w * scale).min(whole)).sum();
        wanted.clamp(rules.least[zone] as f64 * whole, rules.most[zone] as f64 * whole)
    };
    let all_zones = |scale: f64| (0..rules.zones()).map(|zone| zone_total(zone, scale)).sum();
    let scale = scale_reaching(rules.width as f64 * whole, whole, all_zones);
    let scales: Vec<f64> = (0..rules.zones())
        .map(|zone| {
            let nodes = |scale: f64| weights[zone].iter().map(|w| (w * scale).min(whole)).sum();
            scale_reaching(zone_total(zone, scale), whole, nodes)
        })
        .collect();
    let exact = |(index, m): (usize, &Member)| (f64::from(m.weight) * scales[rules.zone_of[index]]).min(whole);
    members.iter().enumerate().map(exact).map(Share::of).collect()
}

/// Finds the argument between 0 and `highest` at which a rising function reaches `wanted`.
fn scale_reaching(wanted: f64, highest: f64, function: impl Fn(f64) -> f64) -> f64 {
    let (mut low, mut high) = (0.0, highest);
    for _ in 0..BISECTION_STEPS {
        let middle = (low + high) / 2.0;
        if function(middle) < wanted { low = middle } else { high = middle }
    }
    high
}
