//! Clients query a leaderboard while others rewrite its indexed fields. The [model](Leaderboard) judges each response.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_model::{Bucket, Kind, Leaderboard};

use crate::history::At;
use crate::plan::faults::{Fault, FaultPlan, Rates};
use crate::plan::kinds::fixed;
use crate::plan::members::{MemberChange, MemberPlan};
use crate::plan::setup::{BucketPlan, Setup};
use crate::world::World;

/// Name of the kind of run.
pub(super) const KIND: &str = "rankings";
/// Name of the invariant.
pub const NAME: &str = "a query has the keys that match throughout";

/// The number of players whose scores change.
const BUSY_PLAYERS: usize = 16;
/// The mean pause between two writes of such a player.
const WRITE_PAUSE: Duration = Duration::from_millis(60);
/// A write without an answer is given up after this time.
const PATIENCE: Duration = Duration::from_secs(2);

type SharedBoard = Arc<Mutex<Leaderboard>>;

/// Four seeds in a row have each kind of bucket. These blocks take turns at having groups, faults, a join, and a large board.
#[must_use]
pub fn rankings(seed: u64) -> Setup {
    let block = seed / 4;

    // Delays give the keys time to move between two pages.
    let rates = Rates { slow: 100, slow_requests: 200, slow_max: Duration::from_millis(150), ..Rates::default() };
    let mut plan = FaultPlan { away_max: 1, rates, ..FaultPlan::default() };
    if !block.is_multiple_of(3) {
        let faults = [Fault::Crash, Fault::Restart, Fault::Pause, Fault::Partition];
        plan.faults = faults.map(|fault| (fault, Duration::from_secs(6))).into();
    }

    let mut members = MemberPlan::default();
    if block % 3 == 2 {
        members.changes = vec![(Duration::from_secs(1), MemberChange::Join)];
    }

    Setup {
        kind: KIND,
        nodes: 3 + (block % 5 % 3) as usize,
        zones: 1,
        n: 3,
        partitions: 8,
        buckets: vec![BucketPlan::new("fruit", 3, 1)],
        clients: 1,
        plan,
        members,
        heals_at: Duration::from_secs(5),
        ..fixed(seed)
    }
}

impl World {
    pub(super) async fn live_with_a_leaderboard(&mut self) {
        let seed = self.setup.seed;
        let kind = [Kind::Siblings, Kind::Lww, Kind::Merge, Kind::Linearizable][seed as usize % 4];
        let bucket = Bucket { is_grouped: seed / 4 % 2 == 1, ..Bucket::of(kind) };

        // A node reads 1,000 keys at a time for a count or a stream.
        let is_large = seed / 4 % 7 % 4 == 2;
        let players = if is_large { 1_200 } else { 4 * BUSY_PLAYERS };
        let query_pause = Duration::from_millis(if is_large { 120 } else { 25 });

        self.bootstrap().await;
        let board = self.create_board(bucket, players).await;

        self.reset_time();
        self.begin();
        for player in 0..BUSY_PLAYERS {
            self.write_scores(board.clone(), player);
        }
        self.query_board(board, query_pause);
        self.run_for(self.setup.heals_at + PATIENCE).await;
    }

    async fn create_board(&mut self, bucket: Bucket, players: usize) -> SharedBoard {
        let mut board = Leaderboard::new(bucket, players);
        self.set_everywhere(bucket, bucket.properties()).await;
        self.set_everywhere(bucket, board.indexes()).await;

        for players in Vec::from_iter(0..players).chunks(64) {
            let writes = Vec::from_iter(players.iter().map(|player| board.write(*player, &mut self.random)));
            for (player, response) in players.iter().zip(self.call_all(0, writes).await) {
                if response.is_some_and(|response| response.status == 204) {
                    board.acknowledge(*player, At::ZERO);
                }
            }
        }
        Arc::new(Mutex::new(board))
    }

    /// Writes the next value of a player, and goes on when that is answered or given up.
    fn write_scores(&mut self, board: SharedBoard, player: usize) {
        if self.now >= self.setup.heals_at {
            return;
        }

        // Whichever comes first takes the board: the answer, or the end of the client's patience.
        let waiting = Arc::new(Mutex::new(Some(board.clone())));
        let giving_up = waiting.clone();
        self.after(PATIENCE, move |world| {
            let Some(board) = giving_up.lock().take() else { return };
            world.write_scores(board, player);
        });

        let Some(node) = self.any_answering() else { return };
        let write = board.lock().write(player, &mut self.random);
        self.send_http(node, write, move |world, response| {
            let Some(board) = waiting.lock().take() else { return };
            if response.status == 204 {
                world.history.count("scores written");
                board.lock().acknowledge(player, world.now);
            }

            let pause = world.random.around(WRITE_PAUSE);
            world.after(pause, move |world| world.write_scores(board, player));
        });
    }

    /// Sends a query, and schedules the next one.
    fn query_board(&mut self, board: SharedBoard, mean_pause: Duration) {
        if self.now >= self.setup.heals_at {
            return;
        }

        let (pause, next) = (self.random.around(mean_pause), board.clone());
        self.after(pause, move |world| world.query_board(next, mean_pause));

        let Some(node) = self.any_answering() else { return };
        let query = board.lock().query(&mut self.random, self.now);
        let request = board.lock().request(&query);
        self.send_http(node, request, move |world, response| match board.lock().judge(&query, &response) {
            Ok(true) => world.history.count("rankings judged"),
            Ok(false) if world.setup.plan.faults.is_empty() => {
                world.violated(NAME, [format!("a cluster without faults refuses a query: {:.400}", response.body)]);
            }
            Ok(false) if response.body.contains("remember") => world.history.count("rankings refused as too old"),
            Ok(false) => world.history.count("rankings refused"),
            Err(what) => world.violated(NAME, [what]),
        });
    }
}
