//! A table is a row of blocks, one for each region. Each is assigned as if its region were the whole cluster (R9).

use crate::assign;
use crate::layout::Member;
use crate::regions::{Places, region_of};
use crate::table::Replicas;

/// The places of one region in all rows. A cluster without regions has one block.
struct Block<'a> {
    region: Option<&'a str>,
    /// The members of the region, sorted by id.
    members: Vec<Member>,
    /// The index of each among all members.
    indexes: Vec<u16>,
    places: usize,
}

/// The rows of a founding layout. `members` are sorted by id.
pub(crate) fn bootstrap(members: &[Member], places: &Places, partitions: usize, n: usize) -> Vec<Replicas> {
    joined(&blocks(members, places, n), partitions, |block| assign::bootstrap(&block.members, partitions, block.places))
}

/// The rows after a change. Those of `previous` are indexes into the members `before` it.
pub(crate) fn succeed(
    members: &[Member],
    places: &Places,
    before: &[Member],
    previous: &[Replicas],
    n: usize,
) -> Vec<Replicas> {
    joined(&blocks(members, places, n), previous.len(), |block| {
        assign::succeed(&block.members, &block.part_of(previous, before), block.places)
    })
}

/// The blocks of the first `n` places. Places for which a region has no members are left out.
fn blocks<'a>(members: &[Member], places: &'a Places, n: usize) -> Vec<Block<'a>> {
    let regions = places.iter().map(|(region, count)| (Some(region), usize::from(count)));
    let mut left = n;
    let block = |(region, count): (Option<&'a str>, usize)| {
        let within = members.iter().cloned().zip(0_u16..).filter(|(member, _)| region_of(&member.zone) == region);
        let (members, indexes): (Vec<_>, Vec<_>) = within.unzip();
        let (places, filled) = (count.min(left), count.min(left).min(members.len()));
        left -= filled;
        (filled > 0).then_some(Block { region, members, indexes, places })
    };
    regions.chain(places.is_empty().then_some((None, n))).filter_map(block).collect()
}

fn joined(blocks: &[Block<'_>], partitions: usize, assign: impl Fn(&Block<'_>) -> Vec<Replicas>) -> Vec<Replicas> {
    assert!(!blocks.is_empty(), "invariant: a region with places has a member");
    let mut rows = vec![Replicas::new(); partitions];
    for block in blocks {
        for (row, part) in rows.iter_mut().zip(assign(block)) {
            row.extend(part.into_iter().map(|replica| block.indexes[usize::from(replica)]));
        }
    }
    rows
}

impl Block<'_> {
    /// The replicas that this region had in each row, as indexes into its present members. `None` for one that has left.
    ///
    /// With fewer places the first replicas stay, because buckets with a smaller N have their data there.
    fn part_of(&self, rows: &[Replicas], before: &[Member]) -> Vec<Vec<Option<u16>>> {
        let rename = |old: &Member| {
            let index = self.members.binary_search_by_key(&old.id, |m| m.id).ok().map(|index| index as u16);
            (index.is_some() || region_of(&old.zone) == self.region).then_some(index)
        };
        let renamed = Vec::from_iter(before.iter().map(rename));
        let part = |row: &Replicas| row.iter().filter_map(|&old| renamed[usize::from(old)]).take(self.places).collect();
        rows.iter().map(part).collect()
    }
}
