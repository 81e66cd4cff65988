//! Lengthens gossip's timeouts while this node is slow itself: the *local health* of Lifeguard (Dadgar et al., 2018).
//!
//! A node that is slow itself sees all other nodes as slow, and would wrongly report them as unreachable. So gossip
//! counts the signs that this node is slow as penalty *points*, and lengthens its timeouts for each point.

/// The maximum number of points.
const POINTS_MAX: u8 = 8;

/// The number of points against this node; 0 is healthy. Each point makes timeouts longer by their normal length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalHealth(u8);

impl LocalHealth {
    /// Removes a point, because a peer answered in time.
    pub fn remove_point(&mut self) {
        self.0 = self.0.saturating_sub(1);
    }

    /// Adds points for a sign that this node is slow:
    ///
    /// - It was paused for a while.
    /// - It accused a node of being unreachable, and that node was alive.
    /// - Another node accused it.
    /// - It asked another node to probe a member, and got no report.
    pub fn add_points(&mut self, points: u8) {
        self.0 = self.0.saturating_add(points).min(POINTS_MAX);
    }

    /// The factor for this node's timeouts, 1 to 9.
    pub fn timeout_factor(self) -> u32 {
        u32::from(self.0) + 1
    }

    /// Whether this node has no points. If it probes a member for another node and fails, that counts against the
    /// member only if this is true.
    pub fn is_healthy(self) -> bool {
        self.0 == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patience_rises_with_every_doubt_and_is_bounded() {
        let mut health = LocalHealth::default();
        assert!(health.is_healthy() && health.timeout_factor() == 1);
        (0..20).for_each(|_| health.add_points(3));
        assert_eq!(health.timeout_factor(), 9);
        (0..8).for_each(|_| health.remove_point());
        assert!(health.is_healthy());
        health.remove_point();
        assert_eq!(health.timeout_factor(), 1);
    }
}
