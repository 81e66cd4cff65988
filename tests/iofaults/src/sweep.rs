//! Tests faults at every kind of file call.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rondo_simulation::Random;

use crate::case::{At, Case, Fault, Mode, Stage};
use crate::clock::now;
use crate::ends::Cut;
use crate::lab::{Lab, Recorded};
use crate::record::{Class, Record};
use crate::remains::End;
use crate::report::{Results, Tested};
use crate::verdict::{Kind, Problem};

/// Number of runs over which a turn's classes are spread, so that workers can share them.
const PARTS: usize = 8;
/// Limits for three nodes, which take seconds to start: the cases in a turn, and the parts of the classes. A turn tests
/// the ends of one part.
const CASES_OF_THREE: usize = 24;
const PARTS_OF_THREE: usize = 24;
const DISKS: [End; 4] = [End::Killed, End::Zeros, End::Ext4, End::Strict];

/// A unit of work.
#[derive(Clone, Debug)]
pub enum Work {
    /// A case.
    One(Case),
    /// One run, judged at its end after a call of each of many classes.
    Ends(EndRun),
}

/// One run, judged at its end after a call of each class that changes the disk.
#[derive(Clone, Debug)]
pub struct EndRun {
    /// The state when the run begins.
    pub stage: Stage,
    /// Which call of each class: the first in turn 0, the last in turn 1, then a random one.
    pub turn: usize,
    /// Index of the part of the classes that this run tests. Classes are dealt to the parts in turn.
    pub part: usize,
    /// Number of parts.
    pub parts: usize,
    /// What the disks keep. Each class is tested with all of these.
    pub disks: Vec<End>,
}

/// A test of all kinds of file calls, for a limited time.
#[derive(Debug)]
pub struct Sweep {
    /// The program under test.
    pub binary: PathBuf,
    /// Seed of all random choices.
    pub seed: u64,
    /// Directory that keeps the data of runs with problems.
    pub keep: Option<PathBuf>,
    /// Time at which workers begin no more work, on the monotonic clock.
    pub until: Duration,
    /// Number of workers. Each has its own lab.
    pub workers: usize,
    /// Patterns of the calls to test. Empty: all.
    pub only: Vec<Class>,
}

#[derive(Debug, Default)]
struct Queue {
    work: Vec<Work>,
    turn: usize,
    results: Results,
}

impl Sweep {
    /// Carries out a list of work, from its end.
    ///
    /// # Errors
    /// A lab's own files fail, or the program does not run even without a fault.
    pub fn sample(&self, work: Vec<Work>) -> io::Result<Results> {
        self.share(Queue { work, ..Queue::default() }, |_, _| Ok(Vec::new()))
    }

    /// Tests everything again and again until the time is over, each time with other faults at other calls.
    ///
    /// # Errors
    /// As [`Self::sample`].
    pub fn everything(&self) -> io::Result<Results> {
        self.share(Queue::default(), |lab, turn| self.turn(lab, turn))
    }

    fn share(
        &self,
        queue: Queue,
        more: impl Fn(&mut Lab, usize) -> io::Result<Vec<Work>> + Sync,
    ) -> io::Result<Results> {
        let queue = Mutex::new(queue);
        let locked = || queue.lock().unwrap_or_else(PoisonError::into_inner);
        let next = |lab: &mut Lab| {
            let mut queue = locked();
            if queue.work.is_empty() {
                queue.work = more(lab, queue.turn)?;
                queue.turn += 1;
            }
            // The plan of the first turn may take all of a short time.
            let goes_on = now() < self.until || queue.turn == 1 && queue.results.is_empty();
            Ok::<_, io::Error>(queue.work.pop().filter(|_| goes_on))
        };
        let work = || {
            let mut lab = Lab::new(&self.binary, self.seed, self.keep.clone())?;
            while let Some(work) = next(&mut lab)? {
                let tested = self.carry_out(&mut lab, &work)?;
                let mut queue = locked();
                if tested.is_empty() {
                    queue.results.missed += 1;
                }
                tested.into_iter().for_each(|tested| queue.results.add(tested, self.seed));
            }
            Ok::<_, io::Error>(())
        };
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..self.workers).map(|_| scope.spawn(work)).collect();
            workers.into_iter().try_for_each(|worker| worker.join().expect("a worker does not panic"))
        })?;
        Ok(queue.into_inner().unwrap_or_else(PoisonError::into_inner).results)
    }

    fn carry_out(&self, lab: &mut Lab, work: &Work) -> io::Result<Vec<Tested>> {
        match work {
            Work::One(case) => Ok(one(lab, case)?.into_iter().collect()),
            Work::Ends(ends) => ends.run(lab, |class| self.covers(class)),
        }
    }

    fn covers(&self, class: &Class) -> bool {
        self.only.is_empty() || self.only.iter().any(|pattern| class.fits(pattern))
    }

    /// Plans a turn: one fault for each class of calls, and the ends. Turn 0 has EIO at the first call, later turns
    /// have other faults at other calls.
    fn turn(&self, lab: &mut Lab, turn: usize) -> io::Result<Vec<Work>> {
        let mut random = Random::new(self.seed.wrapping_add(turn as u64));
        let mut work = Vec::new();
        for stage in Stage::ALL {
            let classes = lab.record(stage)?.classes(|record| record.class.is_call() && self.covers(&record.class));
            if stage == Stage::New && classes.is_empty() {
                return Err(io::Error::other("no call of a new node fits the patterns"));
            }
            let cases = classes.iter().filter_map(|(class, many)| fault(stage, class, *many, turn, &mut random));
            let mut cases: Vec<Work> = cases.map(Work::One).collect();
            random.shuffle(&mut cases);
            if stage == Stage::Three {
                cases.truncate(CASES_OF_THREE);
            }
            work.extend(cases);
            work.extend(EndRun::of(stage, turn).into_iter().map(Work::Ends));
        }
        random.shuffle(&mut work);
        Ok(work)
    }
}

fn is_slow(problems: &[Problem]) -> bool {
    !problems.is_empty() && problems.iter().all(|problem| problem.kind == Kind::Hang)
}

/// Runs a case. If its call never came, the first call of the class is tried: thread timing differs between runs.
fn one(lab: &mut Lab, case: &Case) -> io::Result<Option<Tested>> {
    let mut case = case.clone();
    let mut problems = lab.run(&case)?;
    if problems.is_none() && case.at.n > 1 {
        case.at.n = 1;
        problems = lab.run(&case)?;
    }
    if problems.as_deref().is_some_and(is_slow) {
        // The machine may only have been busy.
        problems = Some(lab.run(&case)?.unwrap_or_default());
    }
    Ok(problems.map(|problems| Tested { case, problems }))
}

impl EndRun {
    /// Returns the ends of a turn: each class on each disk, or for three nodes few classes on one disk.
    fn of(stage: Stage, turn: usize) -> Vec<Self> {
        let all = |part| Self { stage, turn, part, parts: PARTS, disks: DISKS.to_vec() };
        let disks = vec![DISKS[turn % DISKS.len()]];
        match stage {
            Stage::Three => vec![Self { stage, turn, part: turn % PARTS_OF_THREE, parts: PARTS_OF_THREE, disks }],
            Stage::New | Stage::Killed => (0..PARTS).map(all).collect(),
        }
    }

    fn run(&self, lab: &mut Lab, covers: impl Fn(&Class) -> bool) -> io::Result<Vec<Tested>> {
        let recorded = lab.record(self.stage)?;
        let mut random = lab.random(&format!("{self:?}"));
        let classes = recorded.classes(|record| record.class.is_change() && covers(&record.class));
        let mut cases = Vec::new();
        for (class, many) in classes.into_iter().skip(self.part).step_by(self.parts) {
            let n = pick(many, self.turn, &mut random);
            let mut calls = recorded.calls().filter(|&(node, at)| recorded.logs[node][at].class == class);
            let (node, at) = calls.nth(n - 1).expect("invariant: its calls were counted");
            let at_class = At { class, n };
            cases.extend(self.disks.iter().map(|&disk| {
                let case = Case { mode: Mode::End(disk), stage: self.stage, at: at_class.clone(), then: None };
                (Cut { node, at, disk }, case)
            }));
        }
        let found = lab.crash(self.stage, &recorded, cases.iter().map(|(cut, _)| *cut).collect())?;
        let case = |cut| cases.iter().find(|(one, _)| *one == cut).map(|(_, case)| case.clone());
        Ok(found.into_iter().filter_map(|(cut, problems)| Some(Tested { case: case(cut)?, problems })).collect())
    }
}

/// Returns a case with a fault at this class, if the turn has one.
fn fault(stage: Stage, class: &Class, many: usize, turn: usize, random: &mut Random) -> Option<Case> {
    let faults: Vec<Fault> = Fault::ALL.into_iter().filter(|fault| fault.is_for(class.call())).collect();
    let fault = if turn == 0 { faults[0] } else { *faults.get(1 + random.index(faults.len() - 1))? };
    let at = At { class: class.clone(), n: pick(many, turn, random) };
    // The second fault hits the thread while it handles the first.
    let then = (turn > 0 && random.chance(250)).then(|| {
        let class = Class::new(format!("{} * *", class.thread()));
        (Fault::Eio, At { class, n: 1 + random.index(8) })
    });
    Some(Case { mode: Mode::Fault(fault), stage, at, then })
}

/// Returns the number of the first, the last or a random call.
fn pick(many: usize, turn: usize, random: &mut Random) -> usize {
    match turn {
        0 => 1,
        1 => many,
        _ => 1 + random.index(many),
    }
}

impl Recorded {
    /// Returns the classes of the recorded calls, with the number of calls in each.
    fn classes(&self, counts: impl Fn(&Record) -> bool) -> BTreeMap<Class, usize> {
        let mut classes = BTreeMap::new();
        for record in self.logs.iter().flatten().filter(|record| counts(record)) {
            *classes.entry(record.class.clone()).or_default() += 1;
        }
        classes
    }
}
