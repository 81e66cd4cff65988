//! Random histories: what really happened passes, and each verdict is that of a search through all orders.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use crate::support::{Dice, Load, MIXES, has_order, record, spoil};
use rondo_linearizability::{Operation, STEPS_MAX, Verdict, check};

fn history(seed: u64, operations: usize, dice: &mut Dice) -> Vec<Operation> {
    let mix = MIXES[seed as usize % MIXES.len()];
    let values = dice.chance(700).then_some(3);
    let load = Load { clients: 2 + dice.below(4) as usize, operations, values, mix, lost: dice.below(3) * 150 };
    record(load, dice)
}

#[test]
fn each_verdict_is_that_of_a_search_through_all_orders() {
    let mut violations = 0;
    for seed in 0..30_000 {
        let mut dice = Dice::new(seed);
        let operations = 3 + dice.below(5) as usize;
        let mut history = history(seed, operations, &mut dice);
        assert_eq!(check(&history, STEPS_MAX), Verdict::Linearizable, "seed {seed}: {history:#?}");
        (0..=dice.below(2)).for_each(|_| spoil(&mut history, &mut dice));
        let hurried = check(&history, 1 + dice.below(30));
        match check(&history, STEPS_MAX) {
            Verdict::Linearizable => {
                assert!(has_order(&history), "seed {seed}: {history:#?}");
                assert!(!matches!(hurried, Verdict::Violation(_)), "seed {seed}: {hurried:?}");
            }
            Verdict::Undecided => panic!("seed {seed}: {history:#?}"),
            Verdict::Violation(violation) => {
                violations += 1;
                assert!(hurried != Verdict::Linearizable, "seed {seed}: {violation}");
                assert!(!has_order(&history), "seed {seed}: {violation}");
                let culprits: Vec<Operation> = violation.operations.into_iter().map(|one| one.operation).collect();
                assert!(!has_order(&culprits), "seed {seed}: the culprits alone have an order: {culprits:#?}");
            }
        }
    }
    assert!((5_000..25_000).contains(&violations), "{violations} violations: one verdict is hardly tested");
}

#[test]
fn what_a_real_register_answers_passes() {
    for seed in 0..3_000 {
        let history = history(seed, 60, &mut Dice::new(seed));
        assert_eq!(check(&history, STEPS_MAX), Verdict::Linearizable, "seed {seed}: {history:#?}");
    }
}
