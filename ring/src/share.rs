//! Computes each member's *share*: the number of partitions of which it should be a replica.
//!
//! Shares are proportional to weight, as far as the zones allow. [`ZoneRules`] says how many of a partition's replicas
//! each zone may have, and [`shares`] divides all replicas within these bounds. For example, with 64 partitions and
//! N=3:
//!
//! ```text
//! member   zone   weight   by weight alone   share
//! n1       a      1        32                64      each zone must have a replica of every partition
//! n2       b      1        32                64
//! n3       c      1        32                16      the 64 of zone c are divided by weight
//! n4       c      3        96                48
//! ```
//!
//! `assign.rs` uses both to build a layout, and `capacity.rs` to predict what a new node would change. Nodes are
//! indexes into the members.

use crate::layout::Member;
use crate::preference::zone_indexes;

/// Tolerance when a share is compared with a whole number. The errors of the floating-point search are far smaller. A
/// share that is not whole is at least a millionth away, because weights add up to a million at most.
pub(crate) const ROUNDING_TOLERANCE: f64 = 1e-7;

/// The number of steps of each bisection. An `f64` has fewer bits, so more steps would not change the result.
const BISECTION_STEPS: usize = 80;

/// The allowed sets of replicas: `width` distinct nodes, spread over the zones as evenly as the zone sizes allow
/// (invariants R1 and R2 in `lib.rs`).
///
/// Deal the replicas out like cards: give each zone one, then a second one, and so on, passing over zones that have no
/// node left. The *level* is the number of complete rounds. Each zone has at least what it got in those rounds, and at
/// most one more if it has another node.
///
/// Five replicas in zones of 1, 3 and 9 nodes complete two rounds, and are split 1 + 2 + 2. With six, the last one may
/// go to either of the larger zones.
pub(crate) struct ZoneRules {
    width: usize,
    /// The zone of each member.
    zone_of: Vec<usize>,
    /// For each zone, the fewest replicas of a partition that it may have.
    least: Vec<usize>,
    /// For each zone, the most replicas of a partition that it may have.
    most: Vec<usize>,
}

impl ZoneRules {
    /// The rules for these members. Each partition gets `width` replicas, at most as many as there are members.
    pub(crate) fn new(members: &[Member], width: usize) -> Self {
        let zone_of = zone_indexes(members);
        let zones = zone_of.iter().max().map_or(0, |highest| highest + 1);

        let mut sizes = vec![0; zones];
        for &zone in &zone_of {
            sizes[zone] += 1;
        }

        // Find the highest level up to which all zones can be filled. Level 0 always fits.
        let filled_to = |level: usize| sizes.iter().map(|&size| size.min(level)).collect::<Vec<usize>>();
        let fits = |level: &usize| filled_to(*level).iter().sum::<usize>() <= width;
        let level = (0..=width).rev().find(fits).unwrap_or(0);

        Self { width, zone_of, least: filled_to(level), most: filled_to(level + 1) }
    }

    /// Narrows a zone's bounds to one number if its shares leave no choice. For example, if a zone may have 1 or 2
    /// replicas of each of 64 partitions, and its shares add up to 128, every partition must have 2 there.
    pub(crate) fn tighten(&mut self, shares: &[Share], partitions: usize) {
        let mut totals = vec![0.0; self.zones()];
        for (share, &zone) in shares.iter().zip(&self.zone_of) {
            totals[zone] += share.exact;
        }

        for (zone, total) in totals.into_iter().enumerate() {
            let is_at_bound = |replicas: usize| (total - (replicas * partitions) as f64).abs() < ROUNDING_TOLERANCE;
            if is_at_bound(self.least[zone]) {
                self.most[zone] = self.least[zone];
            } else if is_at_bound(self.most[zone]) {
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

        let from = self.zone_of(leaver);
        let to = self.zone_of(joiner);
        if from == to {
            return true;
        }

        self.count_in_zone(replicas, from) > self.least[from] && self.count_in_zone(replicas, to) < self.most[to]
    }

    /// Whether an allowed, incomplete set of replicas can take `joiner` and still be completed.
    pub(crate) fn allow_addition(&self, replicas: &[u16], joiner: u16) -> bool {
        let zone = self.zone_of(joiner);
        let in_zone = self.count_in_zone(replicas, zone);
        if replicas.contains(&joiner) || in_zone >= self.most[zone] {
            return false;
        }

        // A zone below its minimum may always take a replica. Any other zone may do so only if enough slots remain to
        // bring all zones to their minimum.
        in_zone < self.least[zone] || self.reserved_slots(replicas) + replicas.len() < self.width
    }

    fn count_in_zone(&self, replicas: &[u16], zone: usize) -> usize {
        replicas.iter().filter(|&&replica| self.zone_of(replica) == zone).count()
    }

    /// The number of replicas that are still needed to bring every zone to its minimum.
    fn reserved_slots(&self, replicas: &[u16]) -> usize {
        let mut reserved: usize = self.least.iter().sum();
        for (slot, &replica) in replicas.iter().enumerate() {
            let zone = self.zone_of(replica);
            // Only the first `least[zone]` replicas in a zone fill reserved slots.
            let counts_towards_minimum = self.count_in_zone(&replicas[..slot], zone) < self.least[zone];
            if counts_towards_minimum {
                reserved -= 1;
            }
        }
        reserved
    }
}

/// The number of partitions that a member should store: from `floor` to `ceil`, which differ by at most one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Share {
    pub(crate) exact: f64,
    pub(crate) floor: usize,
    pub(crate) ceil: usize,
}

impl Share {
    fn from_exact(exact: f64) -> Self {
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

/// Divides all replicas of all partitions among the members (R3). Shares are proportional to weight, but no node stores
/// a partition twice and no zone leaves its bounds. What a limit cuts off is spread over the other members by weight.
///
/// A member's share is its weight times a *scale*. The limits leave no simple formula for the scale, so it is found by
/// bisection: first for the cluster, which decides the total of each zone, and then within each zone.
pub(crate) fn shares(members: &[Member], rules: &ZoneRules, partitions: usize) -> Vec<Share> {
    let partitions = partitions as f64;
    let mut weights_by_zone = vec![Vec::new(); rules.zones()];
    for (member, &zone) in members.iter().zip(&rules.zone_of) {
        weights_by_zone[zone].push(f64::from(member.weight));
    }

    // The replicas that a node, a zone and the cluster would store at a given scale.
    let node_total = |weight: f64, scale: f64| (weight * scale).min(partitions);
    let unbounded_zone_total =
        |zone: usize, scale: f64| weights_by_zone[zone].iter().map(|&weight| node_total(weight, scale)).sum::<f64>();
    let zone_total = |zone: usize, scale: f64| {
        let least = rules.least[zone] as f64 * partitions;
        let most = rules.most[zone] as f64 * partitions;
        unbounded_zone_total(zone, scale).clamp(least, most)
    };
    let cluster_total = |scale: f64| (0..rules.zones()).map(|zone| zone_total(zone, scale)).sum();

    let all_replicas = rules.width as f64 * partitions;
    // Every weight is at least 1, so at the scale `partitions` each node stores all partitions. The search need not go
    // higher.
    let cluster_scale = scale_reaching(all_replicas, partitions, cluster_total);

    // A zone that is held at one of its bounds needs a scale of its own, at which its members add up to that bound.
    let mut zone_scales = Vec::with_capacity(rules.zones());
    for zone in 0..rules.zones() {
        let total = zone_total(zone, cluster_scale);
        zone_scales.push(scale_reaching(total, partitions, |scale| unbounded_zone_total(zone, scale)));
    }

    let members_with_zones = members.iter().zip(&rules.zone_of);
    members_with_zones
        .map(|(member, &zone)| Share::from_exact(node_total(f64::from(member.weight), zone_scales[zone])))
        .collect()
}

/// Finds the scale between 0 and `highest` at which the rising function `total_at` reaches `wanted`.
fn scale_reaching(wanted: f64, highest: f64, total_at: impl Fn(f64) -> f64) -> f64 {
    let mut low = 0.0;
    let mut high = highest;

    for _ in 0..BISECTION_STEPS {
        let middle = (low + high) / 2.0;
        if total_at(middle) < wanted {
            low = middle;
        } else {
            high = middle;
        }
    }
    high
}
