//! Clusters whose nodes are far apart, and the kinds of run that draw them.

use std::time::Duration;

use rondo_model::Workload;
use rondo_ring::Random;

use crate::plan::faults::{Fault, FaultPlan};
use crate::plan::kinds::{fixed, millis, some_buckets, with_workload};
use crate::plan::members::MemberChange::{Join, Leave, Replace, Weight};
use crate::plan::setup::Setup;

/// The data centres of a cluster, and the links between them.
#[derive(Clone, Copy, Debug)]
pub struct Geography {
    /// The site of each founder. Further nodes follow the same pattern.
    pub sites: &'static [usize],
    /// Whether the sites are regions. Otherwise they are zones.
    pub has_regions: bool,
    /// The least time to another site and back.
    pub round_trip: Duration,
    /// A message takes up to this much longer.
    pub jitter: Duration,
    /// What a link carries in each direction. The nodes of both sites share it.
    pub bytes_per_second: u32,
    /// Whether the model's buckets have `conditions=regional`.
    pub has_regional_conditions: bool,
    /// What happens to a whole region.
    pub change: Option<RegionChange>,
}

/// What happens to one of two regions. In the end each has three places.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionChange {
    /// The second one is added, and the model's buckets spread to it.
    Gain,
    /// This one gives up its places in peace, and gets them back.
    GiveUp(usize),
    /// This one is cut off, and then destroyed. After the recovery it returns with empty nodes.
    Loss(usize),
    /// The second one is cut off, and a member of the first one is replaced meanwhile.
    ReplaceInCut,
    /// The second one becomes the first, and is cut off while the data moves.
    CutInSwap,
}

impl Geography {
    /// Zones that are close to each other, and whose links carry little.
    pub(crate) fn with_slow_links(sites: &'static [usize], bytes_per_second: u32) -> Self {
        Self {
            sites,
            has_regions: false,
            round_trip: Duration::ZERO,
            jitter: Duration::ZERO,
            bytes_per_second,
            has_regional_conditions: false,
            change: None,
        }
    }

    pub(crate) fn site_of(&self, node: usize) -> usize {
        self.sites[node % self.sites.len()]
    }

    /// The number of sites in the end.
    pub(crate) fn site_count(&self) -> usize {
        self.sites.iter().map(|site| site + 1).fold(2, usize::max)
    }
}

/// The name of a region, or of a zone that is a data centre.
pub(crate) fn site_name(site: usize) -> String {
    ["eu", "us", "za"][site].into()
}

/// The sites of the founders, and N.
type InitialSites = (&'static [usize], u8);
const THREE_AND_THREE: InitialSites = (&[0, 1, 0, 1, 0, 1], 6);
const FOUR_AND_THREE: InitialSites = (&[0, 1, 0, 1, 0, 1, 0], 6);
const WITH_A_SEVENTH: InitialSites = (&[0, 1, 0, 1, 0, 1, 2], 7);
const THREE_THREES: InitialSites = (&[0, 1, 2, 0, 1, 2, 0, 1, 2], 9);
const THREE_PAIRS: InitialSites = (&[0, 1, 2, 0, 1, 2], 3);

/// Zones are data centres. With even seeds, their cuts are the only fault.
#[must_use]
pub fn zones(seed: u64) -> Setup {
    let drawn = distant("zones", seed, [THREE_AND_THREE, FOUR_AND_THREE, THREE_PAIRS][seed as usize / 2 % 3], None);
    Setup { geography: drawn.geography.map(|it| Geography { has_regions: false, ..it }), ..drawn }
}

/// The same with regions. In some runs the members change too.
#[must_use]
pub fn regions(seed: u64) -> Setup {
    let bootstrap = [FOUR_AND_THREE, THREE_AND_THREE, WITH_A_SEVENTH, THREE_PAIRS, THREE_THREES][seed as usize / 2 % 5];
    let (mut drawn, random) = (distant("regions", seed, bootstrap, None), &mut Random::new(seed ^ 0x4e61));
    let may_lose = [6, 9].contains(&bootstrap.1) && seed % 2 == 1;
    let changes = [Join, Leave, Weight].into_iter().chain(may_lose.then_some(Replace)).filter(|_| seed % 3 == 1);
    drawn.members.changes = changes.map(|change| (millis(random, 1_000, 12_000), change)).collect();
    drawn
}

/// A cluster gains a region, gives one up, or loses one. With even seeds, nothing else fails.
#[must_use]
pub fn relocating(seed: u64) -> Setup {
    let region = seed as usize / 6 % 2;
    let change = [RegionChange::Gain, RegionChange::GiveUp(region), RegionChange::Loss(region)][seed as usize / 2 % 3];
    let bootstrap: InitialSites = if change == RegionChange::Gain { (&[0; 3], 3) } else { THREE_AND_THREE };
    let mut drawn = distant("relocating", seed, bootstrap, Some(change));
    drawn
        .plan
        .faults
        .retain(|(fault, _)| seed % 2 == 1 && !fault.loses_a_disk() && change != RegionChange::Loss(region));
    Setup { heals_at: Duration::from_secs(40), ..drawn }
}

/// A long cut meets a replacement, or a swap of the regions. With even seeds, nothing else fails.
#[must_use]
pub fn interrupted(seed: u64) -> Setup {
    let change = [RegionChange::ReplaceInCut, RegionChange::CutInSwap][seed as usize / 2 % 2];
    let mut drawn = distant("interrupted", seed, THREE_AND_THREE, Some(change));
    drawn.plan.faults.retain(|(fault, _)| seed % 2 == 1 && !fault.loses_a_disk() && *fault != Fault::SiteCut);
    drawn.plan.away_max = drawn.plan.away_max.max(1);
    Setup { heals_at: Duration::from_secs(45), ..drawn }
}

fn distant(kind: &'static str, seed: u64, (sites, n): InitialSites, change: Option<RegionChange>) -> Setup {
    let random = &mut Random::new(seed ^ 0xd157);
    let round_trip = Duration::from_millis([1, 30, 80, 150, 150, 220, 300][random.index(7)]);
    let geography = Geography {
        sites,
        has_regions: true,
        round_trip,
        jitter: round_trip * random.below(3) as u32 / 20,
        bytes_per_second: [500_000, 10_000_000][random.index(2)],
        has_regional_conditions: random.chance(300),
        change,
    };
    let mut plan = if seed % 2 == 1 { FaultPlan::draw_mixed(random, sites.len()) } else { FaultPlan::default() };
    // Otherwise a local quorum can be a single disk.
    plan.faults.retain(|(fault, _)| [6, 9].contains(&n) || !fault.loses_a_disk());
    plan.faults.push((Fault::SiteCut, Duration::from_secs(12)));
    let workload = Workload::new(some_buckets(random), (6, 4), millis(random, 80, 400));
    let (nodes, heals_at) = (sites.len(), Duration::from_secs(20));
    let drawn = Setup { nodes, n, plan, geography: Some(geography), heals_at, ..fixed(seed) };
    let mut setup = with_workload(kind, Workload { regions: geography.site_count(), ..workload }, drawn);
    setup.buckets[0].n = 3;
    Setup { outlasts_receipts: false, ..setup }
}
